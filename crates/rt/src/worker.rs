//! A worker: one thread that takes whatever waits in its queue, does it in one go, and takes again.
//!
//! In a simulation there are no threads: the same work runs as a task of the simulated host, which dies with it, and
//! the time that a device takes passes on the simulation's clock.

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

/// What a worker does, in two steps, between which a simulated device takes its time.
pub trait Work: Send + 'static {
    /// What is queued.
    type Item: Send + 'static;

    /// Takes at least one item from the front, and starts on what it took.
    fn begin(&mut self, waiting: &mut VecDeque<Self::Item>);

    /// How long a simulated device takes before [`Work::finish`].
    fn delay(&self) -> Duration {
        Duration::ZERO
    }

    /// Finishes what was begun.
    fn finish(&mut self) {}

    /// Called once, when the queue is empty and no more can come.
    fn close(&mut self) {}
}

struct State<T> {
    items: VecDeque<T>,
    /// When all that waits has to be taken, even if nothing else comes.
    due: Option<Instant>,
    sleeping: bool,
    closed: bool,
    ended: bool,
}

struct Queue<T> {
    state: Mutex<State<T>>,
    ready: Condvar,
    /// So many times more the worker does not wait for tasks: there are too many.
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

/// The queue's end for those who have work; dropping it lets the worker finish what waits and end.
pub struct Sender<T>(Arc<Queue<T>>);

impl<T> Sender<T> {
    /// Queues an item, and wakes the worker if it sleeps.
    ///
    /// # Errors
    /// Gives the item back if the worker has ended.
    pub fn push(&self, item: T) -> Result<(), T> {
        self.queue(item, Some(Instant::now()))
    }

    /// The same, but lets the tasks run first that are about to: what they send leaves before the worker takes a core from them.
    ///
    /// # Errors
    /// Gives the item back if the worker has ended.
    pub fn push_behind_tasks(&self, item: T) -> Result<(), T>
    where
        T: Send + 'static,
    {
        if self.add(item, Some(Instant::now()))? {
            let wake = WakeAtTheEnd(Arc::clone(&self.0));
            let is_busy = self.0.busy.fetch_update(Relaxed, Relaxed, |times| times.checked_sub(1)).is_ok();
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

    /// Queues an item that is done together with the next one that is pushed, but at the latest after `patience`.
    ///
    /// # Errors
    /// Gives the item back if the worker has ended.
    pub fn push_within(&self, item: T, patience: Duration) -> Result<(), T> {
        self.queue(item, Some(Instant::now() + patience))
    }

    /// Queues an item that is done together with the next one that is pushed, whenever that comes.
    ///
    /// # Errors
    /// Gives the item back if the worker has ended.
    pub fn push_lazy(&self, item: T) -> Result<(), T> {
        self.queue(item, None)
    }

    fn queue(&self, item: T, due: Option<Instant>) -> Result<(), T> {
        if self.add(item, due)? {
            self.0.wake();
        }
        Ok(())
    }

    /// Whether the worker sleeps and has to be woken.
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

/// So often others may run first: a request passes through as many tasks before it is sent.
const PASSES: usize = 4;

/// If that takes longer, the worker does not wait for them any more,
const TASK_WAIT_TIMEOUT: Duration = Duration::from_micros(500);
/// so many times.
const BUSY_FOR: u32 = 1000;

/// Lets all tasks run that wait, so many times. Unlike those of [`tokio::task::yield_now`], its turns can be taken over by another
/// thread, if this one gets into something long.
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

/// Wakes the worker in any case, also if the task that has it never ends.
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

/// The worker's end; marks the queue when it goes, also by a panic or by the crash of a simulated host.
struct Receiver<T>(Arc<Queue<T>>);

impl<T> Receiver<T> {
    /// Takes all that waits, and says whether no more can come; or until when the worker may sleep, if nothing is added.
    fn take(state: &mut State<T>, waiting: &mut VecDeque<T>) -> Result<bool, Option<Instant>> {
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
        // Dropped without the lock: an item may hold what sends to this queue.
        drop(left);
    }
}

/// Starts a worker.
///
/// # Errors
/// If the system has no thread left.
pub fn spawn<W: Work>(name: &str, work: W) -> io::Result<Sender<W::Item>> {
    let state = State { items: VecDeque::new(), due: None, sleeping: false, closed: false, ended: false };
    let queue = Arc::new(Queue {
        state: Mutex::new(state),
        ready: Condvar::new(),
        busy: AtomicU32::new(0),
        #[cfg(feature = "sim")]
        notify: tokio::sync::Notify::new(),
    });
    let receiver = Receiver(queue.clone());
    #[cfg(feature = "sim")]
    if turmoil::in_simulation() {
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
                    // Whether it was woken or is due: it looks again.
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
        let (forever, soon) = (Duration::from_secs(3600), Duration::from_millis(1));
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

#[cfg(all(test, feature = "sim"))]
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
        let (begun, finished) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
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
