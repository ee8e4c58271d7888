//! A worker thread that processes its queue in batches.
//!
//! A simulation has no threads. There the same work runs as a task that dies with its simulated host, and device
//! latency passes on the simulated clock.

use std::{
    collections::VecDeque,
    io, mem,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::{Condvar, Mutex};

use crate::clock::Instant;

/// The job of a worker. It has two steps, so that simulated device latency can pass between them.
pub trait Work: Send + 'static {
    /// An item of the queue.
    type Item: Send + 'static;

    /// Takes at least one item from the front of `waiting`, and starts to process the items taken.
    fn begin(&mut self, waiting: &mut VecDeque<Self::Item>);

    /// The artificial device latency before [`Work::finish`].
    fn delay(&self) -> Duration {
        Duration::ZERO
    }

    /// Completes the batch that `begin` started.
    fn finish(&mut self) {}

    /// Called once, when the queue is empty and its sender is dropped.
    fn close(&mut self) {}
}

struct WorkerState<T> {
    items: VecDeque<T>,
    /// The deadline by which the worker must take the queued items, even if no more arrive.
    due: Option<Instant>,
    sleeping: bool,
    closed: bool,
    ended: bool,
}

struct Queue<T> {
    state: Mutex<WorkerState<T>>,
    ready: Condvar,
    /// The number of further wake-ups that do not yield to other tasks first, because the runtime was overloaded.
    busy: AtomicU32,
    #[cfg(feature = "sim")]
    notify: tokio::sync::Notify,
}

impl<T> Queue<T> {
    fn wake(&self) {
        self.ready.notify_one();
        #[cfg(feature = "sim")]
        self.notify.notify_one();
    }
}

/// The producer's end of the queue. When it is dropped, the worker processes the remaining items and exits.
pub struct Sender<T>(Arc<Queue<T>>);

impl<T> Sender<T> {
    /// Queues an item, and wakes the worker if it sleeps.
    ///
    /// # Errors
    /// Returns the item if the worker has exited.
    pub fn push(&self, item: T) -> Result<(), T> {
        self.queue(item, Some(Instant::now()))
    }

    /// Queues an item, but lets runnable tasks run before it wakes the worker, so that they send their messages before
    /// the worker takes a core from them.
    ///
    /// # Errors
    /// Returns the item if the worker has exited.
    pub fn push_behind_tasks(&self, item: T) -> Result<(), T>
    where
        T: Send + 'static,
    {
        if self.add(item, Some(Instant::now()))? {
            let wake = WakeAtTheEnd(Arc::clone(&self.0));
            let is_busy = self.0.busy.try_update(Relaxed, Relaxed, |times| times.checked_sub(1)).is_ok();
            if let Ok(runtime) = tokio::runtime::Handle::try_current()
                && !is_busy
            {
                runtime.spawn(async move {
                    let begun = Instant::now();
                    pass(PASSES).await;
                    if begun.elapsed() > TASK_WAIT_TIMEOUT {
                        wake.0.busy.store(BUSY_FOR, Relaxed);
                    }
                    drop(wake);
                });
            }
        }
        Ok(())
    }

    /// Queues an item to be batched with the next one that wakes the worker, but waits no longer than `patience`.
    ///
    /// # Errors
    /// Returns the item if the worker has exited.
    pub fn push_within(&self, item: T, patience: Duration) -> Result<(), T> {
        self.queue(item, Some(Instant::now() + patience))
    }

    /// Queues an item to be batched with the next one that wakes the worker, without a deadline.
    ///
    /// # Errors
    /// Returns the item if the worker has exited.
    pub fn push_lazy(&self, item: T) -> Result<(), T> {
        self.queue(item, None)
    }

    fn queue(&self, item: T, due: Option<Instant>) -> Result<(), T> {
        if self.add(item, due)? {
            self.0.wake();
        }
        Ok(())
    }

    /// Queues an item, and returns whether the caller must wake the worker.
    fn add(&self, item: T, due: Option<Instant>) -> Result<bool, T> {
        let mut state = self.0.state.lock();
        if state.ended {
            return Err(item);
        }
        state.items.push_back(item);
        let sooner = due.is_some_and(|due| state.due.is_none_or(|known| due < known));
        if sooner {
            state.due = due;
        }
        Ok(sooner && mem::take(&mut state.sleeping))
    }
}

/// How often to yield before waking the worker. A request passes through this many tasks before it is sent.
const PASSES: usize = 4;

/// If yielding takes longer than this, the runtime counts as overloaded.
const TASK_WAIT_TIMEOUT: Duration = Duration::from_micros(500);
/// The number of wake-ups that skip yielding after the runtime was found overloaded.
const BUSY_FOR: u32 = 1000;

/// Yields to the runnable tasks `times` times. Unlike with [`tokio::task::yield_now`], another thread can steal this
/// task if the current one starts long work.
async fn pass(mut times: usize) {
    std::future::poll_fn(|context| {
        if times == 0 {
            return std::task::Poll::Ready(());
        }
        times -= 1;
        context.waker().wake_by_ref();
        std::task::Poll::Pending
    })
    .await;
}

/// Wakes the worker when dropped, so the wake-up happens even if the owning task never completes.
struct WakeAtTheEnd<T>(Arc<Queue<T>>);

impl<T> Drop for WakeAtTheEnd<T> {
    fn drop(&mut self) {
        self.0.wake();
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.state.lock().closed = true;
        self.0.wake();
    }
}

/// The worker's end of the queue. Dropping it marks the queue as ended, also after a panic or the crash of a simulated
/// host.
struct Receiver<T>(Arc<Queue<T>>);

impl<T> Receiver<T> {
    /// Moves all queued items into `waiting` if they are due or the queue is closed, and returns whether it is closed.
    /// Otherwise the error is the deadline, if any, until which the worker may sleep.
    fn take(state: &mut WorkerState<T>, waiting: &mut VecDeque<T>) -> Result<bool, Option<Instant>> {
        if !state.closed && state.due.is_none_or(|due| Instant::now() < due) {
            state.sleeping = true;
            return Err(state.due);
        }
        state.due = None;
        state.sleeping = false;
        mem::swap(&mut state.items, waiting);
        Ok(state.closed)
    }

    fn wait(&self, waiting: &mut VecDeque<T>) -> bool {
        let mut state = self.0.state.lock();
        loop {
            match Self::take(&mut state, waiting) {
                Ok(closed) => return closed,
                Err(None) => self.0.ready.wait(&mut state),
                Err(Some(due)) => {
                    self.0.ready.wait_until(&mut state, due.into_std());
                }
            }
        }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.ended = true;
        let left = mem::take(&mut state.items);
        drop(state);
        // Dropped outside the lock, because an item may own a sender of this queue.
        drop(left);
    }
}

/// Starts a worker.
///
/// # Errors
/// If the thread cannot be spawned.
pub fn spawn<W: Work>(name: &str, work: W) -> io::Result<Sender<W::Item>> {
    let state =
        WorkerState { items: VecDeque::new(), due: None, sleeping: false, closed: false, ended: false };
    let queue = Arc::new(Queue {
        state: Mutex::new(state),
        ready: Condvar::new(),
        busy: AtomicU32::new(0),
        #[cfg(feature = "sim")]
        notify: tokio::sync::Notify::new(),
    });
    let receiver = Receiver(queue.clone());
    #[cfg(feature = "sim")]
    if crate::simulation::is_active() {
        tokio::spawn(run_task(receiver, work));
        return Ok(Sender(queue));
    }
    std::thread::Builder::new().name(name.to_owned()).spawn(move || run_thread(&receiver, work))?;
    Ok(Sender(queue))
}

fn run_thread<W: Work>(receiver: &Receiver<W::Item>, mut work: W) {
    let mut waiting = VecDeque::new();
    loop {
        let closed = receiver.wait(&mut waiting);
        while !waiting.is_empty() {
            work.begin(&mut waiting);
            let delay = work.delay();
            if !delay.is_zero() {
                std::thread::sleep(delay);
            }
            work.finish();
        }
        if closed {
            work.close();
            return;
        }
    }
}

#[cfg(feature = "sim")]
async fn run_task<W: Work>(receiver: Receiver<W::Item>, mut work: W) {
    let mut waiting = VecDeque::new();
    loop {
        let closed = loop {
            let taken = Receiver::take(&mut receiver.0.state.lock(), &mut waiting);
            match taken {
                Ok(closed) => break closed,
                Err(None) => receiver.0.notify.notified().await,
                Err(Some(due)) => {
                    // Both a wake-up and a timeout lead to another check of the queue.
                    let _ = tokio::time::timeout_at(due, receiver.0.notify.notified()).await;
                }
            }
        };
        while !waiting.is_empty() {
            work.begin(&mut waiting);
            let delay = work.delay();
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            work.finish();
        }
        if closed {
            work.close();
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    struct Collect {
        taken: mpsc::Sender<Vec<u32>>,
        gate: mpsc::Receiver<()>,
    }

    impl Work for Collect {
        type Item = u32;

        fn begin(&mut self, waiting: &mut VecDeque<u32>) {
            self.taken.send(waiting.drain(..).collect()).unwrap();
        }

        fn finish(&mut self) {
            self.gate.recv().unwrap();
        }

        fn close(&mut self) {
            self.taken.send(vec![]).unwrap();
        }
    }

    #[test]
    fn what_gathers_during_one_round_is_taken_together_in_the_next() {
        let (taken, rounds) = mpsc::channel();
        let (open, gate) = mpsc::channel();
        let sender = spawn("collect", Collect { taken, gate }).unwrap();
        sender.push_lazy(1).unwrap();
        sender.push(2).unwrap();
        assert_eq!(rounds.recv().unwrap(), [1, 2]);
        for item in 3..6 {
            sender.push(item).unwrap();
        }
        open.send(()).unwrap();
        assert_eq!(rounds.recv().unwrap(), [3, 4, 5]);
        let forever = Duration::from_secs(3600);
        let soon = Duration::from_millis(1);
        sender.push_within(6, forever).unwrap();
        open.send(()).unwrap();
        open.send(()).unwrap();
        sender.push_within(7, soon).unwrap();
        assert_eq!(rounds.recv().unwrap(), [6, 7]);
        open.send(()).unwrap();
        sender.push_within(8, forever).unwrap();
        sender.push(9).unwrap();
        assert_eq!(rounds.recv().unwrap(), [8, 9]);
        sender.push_lazy(10).unwrap();
        open.send(()).unwrap();
        open.send(()).unwrap();
        drop(sender);
        assert_eq!(rounds.recv().unwrap(), [10]);
        assert_eq!(rounds.recv().unwrap(), []);
    }
}

#[cfg(test)]
#[cfg(feature = "sim")]
mod simulated_tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use super::*;

    struct Count {
        begun: Arc<AtomicU32>,
        finished: Arc<AtomicU32>,
    }

    impl Work for Count {
        type Item = ();

        fn begin(&mut self, waiting: &mut VecDeque<()>) {
            waiting.clear();
            self.begun.fetch_add(1, Relaxed);
        }

        fn delay(&self) -> Duration {
            Duration::from_millis(50)
        }

        fn finish(&mut self) {
            self.finished.fetch_add(1, Relaxed);
        }
    }

    fn run_for(sim: &mut turmoil::Sim<'_>, ms: u64) {
        let until = sim.elapsed() + Duration::from_millis(ms);
        while sim.elapsed() < until {
            sim.step().unwrap();
        }
    }

    #[test]
    fn in_a_simulation_patience_ends_by_its_clock() {
        let begun = Arc::new(AtomicU32::new(0));
        crate::simulation::enter(0);
        let mut sim = turmoil::Builder::new().build();
        let count = begun.clone();
        sim.host("node", move || {
            let begun = count.clone();
            async move {
                let sender = spawn("count", Count { begun, finished: Arc::default() })?;
                sender.push_within((), Duration::from_millis(500)).map_err(|()| "ended")?;
                std::future::pending().await
            }
        });
        run_for(&mut sim, 490);
        assert_eq!(begun.load(Relaxed), 0);
        run_for(&mut sim, 20);
        assert_eq!(begun.load(Relaxed), 1);
    }

    #[test]
    fn in_a_simulation_it_takes_simulated_time_and_dies_with_its_host() {
        let begun = Arc::new(AtomicU32::new(0));
        let finished = Arc::new(AtomicU32::new(0));
        crate::simulation::enter(0);
        let mut sim = turmoil::Builder::new().build();
        let counts = (begun.clone(), finished.clone());
        sim.host("node", move || {
            let (begun, finished) = counts.clone();
            async move {
                let sender = spawn("count", Count { begun, finished })?;
                for _ in 0..3 {
                    sender.push(()).map_err(|()| "ended")?;
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
                std::future::pending().await
            }
        });
        run_for(&mut sim, 30);
        assert_eq!((begun.load(Relaxed), finished.load(Relaxed)), (1, 0));
        run_for(&mut sim, 200);
        assert_eq!((begun.load(Relaxed), finished.load(Relaxed)), (2, 1));
        sim.crash("node");
        run_for(&mut sim, 500);
        assert_eq!((begun.load(Relaxed), finished.load(Relaxed)), (2, 1));
    }
}
