use meridian_topology::{NodeState, Region, ReplicaRole, ShardInfo, Zone};

use super::*;

const NODE: NodeId = NodeId(2);
const SHARD: ShardId = ShardId(1);
const AFTER: Duration = Duration::from_secs(60);

fn said(epoch: u64) -> Said {
    Said { generation: 1, format: Format::FIRST, epoch: Epoch(epoch), open: vec![SHARD.0], ..Said::default() }
}

fn info(id: u64, generation: u64, format: u32) -> NodeInfo {
    NodeInfo {
        id: NodeId(id),
        address: String::new(),
        region: Region("r".into()),
        zone: Zone("z".into()),
        client_address: String::new(),
        version: String::new(),
        generation,
        format: Format(format),
        state: NodeState::Active,
        secret: 0,
        listeners: BTreeMap::new(),
    }
}

/// A cluster of these nodes, all of which vote in the shard.
fn map(nodes: impl IntoIterator<Item = NodeInfo>) -> ClusterMap {
    let nodes: BTreeMap<NodeId, NodeInfo> = nodes.into_iter().map(|node| (node.id, node)).collect();
    let replicas = nodes.keys().map(|node| (*node, ReplicaRole::Voter)).collect();
    let shards = [(SHARD, ShardInfo { replicas, ..ShardInfo::default() })].into();
    ClusterMap { nodes, shards, ..ClusterMap::default() }
}

/// A report of a node that is where it says.
fn hear(presence: &mut Presence, node: u64, said: Said, now: Instant) -> bool {
    let news = presence.note(NodeId(node), said, now);
    presence.note_reached(NodeId(node), true);
    news
}

#[test]
fn a_replica_that_is_still_to_be_removed_is_not_counted_on() {
    let mut map = map([info(2, 1, 1)]);
    map.shards.get_mut(&SHARD).unwrap().placed_at = Epoch(7);
    let (mut presence, now) = (Presence::default(), Instant::now());
    // It was placed here by an earlier map, no longer by the sixth, and again by the seventh.
    for (epoch, counted) in [(5, false), (6, false), (7, true), (9, true)] {
        assert!(hear(&mut presence, 2, said(epoch), now));
        let present = presence.present(&map, now);
        assert!(present.nodes.contains(&NODE));
        assert_eq!(present.open.contains(&(NODE, SHARD)), counted, "epoch {epoch}");
    }
}

#[test]
fn the_common_format_is_that_of_the_oldest_program() {
    let (mut presence, now) = (Presence::default(), Instant::now());
    assert_eq!(presence.common_format(&map([info(1, 1, 2), info(2, 5, 1)])), Format(1));
    // What a node says itself counts, unless it has been started again since.
    presence.note(NODE, Said { generation: 5, format: Format(2), ..said(1) }, now);
    assert_eq!(presence.common_format(&map([info(1, 1, 2), info(2, 5, 1)])), Format(2));
    assert_eq!(presence.common_format(&map([info(1, 1, 2), info(2, 6, 1)])), Format(1));
    assert_eq!(presence.common_format(&map([info(1, 1, 1), info(2, 5, 2)])), Format(1));
    assert_eq!(presence.older(&map([info(1, 1, 1), info(2, 5, 2)]), Format(2)), [NodeId(1)]);
}

#[test]
fn who_is_silent_or_leaves_is_not_counted_on() {
    let (mut presence, now) = (Presence::default(), Instant::now());
    let map = map([info(2, 1, 1)]);
    assert!(hear(&mut presence, 2, said(1), now));
    assert!(!hear(&mut presence, 2, said(1), now));
    presence.nodes_to_ask(&map, now);
    assert_eq!(presence.present(&map, now).until, Some(now + ASK_AGAIN));
    assert_eq!(presence.present(&map, now + PRESENCE), Present::default());
    assert!(hear(&mut presence, 2, said(1), now + PRESENCE), "it is back");
    hear(&mut presence, 2, Said { stopping: true, ..said(1) }, now + PRESENCE);
    assert_eq!(presence.present(&map, now + PRESENCE).nodes, BTreeSet::new());
}

#[test]
fn a_node_that_nobody_reaches_at_its_address_is_not_counted_on() {
    let map = map([info(1, 1, 1), info(2, 1, 1)]);
    let (mut presence, now) = (Presence::default(), Instant::now());
    presence.note(NODE, said(1), now);
    assert_eq!(presence.nodes_to_ask(&map, now), [NODE]);
    assert_eq!(presence.nodes_to_ask(&map, now), []);
    assert_eq!(presence.present(&map, now).nodes, BTreeSet::new());
    assert!(presence.note_reached(NODE, true));
    assert_eq!(presence.present(&map, now).nodes, [NODE].into());
    // Started again, with another address.
    presence.note(NODE, Said { generation: 2, ..said(1) }, now);
    assert_eq!(presence.nodes_to_ask(&map, now), [NODE]);
    assert!(presence.note_reached(NODE, false));
    assert_eq!(presence.present(&map, now).nodes, BTreeSet::new());
    assert!(presence.seen(&map, now)[&NODE].unreached);
}

/// Reports of these nodes all the time, every second.
fn hear_all(presence: &mut Presence, nodes: &[u64], from: Instant, until: Instant) {
    let mut now = from;
    while now <= until {
        for node in nodes {
            hear(presence, *node, said(1), now);
        }
        now += Duration::from_secs(1);
    }
}

#[test]
fn a_node_is_lost_when_it_was_silent_towards_this_leader_for_long() {
    let map = map([info(1, 1, 1), info(2, 1, 1), info(3, 1, 1)]);
    let (mut presence, now) = (Presence::new(Some(AFTER)), Instant::now());
    hear_all(&mut presence, &[1, 2, 3], now, now);
    // It has heard nothing for an hour, because it did not lead.
    let elected = now + Duration::from_secs(3600);
    presence.begin_to_lead(elected);
    hear_all(&mut presence, &[1, 2], elected, elected);
    let present = presence.present(&map, elected);
    assert_eq!(present.lost, BTreeSet::new());
    hear_all(&mut presence, &[1, 2], elected, elected + AFTER);
    assert_eq!(presence.present(&map, elected + AFTER - Duration::from_millis(1)).lost, BTreeSet::new());
    assert_eq!(presence.present(&map, elected + AFTER).lost, [NodeId(3)].into());
    hear(&mut presence, 3, said(1), elected + AFTER);
    assert_eq!(presence.present(&map, elected + AFTER).lost, BTreeSet::new());
}

#[test]
fn a_leader_that_hears_no_more_than_half_takes_nobody_for_lost() {
    let mut map = map((1..=4).map(|id| info(id, 1, 1)));
    let (mut presence, now) = (Presence::new(Some(AFTER)), Instant::now());
    presence.begin_to_lead(now);
    let late = now + AFTER * 2;
    hear_all(&mut presence, &[1, 2], now, late);
    assert_eq!(presence.present(&map, late).lost, BTreeSet::new());
    // One that was replaced is not missed any more.
    map.shards.get_mut(&SHARD).unwrap().replicas.remove(&NodeId(4));
    assert_eq!(presence.present(&map, late).lost, [NodeId(3), NodeId(4)].into());
}
