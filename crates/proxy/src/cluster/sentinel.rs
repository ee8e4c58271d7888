//! Presents a database as a master that Redis Sentinels monitor, so that clients fail over without a load balancer.
//!
//! Every process acts as a Sentinel: on a Sentinel listener in every reply, and on a proxy listener in the `SENTINEL` commands.
//! The master is the node that leads the database's first slot, which all processes with a quorum agree on. Such a process can
//! serve any command, so an outdated answer costs a client only a hop or a reconnection. A process without a quorum can serve
//! none: it never names itself, and sends its clients away ([`quorum`]).

pub(crate) mod events;
pub(crate) mod handshake;
mod public;
pub(crate) mod quorum;
pub(crate) mod role;

use std::{collections::BTreeMap, net::SocketAddr};

use meridian_command::ReplyError;
use meridian_topology::{DatabaseId, ShardId};

use super::nodes::{ReachableTopology, master};
use crate::{
    AdvertisedNode, ClusterView, DatabaseState, Listener, ListenerKind, ProcessState, clients::ClientFlags,
    session::Session,
};

/// The commands of a Sentinel listener.
pub(crate) const SENTINEL_COMMANDS: [&str; 15] = [
    "ACL",
    "AUTH",
    "CLIENT",
    "COMMAND",
    "HELLO",
    "INFO",
    "PING",
    "PSUBSCRIBE",
    "PUBLISH",
    "PUNSUBSCRIBE",
    "QUIT",
    "ROLE",
    "SENTINEL",
    "SUBSCRIBE",
    "UNSUBSCRIBE",
];

/// Whether a Sentinel listener has the command of this name, in any case.
pub(crate) fn is_sentinel_command(name: &[u8]) -> bool {
    SENTINEL_COMMANDS.iter().any(|known| known.as_bytes().eq_ignore_ascii_case(name))
}

/// Whether a client of a Sentinel listener may ask for masters: it has logged in, or some need no login.
pub(crate) fn may_discover(db: &DatabaseState, session: &Session) -> bool {
    session.authenticated() || !db.process.config.load().sentinel_public.is_empty()
}

/// The databases that a client may see, by name: its own, and on a Sentinel listener the public ones.
pub(crate) fn visible(db: &DatabaseState, session: &Session) -> BTreeMap<String, DatabaseId> {
    let mut visible = BTreeMap::new();
    if session.listener().is_sentinel() {
        visible = public::list(&db.process.config.load().sentinel_public, &db.process.router.map());
    }
    if session.authenticated() {
        visible.insert(db.name.clone(), db.id);
    }
    visible
}

/// A database as a Sentinel describes it to one client.
#[derive(Clone, Debug, Default)]
pub(crate) struct SentinelView {
    pub(crate) name: String,
    /// The master, or the last one that this process knew. It is `lost` unless it is known to lead.
    master: Option<AdvertisedNode>,
    /// The master is this process.
    is_own: bool,
    /// The master has answered this process within the last seconds.
    is_heard: bool,
    /// False once this process has found no leader for longer than an election takes.
    pub(crate) has_quorum: bool,
    /// The addresses are those of monitored listeners, of which only one at a time is a master.
    pub(crate) is_monitored: bool,
    /// Whether the shard has kept its leader for two polls. Until then, the commands that waited for the election are in
    /// flight, and clients that switch would send them again.
    is_settled: bool,
    /// The number of nodes with a replica of the first slot, besides the leader.
    pub(crate) followers: usize,
    /// Those of them that have an address at which they answer as replicas.
    pub(crate) replicas: Vec<AdvertisedNode>,
    /// The other nodes that answer as Sentinels.
    pub(crate) sentinels: Vec<AdvertisedNode>,
    shards: Vec<ShardId>,
}

impl SentinelView {
    /// The views of all databases that the client may see.
    pub(crate) fn all(db: &DatabaseState, session: &Session) -> Vec<SentinelView> {
        visible(db, session).into_iter().map(|(name, id)| SentinelView::of(db, session, name, id)).collect()
    }

    /// The view of the database `name`, if the client may see it.
    ///
    /// # Errors
    /// Fails for a database that `*` would make public but for its limit.
    pub(crate) fn named(
        db: &DatabaseState,
        session: &Session,
        name: &[u8],
    ) -> Result<Option<SentinelView>, ReplyError> {
        let Ok(name) = str::from_utf8(name) else { return Ok(None) };
        let id = match session.authenticated() && db.name == name {
            true => Some(db.id),
            false if !session.listener().is_sentinel() => None,
            false => public::find(&db.process.config.load().sentinel_public, &db.process.router.map(), name)?,
        };
        Ok(id.map(|id| SentinelView::of(db, session, name.to_owned(), id)))
    }

    fn of(db: &DatabaseState, session: &Session, name: String, id: DatabaseId) -> SentinelView {
        let process = &*db.process;
        process.quorum.note_use();
        let cluster = db.cluster.of(id);
        let named = named_listener(process, session.listener());
        let ReachableTopology { members, own, shards } = reach(process, &*cluster, session, &named);
        let mut shard = shards.iter().min_by_key(|shard| shard.runs.first()).cloned().unwrap_or_default();
        let is_led = match shard.leader {
            Some(leader) if leader == own => process.router.leads(shard.shard),
            Some(_) => !process.quorum.doubts_leader(&process.router, shard.shard),
            None => false,
        };
        shard.leader = shard.leader.or(shard.last_leader);
        let has_quorum = process.quorum.has_quorum(shard.shard);
        let place = shard.leader.map(|_| master(&members, own, &shard));
        let master = place.map(|place| &members[place]).filter(|master| !master.host.is_empty());
        let is_monitored = named.kind == ListenerKind::Monitored;
        // StackExchange.Redis ignores flags, and would wait for a replica that is down whenever it connects.
        let is_skipped = |at: usize| session.handshake.is_stack_exchange() && members[at].lost;
        let is_listed = |at: &usize| is_monitored && shard.followers.contains(at) && !is_skipped(*at);
        let replicas = (0..members.len()).filter(|at| Some(*at) != place && is_listed(at));
        let replicas = replicas
            .map(|at| AdvertisedNode { lost: members[at].lost || !has_quorum, ..members[at].clone() });
        let mut sentinels = reach(process, &*cluster, session, session.listener());
        sentinels.members.remove(sentinels.own);
        sentinels.members.retain(|sentinel| !sentinel.host.is_empty());
        SentinelView {
            name,
            master: master.map(|master| AdvertisedNode { lost: master.lost || !is_led, ..master.clone() }),
            is_own: place == Some(own),
            is_heard: master.is_some_and(|master| !master.lost),
            has_quorum,
            is_monitored,
            is_settled: process.departure.has_kept_leader(&process.router, shard.shard),
            followers: shard.followers.len(),
            replicas: replicas.filter(|replica| !replica.host.is_empty()).collect(),
            sentinels: sentinels.members,
            shards: shards.iter().map(|shard| shard.shard).collect(),
        }
    }

    /// The master for a reply that has flags, and so can show it as down. It is this process only while that has a quorum.
    pub(crate) fn described_master(&self) -> Option<&AdvertisedNode> {
        self.master.as_ref().filter(|master| !(self.is_own && master.lost))
    }

    /// The master for a reply without flags. A client asks no other Sentinel after it, so it must not be long out of date.
    pub(crate) fn usable_master(&self) -> Option<&AdvertisedNode> {
        self.described_master().filter(|master| !master.lost || self.has_quorum && self.is_heard)
    }
}

/// The listener whose addresses the clients of `listener` are given for masters and replicas.
fn named_listener(process: &ProcessState, listener: &Listener) -> Listener {
    if !listener.is_sentinel() {
        return listener.clone();
    }
    let monitored = listener.with_kind(ListenerKind::Monitored);
    let name = monitored.name_in_map();
    let exists = process.listeners().iter().any(|bound| *bound.listener == monitored)
        || process
            .router
            .map()
            .nodes
            .values()
            .any(|node| node.listeners.contains_key(&name) && !process.router.is_lost(node.id));
    if exists { monitored } else { listener.with_kind(ListenerKind::Proxy) }
}

/// The nodes at their addresses for `listener`, which need not be the client's own.
fn reach(
    process: &ProcessState,
    cluster: &dyn ClusterView,
    session: &Session,
    listener: &Listener,
) -> ReachableTopology {
    let reached = session.client().local_address;
    let tls = session.client().flags().contains(ClientFlags::TLS);
    let (port, tls) = if **session.listener() == *listener {
        (reached.port(), tls)
    } else {
        let own = process.listeners().iter().filter(|bound| *bound.listener == *listener);
        own.min_by_key(|bound| bound.tls != tls).map_or((0, false), |bound| (bound.address.port(), bound.tls))
    };
    ReachableTopology::of(cluster, &listener.name_in_map(), SocketAddr::new(reached.ip(), port), tls)
}
