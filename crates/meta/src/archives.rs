//! Keeps what the shards' leaders have last reported about their archives, on the meta leader.

use std::{collections::BTreeMap, time::Duration};

use meridian_proto::admin::ShardArchive;
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, FormerDestination, ShardId};

/// An older report says nothing about the present: the shard may have been written since.
const REPORT_AGE_MAX: Duration = Duration::from_secs(3);

/// Uploads that fail for this long after the new destination's first backup no longer wait for a former one, which would
/// hold up the archive in both.
const HANDOVER_TIMEOUT_MS: u64 = 120_000;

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

    /// Whether a former destination has all changes that it needs, or is given up at the cluster time `now_ms`.
    pub(crate) fn may_release(&self, map: &ClusterMap, former: &FormerDestination, now_ms: u64) -> bool {
        let Some(until_ms) = former.until_ms else { return false };
        let is_overdue = now_ms.saturating_sub(until_ms) > HANDOVER_TIMEOUT_MS;
        let mut shards =
            map.shards.iter().filter(|(id, info)| **id != ShardId::META && !info.replicas.is_empty());
        shards.all(|(id, _)| {
            self.0.get(id).is_some_and(|(report, _)| {
                report.resolved_ms >= until_ms || is_overdue && report.error.is_some()
            })
        })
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
    use meridian_topology::{BackupSchedule, NodeId, ReplicaRole, Retention, ShardInfo};

    use super::*;

    #[test]
    fn a_former_destination_stays_until_it_has_the_changes_or_has_failed_for_long() {
        let info = ShardInfo { replicas: [(NodeId(1), ReplicaRole::Voter)].into(), ..ShardInfo::default() };
        let mut map = ClusterMap { shards: [(ShardId(1), info)].into(), ..ClusterMap::default() };
        map.backups.archive_generation = 5;
        let schedule = BackupSchedule {
            destination: "/old".to_owned(),
            every_ms: 1000,
            at_ms: None,
            keep: Retention([1, 0, 0, 0]),
            key: None,
            declines_key: false,
            archive_ms: Some(1000),
            marker: None,
        };
        let former =
            FormerDestination { schedule, generation: 4, creations: BTreeMap::new(), until_ms: Some(100) };
        let late_ms = 101 + HANDOVER_TIMEOUT_MS;
        let mut reports = ArchiveReports::default();
        assert!(!reports.may_release(&map, &former, late_ms), "nothing is known");
        for (resolved_ms, fails, now_ms, expected) in [
            (99, false, late_ms, false),
            (99, true, 200, false),
            (99, true, late_ms, true),
            (100, false, 200, true),
        ] {
            let report = ShardArchive {
                shard: 1,
                resolved_ms,
                error: fails.then(String::new),
                ..ShardArchive::default()
            };
            reports.note(&[report], &map, Instant::now());
            assert_eq!(
                reports.may_release(&map, &former, now_ms),
                expected,
                "{resolved_ms} {fails} {now_ms}"
            );
        }
        assert!(!reports.may_release(&map, &FormerDestination { until_ms: None, ..former }, late_ms));
    }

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
