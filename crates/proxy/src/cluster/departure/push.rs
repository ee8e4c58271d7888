//! Encodes the push `SMIGRATED`, so that node-redis can apply it however stale its slot map is.

use meridian_command::{Protocol, ReplyWriter};
use meridian_topology::{DatabaseId, SlotMap};

use super::DepartureAnnouncement;
use crate::{AdvertisedNode, AdvertisedRange, cluster::nodes::ClusterNodes};

/// Encodes `SMIGRATED id [[source, destination, slots], …]`. It lists all slots, because an idle client may take this
/// node for the master of any of them, and keeps using a node that has one left.
///
/// node-redis assigns the slots to one destination after the other, and emits an error for a destination that it knows
/// but that has no slot by then. So one slot of each shard goes to the last destination: until then, every master in the
/// client's map keeps a slot. The first command for such a slot gets `MOVED`, which corrects the map.
///
/// `None` if this node is still a master, or if node-redis would mishandle the push: it cannot parse IPv6 addresses,
/// and it emits an error if a destination is one of its replicas.
pub(super) fn migrated_push(
    announcement: &DepartureAnnouncement,
    nodes: &ClusterNodes,
    database: DatabaseId,
    slots: &SlotMap,
) -> Option<Vec<u8>> {
    let address =
        |node: &AdvertisedNode| (!node.host.contains(':')).then(|| format!("{}:{}", node.host, node.port));
    let source = address(&nodes.members[nodes.own])?;
    let deferred = deferred_slots(slots, announcement.sequence_id);
    let mut push = Vec::new();
    let mut writer = ReplyWriter::new(&mut push, Protocol::Resp3);
    writer.push(3);
    writer.bulk(b"SMIGRATED");
    writer.integer(announcement.sequence_id.cast_signed());
    writer.array(nodes.groups.len());
    let mut left_over = Vec::new();
    for (index, group) in nodes.groups.iter().enumerate() {
        let master = &nodes.members[group.master];
        if group.master == nodes.own
            || announcement.replica_readers.get(&master.id)?.as_ref()?.contains(&database)
        {
            return None;
        }
        let runs = if index + 1 < nodes.groups.len() {
            without(&group.runs, &deferred, &mut left_over)
        } else {
            [&group.runs[..], &left_over].concat()
        };
        let runs: Vec<String> = runs.iter().map(ToString::to_string).collect();
        writer.array(3);
        writer.bulk(source.as_bytes());
        writer.bulk(address(master)?.as_bytes());
        writer.bulk(runs.join(",").as_bytes());
    }
    Some(push)
}

/// One inner slot of each range of a shard, in ascending order. It varies with the push, because a master in the client's
/// map may lack the slots that the previous push deferred.
fn deferred_slots(slots: &SlotMap, sequence_id: u64) -> Vec<u16> {
    let inner = slots.ranges().iter().filter_map(|(range, _)| {
        let first = range.first.number();
        let last = range.last.number();
        let offset = sequence_id.checked_rem(u64::from(last - first).saturating_sub(1))?;
        Some(first + 1 + offset as u16)
    });
    inner.collect()
}

/// Removes the `deferred` slots, which are in ascending order, from the runs, and appends them to `removed`.
fn without(
    runs: &[AdvertisedRange],
    deferred: &[u16],
    removed: &mut Vec<AdvertisedRange>,
) -> Vec<AdvertisedRange> {
    let mut kept = Vec::new();
    for run in runs {
        let mut first = run.first;
        for &slot in deferred.iter().filter(|slot| run.first < **slot && **slot < run.last) {
            kept.push(AdvertisedRange { first, last: slot - 1 });
            removed.push(AdvertisedRange { first: slot, last: slot });
            first = slot + 1;
        }
        kept.push(AdvertisedRange { first, last: run.last });
    }
    kept
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use meridian_rt::clock::Instant;
    use meridian_topology::ShardId;

    use super::*;
    use crate::cluster::nodes::MasterGroup;

    /// This node is `a`. The masters `b`, at `host`, and `c` have half of the slots each.
    fn nodes(host: &str) -> ClusterNodes {
        let node = |id: &str, host: &str| AdvertisedNode {
            id: id.to_owned(),
            host: host.to_owned(),
            port: 7,
            ..AdvertisedNode::default()
        };
        let group = |master, first, last| MasterGroup {
            master,
            runs: vec![AdvertisedRange { first, last }],
            ..MasterGroup::default()
        };
        let groups = vec![group(1, 0, 8191), group(2, 8192, 16383)];
        ClusterNodes {
            members: vec![node("a", "a"), node("b", host), node("c", "c")],
            own: 0,
            groups,
            tls: false,
            is_cluster: true,
        }
    }

    /// The push for a database on four shards. `readers` is the answer of `b`.
    fn push(nodes: &ClusterNodes, readers: Option<BTreeSet<DatabaseId>>) -> Option<String> {
        let replica_readers =
            BTreeMap::from([("b".to_owned(), readers), ("c".to_owned(), Some(BTreeSet::new()))]);
        let announcement =
            DepartureAnnouncement { sequence_id: 42, created: Instant::now(), replica_readers };
        let slots = SlotMap::spread(&[1, 2, 3, 4].map(ShardId));
        let push = migrated_push(&announcement, nodes, DatabaseId(1), &slots)?;
        let text = String::from_utf8(push).expect("the push is text");
        Some(text.lines().filter(|line| !line.starts_with('$')).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn one_slot_of_each_shard_goes_to_the_last_destination() {
        assert_eq!(
            push(&nodes("b"), Some([DatabaseId(5)].into())).as_deref(),
            Some(">3 SMIGRATED :42 *2 *3 a:7 b:7 0-42,44-4138,4140-8191 *3 a:7 c:7 8192-16383,43,4139")
        );
    }

    #[test]
    fn the_push_is_sent_only_if_clients_can_follow_it() {
        let no_readers = || Some(BTreeSet::new());
        assert_eq!(
            push(&nodes("b"), Some([DatabaseId(1)].into())),
            None,
            "a destination is used as a replica"
        );
        assert_eq!(push(&nodes("b"), None), None, "a destination did not answer");
        assert_eq!(push(&nodes("::1"), no_readers()), None);
        assert_eq!(
            push(&ClusterNodes { own: 1, ..nodes("b") }, no_readers()),
            None,
            "this node is still a master"
        );
    }
}
