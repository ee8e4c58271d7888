//! Keeps what the shards' leaders have last reported about their archives, on the meta leader.

use std::{collections::BTreeMap, time::Duration};

use meridian_proto::admin::ShardArchive;
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, ShardId};

/// An older report says nothing about the present: the shard may have been written since.
const REPORT_AGE_MAX: Duration = Duration::from_secs(3);

/// The last report of each shard, and when it arrived.
#[derive(Debug, Default)]
pub(crate) struct ArchiveReports(BTreeMap<ShardId, (ShardArchive, Instant)>);

impl ArchiveReports {
    pub(crate) fn note(&mut self, reports: &[ShardArchive], map: &ClusterMap, now: Instant) {
        self.0.extend(reports.iter().map(|report| (ShardId(report.shard), (report.clone(), now))));
        self.0.retain(|shard, _| map.backups.archive_generation != 0 && map.shards.contains_key(shard));
    }

    /// The state of a shard's archive, if its leader has reported one. The lag of a silent shard grows.
    fn of(&self, shard: ShardId, now: Instant) -> Option<ShardArchive> {
        let (report, at) = self.0.get(&shard)?;
        let age = Some(now.duration_since(*at)).filter(|age| *age > REPORT_AGE_MAX).unwrap_or_default();
        Some(ShardArchive { lag_ms: report.lag_ms.saturating_add(age.as_millis() as u64), ..report.clone() })
    }

    pub(crate) fn all(&self, now: Instant) -> Vec<ShardArchive> {
        self.0.keys().filter_map(|shard| self.of(*shard, now)).collect()
    }

    /// Whether a shard can leave the map without taking changes with it that are not archived.
    pub(crate) fn may_remove(&self, map: &ClusterMap, shard: ShardId, now: Instant) -> bool {
        let has_replicas = map.shards.get(&shard).is_some_and(|info| !info.replicas.is_empty());
        map.backups.archive_generation == 0
            || !has_replicas
            || self.of(shard, now).is_some_and(|archive| archive.lag_ms == 0)
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{NodeId, ReplicaRole, ShardInfo};

    use super::*;

    #[test]
    fn a_shard_stays_until_its_leader_has_just_reported_no_lag() {
        let shard = ShardId(1);
        let now = Instant::now();
        let mut reports = ArchiveReports::default();
        let info = ShardInfo { replicas: [(NodeId(1), ReplicaRole::Voter)].into(), ..ShardInfo::default() };
        let mut map = ClusterMap { shards: [(shard, info)].into(), ..ClusterMap::default() };
        assert!(reports.may_remove(&map, shard, now), "there is no archive");
        map.backups.archive_generation = 5;
        assert!(!reports.may_remove(&map, shard, now), "nothing is known");
        for lag_ms in [1, 0] {
            reports.note(&[ShardArchive { shard: 1, lag_ms, ..ShardArchive::default() }], &map, now);
            assert_eq!(reports.may_remove(&map, shard, now), lag_ms == 0);
        }
        let later = now + Duration::from_secs(60);
        assert!(!reports.may_remove(&map, shard, later));
        assert_eq!(reports.all(later)[0].lag_ms, 60_000);
    }
}
