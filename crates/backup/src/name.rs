//! The names of backups: `TIME` for a manual one, and `TIME-CLUSTER-JOB` for a scheduled one.
//!
//! The job's number keeps a node that has lost its job from overwriting its successor's files. The start of the cluster's
//! id keeps clusters apart that share a destination.

use meridian_topology::{BackupJob, ClusterId};

use crate::manifest::timestamp;

const TIME_FORM: &str = "0000-00-00T00-00-00Z";
/// The number of digits of the cluster's id in a name.
const CLUSTER_DIGITS: usize = 8;

/// The parts of a name. Names are ordered by time, and by job within a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BackupName<'n> {
    time: &'n str,
    /// The job's number, and the start of the cluster's id.
    job: Option<(u64, &'n str)>,
}

impl<'n> BackupName<'n> {
    /// `None` unless a folder is named like a backup. The destination may hold other folders too.
    pub(crate) fn parse(name: &'n str) -> Option<BackupName<'n>> {
        let (time, rest) = name.split_at_checked(TIME_FORM.len())?;
        let fits = |(byte, form): (u8, u8)| if form == b'0' { byte.is_ascii_digit() } else { byte == form };
        if !time.bytes().zip(TIME_FORM.bytes()).all(fits) {
            return None;
        }
        if rest.is_empty() {
            return Some(BackupName { time, job: None });
        }
        let (cluster, number) = rest.strip_prefix('-')?.split_once('-')?;
        let is_id = cluster.len() == CLUSTER_DIGITS && cluster.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_id.then_some(BackupName { time, job: Some((number.parse().ok()?, cluster)) })
    }

    /// The job's number, if this is a scheduled backup of the cluster.
    pub(crate) fn job_of(self, cluster: ClusterId) -> Option<u64> {
        self.job.filter(|(_, start)| cluster.to_string().starts_with(start)).map(|(number, _)| number)
    }
}

/// The name that stands for a database's creation where a backup is named.
pub fn creation_name(time_ms: u64, id: u32) -> String {
    format!("created-{time_ms}-{id}")
}

/// The time in a [`creation_name`], in Unix milliseconds. `None` for any other name.
pub(crate) fn creation_time_ms(name: &str) -> Option<u64> {
    name.strip_prefix("created-")?.split_once('-')?.0.parse().ok()
}

/// The number of the job that has made a backup; `None` for a manual one.
pub(crate) fn job_number(name: &str) -> Option<u64> {
    BackupName::parse(name)?.job.map(|(number, _)| number)
}

/// The name of a manual backup with this start time. Some file systems do not allow colons.
pub(crate) fn manual_name(begun: &str) -> String {
    begun.replace(':', "-")
}

/// The name of the backup that a job makes.
pub(crate) fn scheduled_name(cluster: ClusterId, job: BackupJob) -> String {
    format!(
        "{}-{}-{}",
        manual_name(&timestamp(job.begun_ms)),
        &cluster.to_string()[..CLUSTER_DIGITS],
        job.number
    )
}

#[cfg(test)]
mod tests {
    use meridian_topology::NodeId;

    use super::*;

    #[test]
    fn backups_are_known_and_ordered_by_their_names() {
        let cluster = ClusterId(0xab << 112);
        let name = |number| {
            scheduled_name(cluster, BackupJob { number, node: NodeId(1), generation: 1, begun_ms: 0 })
        };
        let names = [manual_name(&timestamp(0)), name(9), name(10), manual_name(&timestamp(1000))];
        assert_eq!(names[1], "1970-01-01T00-00-00Z-00ab0000-9");
        let parsed = names.each_ref().map(|name| BackupName::parse(name).unwrap());
        assert!(parsed.is_sorted());
        assert_eq!(parsed.map(|name| name.job_of(cluster)), [None, Some(9), Some(10), None]);
        assert_eq!(parsed[1].job_of(ClusterId(1)), None);
        for other in [
            "lost+found",
            "2026-01-01T00:00:00Z",
            "2026-01-01T00-00-00Z.old",
            "2026-01-01T00-00-00Z-old-1",
            "",
        ] {
            assert_eq!(BackupName::parse(other), None, "{other}");
        }
    }
}
