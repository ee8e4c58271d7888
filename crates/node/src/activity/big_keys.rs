//! Finds the largest keys of the shards that this node leads, by walking a few keys every second.
//! Those on disk come from the list that checkpoints keep.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use meridian_engine::{Engine, KeySize, SizeCursor};
use meridian_proto::activity::BigKey;
use meridian_rt::{blocking, clock::Instant};
use meridian_topology::ShardId;

use crate::Shard;

const BYTES_MIN: usize = 64 << 10;
/// The keys examined per second on the node, and per acquisition of an engine's lock.
const KEYS_PER_SECOND: usize = 20_000;
const KEYS_PER_SLICE: usize = 500;
/// The largest keys that are kept per shard: of one database, and of all.
const KEPT_PER_DATABASE: usize = 20;
const KEPT_MAX: usize = 500;
/// The list on disk is read again after this long, or after a hundred times as long as that took.
const LIST_INTERVAL: Duration = Duration::from_secs(10);
const LIST_REST_FACTOR: u32 = 100;

/// The state of the walk of each shard.
#[derive(Clone, Debug, Default)]
pub(super) struct BigKeys(BTreeMap<ShardId, KeyWalk>);

#[derive(Clone, Debug, Default)]
struct KeyWalk {
    /// `None` between two walks.
    cursor: Option<SizeCursor>,
    /// The log index at the start of the last walk. The next begins only once the log has advanced.
    begun_at: Option<u64>,
    kept: Vec<KeySize>,
    /// When the list on disk may be read next, and the index of the snapshot whose list was read last.
    listed: Option<(Instant, u64)>,
}

impl KeyWalk {
    /// Replaces the cold keys by those of the newest checkpoint, if that is due.
    async fn list_stored(&mut self, shard: &Shard) {
        let begun = Instant::now();
        let snapshot = shard.group().status().snapshot;
        if self.listed.is_some_and(|(due, listed)| begun < due || listed == snapshot) {
            return;
        }
        let Some(sizes) = shard.try_with_engine(Engine::stored_sizes).flatten() else { return };
        let mut stored = blocking::offload(move || {
            let mut found = Vec::new();
            sizes.read(|one| {
                found.push(one);
                if found.len() >= 8 * KEPT_MAX {
                    found = largest(std::mem::take(&mut found));
                }
            });
            largest(found)
        })
        .await;
        let replaced = shard.try_with_engine(|engine| {
            self.kept.retain(|one| !engine.is_cold(one));
            self.kept.append(&mut stored);
        });
        self.listed =
            replaced.map(|()| (begun + LIST_INTERVAL.max(begun.elapsed() * LIST_REST_FACTOR), snapshot));
    }
}

impl BigKeys {
    /// Does one second's share of the walks. A shard that is busy with a long command is skipped.
    pub(super) async fn advance(&mut self, led: &[Arc<Shard>]) {
        self.0.retain(|id, _| led.iter().any(|shard| shard.id() == *id));
        for shard in led {
            let walk = self.0.entry(shard.id()).or_default();
            walk.list_stored(shard).await;
            let KeyWalk { cursor, begun_at, kept, .. } = walk;
            let resized = shard.try_with_engine(|engine| {
                if cursor.is_none() && begun_at.replace(engine.index()) != Some(engine.index()) {
                    *cursor = Some(SizeCursor::default());
                }
                kept.iter().filter_map(|one| engine.resized(one, BYTES_MIN)).collect()
            });
            let Some(mut found): Option<Vec<KeySize>> = resized else { continue };
            for _ in 0..(KEYS_PER_SECOND / led.len()).div_ceil(KEYS_PER_SLICE) {
                let Some(from) = *cursor else { break };
                let slice =
                    shard.try_with_engine(|engine| engine.large_keys(from, KEYS_PER_SLICE, BYTES_MIN));
                let Some((more, next)) = slice else { break };
                found.extend(more);
                *cursor = next;
                tokio::task::yield_now().await;
            }
            *kept = largest(found);
        }
    }

    pub(super) fn list(&self, is_wanted: impl Fn(u32) -> bool) -> Vec<BigKey> {
        let wanted = self.0.values().flat_map(|walk| &walk.kept).filter(|one| is_wanted(one.database.0));
        let to_wire = |one: &KeySize| BigKey {
            database: one.database.0,
            key: one.key.clone(),
            db_index: one.db_index.into(),
            r#type: one.type_name.to_owned(),
            bytes: one.bytes,
            elements: one.elements,
        };
        wanted.map(to_wire).collect()
    }
}

fn largest(found: Vec<KeySize>) -> Vec<KeySize> {
    let distinct: BTreeMap<_, _> =
        found.into_iter().map(|one| ((one.database, one.db_index, one.key.clone()), one)).collect();
    let mut kept: Vec<KeySize> = distinct.into_values().collect();
    kept.sort_by_key(|one| std::cmp::Reverse(one.bytes));
    let mut counts = BTreeMap::new();
    kept.retain(|one| {
        *counts.entry(one.database).and_modify(|count| *count += 1).or_insert(1) <= KEPT_PER_DATABASE
    });
    kept.truncate(KEPT_MAX);
    kept
}
