//! Tracks the durability of shards, and the losses that their leaders report.

use meridian_proto::meta;
use meridian_topology::{ClusterMap, Epoch, ShardDurability, WriteLoss};

use super::MetaState;

/// Adds a leader's report. It comes from committed entries, so it holds even if that leader is deposed.
pub(super) fn record(known: &mut ShardDurability, group: &meta::GroupRecord) {
    known.confirmed_at = known.confirmed_at.max(Epoch(group.durability_epoch).min(known.changed_at));
    if group.loss_term > known.loss.term {
        known.loss = WriteLoss { term: group.loss_term, kept_ms: group.kept_ms };
    }
}

impl MetaState {
    /// Dates the changes of durability and the losses since the map `before`.
    pub(super) fn follow_durability(&mut self, before: &ClusterMap, time_ms: u64) {
        let ClusterMap { shards, databases, epoch, backups, format, .. } = &mut self.map;
        for (shard, info) in shards {
            let earlier =
                before.shards.get(shard).map(|info| (info.placement.durability, info.durability.loss));
            let (level, loss) = earlier.unwrap_or_default();
            if info.placement.durability != level {
                info.durability.changed_at = *epoch;
            }
            if info.durability.loss != loss {
                info.durability.reported_ms = time_ms;
                backups.note_loss(before.databases.using(*shard).map(|(id, _)| id), time_ms, *format);
                // The position of a feed may name lost entries.
                for (id, _) in before.databases.using(*shard).filter(|(_, one)| one.recording.is_some()) {
                    databases.update(id, |database| database.recording = None);
                }
            }
        }
    }
}
