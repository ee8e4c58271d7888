//! Applies `MAXCOUNT` and `MAXSIZE`, which limit a read of all its streams together.

use crate::value::stream::StreamEntry;

/// The RESP bytes of an entry besides its fields, and of a field or a value besides its text, on average.
const ENTRY_FRAME: usize = 30;
const TEXT_FRAME: usize = 6;

/// The entries and bytes that an XREAD or XREADGROUP may still return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Quota {
    pub(super) entries: usize,
    /// The entry that uses up the bytes is still returned.
    pub(super) bytes: usize,
}

impl Quota {
    pub(super) const UNLIMITED: Quota = Quota { entries: usize::MAX, bytes: usize::MAX };

    pub(super) fn is_spent(&self) -> bool {
        self.entries == 0 || self.bytes == 0
    }

    /// Takes as many of a stream's `entries` as the limits allow, and returns their number. `None` stands for a pending
    /// entry that was deleted.
    pub(super) fn take<'e>(&mut self, mut entries: impl Iterator<Item = Option<StreamEntry<'e>>>) -> usize {
        let mut count = 0;
        while !self.is_spent()
            && let Some(entry) = entries.next()
        {
            let fields = entry.into_iter().flat_map(|entry| entry.fields);
            let bytes: usize = fields.map(|(name, value)| name.len() + value.len() + 2 * TEXT_FRAME).sum();
            self.bytes = self.bytes.saturating_sub(ENTRY_FRAME + bytes);
            self.entries -= 1;
            count += 1;
        }
        count
    }
}
