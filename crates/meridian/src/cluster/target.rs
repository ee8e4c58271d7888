//! The flags that select a cluster, and the reporting shared by all administration commands.

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    net::TcpStream,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use meridian_admin::{ClusterClient, NodeClient, convergence::describe_blocker, status};
use meridian_meta::plan::{self, Stalls};
use meridian_proto::admin::Review;
use meridian_rt::net::Pool;
use meridian_topology::{ClusterMap, DatabaseChange, NodeId};

use super::profile::{AddressList, Profile};
use crate::{cli, config, failure::Failure, output, process, security::access::AdminAccess, shell::word};

/// The timeout of an administration call, long enough to cover an election.
pub(crate) const RPC_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a process that has missed a revocation may still accept the credential under its lease.
const AUTH_LEASE_WAIT: Duration = Duration::from_secs(2);

/// Of several nodes, each has this long to answer, and this long before the next is tried too.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const PROBE_STAGGER: Duration = Duration::from_millis(250);

/// The addresses and credentials of the cluster that a command operates on.
#[derive(Debug, clap::Args)]
pub(crate) struct ClusterTarget {
    /// Address (`listen`) of any node of the cluster, or several with commas. Defaults to those of the profile or of
    /// /etc/meridian/node.toml, or else 127.0.0.1:7400
    #[arg(long, value_name = "HOST:PORT", env = "MERIDIAN_ADDRESS", hide_env = true)]
    address: Option<AddressList>,
    /// Profile with addresses and credentials: the folder `admin` from `meridian setup`, or a file
    #[arg(long, value_name = "PATH", env = "MERIDIAN_PROFILE", hide_env = true, value_parser = config::path)]
    profile: Option<PathBuf>,
    #[command(flatten)]
    access: AdminAccess,
    #[arg(skip)]
    resolved: OnceLock<Box<Profile>>,
}

/// How well a node can serve a command, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SeedState {
    Silent,
    /// It refuses the credentials.
    Refusing,
    /// It belongs to no cluster yet.
    Waiting,
    /// It does not reach a meta leader.
    Leaderless,
    /// It reaches the meta leader, or is the only choice.
    Serving,
}

impl ClusterTarget {
    /// Whether an address or a profile is given.
    pub(crate) fn is_named(&self) -> bool {
        self.address.is_some() || self.profile_path().is_some()
    }

    fn profile_path(&self) -> Option<&PathBuf> {
        self.profile.as_ref().filter(|path| !path.as_os_str().is_empty())
    }

    /// The given address and credentials. The variables of a shell may be for another cluster than a `--profile`.
    fn given(&self) -> (Option<&AddressList>, AdminAccess) {
        let is_typed = self.profile_path().is_some() && cli::variable_of("--profile").is_none();
        let is_dropped = |flag: &str| is_typed && cli::variable_of(flag).is_some();
        (
            if !is_dropped("--address") { self.address.as_ref() } else { None },
            self.access.clone().without(is_dropped),
        )
    }

    /// The effective addresses and credentials: the given ones, completed from the profile or the node's own file.
    ///
    /// # Errors
    /// Fails if the profile is unusable.
    pub(crate) fn resolve(&self) -> Result<&Profile, Failure> {
        if let Some(resolved) = self.resolved.get() {
            return Ok(resolved);
        }
        let (addresses, access) = self.given();
        let mut profile = match self.profile_path() {
            Some(path) => Profile::read(path)?,
            None if access.has_identity() || access.authority().is_some() => Profile::default(),
            None => Profile::of_local_node().filter(|node| is_meant(node, addresses)).unwrap_or_default(),
        };
        profile.access = access.over(profile.access);
        if let Some(given) = addresses {
            profile.addresses.clone_from(&given.0);
        } else if profile.addresses.is_empty() {
            profile.addresses.push(process::DEFAULT_ADDRESS.to_owned());
        }
        Ok(self.resolved.get_or_init(|| Box::new(profile)))
    }

    /// The profile, if one from `meridian setup` is given, and its folder.
    ///
    /// # Errors
    /// Fails if the profile is unusable.
    pub(crate) fn setup_profile(&self) -> Result<Option<(&Profile, &Path)>, Failure> {
        let profile = self.profile_path().map(|_| self.resolve()).transpose()?;
        Ok(profile.and_then(|profile| Some((profile, profile.secrets.as_deref()?))))
    }

    /// The flags with which another command reaches the same cluster, each after a space. Secrets are omitted.
    pub(crate) fn flags(&self) -> String {
        let (addresses, access) = self.given();
        let profile =
            self.profile_path().map(|path| format!(" --profile {}", word(path.as_os_str().as_bytes())));
        let address = addresses.map(|given| format!(" --address {}", word(given.0.join(","))));
        format!("{}{}{access}", profile.unwrap_or_default(), address.unwrap_or_default())
    }

    /// Creates a client for the best of the nodes. If none answers, the client's calls report why the first does not.
    ///
    /// # Errors
    /// Fails if the profile or the credentials cannot be used.
    pub(crate) async fn connect(&self) -> Result<NodeClient, Failure> {
        let (seed, state) = self.choose().await?;
        if let Some(file) = &self.resolve()?.node_file
            && self.address.is_none()
            && seed.address() != process::DEFAULT_ADDRESS
        {
            output::note(&format!("using the node at {}, from {}", seed.address(), file.display()));
        }
        if state == SeedState::Silent {
            output::note(&format!("none of these nodes answers: {}", self.resolve()?.addresses.join(", ")));
        }
        Ok(seed)
    }

    /// Like [`ClusterTarget::connect`], with the state of the chosen node. A single address is not probed.
    #[meridian_rt::boxed]
    pub(crate) async fn choose(&self) -> Result<(NodeClient, SeedState), Failure> {
        let Profile { addresses, access, .. } = self.resolve()?;
        let pool = Pool::new(access.dialer()?);
        let seeds: Result<Vec<_>, _> =
            addresses.iter().map(|address| NodeClient::new(address, &pool)).collect();
        let seeds = seeds.map_err(|error| Failure::usage(format!("--address {error}")))?;
        if let [only] = &seeds[..] {
            return Ok((only.clone(), SeedState::Serving));
        }
        let mut probes: FuturesUnordered<_> = (0..)
            .zip(&seeds)
            .map(|(place, seed)| async move {
                tokio::time::sleep(PROBE_STAGGER * place).await;
                (probe(seed).await, Reverse(place as usize))
            })
            .collect();
        let mut best = (SeedState::Silent, Reverse(0));
        while best.0 < SeedState::Serving
            && let Some(answer) = probes.next().await
        {
            best = best.max(answer);
        }
        let (state, Reverse(place)) = best;
        Ok((seeds[place].clone(), state))
    }

    /// Runs `command` with the client from [`ClusterTarget::connect`].
    ///
    /// # Errors
    /// Returns the error of `command`. If no meta leader has answered because the meta group has lost its quorum,
    /// returns that blocker instead.
    pub(crate) async fn run<T>(
        &self,
        command: impl AsyncFnOnce(&NodeClient) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let seed = self.connect().await?;
        match command(&seed).await {
            // A leader that has just lost its quorum still logs a change, and then cannot answer.
            Err(failure) if failure.is_no_leader() || failure.is_unanswered() => {
                let Some(blocker) = status::meta_quorum_blocker(&seed, local_review).await else {
                    return Err(failure);
                };
                let blocked = Failure::blocked(describe_blocker(&blocker));
                Err(if failure.is_unanswered() {
                    blocked.with_advice("a requested change may still take effect when the quorum is back")
                } else {
                    blocked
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

/// Whether a command is for the cluster of a node's file, so that it may send the node's credentials.
fn is_meant(node: &Profile, given: Option<&AddressList>) -> bool {
    let is_named = |address: &str| node.addresses.iter().any(|named| named == address);
    let is_listening = |address: &str| {
        address.parse().is_ok_and(|at| TcpStream::connect_timeout(&at, PROBE_STAGGER).is_ok())
    };
    match given {
        Some(given) => given.0.iter().all(|address| is_named(address)),
        // Another process at the default address, such as `meridian dev`, keeps the commands without options.
        None => is_named(process::DEFAULT_ADDRESS) || !is_listening(process::DEFAULT_ADDRESS),
    }
}

async fn probe(seed: &NodeClient) -> SeedState {
    match seed.status(PROBE_TIMEOUT).await {
        Err(error) if error.is_refusal() => SeedState::Refusing,
        Err(_) => SeedState::Silent,
        Ok(status) if status.cluster.is_empty() => SeedState::Waiting,
        Ok(_) if seed.leader_members(PROBE_TIMEOUT).await.is_ok() => SeedState::Serving,
        Ok(_) => SeedState::Leaderless,
    }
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
