//! Calls to the admin service of a process, with answers that a person understands.

use std::{collections::BTreeSet, time::Duration};

use meridian_meta::plan::{self, Stalls};
use meridian_proto::{
    admin::{
        ChangeDatabaseRequest, ChangeDatabaseResponse, ListNodesRequest, Review, StatusRequest,
        StatusResponse, admin_service_client::AdminServiceClient, change_database_request::Change,
    },
    convert::bytes_of_u128,
};
use meridian_router::{ManageError, TOO_EARLY, unconfirmed};
use meridian_rt::{
    net::{Bearer, Channel, Dialer},
    random,
};
use meridian_topology::{AdminRole, ClusterMap, DatabaseChange, Format, NodeId};
use tokio::time::Instant;
use tonic::{Code, Response, Status};

use crate::{converge, failure::Failure, output, process, status, tls::Access};

/// A map with thousands of shards fits.
const MESSAGE_BYTES: usize = 64 << 20;
/// How long the cluster may take to make a change.
const CHANGE: Duration = Duration::from_secs(10);
/// How long processes may take to confirm it.
const SPREAD: Duration = Duration::from_secs(2);
/// How long the meta group may take to elect a leader.
const FAILOVER: Duration = Duration::from_secs(4);
/// Backoff before a change is retried, while the meta group elects a leader.
const RETRY: Duration = Duration::from_millis(200);

/// The cluster that a command is for.
#[derive(Debug, clap::Args)]
pub(crate) struct Target {
    /// Address (`listen`) of any node of the cluster
    #[arg(long, value_name = "HOST:PORT", default_value = process::DEFAULT_ADDRESS, env = "MERIDIAN_ADDRESS", hide_env = true)]
    pub(crate) address: String,
    #[command(flatten)]
    pub(crate) access: Access,
}

impl Target {
    /// The admin service of that node.
    ///
    /// # Errors
    /// If the certificates cannot be used.
    pub(crate) fn admin(&self) -> Result<Admin, Failure> {
        Admin::at(&self.address, &self.access.dialer()?)
    }
}

/// The admin service of one process.
#[derive(Clone)]
pub(crate) struct Admin {
    pub(crate) address: String,
    dialer: Dialer,
    client: AdminServiceClient<Channel>,
}

impl Admin {
    pub(crate) fn at(address: &str, dialer: &Dialer) -> Result<Admin, Failure> {
        let channel = dialer
            .channel(address)
            .map_err(|error| Failure::usage(format!("--address {address}: {error}")))?;
        let client = AdminServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES);
        Ok(Admin { address: address.to_owned(), dialer: dialer.clone(), client })
    }

    /// How other processes of the cluster are reached.
    pub(crate) fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// The same of another process, reached in the same way.
    pub(crate) fn to(&self, address: &str) -> Result<Admin, Failure> {
        Admin::at(address, &self.dialer)
    }

    /// For calls whose failure means more than that there is no answer.
    pub(crate) fn client(&self) -> AdminServiceClient<Channel> {
        self.client.clone()
    }

    /// Makes a call that may take so long.
    pub(crate) async fn call<T, F>(
        &self,
        limit: Duration,
        call: impl FnOnce(AdminServiceClient<Channel>) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let answer = tokio::time::timeout(limit, call(self.client.clone())).await;
        let answer = answer.map_err(|_| Failure::running(format!("{} does not answer", self.address)))?;
        Ok(answer.map_err(|status| process::failed(&self.address, &status))?.into_inner())
    }

    /// The same for a question to the leader of the meta group, which is repeated while the node says that it reaches none.
    pub(crate) async fn ask_leader<T, F>(
        &self,
        limit: Duration,
        call: impl Fn(AdminServiceClient<Channel>) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let until = Instant::now() + FAILOVER.min(limit / 2);
        // An error with a source is one of this connection: the node has not answered at all.
        let is_passed_on = |status: &Status| may_pass(status) && std::error::Error::source(status).is_none();
        let attempts = |client: AdminServiceClient<Channel>| async move {
            loop {
                match call(client.clone()).await {
                    Err(status) if is_passed_on(&status) && Instant::now() < until => {
                        tokio::time::sleep(RETRY).await
                    }
                    Err(status) if is_passed_on(&status) => return Ok(Response::new(Err(status))),
                    answer => return answer.map(|answer| answer.map(Ok)),
                }
            }
        };
        match self.call(limit, attempts).await? {
            Ok(answer) => Ok(answer),
            Err(status) => Err(self.without_leader(&status).await),
        }
    }

    /// The failure of a question that has reached no leader of the meta group: the blocker, if the group has no quorum.
    async fn without_leader(&self, status: &Status) -> Failure {
        let answers = status::ask_all(std::slice::from_ref(&self.address), &self.dialer).await;
        match answers.ok().and_then(|(map, statuses)| status::meta_blocker(&map, &statuses)) {
            Some(blocker) => Failure::blocked(converge::line(&blocker)),
            None if process::is_silence(status) => {
                Failure::running("this node reaches no leader of the meta group")
            }
            None => process::failed(&self.address, status),
        }
    }

    /// Fails unless this command's credential has the role.
    pub(crate) async fn require(&self, role: AdminRole, limit: Duration) -> Result<(), Failure> {
        let mut request = tonic::Request::new(ListNodesRequest::default());
        request.metadata_mut().insert(Bearer::ROLE_HEADER, role.to_string().parse().expect("it is a word"));
        self.call(limit, |mut client| async move { client.list_nodes(request).await }).await.map(drop)
    }

    /// Makes a change, and waits until every process that can be reached knows of it. Notes and returns the others.
    pub(crate) async fn change(&self, change: DatabaseChange) -> Result<Vec<String>, Failure> {
        self.try_change(change).await?.ok_or_else(|| Failure::running(ManageError::Conflict))
    }

    /// The same; `None` if somebody else has changed its subject meanwhile.
    pub(crate) async fn try_change(&self, change: DatabaseChange) -> Result<Option<Vec<String>>, Failure> {
        // Before the change, which may revoke the credential of this command.
        let (map, _) = self.nodes(CHANGE).await?;
        if change.needs_access_format() && map.format < Format::ACCESS {
            return Err(Failure::running(TOO_EARLY));
        }
        if let DatabaseChange::Users { database, changes } = &change {
            map.check_users(*database, changes).map_err(Failure::running)?;
        }
        let mut epoch = 0;
        for change in change.for_format(map.format) {
            let changed = self.send_change(change.into(), map.format).await?;
            if changed.conflict {
                return Ok(None);
            }
            epoch = changed.epoch;
        }
        let behind = unconfirmed(&map, |node| self.dialer.channel(&node.address).ok(), epoch, SPREAD).await;
        for process in &behind {
            output::note(&format!("{process} does not answer: it hears of the change when it is back"));
        }
        Ok(Some(behind))
    }

    /// Sends a change, and retries it through a failover where the cluster's format recognises a retry.
    pub(crate) async fn send_change(
        &self,
        change: Change,
        format: Format,
    ) -> Result<ChangeDatabaseResponse, Failure> {
        let id = bytes_of_u128(random::next_u128());
        let request = ChangeDatabaseRequest { change: Some(change), request: id, ..Default::default() };
        let retries_until = (format >= Format::CONVERGENCE).then(|| Instant::now() + CHANGE - SPREAD);
        let may_retry =
            |status: &Status| may_pass(status) && retries_until.is_some_and(|until| Instant::now() < until);
        let attempts = |mut client: AdminServiceClient<Channel>| async move {
            loop {
                match client.change_database(request.clone()).await {
                    Err(status) if may_retry(&status) => tokio::time::sleep(RETRY).await,
                    answer => return answer,
                }
            }
        };
        self.call(CHANGE, attempts).await
    }

    /// Makes a change that takes a credential away. It has succeeded only once all processes have confirmed it.
    pub(crate) async fn revoke(&self, change: DatabaseChange) -> Result<(), Failure> {
        let behind = self.change(change).await?;
        if !behind.is_empty() {
            // They accept the credential until their lease has run out.
            tokio::time::sleep(SPREAD).await;
        }
        match behind.as_slice() {
            [] => output::print("revoked\n"),
            behind => Err(Failure::running(format!(
                "the revocation is made and need not be repeated, but is not confirmed by {}: a process that is cut off from \
                 all others may accept the credential until it is back",
                behind.join(", ")
            ))),
        }
    }

    pub(crate) async fn status(&self, limit: Duration) -> Result<StatusResponse, Failure> {
        self.call(limit, |mut client| async move { client.status(StatusRequest {}).await }).await
    }

    /// The map as the leader of the meta group has it, and how it sees the nodes.
    pub(crate) async fn nodes(&self, limit: Duration) -> Result<(ClusterMap, Vec<Seen>), Failure> {
        self.survey(limit).await.map(|survey| (survey.map, survey.seen))
    }

    /// The same with its review of the cluster.
    pub(crate) async fn survey(&self, limit: Duration) -> Result<Survey, Failure> {
        let answer =
            self.ask_leader(limit, |mut client| async move {
                client.list_nodes(ListNodesRequest::default()).await
            })
            .await?;
        let map = answer
            .map
            .ok_or_else(|| Failure::running(format!("{} does not know the cluster yet", self.address)))?;
        let seen = answer.nodes.into_iter().map(|node| Seen {
            node: NodeId(node.node),
            silent_for: Duration::from_millis(node.silent_ms),
            unreached: node.unreached,
            lost: node.lost,
        });
        Ok(Survey {
            map: ClusterMap::try_from(map).map_err(Failure::running)?,
            seen: seen.collect(),
            review: answer.review,
        })
    }
}

/// Whether an error may pass with a failover.
fn may_pass(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled)
}

/// The cluster as the leader of the meta group sees it.
pub(crate) struct Survey {
    pub(crate) map: ClusterMap,
    pub(crate) seen: Vec<Seen>,
    /// None from a leader that is new, or of an earlier version.
    pub(crate) review: Option<Review>,
}

impl Survey {
    /// The nodes that report and can be called.
    pub(crate) fn present(&self) -> BTreeSet<NodeId> {
        self.seen
            .iter()
            .filter(|seen| seen.silent_for.is_zero() && !seen.unreached)
            .map(|seen| seen.node)
            .collect()
    }

    /// The review of the leader, or else one that knows of no other faults than silent nodes.
    pub(crate) fn review(&self) -> Review {
        let own =
            || plan::with_view(&self.map, &self.present(), |view| plan::review(view, &Stalls::default()));
        self.review.clone().unwrap_or_else(|| own().describe(&self.map))
    }
}

/// How a node looks to the leader of the meta group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen {
    pub(crate) node: NodeId,
    pub(crate) silent_for: Duration,
    pub(crate) unreached: bool,
    pub(crate) lost: bool,
}
