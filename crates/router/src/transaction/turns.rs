//! Limits how many clients of a database are in one step at a time. The others wait in the order of their arrival.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A database, and a name of the step.
type QueueName = (DatabaseId, Vec<u8>);

/// The queues of this process.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<BTreeMap<QueueName, Weak<Semaphore>>>);

/// A client's turn, which ends when this is dropped.
#[derive(Debug)]
pub struct Turn {
    _permit: OwnedSemaphorePermit,
}

impl Turns {
    /// Waits for a turn in the queue with this name, which gives `at_once` turns at a time.
    pub(super) async fn take(&self, database: DatabaseId, name: Vec<u8>, at_once: usize) -> Turn {
        let queue = {
            let mut queues = self.0.lock();
            let known = queues.entry((database, name)).or_default();
            let queue = known.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(at_once)));
            *known = Arc::downgrade(&queue);
            queue
        };
        Turn { _permit: queue.acquire_owned().await.expect("a queue is never closed") }
    }

    /// Drops the queues without clients.
    pub(crate) fn sweep(&self) {
        self.0.lock().retain(|_, queue| queue.strong_count() > 0);
    }
}
