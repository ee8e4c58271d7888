mod limits;
mod scaling;
mod usage;

use meridian_proto::meta::command::Kind;
use meridian_topology::{Feature, Format, Placement, ReadLevel, slot_of};

use super::*;
use crate::plan::{SlotStep, next_slots};

fn node(address: &str, generation: u64) -> meta::Node {
    meta::Node {
        address: address.into(),
        region: "r".into(),
        zone: "z".into(),
        generation,
        ..Default::default()
    }
}

fn command(kind: Kind) -> meta::Command {
    meta::Command { time_ms: 5, kind: Some(kind), ..Default::default() }
}

fn initialise() -> meta::Command {
    command(Kind::Initialise(meta::Initialise {
        cluster: bytes_of_u128(9),
        hash_seed: bytes_of_u128(8),
        shards: 4,
        replication: 3,
        node: Some(node("a:1", 1)),
        token: bytes_of_u128(1),
        format: 0,
        protected: true,
        nodes: 0,
        scaling: 0,
    }))
}

fn add(token: u128, address: &str) -> meta::Command {
    command(Kind::AddNode(meta::AddNode { node: Some(node(address, 1)), token: bytes_of_u128(token) }))
}

fn record_of(shard: u32, term: u64, leader: u64, voters: &[u64]) -> meta::GroupRecord {
    meta::GroupRecord { shard, term, leader, voters: voters.to_vec(), ..Default::default() }
}

fn record(group: meta::GroupRecord) -> meta::Command {
    command(Kind::RecordGroups(meta::RecordGroups { groups: vec![group] }))
}

fn place(shard: u32, nodes: &[u64]) -> meta::Command {
    let placings = vec![meta::Placing { shard, nodes: nodes.to_vec() }];
    command(Kind::PlaceReplicas(meta::PlaceReplicas { placings }))
}

fn three_nodes() -> MetaState {
    let mut state = MetaState::default();
    for command in [initialise(), add(2, "b:1"), add(3, "c:1")] {
        state.apply(command).unwrap();
    }
    state
}

#[test]
fn a_new_cluster_has_every_slot_on_its_first_node() {
    let mut state = MetaState::default();
    let applied = state.apply(initialise()).unwrap();
    assert_eq!(applied, AppliedMetaCommand { epoch: Epoch(1), changed: true, node: Some(NodeId(1)) });
    let shard = state.map().shard_of(DatabaseId::DEFAULT, slot_of(b"key")).unwrap();
    assert_eq!(state.map().shards[&shard].voters().collect::<Vec<_>>(), [NodeId(1)]);
    assert_eq!(state.map().shards.len(), 5);
    assert_eq!(state.apply(initialise()), Err(CommandRejection::AlreadyInitialised));
}

#[test]
fn nothing_is_done_before_there_is_a_cluster() {
    assert_eq!(MetaState::default().apply(add(2, "b:1")), Err(CommandRejection::NotInitialised));
}

#[test]
fn joining_twice_with_one_token_gives_one_node() {
    let mut state = three_nodes();
    let again = state.apply(add(2, "b:1")).unwrap();
    assert_eq!((again.node, again.changed), (Some(NodeId(2)), false));
    assert_eq!(state.apply(add(2, "b:7")).unwrap().node, Some(NodeId(2)));
    assert_eq!(state.map().nodes[&NodeId(2)].address, "b:7");
    assert_eq!(state.map().nodes.len(), 3);
}

#[test]
fn an_address_of_an_earlier_start_is_ignored() {
    let mut state = three_nodes();
    let announce = |address: &str, generation| {
        let node = Some(meta::Node { id: 2, ..node(address, generation) });
        command(Kind::AnnounceNode(meta::AnnounceNode { node }))
    };
    state.apply(announce("new:1", 5)).unwrap();
    assert!(!state.apply(announce("old:1", 4)).unwrap().changed);
    assert_eq!(state.map().nodes[&NodeId(2)].address, "new:1");
}

#[test]
fn replica_sets_follow_leader_reports() {
    let mut state = three_nodes();
    state.apply(place(1, &[2, 3])).unwrap();
    assert_eq!(state.map().shards[&ShardId(1)].voters().count(), 1);
    state.apply(record(record_of(1, 2, 1, &[1, 2, 3]))).unwrap();
    assert_eq!(state.map().shards[&ShardId(1)].voters().count(), 3);
    // A leader of an earlier term changes nothing.
    assert!(!state.apply(record(record_of(1, 1, 1, &[1]))).unwrap().changed);
    // Only a record that is marked as the complete membership removes replicas.
    state.apply(record(record_of(1, 3, 2, &[2, 3]))).unwrap();
    assert_eq!(state.map().shards[&ShardId(1)].replicas[&NodeId(1)], ReplicaRole::Learner);
    state.apply(record(meta::GroupRecord { only: true, ..record_of(1, 3, 2, &[2, 3]) })).unwrap();
    let shard = &state.map().shards[&ShardId(1)];
    assert_eq!(shard.replicas.keys().copied().collect::<Vec<_>>(), [NodeId(2), NodeId(3)]);
    assert_eq!((shard.leader_hint, shard.leader_term), (Some(NodeId(2)), 3));
}

#[test]
fn a_shard_remembers_when_it_was_last_given_a_replica() {
    let mut state = three_nodes();
    let placed_at = |state: &MetaState| state.map().shards[&ShardId(1)].placed_at;
    assert_eq!(placed_at(&state), Epoch(1));
    let given = state.apply(place(1, &[2, 3])).unwrap().epoch;
    assert!(!state.apply(place(1, &[2])).unwrap().changed);
    let all = state.apply(record(record_of(1, 2, 1, &[1, 2, 3]))).unwrap().epoch;
    state.apply(record(meta::GroupRecord { only: true, ..record_of(1, 2, 1, &[1, 2]) })).unwrap();
    assert!(all > given && placed_at(&state) == given);
    // A late report, sent before node 3 was removed.
    let late = state.apply(record(record_of(1, 2, 1, &[1, 2, 3]))).unwrap().epoch;
    assert_eq!(placed_at(&state), late);
}

#[test]
fn a_refused_command_changes_nothing() {
    let mut state = three_nodes();
    let before = state.clone();
    assert_eq!(state.apply(place(9, &[1])), Err(CommandRejection::UnknownShard(ShardId(9))));
    assert_eq!(state.apply(place(1, &[2, 8])), Err(CommandRejection::UnknownNode(NodeId(8))));
    assert_eq!(state.apply(record(record_of(1, 1, 7, &[1]))), Err(CommandRejection::UnknownNode(NodeId(7))));
    assert!(state.apply(meta::Command::default()).is_err());
    assert_eq!(state, before);
}

#[test]
fn a_snapshot_holds_the_whole_state() {
    let mut state = three_nodes();
    state.apply(place(2, &[3])).unwrap();
    assert_eq!(MetaState::decode(&state.encode()).unwrap(), state);
    assert!(matches!(MetaState::decode(b"\xff\xff"), Err(DecodeError::Message(_))));
    let later = meta::Snapshot { version: 99, ..Default::default() };
    assert!(matches!(MetaState::decode(&later.encode_to_vec()), Err(DecodeError::Version(99))));
}

fn raise(format: u32, epoch: Epoch) -> meta::Command {
    command(Kind::RaiseFormat(meta::RaiseFormat { format, epoch: epoch.0 }))
}

#[test]
fn the_format_rises_and_never_falls() {
    let mut state = three_nodes();
    assert_eq!(state.map().format, Format::FIRST);
    let decided = state.map().epoch;
    // A node joins meanwhile, and may support only an older format.
    state.apply(add(4, "d:1")).unwrap();
    assert_eq!(state.apply(raise(2, decided)), Err(CommandRejection::MapChanged));
    assert!(state.apply(raise(2, state.map().epoch)).unwrap().changed);
    assert_eq!(state.map().format, Format::from(2));
    assert!(state.map().nodes.values().all(|node| node.format == Format::from(2)));
    assert!(!state.apply(raise(1, state.map().epoch)).unwrap().changed);
    assert_eq!(MetaState::decode(&state.encode()).unwrap(), state);
}

#[test]
fn a_node_that_reads_less_than_the_others_write_is_refused() {
    let mut state = MetaState::default();
    let Some(Kind::Initialise(first)) = initialise().kind else { unreachable!() };
    state.apply(command(Kind::Initialise(meta::Initialise { format: 2, ..first }))).unwrap();
    assert_eq!(state.map().format, Format::from(2));
    let newcomer = |format| {
        let node = Some(meta::Node { format, version: "0.1.0".into(), ..node("b:1", 1) });
        command(Kind::AddNode(meta::AddNode { node, token: bytes_of_u128(2) }))
    };
    let before = state.clone();
    let refused = state.apply(newcomer(0)).unwrap_err().to_string();
    assert!(
        refused.contains("format 2") && refused.contains("0.1.0") && refused.contains("at most format 1")
    );
    assert_eq!(state, before);
    state.apply(newcomer(2)).unwrap();
    let back = Some(meta::Node { id: 2, ..node("b:1", 9) });
    let back = state.apply(command(Kind::AnnounceNode(meta::AnnounceNode { node: back })));
    assert!(matches!(back, Err(CommandRejection::OlderFormat { .. })));
}

#[test]
fn replicas_with_and_without_a_nodes_format_make_the_same_epochs() {
    let mut state = three_nodes();
    let announce = |format| {
        let node = Some(meta::Node { id: 2, format, ..node("b:1", 7) });
        command(Kind::AnnounceNode(meta::AnnounceNode { node }))
    };
    // One replica was restored from a first-format snapshot, which lacks the node's format.
    let mut restored = state.clone();
    state.apply(announce(2)).unwrap();
    restored.apply(announce(0)).unwrap();
    assert_eq!(state.apply(announce(2)).unwrap(), restored.apply(announce(2)).unwrap());
    let epoch = state.map().epoch;
    state.apply(raise(2, epoch)).unwrap();
    restored.apply(raise(2, epoch)).unwrap();
    assert_eq!(state, restored);
}

fn change_user(name: &'static [u8], revision: u64, rules: &[&'static [u8]]) -> meta::Command {
    let rules = rules.iter().map(|rule| bytes::Bytes::from_static(rule)).collect();
    let change = meta::UserChange { name: name.into(), revision, remove: false, rules, token: None };
    command(Kind::ChangeUsers(meta::ChangeUsers { database: 0, changes: vec![change], dependent: false }))
}

#[test]
fn users_are_part_of_the_map_and_of_its_snapshots() {
    let mut state = three_nodes();
    let applied = state.apply(change_user(b"bob", 0, &[b"on", b"~*"])).unwrap();
    assert!(applied.changed);
    let bob = state.map().databases[&DatabaseId::DEFAULT].users[&b"bob"[..]].clone();
    assert_eq!((bob.made, bob.revision), (applied.epoch.0, applied.epoch.0));
    assert_eq!(MetaState::decode(&state.encode()).unwrap(), state);
    let stale = state.apply(change_user(b"bob", 1, &[b"off"]));
    assert_eq!(stale, Err(CommandRejection::Users(ChangeUsersError::Changed)));
    // Repeating the change leaves the map unchanged.
    assert!(!state.apply(change_user(b"bob", bob.revision, &[b"on", b"~*"])).unwrap().changed);
}

fn set_state(nodes: &[u64], state: NodeState) -> meta::Command {
    let state = meta::NodeState::from(state).into();
    command(Kind::SetNodeState(meta::SetNodeState { nodes: nodes.to_vec(), state }))
}

fn remove(node: u64) -> meta::Command {
    command(Kind::RemoveNode(meta::RemoveNode { node }))
}

#[test]
fn a_node_is_taken_out_once_it_holds_nothing_and_its_number_never_returns() {
    let mut state = three_nodes();
    state.apply(place(1, &[3])).unwrap();
    assert!(matches!(state.apply(remove(3)), Err(CommandRejection::Invalid(_))));
    state.apply(set_state(&[3], NodeState::Leaving)).unwrap();
    // The node's own announcement does not reset its state.
    let node = Some(meta::Node { id: 3, ..node("c:2", 7) });
    state.apply(command(Kind::AnnounceNode(meta::AnnounceNode { node }))).unwrap();
    assert_eq!(state.map().nodes[&NodeId(3)].state, NodeState::Leaving);
    assert_eq!(state.apply(remove(3)), Err(CommandRejection::HoldsReplicas(NodeId(3))));
    state.apply(record(meta::GroupRecord { only: true, ..record_of(1, 2, 1, &[1]) })).unwrap();
    assert!(state.apply(remove(3)).unwrap().changed);
    assert!(state.map().is_decommissioned(NodeId(3)) && !state.map().nodes.contains_key(&NodeId(3)));
    assert!(!state.apply(remove(3)).unwrap().changed, "said again, it is no news");
    assert_eq!(state.apply(set_state(&[3], NodeState::Active)), Err(CommandRejection::Removed(NodeId(3))));
    // A process that missed the response to its join retries with the same token.
    assert_eq!(state.apply(add(3, "c:3")).unwrap().node, Some(NodeId(4)));
    assert_eq!(MetaState::decode(&state.encode()).unwrap(), state);
}

#[test]
fn the_last_active_node_cannot_be_drained_or_leave() {
    let mut state = three_nodes();
    assert_eq!(
        state.apply(set_state(&[1, 2, 3], NodeState::Drained)),
        Err(CommandRejection::NoActiveNodeLeft)
    );
    state.apply(set_state(&[1, 2], NodeState::Drained)).unwrap();
    assert_eq!(state.apply(set_state(&[3], NodeState::Leaving)), Err(CommandRejection::NoActiveNodeLeft));
    state.apply(set_state(&[1], NodeState::Active)).unwrap();
    state.apply(set_state(&[3], NodeState::Leaving)).unwrap();
}

#[test]
fn drained_and_leaving_nodes_become_active_if_no_other_survives() {
    let mut state = three_nodes();
    state.apply(set_state(&[1], NodeState::Drained)).unwrap();
    state.apply(set_state(&[2], NodeState::Leaving)).unwrap();
    assert_eq!(
        state.apply(set_state(&[3], NodeState::Lost)),
        Err(CommandRejection::NoActiveNodeLeft),
        "in an old format"
    );
    let raise =
        meta::RaiseFormat { format: Feature::Convergence.format().number(), epoch: state.map().epoch.0 };
    state.apply(command(Kind::RaiseFormat(raise))).unwrap();
    assert_eq!(state.apply(set_state(&[3], NodeState::Drained)), Err(CommandRejection::NoActiveNodeLeft));
    assert_eq!(state.apply(set_state(&[1, 2, 3], NodeState::Lost)), Err(CommandRejection::NoActiveNodeLeft));
    let states = |state: &MetaState| state.map().nodes.values().map(|node| node.state).collect::<Vec<_>>();

    let mut with_an_active_one = state.clone();
    with_an_active_one.apply(set_state(&[2], NodeState::Lost)).unwrap();
    assert_eq!(states(&with_an_active_one), [NodeState::Drained, NodeState::Lost, NodeState::Active]);

    state.apply(set_state(&[3], NodeState::Lost)).unwrap();
    assert_eq!(states(&state), [NodeState::Active, NodeState::Active, NodeState::Lost]);
    assert_eq!(state.apply(set_state(&[1, 2], NodeState::Lost)), Err(CommandRejection::NoActiveNodeLeft));
}

#[test]
fn nodes_declared_lost_cannot_overtake_the_map_epoch() {
    let mut state = three_nodes();
    let before = state.map().epoch;
    let applied = state.apply(set_state(&[2, 3], NodeState::Lost)).unwrap();
    assert!(applied.epoch.0 > before.0 + 100_000);
    assert_eq!(state.apply(set_state(&[2], NodeState::Active)), Err(CommandRejection::Removed(NodeId(2))));
    assert!(!state.apply(set_state(&[2, 3], NodeState::Lost)).unwrap().changed);
    assert_eq!(state.apply(remove(2)).unwrap().epoch.0, applied.epoch.0 + 1);
}

#[test]
fn a_move_is_part_of_the_map_and_of_its_snapshots() {
    let mut state = three_nodes();
    state.map.format = Feature::Placements.format();
    let create = meta::CreateDatabase { name: "shop".into(), ..Default::default() };
    state.apply(command(Kind::CreateDatabase(create))).unwrap();
    let shop = DatabaseId(1);
    let begin = |to| command(Kind::BeginMove(meta::BeginMove { database: shop.0, to, runs: Vec::new() }));
    assert!(state.apply(begin(2)).unwrap().changed);
    assert!(matches!(state.apply(begin(3)), Err(CommandRejection::SlotMove(SlotMoveError::Moving(..)))));
    assert_eq!(MetaState::decode(&state.encode()).unwrap(), state);
    // Dropped during a slot move, the database ends up where the target shard decides.
    state.apply(command(Kind::DropDatabase(meta::DropDatabase { name: "shop".into() }))).unwrap();
    assert!(state.map.databases[&shop].moving.as_ref().is_some_and(|in_flight| in_flight.given_up));
    let end = meta::EndMove { database: shop.0, version: 2, arrived: true, ..Default::default() };
    assert!(state.apply(command(Kind::EndMove(end.clone()))).unwrap().changed);
    assert!(!state.apply(command(Kind::EndMove(end))).unwrap().changed, "it is said again");
    let database = &state.map.databases[&shop];
    assert_eq!((database.slots.shards(), database.version), (vec![ShardId(2)], 2));
}

#[test]
fn a_move_to_an_abandoned_shard_ends_when_its_source_has_reopened_the_slots() {
    let shop = DatabaseId(1);
    let abandon = |state: &mut MetaState, shard: u32| {
        state.map.shards.get_mut(&ShardId(shard)).unwrap().abandoned = true;
        state.apply(command(Kind::AbandonShards(meta::AbandonShards { shards: vec![shard] }))).unwrap();
    };
    let without_target = |format: Format| {
        let mut state = three_nodes();
        state.map.format = format;
        let create = meta::CreateDatabase { name: "shop".into(), ..Default::default() };
        state.apply(command(Kind::CreateDatabase(create))).unwrap();
        state.map.begin_slot_move(shop, ShardId(2), &[]).unwrap();
        abandon(&mut state, 2);
        state
    };
    let slots =
        |state: &MetaState| (state.map.databases[&shop].slots.shards(), state.map.databases[&shop].version);
    assert_eq!(slots(&without_target(Format::from(5))), (vec![ShardId(1)], 2));
    let mut state = without_target(Format::NEWEST);
    for (arrived, version) in [(true, 1), (false, 2)] {
        let end = meta::EndMove { database: shop.0, version: 2, arrived, ..Default::default() };
        state.apply(command(Kind::EndMove(end))).unwrap();
        assert_eq!(slots(&state), (vec![ShardId(1)], version));
    }
    let mut state = without_target(Format::NEWEST);
    abandon(&mut state, 1);
    assert_eq!(state.map.databases[&shop].moving, None, "no shard is left to end the move");
}

fn lives_in(name: &str, home: &str) -> meta::SetPlacement {
    let placement = meta::Placement { home: home.into(), ..Default::default() };
    meta::SetPlacement { name: name.into(), placement: Some(placement), spread: 0, founders: vec![2] }
}

#[test]
fn a_database_leaves_the_shard_that_it_shares_before_it_lives_elsewhere() {
    let mut state = three_nodes();
    state.map.format = Feature::Placements.format();
    for name in ["a", "b", "c"] {
        let create = meta::CreateDatabase { name: name.into(), ..Default::default() };
        state.apply(command(Kind::CreateDatabase(create))).unwrap();
    }
    let a = DatabaseId(1);
    let region = state.map.nodes[&NodeId(1)].region.to_string();
    let before = state.map.shards.clone();
    state.apply(command(Kind::SetPlacement(lives_in("a", &region)))).unwrap();
    let next = state.map.databases[&a].next.expect("a shard is made for it");
    assert!(!before.contains_key(&next));
    assert_eq!(state.map.shards[&next].placement, Placement::default(), "beside the one that it shares");
    assert_eq!(MetaState::decode(&state.encode()).unwrap(), state);

    // The slot move fails, and the database keeps its old placement.
    let begin =
        |to: ShardId| command(Kind::BeginMove(meta::BeginMove { database: a.0, to: to.0, runs: Vec::new() }));
    let end = |version, arrived| {
        command(Kind::EndMove(meta::EndMove { database: a.0, version, arrived, ..Default::default() }))
    };
    state.apply(begin(next)).unwrap();
    state.apply(end(2, false)).unwrap();
    assert!(!state.map.shards.contains_key(&next) && state.map.databases[&a].next.is_none());
    assert_eq!(state.map.databases[&a].placement, Placement::default());

    state.apply(command(Kind::SetPlacement(lives_in("a", &region)))).unwrap();
    let next = state.map.databases[&a].next.expect("a shard is made for it");
    state.apply(begin(next)).unwrap();
    state.apply(end(3, true)).unwrap();
    let database = &state.map.databases[&a];
    assert_eq!((database.slots.shards(), database.next), (vec![next], None));
    assert_eq!(state.map.shards[&next].placement, database.placement);
    assert_eq!(state.map.shards.len(), before.len() + 1);
    // Now the shard is dedicated, so it takes on the new placement itself.
    state.apply(command(Kind::SetPlacement(lives_in("a", "")))).unwrap();
    assert_eq!(state.map.databases[&a].next, None);
    assert_eq!(state.map.shards[&next].placement, Placement::default());
}

#[test]
fn a_database_leaves_a_shard_that_has_too_much_to_do_unless_something_else_is_wished() {
    let mut state = three_nodes();
    state.map.format = Feature::Placements.format();
    for name in ["a", "b"] {
        let create = meta::CreateDatabase { name: name.into(), ..Default::default() };
        state.apply(command(Kind::CreateDatabase(create))).unwrap();
    }
    let a = DatabaseId(1);
    let b = DatabaseId(2);
    let shared = state.map.databases[&a].slots.shards()[0];
    let leave = |id: DatabaseId, leaves: ShardId| {
        command(Kind::AddShard(meta::AddShard { database: id.0, founders: vec![1], leaves: leaves.0 }))
    };
    assert!(!state.apply(leave(a, ShardId(shared.0 + 1))).unwrap().changed, "it is elsewhere");
    state.apply(leave(a, shared)).unwrap();
    assert!(!state.apply(leave(a, shared)).unwrap().changed, "it leaves already");
    carry_out(&mut state, a);
    let own = state.map.databases[&a].slots.shards();
    assert!(own.len() == 1 && own[0] != shared, "{own:?}");
    assert!(!state.map.shards[&own[0]].exclusive, "others may come");
    assert!(!state.apply(leave(a, own[0])).unwrap().changed, "nobody else is there");
    let wish = meta::SetPlacement { spread: 2, ..lives_in("b", "") };
    state.apply(command(Kind::SetPlacement(wish))).unwrap();
    assert!(!state.apply(leave(b, shared)).unwrap().changed, "it is to be spread");
}

#[test]
fn how_a_database_is_read_is_part_of_the_map() {
    let mut state = three_nodes();
    let level = ReadLevel::Bounded { age_ms: 500 };
    let set = |name: &str| {
        let reads = Some(level.into());
        command(Kind::SetDatabaseReads(meta::SetDatabaseReads { name: name.to_owned(), reads }))
    };
    assert!(state.apply(set("default")).unwrap().changed);
    assert!(!state.apply(set("default")).unwrap().changed);
    assert!(matches!(
        state.apply(set("shop")),
        Err(CommandRejection::Databases(ChangeDatabaseError::Unknown(_)))
    ));
    assert_eq!(state.map().databases[&DatabaseId::DEFAULT].reads, level);
    assert_eq!(MetaState::decode(&state.encode()).unwrap(), state);
}

#[test]
fn endpoints_are_part_of_the_map_and_of_its_snapshots() {
    let mut state = three_nodes();
    let set = |region: &str, host: Option<&str>| {
        let http = host.map(|host| meta::Endpoint { tls: true, host: host.to_owned(), port: 443 });
        command(Kind::SetEndpoints(meta::RegionEndpoints { region: region.to_owned(), redis: None, http }))
    };
    assert!(state.apply(set("r", Some("kv"))).unwrap().changed);
    assert!(!state.apply(set("r", Some("kv"))).unwrap().changed);
    let before = state.map().clone();
    for refused in [set("elsewhere", Some("kv")), set("elsewhere", None), set("r", Some("k v"))] {
        assert!(state.apply(refused).is_err());
    }
    assert_eq!((state.map(), before.endpoints.len()), (&before, 1));
    assert_eq!(MetaState::decode(&state.encode()).unwrap(), state);
    assert!(state.apply(set("r", None)).unwrap().changed && state.map().endpoints.is_empty());
}

/// Executes the driver's steps for a database until none is left.
fn carry_out(state: &mut MetaState, id: DatabaseId) {
    for _ in 0..50 {
        let step = next_slots(&state.map, id);
        let kind = match step {
            None => return,
            Some(SlotStep::AddShard) => {
                Kind::AddShard(meta::AddShard { database: id.0, founders: vec![1], leaves: 0 })
            }
            Some(SlotStep::Move { to, runs }) => {
                let runs = convert::runs_of(&runs, ShardId::META);
                state
                    .apply(command(Kind::BeginMove(meta::BeginMove { database: id.0, to: to.0, runs })))
                    .unwrap();
                let version = state.map.databases[&id].version + 1;
                Kind::EndMove(meta::EndMove { database: id.0, version, arrived: true, ..Default::default() })
            }
        };
        state.apply(command(kind)).unwrap();
        assert_eq!(MetaState::decode(&state.encode()).unwrap(), *state);
    }
    panic!("no end: {:?}", state.map.databases[&id]);
}

#[test]
fn a_database_is_spread_over_shards_of_its_own_and_made_compact_again() {
    let mut state = three_nodes();
    state.map.format = Feature::Placements.format();
    for name in ["a", "b"] {
        let create = meta::CreateDatabase { name: name.into(), ..Default::default() };
        state.apply(command(Kind::CreateDatabase(create))).unwrap();
    }
    let a = DatabaseId(1);
    let before = state.map.shards.len();
    let wish = |spread| command(Kind::SetPlacement(meta::SetPlacement { spread, ..lives_in("a", "") }));
    for spread in [3, 5, 2, 1] {
        state.apply(wish(spread)).unwrap();
        carry_out(&mut state, a);
        let database = &state.map.databases[&a];
        let shards = database.slots.shards();
        assert_eq!((shards.len(), database.next), (spread as usize, None));
        assert!(
            shards.iter().all(|shard| state.map.shards[shard].exclusive && !state.map.is_shared(a, *shard))
        );
    }
    // Vacated shards stay for a while, to redirect processes with a stale map.
    assert_eq!(state.map.shards.len(), before + 5);
    let all = state.map.shards.keys().map(|shard| shard.0).collect();
    state.apply(command(Kind::RemoveShards(meta::RemoveShards { shards: all }))).unwrap();
    assert_eq!(state.map.shards.len(), before + 1);
    // Exceeding the shard limit is rejected immediately.
    assert!(matches!(state.apply(wish(200)), Err(CommandRejection::TooManyShards { .. })));
    // After a failed slot move the database stays where it is, with no automatic retry.
    state.apply(wish(2)).unwrap();
    let Some(SlotStep::AddShard) = next_slots(&state.map, a) else { panic!("no shard is wanted") };
    state
        .apply(command(Kind::AddShard(meta::AddShard { database: a.0, founders: vec![1], leaves: 0 })))
        .unwrap();
    let next = state.map.databases[&a].next.unwrap();
    let Some(SlotStep::Move { to, runs }) = next_slots(&state.map, a) else { panic!("nothing moves") };
    let runs = convert::runs_of(&runs, ShardId::META);
    state.apply(command(Kind::BeginMove(meta::BeginMove { database: a.0, to: to.0, runs }))).unwrap();
    let version = state.map.databases[&a].version + 1;
    state
        .apply(command(Kind::EndMove(meta::EndMove {
            database: a.0,
            version,
            arrived: false,
            ..Default::default()
        })))
        .unwrap();
    assert_eq!((state.map.databases[&a].spread, next_slots(&state.map, a)), (1, None));
    assert!(!state.map.shards.contains_key(&next));
}

#[test]
fn a_database_that_is_moved_by_hand_is_not_altered_meanwhile_and_lives_where_it_arrives() {
    let mut state = three_nodes();
    state.map.format = Feature::Placements.format();
    let create = meta::CreateDatabase { name: "a".into(), ..Default::default() };
    state.apply(command(Kind::CreateDatabase(create))).unwrap();
    let a = DatabaseId(1);
    let region = state.map.nodes[&NodeId(1)].region.to_string();
    let begin = meta::BeginMove { database: a.0, to: 2, runs: Vec::new() };
    state.apply(command(Kind::BeginMove(begin))).unwrap();
    let alter = command(Kind::SetPlacement(lives_in("a", &region)));
    assert!(matches!(state.apply(alter), Err(CommandRejection::SlotMove(SlotMoveError::Moving(..)))));
    let end = meta::EndMove { database: a.0, version: 2, arrived: true, ..Default::default() };
    state.apply(command(Kind::EndMove(end))).unwrap();
    let database = &state.map.databases[&a];
    assert_eq!(database.placement, state.map.shards[&ShardId(2)].placement);
    assert_eq!((database.slots.shards(), database.next), (vec![ShardId(2)], None));
}

#[test]
fn a_recovered_group_adopts_a_newer_map_and_reuses_none_of_its_ids() {
    let mut lagging = three_nodes();
    let raise = meta::RaiseFormat { format: Format::NEWEST.number(), epoch: lagging.map().epoch.0 };
    lagging.apply(command(Kind::RaiseFormat(raise))).unwrap();
    let older = lagging.map().clone();
    let mut newest = lagging.clone();
    let create = meta::CreateDatabase { name: "shop".into(), spread: 2, ..Default::default() };
    let joins = Some(meta::Node { format: Format::NEWEST.number(), ..node("d:1", 1) });
    newest.apply(command(Kind::CreateDatabase(create))).unwrap();
    newest.apply(command(Kind::AddNode(meta::AddNode { node: joins, token: bytes_of_u128(4) }))).unwrap();
    let adopt = |map| meta::Command::decode(adoption(map)).unwrap();

    assert!(lagging.apply(adopt(newest.map())).unwrap().changed);
    assert!(!lagging.apply(adopt(&older)).unwrap().changed);
    assert_eq!(lagging.map(), newest.map());
    let next = |state: &MetaState| (state.next_node, state.next_shard, state.next_database);
    newest.next_node += 200;
    assert_eq!(next(&lagging), next(&newest), "each recovery skips node ids");
}

#[test]
fn only_a_database_that_was_spread_before_format_6_keeps_refusing() {
    use meridian_topology::CrossShard;
    let mut state = three_nodes();
    state.apply(raise(5, state.map.epoch)).unwrap();
    let create = |name: &str, spread| {
        command(Kind::CreateDatabase(meta::CreateDatabase {
            name: name.into(),
            spread,
            ..Default::default()
        }))
    };
    state.apply(create("single", 0)).unwrap();
    state.apply(raise(6, state.map.epoch)).unwrap();
    state.apply(create("later", 2)).unwrap();
    state.apply(raise(6, state.map.epoch)).unwrap();
    let modes = ["default", "single", "later"]
        .map(|name| state.map.database_named(name).unwrap().1.limits.cross_shard);
    assert_eq!(modes, [CrossShard::Refuse, CrossShard::Atomic, CrossShard::Atomic]);
    assert_eq!(MetaState::decode(&state.encode()).unwrap(), state);
}
