//! Tracks the shards that this node leads.

use std::{collections::BTreeMap, sync::Arc};

use meridian_raft::Leadership;
use meridian_topology::ShardId;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The shards that this node leads and is ready to serve, each with its term.
#[derive(Default)]
pub(crate) struct LedShards {
    terms: watch::Sender<BTreeMap<ShardId, u64>>,
    /// The newest replica of each shard. A closed one lives as long as any handle of it, which may outlast the election of
    /// its successor.
    replicas: Mutex<BTreeMap<ShardId, watch::Receiver<Leadership>>>,
}

impl LedShards {
    pub(crate) fn borrow(&self) -> watch::Ref<'_, BTreeMap<ShardId, u64>> {
        self.terms.borrow()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<BTreeMap<ShardId, u64>> {
        self.terms.subscribe()
    }

    /// Takes a newly opened replica in place of the shard's previous one. The future tracks it until it is dropped.
    pub(super) fn track(
        self: Arc<Self>,
        shard: ShardId,
        mut leadership: watch::Receiver<Leadership>,
    ) -> impl Future<Output = ()> {
        self.replicas.lock().insert(shard, leadership.clone());
        async move {
            self.refresh(shard);
            while leadership.changed().await.is_ok() {
                self.refresh(shard);
            }
            self.refresh(shard);
        }
    }

    fn refresh(&self, shard: ShardId) {
        let mut replicas = self.replicas.lock();
        if replicas.get(&shard).is_some_and(|replica| replica.has_changed().is_err()) {
            replicas.remove(&shard);
        }
        let now = replicas.get(&shard).map(|replica| *replica.borrow()).unwrap_or_default();
        self.terms.send_if_modified(|terms| {
            if now.ready {
                terms.insert(shard, now.term) != Some(now.term)
            } else {
                terms.remove(&shard).is_some()
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_closed_replica_does_not_end_the_leadership_of_its_successor() {
        let led = Arc::new(LedShards::default());
        let shard = ShardId(1);
        let open = |term| {
            let (replica, leadership) =
                watch::channel(Leadership { term, leader: None, ready: true, ..Leadership::default() });
            (replica, tokio::spawn(Arc::clone(&led).track(shard, leadership)))
        };
        let (old, old_task) = open(2);
        let (new, new_task) = open(4);
        drop(led.subscribe().wait_for(|terms| terms.get(&shard) == Some(&4)).await.unwrap());
        old.send_replace(Leadership::default());
        drop(old);
        old_task.await.unwrap();
        assert_eq!(led.borrow().get(&shard), Some(&4));
        drop(new);
        new_task.await.unwrap();
        assert!(led.borrow().is_empty());
    }
}
