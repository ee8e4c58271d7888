//! Lets a node make backups, run jobs, archive its changes and watch the destination, as the binary does, but without
//! threads.

use std::sync::Arc;

use futures_util::{
    FutureExt,
    future::{BoxFuture, LocalBoxFuture},
};
use meridian_backup::{ArchiveWriter, BackupCluster, run_attempt, run_job, watch_destination};
use meridian_node::Member;
use meridian_topology::{BackupSchedule, ClusterMap, Job};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::spawn_local,
};
use tokio_util::sync::CancellationToken;

use super::{Shared, router};

type LocalTask = Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>;

#[derive(Clone)]
struct Worker {
    shared: Arc<Shared>,
    maps: watch::Receiver<Arc<ClusterMap>>,
    /// The work is not `Send`, and only the host's own task can spawn local ones.
    tasks: mpsc::UnboundedSender<LocalTask>,
}

impl Worker {
    /// Like a thread, the work goes on if the future is dropped.
    fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(Worker) -> LocalBoxFuture<'static, T> + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let (done, outcome) = oneshot::channel();
        let worker = self.clone();
        // Either channel closes only when the host is going down.
        drop(
            self.tasks.send(Box::new(move || work(worker).map(|value| drop(done.send(value))).boxed_local())),
        );
        Box::pin(async move {
            match outcome.await {
                Ok(outcome) => outcome,
                Err(_) => std::future::pending().await,
            }
        })
    }

    fn cluster(&self) -> BackupCluster {
        let router = router(self.maps.clone());
        BackupCluster { admin: router.admin(), router }
    }
}

pub(super) fn attach(shared: &Arc<Shared>, member: &Arc<Member>) {
    let (tasks, mut queue) = mpsc::unbounded_channel::<LocalTask>();
    spawn_local(async move {
        while let Some(task) = queue.recv().await {
            spawn_local(task());
        }
    });
    let worker = Worker { shared: Arc::clone(shared), maps: member.map(), tasks };

    let archived = Arc::clone(shared);
    let writer = ArchiveWriter::new(move |schedule| {
        Ok(archived.store_at(&schedule.destination).expecting(schedule.marker))
    });
    member.attach_archive(Arc::new(writer), shared.plan.archive_interval);

    let scheduled = worker.clone();
    let back_up = move |map: Arc<ClusterMap>, job, stop: CancellationToken| {
        scheduled.run(move |worker| {
            let schedule = map.backups.schedule.as_ref().expect("a job has a schedule");
            let store = worker.shared.store_at(&schedule.destination).expecting(schedule.marker);
            Box::pin(async move { run_job(&store, &worker.cluster(), &map, job, &stop).await })
        })
    };
    let probe = |_| async { Err("the simulation sends no probes".to_owned()) }.boxed();
    member.attach_backups(Box::new(probe), Box::new(back_up));

    let requested = worker.clone();
    member.attach_jobs(Box::new(move |job: Job, stop: CancellationToken| {
        requested.run(move |worker| {
            Box::pin(async move { run_attempt(worker.shared.store(), &worker.cluster(), &job, &stop).await })
        })
    }));

    let node = member.id;
    member.attach_destination_watch(move |schedule: BackupSchedule, stop: CancellationToken| {
        worker.run(move |worker| {
            let admin = worker.cluster().admin;
            let destination = schedule.destination.clone();
            let open = move || std::future::ready(Ok(worker.shared.store_at(&destination))).boxed();
            Box::pin(async move {
                stop.run_until_cancelled(watch_destination(
                    node,
                    schedule,
                    worker.maps,
                    admin,
                    Box::new(open),
                ))
                .await;
            })
        })
    });
}
