//! Keeps long-running work from blocking the runtime's worker threads.
//!
//! A worker thread runs many tasks, including heartbeats, so work that occupies it for long makes them miss their
//! deadlines. The simulation has a single thread, on which all work runs inline and in order.

use std::{cell::Cell, num::NonZero, sync::mpsc, thread::available_parallelism, time::Duration};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::oneshot,
    time::Instant,
};

/// Whether the caller runs in a multi-threaded tokio runtime.
pub fn has_threads() -> bool {
    Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Runs `work` on a blocking thread, or inline without a multi-threaded runtime.
pub async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    if !has_threads() {
        return work();
    }
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The work was cancelled because the runtime is shutting down, which also drops this task.
        Err(_) => std::future::pending().await,
    }
}

/// Runs a CPU-bound future on a blocking thread, or inline without a multi-threaded runtime. Dropping the returned
/// future cancels it.
pub async fn drive<F>(future: F) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    if !has_threads() {
        return future.await;
    }
    let (waits, gone) = oneshot::channel::<()>();
    let runtime = Handle::current();
    let driven = offload(move || {
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = gone => None,
                output = future => Some(output),
            }
        })
    });
    let output = driven.await;
    drop(waits);
    output.expect("the future is only cancelled when its caller is dropped")
}

/// The number of CPU-bound jobs that can run in parallel.
pub fn parallelism() -> usize {
    if has_threads() { available_parallelism().map_or(1, NonZero::get) } else { 1 }
}

/// Runs `work` on the calling thread, while another thread takes over this worker's tasks. That costs two thread
/// switches, so use it only for work that is expected to take milliseconds.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    if has_threads() { tokio::task::block_in_place(work) } else { work() }
}

/// Drops a value that is slow to free on a blocking thread, or inline without a multi-threaded runtime.
pub fn discard<T: Send + 'static>(waste: T) {
    if has_threads() {
        drop(tokio::task::spawn_blocking(move || drop(waste)));
    }
}

/// Hands this worker's tasks to another thread, from within work that turns out to be long.
pub fn leave_worker() {
    /// How long to wait for the handover. The tasks return to this thread if no other has taken them by then.
    const HANDOVER_DELAY: Duration = Duration::from_millis(10);
    if has_threads() {
        let (taken, is_taken) = mpsc::sync_channel(1);
        drop(tokio::spawn(async move { taken.send(()) }));
        // After a timeout the work continues on this worker, which only delays the other tasks.
        let _ = tokio::task::block_in_place(|| is_taken.recv_timeout(HANDOVER_DELAY));
    }
}

thread_local! {
    /// The time that this thread has spent in [`on_disk`] during the innermost [`timing_disk`].
    static DISK_TIME: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Runs work that usually needs no disk, and returns how long it has spent [`on_disk`].
pub fn timing_disk<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let outer = DISK_TIME.replace(Some(Duration::ZERO));
    let done = work();
    (done, DISK_TIME.replace(outer).unwrap_or_default())
}

/// Runs a read that may wait for the disk. Within [`timing_disk`], the thread leaves its worker once such reads add up.
#[inline]
pub fn on_disk<T>(read: impl FnOnce() -> T) -> T {
    const WORKER_TIME_MAX: Duration = Duration::from_millis(2);
    let Some(before) = DISK_TIME.get() else { return read() };
    let begun = Instant::now();
    let done = read();
    let after = before + begun.elapsed();
    DISK_TIME.set(Some(after));
    if before < WORKER_TIME_MAX && after >= WORKER_TIME_MAX {
        leave_worker();
    }
    done
}

/// Lets other threads run on this core, unless this thread has just done so. Long work calls it between its steps, without a
/// lock that writes need.
///
/// A thread that wakes on a busy core, such as the log's writer, would otherwise wait up to 4 ms for the scheduler's tick.
pub fn share_core(now: Instant) {
    const TURN: Duration = Duration::from_micros(500);
    thread_local!(static TURN_END: Cell<Option<Instant>> = const { Cell::new(None) });
    if TURN_END.get().is_some_and(|end| now > end) {
        std::thread::yield_now();
        TURN_END.set(None);
    } else if TURN_END.get().is_none() {
        TURN_END.set(Some(now + TURN));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn other_tasks_go_on_while_one_takes_long_even_on_a_single_thread() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let (sender, receiver) = mpsc::channel();
        runtime.block_on(async {
            let long = tokio::spawn(async move { in_place(move || receiver.recv()) });
            tokio::spawn(async move { sender.send(7) }).await.unwrap().unwrap();
            assert_eq!(long.await.unwrap(), Ok(7));
        });
    }

    #[test]
    fn what_is_driven_keeps_no_task_waiting_and_ends_when_nobody_waits_for_it() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        runtime.block_on(async {
            let (sender, receiver) = mpsc::channel();
            let computes = tokio::spawn(drive(async move { in_place(move || receiver.recv()) }));
            tokio::spawn(async move { sender.send(7) }).await.unwrap().unwrap();
            assert_eq!(computes.await.unwrap(), Ok(7));
            let (begun, begins) = oneshot::channel();
            let (held, ended) = oneshot::channel::<()>();
            let endless = tokio::spawn(drive(async move {
                let _held = held;
                begun.send(()).unwrap();
                loop {
                    tokio::task::yield_now().await;
                }
            }));
            begins.await.unwrap();
            endless.abort();
            assert!(ended.await.is_err());
        });
    }

    #[test]
    fn without_threads_to_spare_everything_happens_in_order() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            assert_eq!(offload(|| 1).await + in_place(|| 2), 3);
        });
        assert_eq!(in_place(|| 4), 4);
    }
}
