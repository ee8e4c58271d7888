//! Presents a database as a master that Redis Sentinels monitor, so that clients fail over without a load balancer.
//!
//! Every process acts as a sentinel. The master is the node that leads the database's first slot, which all processes agree
//! on. Any process can serve any command, so an outdated answer costs a client only a hop or a reconnection.

use meridian_command::ReplyWriter;
use meridian_router::pubsub::{ChannelSpace, Message};

use super::nodes::{ClusterNodes, master};
use crate::{AdvertisedNode, DatabaseState, session::Session};

/// The channel on which a sentinel announces a new master.
pub(crate) const SWITCH_MASTER: &[u8] = b"+switch-master";

/// A database as a sentinel describes it to one client.
#[derive(Debug)]
pub(crate) struct SentinelView {
    pub(crate) master: AdvertisedNode,
    /// The other nodes with a replica of the first slot.
    pub(crate) replicas: Vec<AdvertisedNode>,
    /// The other nodes that serve clients.
    pub(crate) sentinels: Vec<AdvertisedNode>,
    /// Whether the shard has kept its leader for two polls. Until then, the commands that waited for the election are in
    /// flight, and clients that switch would send them again.
    is_settled: bool,
}

impl SentinelView {
    pub(crate) fn of(db: &DatabaseState, session: &Session) -> SentinelView {
        let topology = ClusterNodes::reachable_topology(db, session.listener(), session.client());
        let members = &topology.members;
        let own = topology.own;
        let shard =
            topology.shards.iter().min_by_key(|shard| shard.runs.first()).cloned().unwrap_or_default();
        let master = master(members, own, &shard);
        let others = |places: &mut dyn Iterator<Item = usize>, except: usize| {
            let others = places.filter(|place| *place != except).map(|place| &members[place]);
            others.filter(|member| !member.host.is_empty()).cloned().collect()
        };
        SentinelView {
            master: members[master].clone(),
            replicas: others(&mut shard.followers.iter().copied(), master),
            sentinels: others(&mut (0..members.len()), own),
            is_settled: db.process.departure.has_kept_leader(&db.process.router, shard.shard),
        }
    }
}

/// Returns the `+switch-master` messages for a subscribed client whose master has changed; otherwise nothing.
///
/// Only a subscription to exactly this name counts, as a channel or as a pattern. An application that subscribes to `*`
/// expects only its own messages.
pub(crate) fn announce_switch(session: &mut Session, db: &DatabaseState) -> Vec<u8> {
    let mut bytes = Vec::new();
    if session.subscriptions_by_leader().is_none_or(|own| own.sentinel_master.is_none()) {
        return bytes;
    }
    let SentinelView { master: new, is_settled, .. } = SentinelView::of(db, session);
    let protocol = session.protocol();
    let Some(own) = session.subscriptions_by_leader().filter(|_| is_settled) else { return bytes };
    let old = own.sentinel_master.replace(new.clone());
    let Some(old) = old.filter(|old| (&old.host, old.port) != (&new.host, new.port)) else { return bytes };
    let payload = format!("{} {} {} {} {}", db.name, old.host, old.port, new.host, new.port);
    let mut reply = ReplyWriter::new(&mut bytes, protocol);
    for (space, head) in [
        (ChannelSpace::Channels, &[&b"message"[..], SWITCH_MASTER][..]),
        (ChannelSpace::Patterns, &[b"pmessage", SWITCH_MASTER, SWITCH_MASTER]),
    ] {
        if own.has(space, SWITCH_MASTER) {
            reply.push(head.len() + 1);
            head.iter().for_each(|word| reply.bulk(word));
            reply.bulk(payload.as_bytes());
        }
    }
    bytes
}

/// Whether a published message imitates the announcement for the database `name`. Client libraries would send their
/// passwords to the address in it.
pub(crate) fn is_forged_switch(message: &Message, name: &str) -> bool {
    message.channel == SWITCH_MASTER
        && message.payload.strip_prefix(name.as_bytes()).is_some_and(|rest| rest.starts_with(b" "))
}
