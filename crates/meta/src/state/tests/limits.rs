//! The cluster refuses to grow beyond its tested limits.

use meridian_topology::{DATABASES_MAX, Database};

use super::*;

fn newest() -> MetaState {
    let mut state = three_nodes();
    state.apply(raise(Format::NEWEST.number(), state.map.epoch)).unwrap();
    state
}

#[test]
fn a_node_beyond_the_limit_neither_joins_nor_returns_until_another_is_drained() {
    let mut state = newest();
    let join = |number: usize| {
        let node = meta::Node { format: Format::NEWEST.number(), ..node(&format!("n:{number}"), 1) };
        command(Kind::AddNode(meta::AddNode { node: Some(node), token: bytes_of_u128(number as u128) }))
    };
    for number in 4..=NODES_MAX {
        state.apply(join(number)).unwrap();
    }
    let refusal = state.apply(join(99)).unwrap_err().to_string();
    assert!(refusal.starts_with("the cluster has 50 active nodes, which is its limit"), "{refusal}");
    assert_eq!(state.apply(join(NODES_MAX)).unwrap().node, Some(NodeId(50)), "a retry is no new node");
    state.apply(set_state(&[7], NodeState::Drained)).unwrap();
    state.apply(join(99)).unwrap();
    assert_eq!(state.apply(set_state(&[7], NodeState::Active)), Err(CommandRejection::TooManyNodes));
}

#[test]
fn a_database_beyond_the_limit_is_refused_until_another_is_dropped() {
    let mut state = newest();
    let slots = state.map.databases[&DatabaseId::DEFAULT].slots.clone();
    for id in 1..DATABASES_MAX as u32 {
        state.map.databases.insert(DatabaseId(id), Database::new(&format!("d{id}"), slots.clone()).into());
    }
    state.next_database = DATABASES_MAX as u32;
    let create = |name: &str| {
        command(Kind::CreateDatabase(meta::CreateDatabase { name: name.into(), ..Default::default() }))
    };
    assert!(state.map.check_room_for_databases(2).is_err());
    state.apply(create("last")).unwrap();
    let refusal = state.apply(create("more")).unwrap_err().to_string();
    assert!(refusal.starts_with("the cluster has 100000 databases, which is its limit"), "{refusal}");
    state.map.databases.update(DatabaseId(1), |database| database.dropped = true);
    state.apply(create("more")).unwrap();
}
