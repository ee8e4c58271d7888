//! Orders the queries of a node's recent activity. Each may decode the samples of a day, and tenants can cause them.
//!
//! Queries about one database run one at a time, and the databases take turns. Queries about the whole cluster, such as the
//! doctor's, have a queue of their own, so no tenant delays them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use tokio::sync::{Mutex, OwnedMutexGuard};

#[derive(Debug, Default)]
pub(crate) struct InspectionQueue {
    of_cluster: Arc<Mutex<()>>,
    /// Each database has at most one query in this queue. Its others wait in `by_database`.
    of_databases: Arc<Mutex<()>>,
    by_database: parking_lot::Mutex<BTreeMap<u32, Weak<Mutex<()>>>>,
}

impl InspectionQueue {
    /// Waits for the turn of a query, which lasts until the result is dropped.
    pub(super) async fn turn(&self, database: Option<u32>) -> Vec<OwnedMutexGuard<()>> {
        let Some(database) = database else { return vec![Arc::clone(&self.of_cluster).lock_owned().await] };
        let own = self.queue_of(database).lock_owned().await;
        vec![Arc::clone(&self.of_databases).lock_owned().await, own]
    }

    fn queue_of(&self, database: u32) -> Arc<Mutex<()>> {
        let mut queues = self.by_database.lock();
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = queues.get(&database).and_then(Weak::upgrade).unwrap_or_default();
        queues.insert(database, Arc::downgrade(&queue));
        queue
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_busy_database_delays_no_doctor_and_others_by_one_query() {
        let queue = InspectionQueue::default();
        let running = queue.turn(Some(1)).await;
        let [mut same, mut other] = [1, 2].map(|database| Box::pin(queue.turn(Some(database))));
        assert!((&mut same).now_or_never().is_none() && (&mut other).now_or_never().is_none());
        assert!(queue.turn(None).now_or_never().is_some());
        drop(running);
        assert!((&mut same).now_or_never().is_none());
        assert!(other.now_or_never().is_some() && same.now_or_never().is_some());
    }
}
