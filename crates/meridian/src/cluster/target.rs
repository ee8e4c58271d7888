//! The flags that select a cluster, and the reporting shared by all administration commands.

use std::{collections::BTreeSet, time::Duration};

use meridian_admin::{ClusterClient, NodeClient, convergence::describe_blocker, status};
use meridian_meta::plan::{self, Stalls};
use meridian_proto::admin::Review;
use meridian_rt::net::Pool;
use meridian_topology::{ClusterMap, DatabaseChange, NodeId};

use crate::{failure::Failure, output, process, security::tls::AdminAccess};

/// The timeout of an administration call, long enough to cover an election.
pub(crate) const RPC_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a process that has missed a revocation may still accept the credential under its lease.
const AUTH_LEASE_WAIT: Duration = Duration::from_secs(2);

/// The address and credentials of the cluster that a command operates on.
#[derive(Debug, clap::Args)]
pub(crate) struct ClusterTarget {
    /// Address (`listen`) of any node of the cluster
    #[arg(long, value_name = "HOST:PORT", default_value = process::DEFAULT_ADDRESS, env = "MERIDIAN_ADDRESS", hide_env = true)]
    pub(crate) address: String,
    #[command(flatten)]
    pub(crate) access: AdminAccess,
}

impl ClusterTarget {
    /// Creates a client for the node at `--address`.
    ///
    /// # Errors
    /// Fails like [`connect`].
    pub(crate) fn connect(&self) -> Result<NodeClient, Failure> {
        connect(&self.address, &self.access)
    }

    /// Runs `command` with a client for the node at `--address`.
    ///
    /// # Errors
    /// Returns the error of `command`. If no meta leader has answered because the meta group has lost its quorum,
    /// returns that blocker instead.
    pub(crate) async fn run<T>(
        &self,
        command: impl AsyncFnOnce(&NodeClient) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let seed = self.connect()?;
        match command(&seed).await {
            // A leader that has just lost its quorum still logs a change, and then cannot answer.
            Err(failure) if failure.is_no_leader() || failure.is_unanswered() => {
                let Some(blocker) = status::meta_quorum_blocker(&seed, local_review).await else {
                    return Err(failure);
                };
                let blocked = Failure::blocked(describe_blocker(&blocker));
                Err(match failure.is_unanswered() {
                    true => blocked
                        .with_advice("a requested change may still take effect when the quorum is back"),
                    false => blocked,
                })
            }
            outcome => outcome,
        }
    }

    /// Applies a database change. Warns about the processes that have not confirmed it, and returns their names.
    pub(crate) async fn change(&self, change: DatabaseChange) -> Result<Vec<String>, Failure> {
        self.run(async |seed| apply_change(seed, change).await).await
    }
}

/// Creates a client for the node at `address`. It connects on first use.
///
/// # Errors
/// Fails if the address is malformed or the certificates cannot be used.
pub(crate) fn connect(address: &str, access: &AdminAccess) -> Result<NodeClient, Failure> {
    let seed = NodeClient::new(address, &Pool::new(access.dialer()?));
    seed.map_err(|error| Failure::usage(format!("--address {error}")))
}

/// The command line's [`meridian_admin::Reviewer`]: runs the placement planner locally to find blockers.
pub(crate) fn local_review(map: &ClusterMap, present: &BTreeSet<NodeId>) -> Review {
    plan::with_view(map, present, |view| plan::review(view, &Stalls::default())).describe(map)
}

/// Like [`ClusterTarget::change`], for callers that already have a client.
pub(crate) async fn apply_change(seed: &NodeClient, change: DatabaseChange) -> Result<Vec<String>, Failure> {
    let unconfirmed = ClusterClient::from(seed.clone()).change_database(change).await?;
    note_unconfirmed(&unconfirmed);
    Ok(unconfirmed)
}

/// Warns about the processes that have not confirmed a change.
pub(crate) fn note_unconfirmed(unconfirmed: &[String]) {
    for process in unconfirmed {
        output::note(&format!("{process} does not answer: it will receive the change when it reconnects"));
    }
}

/// Reports a committed revocation.
///
/// # Errors
/// Fails if any process has not confirmed it. The function first waits for that process's lease to expire, so the
/// process can still accept the credential only if it is partitioned from all others.
pub(crate) async fn report_revocation(unconfirmed: &[String]) -> Result<(), Failure> {
    if unconfirmed.is_empty() {
        return output::print("revoked\n");
    }
    tokio::time::sleep(AUTH_LEASE_WAIT).await;
    Err(Failure::running(format!(
        "the revocation is committed and need not be repeated, but is not confirmed by {}: a process that is cut off from \
         all others may accept the credential until it reconnects",
        unconfirmed.join(", ")
    )))
}
