//! Work that takes long, and the threads that run tasks.
//!
//! Such a thread has many tasks, heartbeats among them: whoever keeps it for long makes the others miss their time. In a
//! simulation there is one thread, and everything happens on it in order.

use std::{num::NonZero, sync::mpsc, thread::available_parallelism, time::Duration};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::oneshot,
};

/// Whether there are threads to spare.
pub fn has_threads() -> bool {
    Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Runs `work` on a thread of its own; in place where there are none to spare.
pub async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    if !has_threads() {
        return work();
    }
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // Cancelled: the runtime is going down, and this task with it.
        Err(_) => std::future::pending().await,
    }
}

/// Runs a future that computes for long, and hardly waits, on a thread of its own; in place where there are none to spare.
/// It ends early if nobody waits for it any more.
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
    output.expect("whoever waits for it is here")
}

/// How many things that compute for long go on side by side.
pub fn parallelism() -> usize {
    if has_threads() { available_parallelism().map_or(1, NonZero::get) } else { 1 }
}

/// Runs `work` here and now, while another thread takes over the tasks that wait for this one. That costs two changes of
/// threads: only for what is expected to take milliseconds.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    if has_threads() { tokio::task::block_in_place(work) } else { work() }
}

/// Frees what takes a while on a thread of its own; in place where there are none to spare.
pub fn discard<T: Send + 'static>(waste: T) {
    if has_threads() {
        drop(tokio::task::spawn_blocking(move || drop(waste)));
    }
}

/// Hands the tasks of this thread to another one, in the middle of work that turns out to take long.
pub fn leave_worker() {
    /// The tasks come back to this thread if no other has taken them when the wait ends.
    const HANDOVER_DELAY: Duration = Duration::from_millis(10);
    if has_threads() {
        let (taken, is_taken) = mpsc::sync_channel(1);
        drop(tokio::spawn(async move { taken.send(()) }));
        // After the timeout the work goes on in place, which costs only time.
        let _ = tokio::task::block_in_place(|| is_taken.recv_timeout(HANDOVER_DELAY));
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
