use meridian_topology::{Format, NodeState, Region, ReplicaRole, ShardInfo, Zone};

use super::*;

const NODE: NodeId = NodeId(2);
const SHARD: ShardId = ShardId(1);
const AFTER: Duration = Duration::from_secs(60);

fn heartbeat(epoch: u64) -> NodeHeartbeat {
    NodeHeartbeat {
        generation: 1,
        format: Format::FIRST,
        epoch: Epoch(epoch),
        open: vec![SHARD.0],
        ..NodeHeartbeat::default()
    }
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
        format: Format::from(format),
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

/// Records a report and a successful probe of a node.
fn hear(liveness: &mut Liveness, node: u64, heartbeat: NodeHeartbeat, now: Instant) -> bool {
    let news = liveness.note(NodeId(node), heartbeat, now);
    liveness.note_reached(NodeId(node), true);
    news
}

#[test]
fn a_replica_that_is_still_to_be_removed_is_not_counted_on() {
    let mut map = map([info(2, 1, 1)]);
    map.shards.get_mut(&SHARD).unwrap().placed_at = Epoch(7);
    let mut liveness = Liveness::default();
    let now = Instant::now();
    // The replica was placed by an earlier map, removed in epoch 6, and placed again in epoch 7.
    for (epoch, counted) in [(5, false), (6, false), (7, true), (9, true)] {
        assert!(hear(&mut liveness, 2, heartbeat(epoch), now));
        let present = liveness.present(&map, now);
        assert!(present.nodes.contains(&NODE));
        assert_eq!(present.open.contains(&(NODE, SHARD)), counted, "epoch {epoch}");
    }
}

#[test]
fn the_common_format_is_that_of_the_oldest_program() {
    let mut liveness = Liveness::default();
    let now = Instant::now();
    assert_eq!(liveness.common_format(&map([info(1, 1, 2), info(2, 5, 1)])), Format::from(1));
    // A node's own report takes precedence over the map, unless the node has restarted since.
    liveness.note(NODE, NodeHeartbeat { generation: 5, format: Format::from(2), ..heartbeat(1) }, now);
    assert_eq!(liveness.common_format(&map([info(1, 1, 2), info(2, 5, 1)])), Format::from(2));
    assert_eq!(liveness.common_format(&map([info(1, 1, 2), info(2, 6, 1)])), Format::from(1));
    assert_eq!(liveness.common_format(&map([info(1, 1, 1), info(2, 5, 2)])), Format::from(1));
}

#[test]
fn silent_and_stopping_nodes_are_not_live() {
    let mut liveness = Liveness::default();
    let now = Instant::now();
    let map = map([info(2, 1, 1)]);
    assert!(hear(&mut liveness, 2, heartbeat(1), now));
    assert!(!hear(&mut liveness, 2, heartbeat(1), now));
    liveness.nodes_to_probe(&map, now);
    assert_eq!(liveness.present(&map, now).until, Some(now + PROBE_INTERVAL));
    assert_eq!(liveness.present(&map, now + LIVENESS_TIMEOUT), LiveNodes::default());
    assert!(hear(&mut liveness, 2, heartbeat(1), now + LIVENESS_TIMEOUT), "it is back");
    hear(&mut liveness, 2, NodeHeartbeat { stopping: true, ..heartbeat(1) }, now + LIVENESS_TIMEOUT);
    assert_eq!(liveness.present(&map, now + LIVENESS_TIMEOUT).nodes, BTreeSet::new());
}

#[test]
fn a_node_unreachable_at_its_address_is_not_live() {
    let map = map([info(1, 1, 1), info(2, 1, 1)]);
    let mut liveness = Liveness::default();
    let now = Instant::now();
    liveness.note(NODE, heartbeat(1), now);
    assert_eq!(liveness.nodes_to_probe(&map, now), [NODE]);
    assert_eq!(liveness.nodes_to_probe(&map, now), []);
    assert_eq!(liveness.present(&map, now).nodes, BTreeSet::new());
    assert!(liveness.note_reached(NODE, true));
    assert_eq!(liveness.present(&map, now).nodes, [NODE].into());
    // The node restarts with another address.
    liveness.note(NODE, NodeHeartbeat { generation: 2, ..heartbeat(1) }, now);
    assert_eq!(liveness.nodes_to_probe(&map, now), [NODE]);
    assert!(liveness.note_reached(NODE, false));
    assert_eq!(liveness.present(&map, now).nodes, BTreeSet::new());
    assert!(liveness.seen(&map, now)[&NODE].unreached);
}

/// Records a report from each of these nodes every second from `from` to `until`.
fn hear_all(liveness: &mut Liveness, nodes: &[u64], from: Instant, until: Instant) {
    let mut now = from;
    while now <= until {
        for node in nodes {
            hear(liveness, *node, heartbeat(1), now);
        }
        now += Duration::from_secs(1);
    }
}

#[test]
fn a_node_is_lost_when_it_was_silent_towards_this_leader_for_long() {
    let map = map([info(1, 1, 1), info(2, 1, 1), info(3, 1, 1)]);
    let mut liveness = Liveness::new(Some(AFTER));
    let now = Instant::now();
    hear_all(&mut liveness, &[1, 2, 3], now, now);
    // This replica received no reports for an hour, because it was not the leader.
    let elected = now + Duration::from_secs(3600);
    liveness.begin_to_lead(elected);
    hear_all(&mut liveness, &[1, 2], elected, elected);
    let present = liveness.present(&map, elected);
    assert_eq!(present.lost, BTreeSet::new());
    hear_all(&mut liveness, &[1, 2], elected, elected + AFTER);
    assert_eq!(liveness.present(&map, elected + AFTER - Duration::from_millis(1)).lost, BTreeSet::new());
    assert_eq!(liveness.present(&map, elected + AFTER).lost, [NodeId(3)].into());
    hear(&mut liveness, 3, heartbeat(1), elected + AFTER);
    assert_eq!(liveness.present(&map, elected + AFTER).lost, BTreeSet::new());
}

#[test]
fn a_leader_without_heartbeats_from_a_majority_declares_no_node_lost() {
    let mut map = map((1..=4).map(|id| info(id, 1, 1)));
    let mut liveness = Liveness::new(Some(AFTER));
    let now = Instant::now();
    liveness.begin_to_lead(now);
    let late = now + AFTER * 2;
    hear_all(&mut liveness, &[1, 2], now, late);
    assert_eq!(liveness.present(&map, late).lost, BTreeSet::new());
    // A node that was replaced no longer counts against the majority.
    map.shards.get_mut(&SHARD).unwrap().replicas.remove(&NodeId(4));
    assert_eq!(liveness.present(&map, late).lost, [NodeId(3), NodeId(4)].into());
}
