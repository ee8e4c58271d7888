//! Supervises a member's background tasks, which stop with it. If one panics, the process is notified and shuts down
//! rather than run half broken.

use futures_util::future::BoxFuture;
use tokio::{sync::watch, task::AbortHandle};
use tokio_util::sync::CancellationToken;

/// Spawns a member's tasks, and stops them together.
#[derive(Clone)]
pub(crate) struct MemberTasks {
    stopped: CancellationToken,
    failed: watch::Sender<Option<&'static str>>,
}

impl MemberTasks {
    pub(crate) fn new() -> MemberTasks {
        MemberTasks { stopped: CancellationToken::new(), failed: watch::Sender::new(None) }
    }

    /// Runs a task until the member stops, or the handle aborts it.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> AbortHandle {
        // Tokio's task code is compiled for each type of future that is spawned.
        self.spawn_boxed(name, Box::pin(task))
    }

    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, ()>) -> AbortHandle {
        let stopped = self.stopped.clone();
        let running = tokio::spawn(async move { stopped.run_until_cancelled(task).await });
        let handle = running.abort_handle();
        let failed = self.failed.clone();
        tokio::spawn(async move {
            if let Err(error) = running.await
                && error.is_panic()
            {
                tracing::error!(task = name, "a background task has panicked");
                failed.send_replace(Some(name));
            }
        });
        handle
    }

    pub(crate) fn stop(&self) {
        self.stopped.cancel();
    }

    /// Returns when the member stops.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + Send + 'static {
        self.stopped.clone().cancelled_owned()
    }

    /// Waits until a task panics, and returns its name.
    pub(crate) async fn failed(&self) -> &'static str {
        let mut failed = self.failed.subscribe();
        let name = failed.wait_for(Option::is_some).await.map(|name| *name);
        name.ok().flatten().expect("the sender lives as long as this")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_that_panics_is_named() {
        let tasks = MemberTasks::new();
        tasks.spawn("sound", std::future::pending());
        tasks.spawn("faulty", async { panic!("a bug") });
        assert_eq!(tasks.failed().await, "faulty");
    }

    #[tokio::test]
    async fn stopping_is_no_failure() {
        let tasks = MemberTasks::new();
        tasks.spawn("sound", std::future::pending());
        let failed = tasks.clone();
        tasks.stop();
        tasks.stopped().await;
        assert!(tokio::time::timeout(std::time::Duration::from_millis(20), failed.failed()).await.is_err());
    }
}
