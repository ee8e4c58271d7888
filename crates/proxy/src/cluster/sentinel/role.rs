//! The role that a process reports on the listeners that Sentinels name.
//!
//! A monitored listener is the master at one process, and a replica at the others. A proxy listener is a master at every process
//! that has a quorum. Libraries check the role only when they connect, so a connection is closed when its role changes, as
//! Redis Sentinel does in a failover.

use std::time::Duration;

use meridian_rt::clock::Instant;

use super::SentinelView;
use crate::{
    AdvertisedNode, DatabaseState, Listener, ListenerKind, ProcessState,
    clients::ClientFlags,
    cluster::{
        nodes::{ClusterNodes, MasterGroup},
        view::UNKNOWN_HOST,
    },
    session::Session,
};

/// The role of a process for one database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReportedRole {
    Master,
    Replica,
}

/// A client whose writes are refused for this long takes the replica for the master.
const MISDIRECTED_AFTER: Duration = Duration::from_secs(1);

/// The writes that a connection has sent to a replica. A Sentinel that is cut off names the old master for some seconds, and a
/// library that checks no role would stay there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RefusedWrites {
    #[default]
    None,
    Since(Instant),
    /// The connection is to be closed, so that its client asks the Sentinels again.
    Lasting,
}

impl RefusedWrites {
    /// Notes another refusal.
    pub(crate) fn add(&mut self) {
        match *self {
            RefusedWrites::None => *self = RefusedWrites::Since(Instant::now()),
            RefusedWrites::Since(first) if first.elapsed() < MISDIRECTED_AFTER => {}
            RefusedWrites::Since(_) | RefusedWrites::Lasting => *self = RefusedWrites::Lasting,
        }
    }
}

/// Whether Sentinel listeners send clients to this listener.
pub(super) fn is_named(process: &ProcessState, listener: &Listener) -> bool {
    let has = |kind| {
        process
            .listeners()
            .iter()
            .any(|bound| bound.listener.kind == kind && bound.listener.name == listener.name)
    };
    match listener.kind {
        ListenerKind::Monitored => true,
        ListenerKind::Proxy => has(ListenerKind::Sentinel) && !has(ListenerKind::Monitored),
        ListenerKind::Cluster | ListenerKind::Replica | ListenerKind::Sentinel => false,
    }
}

/// The current role, and the view from which it follows. `None` if the listener's role never changes.
fn current(db: &DatabaseState, session: &Session) -> Option<(ReportedRole, SentinelView)> {
    let listener = session.listener();
    let view =
        is_named(&db.process, listener).then(|| SentinelView::of(db, session, db.name.clone(), db.id))?;
    let is_master = view.has_quorum && (view.is_own || listener.kind == ListenerKind::Proxy);
    Some((if is_master { ReportedRole::Master } else { ReportedRole::Replica }, view))
}

/// Returns the role that the connection keeps until it is closed. The first call for a database determines it.
#[cold]
pub(crate) fn note(session: &mut Session, db: &DatabaseState) -> ReportedRole {
    if session.role.is_none() {
        session.role = current(db, session).map(|(role, _)| role);
    }
    session.role.unwrap_or(ReportedRole::Master)
}

/// Whether the connection must be closed, because its role is out of date.
pub(crate) fn has_changed(session: &Session, db: &DatabaseState) -> bool {
    let Some(reported) = session.role else { return false };
    current(db, session).is_some_and(|(role, view)| role != reported && (view.is_settled || !view.has_quorum))
}

/// The master and the replicas for `INFO`, `ROLE` and `HELLO`; `None` on a listener where every process is a master.
pub(crate) fn topology(db: &DatabaseState, session: &Session) -> Option<ClusterNodes> {
    let (role, view) = current(db, session)?;
    if role == ReportedRole::Master && session.listener().kind == ListenerKind::Proxy {
        return None;
    }
    let mut members = Vec::new();
    let own = if role == ReportedRole::Master {
        members.push(view.master.unwrap_or_default());
        members.extend(view.replicas);
        0
    } else {
        let unknown =
            || AdvertisedNode { host: UNKNOWN_HOST.to_owned(), lost: true, ..AdvertisedNode::default() };
        let master = if view.is_own { None } else { view.master };
        members.push(master.unwrap_or_else(unknown));
        members.push(AdvertisedNode::default());
        1
    };
    let replicas = (1..members.len()).collect();
    let groups = vec![MasterGroup { master: 0, replicas, shards: view.shards, ..MasterGroup::default() }];
    let tls = session.client().flags().contains(ClientFlags::TLS);
    Some(ClusterNodes { members, own, groups, tls, is_cluster: false })
}
