//! Decides which node runs a requested job, and when its attempt is given up. Pure; the driver proposes the changes.

use std::collections::BTreeSet;

use meridian_topology::{AttemptEnd, ClusterMap, Job, JobAttempt, JobChange, JobWorker, NodeId};

use crate::backups::{is_running, take_turn};

/// The next change of a job, given the nodes that are alive.
pub(crate) fn next_step(map: &ClusterMap, present: &BTreeSet<NodeId>) -> Option<JobChange> {
    let step = |job: &Job| match job.worker {
        Some(JobWorker { node, generation }) if is_running(map, present, node, generation) => None,
        Some(JobWorker { node, .. }) => Some(JobChange::End(
            job.attempt(),
            AttemptEnd::Retry(format!("node {node} stopped during the job")),
        )),
        None => {
            let node = take_turn(map, present, job.id.0.wrapping_add(job.attempts.into()))?;
            let attempt = JobAttempt { job: job.id, number: job.attempts + 1 };
            Some(JobChange::Assign(attempt, JobWorker { node: node.id, generation: node.generation }))
        }
    };
    map.jobs.iter().filter(|job| job.is_active()).find_map(step)
}
