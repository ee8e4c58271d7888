//! Converts change records to commands for a Redis or Valkey.
//!
//! Times in the commands are absolute. The receiver must not expire keys by its own clock while it lags, so it should
//! get the commands as a replica. Records of commands that Redis 7.0 lacks need a server that has these: expiring hash
//! fields and set members, JSON, arrays, and the stream commands and options of Redis 8.

use meridian_topology::are_all_slots;
use smallvec::SmallVec;

use super::batch::{ChangeBatch, ChangeRecord, DataChange, KeyChange};
use crate::rdb::{Dialect, Plain};

/// Why a batch has no equivalent in commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FeedError {
    /// The entry's records were lost when they were written.
    #[error("the changes exceeded their memory limit and were not recorded")]
    Gap,
    /// One of several shards has flushed or swapped its keys, and Redis has no command that does so for some slots.
    #[error("a flush or swap concerns only some slots of the database")]
    SomeSlots,
    /// A value must be encoded anew for the receiver, and cannot be decoded.
    #[error("a value in the changes is damaged")]
    Payload,
    /// A shard has changed a slot whose move to it was not seen.
    #[error("the changes lack the migration of a slot")]
    MissingMark,
}

/// Converts the batches of one database for one connection, whose selected database it tracks.
#[derive(Debug)]
pub struct RedisFeed {
    dialect: Dialect,
    selected: Option<u8>,
}

/// Receives the words of one command.
type Emit<'a> = &'a mut dyn FnMut(&[&[u8]]);

impl RedisFeed {
    /// Creates the feed for a new connection.
    pub fn new(dialect: Dialect) -> RedisFeed {
        RedisFeed { dialect, selected: None }
    }

    /// Passes the commands for a batch to `emit`, each as its words. An atomic group of several commands is enclosed in
    /// MULTI and EXEC. `is_spread` says whether the cluster map had the database on several shards.
    ///
    /// # Errors
    /// Fails, before any command is emitted, if the batch cannot be converted.
    pub fn convert(
        &mut self,
        batch: &ChangeBatch,
        is_spread: bool,
        emit: impl FnMut(&[&[u8]]),
    ) -> Result<(), FeedError> {
        let records: Vec<ChangeRecord<'_>> = batch.records().collect();
        let is_partial = |record: &ChangeRecord<'_>| match &record.change {
            DataChange::Flush { slots, .. } | DataChange::Swap { slots, .. } => {
                is_spread || !are_all_slots(slots)
            }
            _ => false,
        };
        if records.iter().any(is_partial) {
            return Err(FeedError::SomeSlots);
        }
        self.convert_records(records, emit)
    }

    /// Makes the next command that needs a numbered database select it.
    pub(super) fn forget_selection(&mut self) {
        self.selected = None;
    }

    /// Like [`RedisFeed::convert`], for records whose flushes and swaps concern all slots.
    pub(super) fn convert_records(
        &mut self,
        records: Vec<ChangeRecord<'_>>,
        mut emit: impl FnMut(&[&[u8]]),
    ) -> Result<(), FeedError> {
        let mut payloads = self.prepare(&records)?.into_iter();
        let mut records = records.into_iter().peekable();
        let mut is_in_multi = false;
        while let Some(record) = records.next() {
            let is_continued = records.peek().is_some_and(|next| next.continues_group);
            let takes_several = matches!(
                record.change,
                DataChange::Functions(_)
                    | DataChange::Key { change: KeyChange::Command { creates: true, .. }, .. }
            );
            if !is_in_multi && (is_continued || takes_several) {
                emit(&[b"MULTI"]);
                is_in_multi = true;
            }
            self.convert_one(record.change, &mut payloads, &mut emit);
            if is_in_multi && !is_continued {
                emit(&[b"EXEC"]);
                is_in_multi = false;
            }
        }
        Ok(())
    }

    /// Checks that all records can be converted. For Valkey, returns their payloads in its encoding.
    fn prepare(&self, records: &[ChangeRecord<'_>]) -> Result<Vec<Vec<u8>>, FeedError> {
        let mut payloads = Vec::new();
        for record in records {
            match record.change {
                DataChange::Gap => return Err(FeedError::Gap),
                DataChange::Key { change: KeyChange::Value { payload, .. }, .. }
                    if self.dialect != Dialect::Redis =>
                {
                    payloads
                        .push(Plain::of_payload(payload).ok_or(FeedError::Payload)?.payload(self.dialect));
                }
                _ => {}
            }
        }
        Ok(payloads)
    }

    fn convert_one(
        &mut self,
        change: DataChange<'_>,
        payloads: &mut impl Iterator<Item = Vec<u8>>,
        emit: Emit<'_>,
    ) {
        match change {
            DataChange::Key { db_index, key, change } => {
                self.select(db_index, emit);
                convert_key(key, change, payloads, emit);
            }
            DataChange::Flush { db_index: Some(db_index), .. } => {
                self.select(db_index, emit);
                emit(&[b"FLUSHDB"]);
            }
            DataChange::Flush { db_index: None, .. } => emit(&[b"FLUSHALL"]),
            DataChange::Swap { db_indexes, .. } => {
                let [one, other] = db_indexes.map(|db_index| db_index.to_string());
                emit(&[b"SWAPDB", one.as_bytes(), other.as_bytes()]);
            }
            DataChange::Functions(libraries) => {
                emit(&[b"FUNCTION", b"FLUSH"]);
                libraries.for_each(|text| emit(&[b"FUNCTION", b"LOAD", text]));
            }
            DataChange::Catalog(_)
            | DataChange::Closed { .. }
            | DataChange::Opened { .. }
            | DataChange::Part { .. }
            | DataChange::Gap => {}
        }
    }

    fn select(&mut self, db_index: u8, emit: Emit<'_>) {
        if self.selected.replace(db_index) != Some(db_index) {
            emit(&[b"SELECT", itoa::Buffer::new().format(db_index).as_bytes()]);
        }
    }
}

fn convert_key(
    key: &[u8],
    change: KeyChange<'_>,
    payloads: &mut impl Iterator<Item = Vec<u8>>,
    emit: Emit<'_>,
) {
    let mut digits = itoa::Buffer::new();
    // RESTORE with a relative time can give a key an expiry that no argument can express.
    let signed = |at_ms: u64| i64::try_from(at_ms).unwrap_or(i64::MAX);
    match change {
        KeyChange::String { value, expires_at: None } => emit(&[b"SET", key, value]),
        KeyChange::String { value, expires_at: Some(at_ms) } => {
            emit(&[b"SET", key, value, b"PXAT", digits.format(signed(at_ms)).as_bytes()]);
        }
        KeyChange::Value { payload, expires_at } => {
            let at_ms = digits.format(expires_at.map_or(0, signed));
            let converted = payloads.next();
            emit(&[
                b"RESTORE",
                key,
                at_ms.as_bytes(),
                converted.as_deref().unwrap_or(payload),
                b"REPLACE",
                b"ABSTTL",
            ]);
        }
        KeyChange::Delete => emit(&[b"DEL", key]),
        KeyChange::Command { command, args, creates } => {
            if creates {
                emit(&[b"DEL", key]);
            }
            let mut words: SmallVec<&[u8], 16> = command.spec().name.split('|').map(str::as_bytes).collect();
            words.push(key);
            words.extend(args);
            emit(&words);
        }
    }
}
