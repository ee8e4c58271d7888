//! Runs the attempts of requested jobs that the cluster map assigns to this node, and records their ends.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use meridian_admin::ClusterClient;
use meridian_rt::{Retry, net::Pool};
use meridian_topology::{AttemptEnd, Job, JobAttempt, JobChange};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Member, backups::REPORT_BACKOFF};

/// Runs the current attempt of a job. Once the map has given that up, the token is cancelled and the future dropped.
pub type JobRunner = Box<dyn Fn(Job, CancellationToken) -> BoxFuture<'static, AttemptEnd> + Send + Sync>;

impl Member {
    /// Runs this node's requested jobs with `runner` until the member stops. Call it once.
    pub fn attach_jobs(self: &Arc<Member>, runner: JobRunner) {
        self.tasks.spawn("jobs", Arc::clone(self).run_jobs(runner));
    }

    async fn run_jobs(self: Arc<Member>, runner: JobRunner) {
        // The map's generation can be later than the member's: `init` records its own time for the first node.
        let is_own = |job: &&Job| {
            job.worker.is_some_and(|worker| worker.node == self.id && worker.generation >= self.generation)
        };
        let mut maps = self.map();
        // An attempt stays here until the map shows its end, so that it never runs twice.
        let mut begun: BTreeMap<JobAttempt, DropGuard> = BTreeMap::new();
        let mut running = FuturesUnordered::new();
        loop {
            let map = Arc::clone(&maps.borrow_and_update());
            begun.retain(|attempt, _| map.jobs.iter().filter(is_own).any(|job| job.attempt() == *attempt));
            for job in map.jobs.iter().filter(is_own) {
                begun.entry(job.attempt()).or_insert_with(|| {
                    let stop = CancellationToken::new();
                    let work = self.record_end(job.attempt(), runner(job.clone(), stop.clone()));
                    running.push(stop.clone().run_until_cancelled_owned(work));
                    stop.drop_guard()
                });
            }
            tokio::select! {
                changed = maps.changed() => if changed.is_err() { return },
                Some(_) = running.next() => {}
            }
        }
    }

    async fn record_end(&self, attempt: JobAttempt, work: BoxFuture<'static, AttemptEnd>) {
        let end = work.await;
        // The meta leader assigns the next attempt at once.
        if matches!(end, AttemptEnd::Retry(_)) {
            tokio::time::sleep(attempt.backoff()).await;
        }
        let change = JobChange::End(attempt, end);
        let admin = ClusterClient::from_map(self.map(), Pool::new(self.dialer.clone()));
        let mut retry = Retry::forever(REPORT_BACKOFF);
        while let Err(error) = admin.record_attempt(change.clone()).await {
            tracing::warn!(job = %attempt.job, %error, "the end of a job is not recorded yet");
            retry.wait().await;
        }
    }
}
