//! Limits how many clients of a database are in one step at a time. The others wait in the order of their arrival.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A database, and a name of the step.
type QueueName = (DatabaseId, Vec<u8>);

/// The queues of this process.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<BTreeMap<QueueName, Weak<Queue>>>);

#[derive(Debug)]
struct Queue {
    turns: Arc<Semaphore>,
    /// The number of clients that have had a turn, and are not finished.
    active: AtomicUsize,
}

/// A client's turn, which ends when this is dropped.
#[derive(Debug)]
pub struct Turn {
    queue: Arc<Queue>,
    permit: Option<OwnedSemaphorePermit>,
}

impl Turn {
    /// Lets the next client begin already, if `count` elements are more than the active clients will take.
    pub fn share(&mut self, count: usize) {
        if count > self.queue.active.load(Ordering::Relaxed) {
            self.permit = None;
        }
    }

    /// Whether the other clients still wait for this one.
    pub(super) fn is_held(&self) -> bool {
        self.permit.is_some()
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.queue.active.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Turns {
    /// Waits for a turn in the queue with this name, which gives `at_once` turns at a time.
    pub(super) async fn take(&self, database: DatabaseId, name: Vec<u8>, at_once: usize) -> Turn {
        let queue = {
            let mut queues = self.0.lock();
            let known = queues.entry((database, name)).or_default();
            let new = || Arc::new(Queue { turns: Semaphore::new(at_once).into(), active: 0.into() });
            let queue = known.upgrade().unwrap_or_else(new);
            *known = Arc::downgrade(&queue);
            queue
        };
        let permit = Arc::clone(&queue.turns).acquire_owned().await.expect("a queue is never closed");
        queue.active.fetch_add(1, Ordering::Relaxed);
        Turn { queue, permit: Some(permit) }
    }

    /// Drops the queues without clients.
    pub(crate) fn sweep(&self) {
        self.0.lock().retain(|_, queue| queue.strong_count() > 0);
    }
}
