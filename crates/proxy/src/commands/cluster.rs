//! The CLUSTER subcommands. They report the topology that the client's listener advertises: see
//! [`crate::cluster::nodes`].

use std::sync::Arc;

use meridian_command::{Args, ReplyError, ReplyWriter};
use meridian_router::DatabasePart;
use meridian_topology::{SLOT_COUNT, slot_of};

use super::{HandlerContext, HandlerOutcome, HandlerResult};
use crate::{
    AdvertisedNode, AdvertisedRange, AdvertisedTopology,
    cluster::{
        departure::{self, MaintenanceSubscription},
        nodes::{ClusterNodes, MasterGroup},
    },
};

pub(super) fn key_slot(args: &Args<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    reply.integer(i64::from(slot_of(&args[0]).number()));
    Ok(())
}

pub(super) fn my_id(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    let nodes = cluster_nodes(context);
    reply.bulk(nodes.members[nodes.own].id.as_bytes());
    Ok(())
}

pub(super) fn info(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    let summary = context.db.cluster.summary();
    let nodes = cluster_nodes(context);
    let state = if summary.slots_served == u64::from(SLOT_COUNT) { "ok" } else { "fail" };
    let unserved = summary.slots_assigned.saturating_sub(summary.slots_served);
    let text = format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{assigned}\r\ncluster_slots_ok:{served}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:{unserved}\r\ncluster_known_nodes:{nodes}\r\n\
         cluster_size:{masters}\r\ncluster_current_epoch:{epoch}\r\ncluster_my_epoch:{own_epoch}\r\n\
         cluster_stats_messages_sent:0\r\ncluster_stats_messages_received:0\r\n\
         total_cluster_links_buffer_limit_exceeded:0\r\n",
        assigned = summary.slots_assigned,
        served = summary.slots_served,
        nodes = nodes.reachable().count(),
        masters = nodes.groups.len(),
        epoch = summary.epoch,
        own_epoch = nodes.config_epoch(nodes.own, summary.epoch),
    );
    reply.verbatim("txt", text.as_bytes());
    Ok(())
}

/// The topology by which cluster clients route: that of `CLUSTER SLOTS` and `CLUSTER SHARDS`.
fn routes(context: &HandlerContext<'_>) -> ClusterNodes {
    ClusterNodes::of(context.db, context.session.listener(), context.session.client())
}

/// The topology of `CLUSTER NODES` and the commands about its entries. Clients of a single server probe with it, and every
/// listed process would tell them that it is a master. So a port that is a single server lists only itself.
fn cluster_nodes(context: &HandlerContext<'_>) -> ClusterNodes {
    let listener = context.session.listener();
    let client = context.session.client();
    // Lettuce asks only as a cluster client, and has no other source for the nodes to fail over to.
    let routes_by_nodes = || client.library_contains(b"Lettuce") || client.name().starts_with(b"lettuce#");
    let is_alone = !listener.is_cluster()
        && AdvertisedTopology::for_client(context.db, listener, client) == AdvertisedTopology::Single
        && !routes_by_nodes();
    if is_alone { routes(context).alone() } else { routes(context) }
}

impl ClusterNodes {
    /// The indexes of the members that clients can reach.
    fn reachable(&self) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(|place| !self.members[*place].host.is_empty())
    }

    fn place(&self, id: &[u8]) -> Result<usize, ReplyError> {
        let place = self.reachable().find(|place| self.members[*place].id.as_bytes() == id);
        place.ok_or_else(|| ReplyError::from_bytes([b"ERR Unknown node ", id].concat()))
    }

    /// The members of a group, master first. Failed replicas are included only if `lost` is set.
    fn members_of<'a>(
        &'a self,
        group: &'a MasterGroup,
        lost: bool,
    ) -> impl Iterator<Item = &'a AdvertisedNode> + Clone {
        let replicas = group.replicas.iter().filter(move |place| lost || !self.members[**place].lost);
        std::iter::once(&group.master).chain(replicas).map(|place| &self.members[*place])
    }

    /// A line of CLUSTER NODES.
    fn line(&self, place: usize, current_epoch: u64) -> String {
        let epoch = self.config_epoch(place, current_epoch);
        let AdvertisedNode { id, host, port, lost, .. } = &self.members[place];
        let myself = if place == self.own { "myself," } else { "" };
        let (failed, link) = if *lost { (",fail", "disconnected") } else { ("", "connected") };
        let group = self.group_of(place);
        let (role, master) = match group.filter(|group| group.master != place) {
            Some(group) => ("slave", self.members[group.master].id.as_str()),
            None => ("master", "-"),
        };
        let mut line = format!("{id} {host}:{port}@0 {myself}{role}{failed} {master} 0 0 {epoch} {link}");
        for run in self.led_by(place).iter().flat_map(|group| &group.runs) {
            line += &format!(" {run}");
        }
        line
    }
}

pub(super) fn nodes(context: &mut HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    // Read first: if slots move in between, a snapshot is refused rather than incomplete.
    let slot_version = context.db.process.router.table().slot_version(context.db.id);
    let nodes = cluster_nodes(context);
    let epoch = context.db.cluster.summary().epoch;
    if context.session.listener().is_cluster() {
        context
            .session
            .sync_options()
            .note_cluster_tool(DatabasePart { shards: nodes.own_shards(), slot_version });
    }
    let lines: String = nodes.reachable().map(|place| nodes.line(place, epoch) + "\n").collect();
    reply.verbatim("txt", lines.as_bytes());
    Ok(())
}

/// CLUSTER SLOTS. The reply may be delayed while a master departs: see [`crate::cluster::departure`].
pub(super) fn slots(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerOutcome {
    let listener = context.session.listener();
    let client = context.session.client();
    // node-redis loads the topology over a separate connection, which does not subscribe.
    let may_wait = listener.is_cluster() && context.session.maintenance() == MaintenanceSubscription::Off;
    if !may_wait || !departure::delays_topology(context.db) {
        write_slots(&routes(context), reply);
        return HandlerOutcome::Done;
    }
    let db = Arc::clone(context.db);
    let listener = Arc::clone(listener);
    let client = Arc::clone(client);
    let protocol = reply.protocol();
    HandlerOutcome::Async(Box::pin(async move {
        departure::await_departures(&db).await;
        let mut bytes = Vec::new();
        write_slots(&ClusterNodes::of(&db, &listener, &client), &mut ReplyWriter::new(&mut bytes, protocol));
        bytes
    }))
}

fn write_slots(nodes: &ClusterNodes, reply: &mut ReplyWriter<'_>) {
    let mut runs: Vec<_> =
        nodes.groups.iter().flat_map(|group| group.runs.iter().map(move |run| (*run, group))).collect();
    runs.sort_unstable_by_key(|(run, _)| *run);
    reply.array(runs.len());
    for (AdvertisedRange { first, last }, group) in runs {
        let members = nodes.members_of(group, false);
        reply.array(2 + members.clone().count());
        reply.integer(i64::from(first));
        reply.integer(i64::from(last));
        for AdvertisedNode { id, host, port, .. } in members {
            reply.array(4);
            reply.bulk(host.as_bytes());
            reply.integer(i64::from(*port));
            reply.bulk(id.as_bytes());
            reply.map(0);
        }
    }
}

pub(super) fn shards(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    let nodes = routes(context);
    reply.array(nodes.groups.len());
    for group in &nodes.groups {
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(group.runs.len() * 2);
        for AdvertisedRange { first, last } in &group.runs {
            reply.integer(i64::from(*first));
            reply.integer(i64::from(*last));
        }
        let members = nodes.members_of(group, true);
        reply.bulk(b"nodes");
        reply.array(members.clone().count());
        for (at, AdvertisedNode { id, host, port, lost, .. }) in members.enumerate() {
            reply.map(7);
            reply.bulk(b"id");
            reply.bulk(id.as_bytes());
            reply.bulk(if nodes.tls { b"tls-port".as_slice() } else { b"port" });
            reply.integer(i64::from(*port));
            for (name, value) in [
                ("ip", host.as_str()),
                ("endpoint", host),
                ("role", if at == 0 { "master" } else { "replica" }),
            ] {
                reply.bulk(name.as_bytes());
                reply.bulk(value.as_bytes());
            }
            // Replication is not a byte stream here, so there is no offset to report.
            reply.bulk(b"replication-offset");
            reply.integer(0);
            reply.bulk(b"health");
            reply.bulk(if *lost { "fail" } else { "online" }.as_bytes());
        }
    }
    Ok(())
}

/// The replicas of a master.
pub(super) fn replicas(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let nodes = cluster_nodes(context);
    let place = nodes.place(&args[0])?;
    if nodes.group_of(place).is_some_and(|group| group.master != place) {
        return Err(ReplyError::new("ERR The specified node is not a master"));
    }
    let epoch = context.db.cluster.summary().epoch;
    let replicas: &[usize] = nodes.led_by(place).map_or(&[], |group| &group.replicas);
    reply.array(replicas.len());
    for replica in replicas.iter() {
        reply.bulk(nodes.line(*replica, epoch).as_bytes());
    }
    Ok(())
}

/// Always 0: without gossip there are no failure reports.
pub(super) fn failure_reports(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    cluster_nodes(context).place(&args[0])?;
    reply.integer(0);
    Ok(())
}

pub(super) fn my_shard_id(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    let nodes = cluster_nodes(context);
    let group = nodes.group_of(nodes.own);
    let group = group.ok_or(ReplyError::new("ERR this process has no shard, it only forwards"))?;
    reply.bulk(group.id.as_bytes());
    Ok(())
}
