//! Queues a database's published messages while their delivery takes more than its share of a thread.
//!
//! A shard publishes the messages of a log entry, and a stream those of another node, on a task that serves all databases.
//! Each database may use a budget of steps there. Beyond it, a task of its own delivers its messages, in order, and yields
//! between them. A PUBLISH whose message is queued waits for it.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use meridian_router::pubsub::{Message, Receivers};
use meridian_rt::clock::Instant;
use tokio::sync::oneshot;

use crate::{BufferLease, state::buffer_pool::BufferPool};

/// The steps that a database may use on shared tasks without a rest: 5 to 25 ms.
const BUDGET_STEPS: u64 = 2_000_000;
/// A budget that has lasted this long is renewed without a rest.
const BUDGET_PERIOD: Duration = Duration::from_millis(500);
/// How long messages are queued after a budget is used up sooner.
const REST: Duration = Duration::from_millis(50);
/// The memory of a queued message besides its channel and payload, in bytes.
const OVERHEAD_BYTES: usize = 256;

/// A message that waits for delivery.
#[derive(Debug)]
pub(super) struct QueuedMessage {
    pub(super) message: Message,
    pub(super) receivers: oneshot::Sender<u64>,
    _lease: BufferLease,
}

/// The way in which a message is delivered.
#[derive(Debug)]
pub(super) enum Turn {
    /// The caller delivers it, and reports the steps with [`DeliveryQueue::spend`].
    Now,
    /// It is queued. If `is_first`, the caller must start a task that takes messages until there are none.
    Later { receivers: Receivers, is_first: bool },
    /// The queue was full, and all its messages are discarded with this one.
    Never,
}

/// The budget and the waiting messages of one database.
#[derive(Debug)]
pub(super) struct DeliveryQueue {
    budget_began: Instant,
    spent: u64,
    rests_until: Option<Instant>,
    /// `Some` while a task delivers messages, even if it has taken the last.
    waiting: Option<VecDeque<QueuedMessage>>,
}

impl DeliveryQueue {
    pub(super) fn new() -> DeliveryQueue {
        DeliveryQueue { budget_began: Instant::now(), spent: 0, rests_until: None, waiting: None }
    }

    /// Decides about a message. A `publisher` other than 0 calls from its own task, and needs no budget.
    pub(super) fn admit(&mut self, message: &Message, publisher: u64, pool: &Arc<BufferPool>) -> Turn {
        if self.rests_until.take_if(|until| *until <= Instant::now()).is_some() {
            (self.budget_began, self.spent) = (Instant::now(), 0);
        }
        let is_first = self.waiting.is_none();
        if is_first && (publisher != 0 || self.rests_until.is_none()) {
            return Turn::Now;
        }
        let waiting = self.waiting.get_or_insert_default();
        if !is_first && pool.is_crowded(0) {
            *waiting = VecDeque::new();
            return Turn::Never;
        }
        let lease = pool.charge(message.channel.len() + message.payload.len() + OVERHEAD_BYTES);
        let (sender, receivers) = oneshot::channel();
        waiting.push_back(QueuedMessage { message: message.clone(), receivers: sender, _lease: lease });
        Turn::Later { receivers: Receivers::Queued(receivers), is_first }
    }

    /// Records the steps of a delivery on a shared task.
    pub(super) fn spend(&mut self, steps: u64) {
        self.spent = self.spent.saturating_add(steps);
        if self.spent >= BUDGET_STEPS {
            let is_heavy = self.budget_began.elapsed() < BUDGET_PERIOD || steps >= BUDGET_STEPS;
            // The rest counts from now, so that deliveries cannot renew the budget by taking long.
            self.rests_until = Some(Instant::now() + if is_heavy { REST } else { Duration::ZERO });
        }
    }

    /// The next message. After `None`, the task must end.
    pub(super) fn take(&mut self) -> Option<QueuedMessage> {
        let next = self.waiting.as_mut()?.pop_front();
        if next.is_none() {
            self.waiting = None;
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_router::pubsub::ChannelSpace;
    use meridian_topology::DatabaseId;

    use super::*;
    use crate::state::buffer_pool::BufferPools;

    fn message(bytes: usize) -> Message {
        let payload = vec![0; bytes].into();
        Message { database: DatabaseId(1), space: ChannelSpace::Channels, channel: Bytes::new(), payload }
    }

    #[tokio::test(start_paused = true)]
    async fn messages_beyond_the_budget_wait_in_order_and_within_the_pool() {
        let pools = BufferPools::default();
        pools.bound_by(1, 0);
        let pool = &pools.messages;
        let mut queue = DeliveryQueue::new();
        assert!(matches!(queue.admit(&message(0), 0, pool), Turn::Now));
        tokio::time::advance(BUDGET_PERIOD).await;
        (0..2).for_each(|_| queue.spend(BUDGET_STEPS / 2));
        assert!(matches!(queue.admit(&message(0), 0, pool), Turn::Now), "a light load never rests");
        tokio::time::advance(REST * 2).await;
        (0..2).for_each(|_| queue.spend(BUDGET_STEPS / 2));
        assert!(matches!(queue.admit(&message(0), 7, pool), Turn::Now));
        assert!(matches!(queue.admit(&message(1), 0, pool), Turn::Later { is_first: true, .. }));
        tokio::time::advance(REST).await;
        assert_eq!(queue.take().unwrap().message, message(1));
        // The task may still be delivering the first message.
        assert!(matches!(queue.admit(&message(pool.bound()), 7, pool), Turn::Later { is_first: false, .. }));
        assert!(matches!(queue.admit(&message(2), 0, pool), Turn::Never));
        assert!(queue.take().is_none() && !pool.is_crowded(0));
        assert!(matches!(queue.admit(&message(0), 0, pool), Turn::Now));
    }
}
