//! Tests of the admission of a restore, on readings without a cluster.

use meridian_topology::{ReplicaRole, ShardInfo};

use super::*;

const MB: u64 = 1 << 20;
const SHOP: DatabaseId = DatabaseId(1);

/// `shop` has 60 MB on two nodes with 100 MB each, of which the second holds 10 MB more.
fn cluster(quota: u64) -> (ClusterMap, Reading) {
    let mut map = ClusterMap::default();
    let replicas = [1, 2].map(|node| (NodeId(node), ReplicaRole::Voter)).into();
    map.shards.insert(ShardId(1), ShardInfo { replicas, ..ShardInfo::default() });
    let mut shop = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
    shop.limits.memory_bytes = quota;
    map.databases.insert(SHOP, shop.into());
    let memory = |used| NodeMemory { used, limit: 100 * MB };
    let nodes = [(NodeId(1), memory(60 * MB)), (NodeId(2), memory(70 * MB))].into();
    (map, Reading { nodes, sizes: [(ShardId(1), 60 * MB)].into(), ..Reading::default() })
}

fn admitted(quota: u64, bytes: u64, flushes: bool, reserved: u64) -> Result<Vec<u64>, BackupError> {
    let (map, reading) = cluster(quota);
    let demand = Demand { name: "shop", footprint: &Footprint::even(bytes), is_closed: flushes, flushes };
    let growth = reading.admit(&map, SHOP, demand, &[(NodeId(2), reserved)].into())?;
    Ok(growth.into_values().collect())
}

#[test]
fn the_fullest_node_decides_with_the_reservations_and_without_the_flushed_keys() {
    assert_eq!(admitted(0, 24 * MB, false, 0).unwrap(), [24 * MB; 2]);
    assert_eq!(admitted(0, 84 * MB, true, 0).unwrap(), [24 * MB; 2]);
    for (bytes, flushes, reserved) in [(26 * MB, false, 0), (86 * MB, true, 0), (24 * MB, false, 2 * MB)] {
        let refused = admitted(0, bytes, flushes, reserved);
        assert!(matches!(refused, Err(BackupError::NodeTooSmall { node: NodeId(2), .. })), "{refused:?}");
    }
    assert_eq!(admitted(0, 0, false, 100 * MB).unwrap(), [0; 0], "no keys fit anywhere");
}

#[test]
fn a_quota_counts_the_keys_that_stay() {
    assert!(admitted(70 * MB, 10 * MB, false, 0).is_ok() && admitted(70 * MB, 70 * MB, true, 0).is_ok());
    assert!(matches!(admitted(70 * MB, 11 * MB, false, 0), Err(BackupError::TooLarge { .. })));
    assert!(matches!(admitted(70 * MB, 71 * MB, true, 0), Err(BackupError::TooLarge { .. })));
}
