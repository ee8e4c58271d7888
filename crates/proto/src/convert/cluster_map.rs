//! Converts [`ClusterMap`] to and from its message.

use bytes::Bytes;
use meridian_topology::{
    Administrators, ClusterId, ClusterMap, ClusterSettings, Database, DatabaseId, DatabaseTable, Mute,
    NodeId, ShardId,
};

use super::{InvalidField, field::Field};
use crate::meta;

/// Encodes a 128-bit number for a message, as 16 big-endian bytes.
pub fn bytes_of_u128(number: u128) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// The inverse of [`bytes_of_u128`]. Returns `None` unless there are exactly 16 bytes.
pub fn u128_of_bytes(bytes: &[u8]) -> Option<u128> {
    bytes.try_into().ok().map(u128::from_be_bytes)
}

twins! { Mute = meta::Mute { check, database, until_ms, reason } }
twins! {
    checked ClusterMap = meta::ClusterMap {
        epoch, replication, format, removed, protected, prices, past_prices, name, mutes, jobs, expected_nodes
    }
    omits { scaling, backups }
    encodes |map| {
        cluster: bytes_of_u128(map.cluster.0),
        hash_seed: bytes_of_u128(map.hash_seed),
        nodes: map.nodes.values().map(meta::Node::from).collect(),
        shards: map.shards.iter().map(|(id, shard)| meta::Shard::of(*id, shard)).collect(),
        databases: map.databases.iter().map(|(id, database)| meta::Database::of(*id, database)).collect(),
        settings: map.settings.0.clone(),
        revocations: (*map.revocations != Default::default()).then(|| (&*map.revocations).into()),
        dependents: map.dependents.iter().map(|(one, authors)| meta::Dependent::of(one, authors)).collect(),
        endpoints: map.endpoints.iter().map(|(region, one)| meta::RegionEndpoints::of(region, one)).collect(),
        administrators: map.administrators.tokens.iter().map(|(name, one)| meta::Administrator::of(name, one)).collect(),
        revoked_keys: map.administrators.revoked.encode(),
    }
    decodes |map| {
        cluster: ClusterId(u128_of_bytes(&map.cluster).ok_or(InvalidField::at("ClusterMap.cluster"))?),
        hash_seed: u128_of_bytes(&map.hash_seed).ok_or(InvalidField::at("ClusterMap.hash_seed"))?,
        nodes: map.nodes.into_iter().map(|node| (NodeId(node.id), node.into())).collect(),
        shards: all(map.shards, |shard| Ok((ShardId(shard.id), shard.try_into()?)))?,
        databases: table_of(map.databases)?,
        settings: ClusterSettings(map.settings).into(),
        revocations: meridian_topology::Revocations::from(map.revocations.unwrap_or_default()).into(),
        dependents: all(map.dependents, meta::Dependent::parsed)?,
        endpoints: all(map.endpoints, meta::RegionEndpoints::parsed)?,
        administrators: Administrators {
            tokens: map.administrators.into_iter().map(meta::Administrator::named).collect(),
            revoked: Field::decode(map.revoked_keys)?,
        }
        .into(),
    }
}

/// Decodes each message of a list.
pub(super) fn all<M, T, C: FromIterator<T>>(
    messages: Vec<M>,
    decode: impl Fn(M) -> Result<T, InvalidField>,
) -> Result<C, InvalidField> {
    messages.into_iter().map(decode).collect()
}

fn table_of(databases: Vec<meta::Database>) -> Result<DatabaseTable, InvalidField> {
    let mut table = DatabaseTable::default();
    for database in databases {
        table.insert(DatabaseId(database.id), Database::try_from(database)?.into());
    }
    Ok(table)
}

#[cfg(test)]
pub(super) mod tests {
    use meridian_topology::{
        AdminRole, Administrator, AllowList, Author, Backups, Dependent, Epoch, Format, Limits, NodeInfo,
        NodeState, Placement, ReadLevel, Region, RegionEndpoints, ReplicaRole, Scaling, ShardInfo, SlotMap,
        SlotMove, Survive, Token, User, Zone, all_slots,
    };

    use super::*;

    fn placement() -> Placement {
        Placement {
            home: Some(Region("us-east".into())),
            survive: Survive::Region,
            read_regions: [Region("eu-west".into())].into(),
            durability: meridian_topology::Durability::Memory,
            voters: 3,
        }
    }

    pub(crate) fn map() -> ClusterMap {
        let node = NodeInfo {
            id: NodeId(3),
            address: "a:1".into(),
            region: Region("us-east".into()),
            zone: Zone("b".into()),
            client_address: "a:2".into(),
            version: "0.1.0".into(),
            generation: 9,
            format: Format::from(3),
            state: NodeState::Leaving,
            secret: 77,
            listeners: [("inside".to_owned(), "a:3".to_owned())].into(),
        };
        let replicas = [
            (NodeId(3), ReplicaRole::Voter),
            (NodeId(4), ReplicaRole::Learner),
            (NodeId(5), ReplicaRole::Placed),
        ];
        let shard = ShardInfo {
            durability: meta::ShardDurability {
                changed_at: 5,
                confirmed_at: 4,
                loss_term: 3,
                kept_ms: 2,
                reported_ms: 1,
            }
            .into(),
            replicas: replicas.into(),
            leader_hint: Some(NodeId(3)),
            former_leader: Some(NodeId(2)),
            leader_term: 7,
            placed_at: Epoch(5),
            placement: placement(),
            exclusive: true,
            abandoned: true,
            scaling: meridian_topology::ShardScaling {
                weight: meridian_topology::Weight { memory_bytes: 1, apply_permille: 2, read_permille: 3 },
                peak_ms: 4,
                leader: Some(NodeId(3)),
                relocation: Some(meridian_topology::Relocation { from: NodeId(3), to: NodeId(5) }),
                is_overflow: true,
            },
        };
        let slots = SlotMap::spread(&[ShardId(1), ShardId(2)]);
        let user = User {
            made: 4,
            revision: 9,
            rules: vec![b"on".to_vec(), b"~\xff".to_vec()],
            token: Token {
                label: "web".into(),
                created_ms: Some(5),
                expires_ms: Some(6),
                creator: b"al".to_vec(),
                has_explicit_rights: true,
            },
        };
        let users = [(b"bob".to_vec(), user)].into();
        let limits = Limits {
            allowed: AllowList::parse(["10.0.0.0/8"]).unwrap(),
            memory_bytes: 1,
            total_memory_bytes: 9,
            cross_shard: meridian_topology::CrossShard::Refuse,
            auto_spread: meridian_topology::AutoSpread::new(2, 5),
            eviction: "allkeys-lru".into(),
            connections: 2,
            commands_per_second: 3,
            burst: 4,
            request_bytes: 5,
            commands_per_day: 6,
            rpo_seconds: 7,
            rto_seconds: 8,
            is_unarchived: true,
            project: "web".to_owned(),
            budget: meridian_topology::Money(5),
            budget_throttle: 6,
            max_work: 2_000_000,
        };
        let from = ShardId(1);
        let to = ShardId(2);
        let runs = vec![all_slots()];
        let moving = Some(SlotMove { version: 4, from, to, runs, given_up: true });
        let moves = Database {
            moving,
            version: 3,
            uid: 9,
            never_opened: true,
            restore: Some(meridian_topology::RestoreMark {
                request: 5,
                source_ms: 6,
                keys_hash: 7,
                stage: meridian_topology::RestoreStage::Filling,
                has_users: true,
            }),
            next: Some(ShardId(2)),
            ..Database::new("moves", SlotMap::spread(&[from]))
        };
        let reads = ReadLevel::Bounded { age_ms: 5 };
        ClusterMap {
            cluster: ClusterId(u128::MAX - 5),
            epoch: Epoch(12),
            hash_seed: 77,
            settings: meridian_topology::ClusterSettings::defaults().into(),
            name: "staging".to_owned(),
            revocations: meridian_topology::Revocations { fingerprints: vec![8, 7], since_ms: 6 }.into(),
            scaling: Scaling {
                mode: meridian_topology::ScalingMode::Paused,
                capacities: [(NodeId(3), meridian_topology::NodeCapacity { cores: 2, memory_bytes: 9 })]
                    .into(),
            }
            .into(),
            mutes: vec![Mute {
                check: "big_key".to_owned(),
                database: Some(DatabaseId(0)),
                until_ms: 5,
                reason: "known".to_owned(),
            }],
            dependents: [(
                Dependent::User(DatabaseId(7), b"web".to_vec()),
                vec![Author::Certificate("key".into())],
            )]
            .into(),
            expected_nodes: 3,
            replication: 3,
            nodes: [(node.id, node)].into(),
            shards: [(ShardId(1), shard), (ShardId(2), ShardInfo::default())].into(),
            databases: [
                (DatabaseId::DEFAULT, Database { users, ..Database::new("default", slots.clone()) }.into()),
                (DatabaseId(8), moves.into()),
                (
                    DatabaseId(7),
                    Database {
                        limits,
                        reads,
                        dropped: true,
                        last_users: Some([(b"app".to_vec(), User::default())].into()),
                        placement: placement(),
                        spread: 2,
                        ..Database::new("shop", slots)
                    }
                    .into(),
                ),
            ]
            .into(),
            format: Format::from(2),
            removed: [NodeId(1), NodeId(2)].into(),
            endpoints: [(
                Region("fra".into()),
                RegionEndpoints { redis: "rediss://[::1]:7".parse().ok(), http: None },
            )]
            .into(),
            administrators: Administrators {
                tokens: [(
                    "ann".to_owned(),
                    Administrator { role: AdminRole::Backup, hash: "ab".to_owned(), token: Token::default() },
                )]
                .into(),
                revoked: [("cd".to_owned(), "bob".to_owned())].into(),
            }
            .into(),
            protected: true,
            past_prices: [(meridian_topology::Month(7), None)].into(),
            prices: Some(meridian_topology::Prices {
                currency: "EUR".to_owned(),
                region_gb: meridian_topology::Money(7),
                ..Default::default()
            }),
            jobs: Vec::new().into(),
            backups: Backups { last_job: 4, ..Backups::default() }.into(),
        }
    }

    #[test]
    fn a_map_survives_the_wire() {
        assert_eq!(ClusterMap::try_from(meta::ClusterMap::from(&map())), Ok(map()));
    }

    #[test]
    fn a_map_with_a_slot_unowned_is_refused() {
        let mut message = meta::ClusterMap::from(&map());
        message.databases[0].slots.pop();
        assert_eq!(ClusterMap::try_from(message), Err(InvalidField::at("Database.slots")));
    }

    #[test]
    fn ids_of_the_wrong_length_are_refused() {
        let mut message = meta::ClusterMap::from(&map());
        message.cluster = Bytes::from_static(b"short");
        assert_eq!(ClusterMap::try_from(message), Err(InvalidField::at("ClusterMap.cluster")));
    }
}
