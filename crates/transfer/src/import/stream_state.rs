//! Reads the counters and the groups of a stream with ordinary commands, for a server that does not DUMP it.

use meridian_client::{RoutedRequest, Words, bytes_of, field_of};
use meridian_engine::{PlainConsumer, PlainGroup, PlainPending, PlainProducers, PlainStream};
use meridian_resp::Value;

use super::{
    compare::TargetClock,
    pieces::{EntryId, id, words},
    scan::KeyServer,
};
use crate::TransferError;

/// Pending entries in one reply.
const PAGE_ELEMENTS_MAX: usize = 1000;

/// Why a key was not read.
#[derive(Debug)]
pub(super) enum StreamReadError {
    /// The key has another type, or was changed or deleted during the read.
    Mismatch,
    /// The server refuses a command, or its reply is not understood.
    Refused(String),
    /// The server is unavailable.
    Server(TransferError),
}

/// Reads one stream.
pub(super) struct StreamReader<'r> {
    pub(super) target: &'r mut dyn KeyServer,
    pub(super) db: u64,
    pub(super) key: &'r [u8],
    pub(super) clock: TargetClock,
}

impl StreamReader<'_> {
    /// The reply to a read-only command on the key.
    fn call(&mut self, command: &Words) -> Result<Value, StreamReadError> {
        let words: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let request = RoutedRequest::for_key(self.key, &words);
        let mut replies =
            self.target.run(self.db, &[request], usize::MAX).map_err(StreamReadError::Server)?;
        match replies.pop().map_or(Value::Null, |reply| reply.value) {
            Value::Error(error) => {
                let is_mismatch =
                    ["WRONGTYPE", "NOGROUP", "ERR no such key"].iter().any(|code| error.starts_with(code));
                Err(if is_mismatch { StreamReadError::Mismatch } else { StreamReadError::Refused(error) })
            }
            reply => Ok(reply),
        }
    }

    fn parsed<T>(
        &mut self,
        command: &Words,
        parse: impl FnOnce(&Value) -> Option<T>,
    ) -> Result<T, StreamReadError> {
        parse(&self.call(command)?).ok_or_else(|| not_understood(command))
    }

    /// A stream without its entries, its consumers' times and its producers' message ids.
    pub(super) fn stream_state(&mut self) -> Result<PlainStream, StreamReadError> {
        let stream = self.parsed(&words!["XINFO", "STREAM", self.key], |info| {
            let settings = count_of(info, "idmp-duration").zip(count_of(info, "idmp-maxsize"));
            Some(PlainStream {
                last_id: entry_id(field_of(info, "last-generated-id")?)?,
                // Redis 6.2 has neither counter, and later versions load its streams with these values.
                max_deleted_id: field_of(info, "max-deleted-entry-id").map_or(Some((0, 0)), entry_id)?,
                entries_added: count_of(info, "entries-added").or_else(|| count_of(info, "length"))?,
                producers: settings.map(|(duration_s, size_max)| PlainProducers {
                    duration_s,
                    size_max,
                    ..PlainProducers::UNUSED
                }),
                ..PlainStream::default()
            })
        })?;
        Ok(PlainStream { groups: self.groups()?, ..stream })
    }

    fn groups(&mut self) -> Result<Vec<PlainGroup>, StreamReadError> {
        let mut groups = self.parsed(&words!["XINFO", "GROUPS", self.key], |reply| {
            each(reply, |group| {
                let last_id = entry_id(field_of(group, "last-delivered-id")?)?;
                let entries_read = count_of(group, "entries-read");
                Some(PlainGroup { name: name_of(group)?, last_id, entries_read, ..PlainGroup::default() })
            })
        })?;
        for group in &mut groups {
            group.consumers = self.parsed(&words!["XINFO", "CONSUMERS", self.key, group.name], |reply| {
                each(reply, |one| Some(PlainConsumer { name: name_of(one)?, ..PlainConsumer::default() }))
            })?;
            group.consumers.sort_unstable_by(|one, other| one.name.cmp(&other.name));
            self.read_pending(group)?;
        }
        Ok(groups)
    }

    /// Adds the pending entries to a group whose consumers are sorted by name.
    fn read_pending(&mut self, group: &mut PlainGroup) -> Result<(), StreamReadError> {
        let mut start = Some((0, 0));
        while let Some(first) = start {
            let command =
                words!["XPENDING", self.key, group.name, id(first), "+", PAGE_ELEMENTS_MAX.to_string()];
            let page = self.parsed(&command, |reply| each(reply, PendingRow::parse))?;
            start = page.last().and_then(|last| next_id(last.id));
            let now_ms = self.clock.now_ms();
            for PendingRow { id, consumer, idle_ms, deliveries } in page {
                let Some(name) = consumer else {
                    group.released.push((id, deliveries));
                    continue;
                };
                let consumer = group.consumers.binary_search_by(|one| one.name.cmp(&name));
                let consumer = consumer.map_err(|_| StreamReadError::Mismatch)?;
                let delivered_ms = now_ms.saturating_sub_signed(idle_ms);
                group.pending.push(PlainPending { id, delivered_ms, deliveries, consumer });
            }
        }
        Ok(())
    }
}

/// One element of the reply to XPENDING.
struct PendingRow {
    id: EntryId,
    /// `None` for an entry that XNACK has released, whose idle time is -1.
    consumer: Option<Vec<u8>>,
    idle_ms: i64,
    deliveries: u64,
}

impl PendingRow {
    fn parse(row: &Value) -> Option<PendingRow> {
        let [id, consumer, idle_ms, deliveries] = row.as_array()? else { return None };
        let name = bytes_of(consumer).unwrap_or_default();
        let idle_ms = idle_ms.as_integer()?;
        let is_released = name.is_empty() && idle_ms == -1;
        let consumer = (!is_released).then(|| name.to_vec());
        Some(PendingRow {
            id: entry_id(id)?,
            consumer,
            idle_ms,
            deliveries: deliveries.as_integer()?.cast_unsigned(),
        })
    }
}

pub(super) fn each<T>(reply: &Value, parse: impl FnMut(&Value) -> Option<T>) -> Option<Vec<T>> {
    reply.as_array()?.iter().map(parse).collect()
}

fn name_of(info: &Value) -> Option<Vec<u8>> {
    bytes_of(field_of(info, "name")?).map(<[u8]>::to_vec)
}

/// `None` if the field is missing or nil.
fn count_of(info: &Value, name: &str) -> Option<u64> {
    field_of(info, name)?.as_integer().and_then(|count| u64::try_from(count).ok())
}

pub(super) fn entry_id(text: &Value) -> Option<EntryId> {
    let (ms, sequence) = text.as_str()?.split_once('-')?;
    Some((ms.parse().ok()?, sequence.parse().ok()?))
}

/// The smallest id after `entry`. Exclusive ranges would need Redis 6.2.
pub(super) fn next_id(entry: EntryId) -> Option<EntryId> {
    let (ms, sequence) = entry;
    sequence.checked_add(1).map(|sequence| (ms, sequence)).or_else(|| Some((ms.checked_add(1)?, 0)))
}

fn not_understood(command: &Words) -> StreamReadError {
    StreamReadError::Refused(format!("the reply to {} is not understood", command[0].escape_ascii()))
}
