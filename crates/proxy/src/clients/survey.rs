//! Sends a request about a database's clients to all other processes.
//!
//! A frozen or cut-off process delays a survey only until the keepalive closes its stream to the hub. From then on it is
//! not asked.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use meridian_command::ReplyError;
use meridian_router::pubsub::QueryOutcome;
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, DEFAULT_USER, NodeState};
use tokio::time::timeout_at;

use super::ids::{ProcessName, range_named};
use crate::{DatabaseState, session::Session};

/// How long a process may take to carry out a change. It may have to unblock commands, which requires a log entry.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The reply to a change that not all processes have confirmed.
pub(crate) const UNCONFIRMED: ReplyError =
    ReplyError::new("TIMEOUT A process does not answer, the command may or may not have reached its clients");

/// Whether a client sees its database's clients and counters in all processes.
///
/// Exporters log in as `default` at every process, and cluster clients ask every master. Both add up the replies.
pub(crate) fn spans_processes(session: &Session) -> bool {
    session.account().name != DEFAULT_USER && !session.listener().is_cluster()
}

/// A request to all other processes.
pub(crate) struct Survey {
    /// The answer of each process: empty if it does not serve the database, `None` if it has not answered in time.
    pub(crate) answers: Vec<(ProcessName, BoxFuture<'static, Option<Bytes>>)>,
    /// A process could not be asked: it is down or cut off, or runs a version that takes no part in surveys.
    pub(crate) has_gaps: bool,
}

impl Survey {
    /// Finds the other processes and sends the request. All answers resolve within `timeout`. `None` if this process
    /// has no node and reaches none.
    pub(crate) async fn start(db: &DatabaseState, request: &[&[u8]], timeout: Duration) -> Option<Survey> {
        let deadline = Instant::now() + timeout;
        let directory = db.pubsub.hub_client.directory(timeout).await?;
        let own = db.remote_clients.own_name();
        let mut processes: BTreeSet<_> =
            directory.names().iter().filter_map(|name| ProcessName::parse(name)).collect();
        processes.insert(own);
        let has_gaps = has_gaps(&processes, directory.names(), &db.process.router.map());
        let request = db.remote_clients.encode(request);
        let ask = |process: ProcessName| {
            let outcome = timeout_at(deadline, directory.ask(&process.encode(), request.clone()));
            let answer = outcome.map(|outcome| match outcome {
                Ok(QueryOutcome::Given(answer)) => Some(answer),
                Ok(QueryOutcome::NoSuchClient) => Some(Bytes::new()),
                Ok(QueryOutcome::NoSuchProcess | QueryOutcome::Unknown) | Err(_) => None,
            });
            answer.boxed()
        };
        let others = processes.into_iter().filter(|process| *process != own);
        Some(Survey { answers: others.map(|process| (process, ask(process))).collect(), has_gaps })
    }

    /// Has all other processes carry out a change. Returns their answers, and whether all have answered.
    pub(crate) async fn change(db: &DatabaseState, request: &[&[u8]]) -> (Vec<Bytes>, bool) {
        let Some(survey) = Survey::start(db, request, CHANGE_TIMEOUT).await else {
            return (Vec::new(), false);
        };
        let answers = join_all(survey.answers.into_iter().map(|(_, answer)| answer)).await;
        let is_confirmed = answers.iter().all(Option::is_some);
        (answers.into_iter().flatten().collect(), is_confirmed)
    }
}

/// Whether a node that serves clients is not among `processes`, or `names` has client ids that belong to none of them.
fn has_gaps(processes: &BTreeSet<ProcessName>, names: &[Bytes], map: &ClusterMap) -> bool {
    let mut serving =
        map.nodes.values().filter(|node| !node.client_address.is_empty() && node.state != NodeState::Lost);
    let mut ranges = names.iter().filter_map(|name| range_named(name));
    serving.any(|node| !processes.iter().any(|process| process.node == Some(node.id)))
        || ranges.any(|range| !processes.iter().any(|process| process.may_own(range)))
}

#[cfg(test)]
mod tests {
    use super::{super::ids::name_of, *};

    #[test]
    fn client_ids_without_a_process_name_reveal_an_older_version() {
        let processes = [ProcessName { first_id: 700 << 32, node: None }].into();
        let map = ClusterMap::default();
        assert!(!has_gaps(&processes, &[name_of(700), name_of(701), Bytes::from_static(b"other")], &map));
        assert!(has_gaps(&processes, &[name_of(700), name_of(5)], &map));
    }
}
