//! Charges the memory of a replica's stream to its database, including the changes that its feed has fetched ahead.

use std::sync::Arc;

use parking_lot::Mutex;

/// The account that is charged for the memory of a stream, and of the database's other streams.
pub trait StreamMemory: Send + Sync {
    /// Records that the stream now keeps `bytes`.
    fn hold(&mut self, bytes: usize);

    /// Whether the other streams leave room for a large log entry.
    fn has_room(&self) -> bool;
}

/// The total of one stream's [`MemoryPart`]s.
struct Total {
    bytes: usize,
    account: Box<dyn StreamMemory>,
}

/// Bytes that count for a stream until this is dropped. The default one counts for none.
#[derive(Default)]
pub(crate) struct MemoryPart {
    total: Option<Arc<Mutex<Total>>>,
    bytes: usize,
}

impl MemoryPart {
    /// The first part of a stream.
    pub(crate) fn new(account: Box<dyn StreamMemory>) -> MemoryPart {
        MemoryPart { total: Some(Arc::new(Mutex::new(Total { bytes: 0, account }))), bytes: 0 }
    }

    /// An empty part of the same stream.
    pub(crate) fn another(&self) -> MemoryPart {
        MemoryPart { total: self.total.clone(), bytes: 0 }
    }

    /// Records that this part now has `bytes`.
    pub(crate) fn hold(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if let Some(total) = self.total.as_ref()
            && before != bytes
        {
            let total = &mut *total.lock();
            total.bytes = total.bytes - before + bytes;
            total.account.hold(total.bytes);
        }
    }

    /// See [`StreamMemory::has_room`].
    pub(crate) fn has_room(&self) -> bool {
        self.total.as_ref().is_none_or(|total| total.lock().account.has_room())
    }
}

impl Drop for MemoryPart {
    fn drop(&mut self) {
        self.hold(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl StreamMemory for Arc<Mutex<usize>> {
        fn hold(&mut self, bytes: usize) {
            *self.lock() = bytes;
        }

        fn has_room(&self) -> bool {
            true
        }
    }

    #[test]
    fn the_account_has_the_sum_of_the_parts_that_exist() {
        let account = Arc::new(Mutex::new(0_usize));
        let mut backlog = MemoryPart::new(Box::new(Arc::clone(&account)));
        let mut answer = backlog.another();
        backlog.hold(10);
        answer.hold(5);
        backlog.hold(7);
        assert_eq!(*account.lock(), 12);
        drop(answer);
        assert_eq!(*account.lock(), 7);
    }
}
