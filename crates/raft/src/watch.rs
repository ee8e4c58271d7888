//! The watch channel of openraft's tasks.
//!
//! openraft sends about fifteen values for each entry, to one or two receivers each. tokio's channel spreads its receivers
//! over eight lists and notifies all of them at every send, which took a twelfth of a write's instructions.

use std::sync::{
    Arc,
    atomic::{AtomicU64, AtomicUsize, Ordering},
};

use openraft_rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use parking_lot::{RwLock, RwLockReadGuard};
use tokio::{sync::Notify, task::coop::cooperative};

/// A watch channel with one list of waiting receivers.
pub(crate) struct NotifyWatch;

struct Shared<T> {
    value: RwLock<T>,
    /// Counts the changes. It is written only under the write lock of `value`.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    changed: Notify,
}

pub(crate) struct Sender<T>(Arc<Shared<T>>);

pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
}

impl Watch for NotifyWatch {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (Sender<T>, Receiver<T>) {
        let sender = Sender(Arc::new(Shared {
            value: RwLock::new(value),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
            changed: Notify::new(),
        }));
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T: Send + Sync> WatchSender<NotifyWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Ordering::Acquire) == 0 {
            return Err(SendError(value));
        }
        // The old value is dropped outside the lock.
        let mut value = value;
        self.send_if_modified(|current| {
            std::mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        self.0.version.fetch_add(1, Ordering::SeqCst);
        drop(value);
        self.0.changed.notify_waiters();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.version.load(Ordering::SeqCst))
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::SeqCst);
        Sender(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Receiver<T> {
    fn new(shared: &Arc<Shared<T>>, seen: u64) -> Receiver<T> {
        shared.receivers.fetch_add(1, Ordering::AcqRel);
        Receiver { shared: Arc::clone(shared), seen }
    }

    async fn next_version(&mut self) -> Result<(), RecvError> {
        loop {
            // Created first, so that it gets the notification of every change that the checks miss.
            let notified = self.shared.changed.notified();
            // Read before the version, so that the last value is reported before the end.
            let is_closed = self.shared.senders.load(Ordering::SeqCst) == 0;
            let version = self.shared.version.load(Ordering::SeqCst);
            if version != self.seen {
                self.seen = version;
                return Ok(());
            }
            if is_closed {
                return Err(RecvError(()));
            }
            notified.await;
        }
    }
}

impl<T: Send + Sync> WatchReceiver<NotifyWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        // A loop over a channel that always has a change must still let other tasks run.
        cooperative(self.next_version()).await
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.version.load(Ordering::SeqCst);
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Receiver::new(&self.shared, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Suite = openraft_rt::testing::Suite<crate::runtime::SeededRuntime>;

    #[tokio::test(start_paused = true)]
    async fn it_passes_the_tests_of_openraft() {
        Suite::test_watch_init_value().await;
        Suite::test_watch_overwrite_init_value().await;
        Suite::test_watch_send_error_no_receiver().await;
        Suite::test_watch_send_if_modified().await;
        Suite::test_watch_wait_until_ge().await;
        Suite::test_watch_wait_until().await;
        Suite::test_watch_changed_marks_as_seen().await;
        Suite::test_watch_borrow_and_update_marks_seen().await;
        Suite::test_watch_changed_returns_immediately_when_unseen().await;
        Suite::test_watch_changed_reports_final_value_before_close().await;
        Suite::test_watch_multiple_borrow_then_changed().await;
        Suite::test_watch_wait_loop_pattern().await;
        Suite::test_watch_multiple_receivers().await;
        Suite::test_watch_subscribe().await;
        Suite::test_watch_send_if_different().await;
        Suite::test_watch_send_if_greater().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_wake_up_is_lost_between_threads() {
        const ROUNDS: u32 = 5000;
        let (ask, mut asked) = NotifyWatch::channel(0);
        let (answer, mut answered) = NotifyWatch::channel(0);
        let echo = tokio::spawn(async move {
            while asked.changed().await.is_ok() {
                let round = *asked.borrow_and_update();
                answer.send(round).unwrap();
            }
            *asked.borrow_watched()
        });
        for round in 1..=ROUNDS {
            ask.send(round).unwrap();
            answered.wait_until_ge(&round).await.unwrap();
        }
        drop(ask);
        assert_eq!(echo.await.unwrap(), ROUNDS);
    }
}
