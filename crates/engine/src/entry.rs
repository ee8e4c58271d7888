//! The bytes of one Raft log entry: a header and sections of command records.
//!
//! Layout, little endian: `format u8 | time_ms u64 | seed u64 | admitted u64`, then per section `database u32 | session u64 |
//! first_sequence u64 | watermark u64 | count u32 | slot version u64 | lane u32 | length u32 | command records`; format 1
//! has no slot version and no lane, and formats 1 to 4 have no `admitted` (see [`Builder::admit`]).
//! An entry without sections is a tick: it only moves time. The bytes are made once, by
//! the leader, and are the same on disk and on every replica.
//!
//! The format is that of the cluster when the entry was proposed. It also decides how the entry is applied wherever that
//! has changed: a replica that replays an old entry comes to the state that the others have.

use bytes::Bytes;
use meridian_command::{EngineCommand, wire::Records};
use meridian_topology::{DatabaseId, Format};

/// From this format on scripts are charged for all that they do, and may call `MEMORY USAGE`.
pub(crate) const FORMAT_OF_WORK: u8 = 2;

/// That of the entries which this version writes where all others read them.
pub(crate) const NEWEST: u8 = Format::NEWEST.0 as u8;

/// From this format on there are arrays, and payloads of the versions of Redis that have them.
pub(crate) const FORMAT_OF_ARRAYS: u8 = EngineCommand::Arset.spec().format;

/// From this format on commands have a budget.
pub(crate) const FORMAT_OF_BUDGETS: u8 = Format::BUDGETS.0 as u8;

/// From this format on, a shard executes no command for a slot that it has handed over.
pub(crate) const FORMAT_OF_OWNERSHIP: u8 = FORMAT_OF_BUDGETS;

/// From this format on, moves and ranges by name do not depend on how a replica has laid out its memory.
pub(crate) const FORMAT_OF_CONTENTS: u8 = FORMAT_OF_BUDGETS;

/// From this format on, commands and replies are those of Redis 8.8; before, see `ReplyWriter::is_legacy`.
pub(crate) const FORMAT_OF_REDIS_8: u8 = Format::REDIS_8.0 as u8;

/// From this format on there is a rolling hash, and every command has random numbers of its own.
pub(crate) const FORMAT_OF_CONSISTENCY: u8 = Format::CONSISTENCY.0 as u8;

/// Bytes of format, time and seed: the same in every format.
const HEADER_BYTES: usize = 17;

/// Bytes in front of the first section.
fn header_bytes(format: u8) -> usize {
    if format >= FORMAT_OF_BUDGETS { HEADER_BYTES + 8 } else { HEADER_BYTES }
}

/// Why the bytes are no entry that this build can apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CorruptEntry {
    /// Cut short, or lengths that do not add up.
    #[error("malformed log entry")]
    Malformed,
    /// Written by a later version.
    #[error("log entry of format {0}, but this version reads at most format {newest}", newest = Format::NEWEST)]
    Format(u8),
    /// Holds a command that a later version knows.
    #[error(
        "log entry of format {format} with the unknown command {command}; this version reads at most format {newest}",
        newest = Format::NEWEST
    )]
    Command {
        /// The entry's.
        format: u8,
        /// The command's number.
        command: u16,
    },
}

/// What the leader stamps on an entry: the only time and randomness that apply knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The leader's clock, milliseconds since 1970.
    pub time_ms: u64,
    /// Seeds everything random that the entry's commands do.
    pub seed: u64,
}

/// What stands before the commands of one section.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SectionHead {
    /// The database of all its commands.
    pub database: DatabaseId,
    /// The session of the proxy on this shard; 0 for none (no exactly-once).
    pub session: u64,
    /// The sequence of the first command; the others follow. Sequences start at 1.
    ///
    /// Without a session: if it is not 0, nothing is executed once the session `watermark` has executed this sequence.
    /// So a read that is sent again never sees what was sent behind it.
    pub first_sequence: u64,
    /// Replies up to this sequence have reached the proxy.
    pub watermark: u64,
    /// How many commands the section holds.
    pub count: u32,
    /// Version of the database's slot map with which the commands were planned; 0 where it is not known.
    pub slot_version: u64,
    /// Sections of one connection have the same lane; 0 for none. Since format 5 a section with a lane may be deferred.
    pub lane: u32,
}

/// Puts an entry together.
#[derive(Debug)]
pub struct Builder {
    bytes: Vec<u8>,
    format: u8,
}

impl Builder {
    /// An entry without sections yet, in the newest format.
    pub fn new(header: Header) -> Builder {
        Builder::with_format(Format::NEWEST, header)
    }

    /// An entry without sections yet, in the format that the cluster writes.
    pub fn with_format(format: Format, header: Header) -> Builder {
        let format = u8::try_from(format.0).expect("formats are counted by releases");
        let mut bytes = Vec::with_capacity(header_bytes(format));
        bytes.push(format);
        bytes.extend_from_slice(&header.time_ms.to_le_bytes());
        bytes.extend_from_slice(&header.seed.to_le_bytes());
        bytes.resize(header_bytes(format), 0xff);
        Builder { bytes, format }
    }

    /// The format of the entry.
    pub fn format(&self) -> Format {
        Format(self.format.into())
    }

    /// Admits the heavy commands of databases again that have overrun their budget in entries up to this index. Without
    /// this call the entry admits all.
    pub fn admit(&mut self, index: u64) {
        if self.format >= FORMAT_OF_BUDGETS {
            self.bytes[HEADER_BYTES..HEADER_BYTES + 8].copy_from_slice(&index.to_le_bytes());
        }
    }

    /// Makes room for so many sections with so many bytes of commands, and no more: a log keeps its newest entries in memory,
    /// with all that they have room for.
    pub fn reserve(&mut self, sections: usize, commands: usize) {
        self.bytes.reserve_exact(sections * SectionHead::bytes(self.format) + commands);
    }

    /// Appends a section. `commands` must have passed [`check_commands`] with the head's count.
    pub fn section(&mut self, head: SectionHead, commands: &[u8]) {
        let length =
            u32::try_from(commands.len()).expect("a section is bounded far below 4 GiB by its sender");
        self.bytes.reserve(SectionHead::bytes(self.format) + commands.len());
        self.bytes.extend_from_slice(&head.database.0.to_le_bytes());
        self.bytes.extend_from_slice(&head.session.to_le_bytes());
        self.bytes.extend_from_slice(&head.first_sequence.to_le_bytes());
        self.bytes.extend_from_slice(&head.watermark.to_le_bytes());
        self.bytes.extend_from_slice(&head.count.to_le_bytes());
        if self.format >= WITH_LANES {
            self.bytes.extend_from_slice(&head.slot_version.to_le_bytes());
            self.bytes.extend_from_slice(&head.lane.to_le_bytes());
        }
        self.bytes.extend_from_slice(&length.to_le_bytes());
        self.bytes.extend_from_slice(commands);
    }

    /// The size of the entry so far, in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether there is no section yet.
    pub fn is_empty(&self) -> bool {
        is_tick(&self.bytes)
    }

    /// The entry.
    pub fn finish(self) -> Bytes {
        Bytes::from(self.bytes)
    }
}

/// Whether an entry is a tick: it has no sections, so nobody waits for its reply.
pub fn is_tick(entry: &[u8]) -> bool {
    entry.first().is_some_and(|format| entry.len() == header_bytes(*format))
}

/// The seed in the header of an entry.
pub fn seed(entry: &[u8]) -> Option<u64> {
    let seed = entry.get(HEADER_BYTES - 8..HEADER_BYTES)?;
    seed.try_into().ok().map(u64::from_le_bytes)
}

/// The first distinct commands of an entry with their databases, for the log of the process: `database 3: SET, database 5: EVAL`.
pub fn describe(entry: &[u8]) -> String {
    const NAMED: usize = 8;
    let Ok(entry) = Entry::parse(entry) else { return String::new() };
    let (mut sections, mut names) = (entry.sections(), Vec::new());
    while let Ok(Some((head, commands))) = sections.next() {
        for call in Records::new(commands).flatten() {
            let name = format!("database {}: {}", head.database.0, call.head.command.spec().name);
            if names.len() < NAMED && !names.contains(&name) {
                names.push(name);
            }
        }
    }
    names.join(", ")
}

/// Whether `commands` are exactly `count` well-formed records.
///
/// The leader asks this before it proposes what came over the network: an entry that holds anything else would stop
/// every replica.
pub fn check_commands(commands: &[u8], count: u32) -> bool {
    let mut seen = 0_u64;
    Records::new(commands).all(|record| {
        seen += 1;
        record.is_ok()
    }) && seen == u64::from(count)
}

/// The first format whose sections have a slot version and a lane.
const WITH_LANES: u8 = 2;

impl SectionHead {
    /// Encoded size, the length of the commands included.
    fn bytes(format: u8) -> usize {
        if format >= WITH_LANES { 48 } else { 36 }
    }
}

/// A parsed entry. Its sections are known to be framed correctly; their commands are not looked at yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    /// What has changed since an earlier format is done as that format had it.
    pub(crate) format: u8,
    pub(crate) header: Header,
    /// See [`Builder::admit`].
    pub(crate) admitted: u64,
    sections: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Reads the header and checks the frames of all sections, so that a damaged entry changes nothing.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Entry<'a>, CorruptEntry> {
        let mut rest = bytes;
        let format = u8::from_le_bytes(take(&mut rest)?);
        if !(Format::FIRST..=Format::NEWEST).contains(&Format(u32::from(format))) {
            return Err(CorruptEntry::Format(format));
        }
        let header = Header {
            time_ms: u64::from_le_bytes(take(&mut rest)?),
            seed: u64::from_le_bytes(take(&mut rest)?),
        };
        let admitted =
            if format >= FORMAT_OF_BUDGETS { u64::from_le_bytes(take(&mut rest)?) } else { u64::MAX };
        let entry = Entry { format, header, admitted, sections: rest };
        let mut sections = entry.sections();
        while sections.next()?.is_some() {}
        Ok(entry)
    }

    /// Walks the sections.
    pub(crate) fn sections(&self) -> Sections<'a> {
        Sections { format: self.format, rest: self.sections }
    }
}

/// Walks the sections of an entry.
#[derive(Debug)]
pub(crate) struct Sections<'a> {
    format: u8,
    rest: &'a [u8],
}

impl<'a> Sections<'a> {
    /// The next section with its command records, or `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<(SectionHead, &'a [u8])>, CorruptEntry> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let rest = &mut self.rest;
        let mut head = SectionHead {
            database: DatabaseId(u32::from_le_bytes(take(rest)?)),
            session: u64::from_le_bytes(take(rest)?),
            first_sequence: u64::from_le_bytes(take(rest)?),
            watermark: u64::from_le_bytes(take(rest)?),
            count: u32::from_le_bytes(take(rest)?),
            ..SectionHead::default()
        };
        if self.format >= WITH_LANES {
            head.slot_version = u64::from_le_bytes(take(rest)?);
            head.lane = u32::from_le_bytes(take(rest)?);
        }
        let length = u32::from_le_bytes(take(rest)?) as usize;
        let (commands, after) = rest.split_at_checked(length).ok_or(CorruptEntry::Malformed)?;
        *rest = after;
        Ok(Some((head, commands)))
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], CorruptEntry> {
    let (head, tail) = rest.split_first_chunk::<N>().ok_or(CorruptEntry::Malformed)?;
    *rest = tail;
    Ok(*head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_reads_back_and_a_cut_one_is_refused() {
        let header = Header { time_ms: 5, seed: 7 };
        let whole = SectionHead {
            database: DatabaseId(2),
            session: 9,
            first_sequence: 4,
            watermark: 3,
            count: 1,
            slot_version: 6,
            lane: 8,
        };
        let without_lane = SectionHead { slot_version: 0, lane: 0, ..whole };
        for (format, head) in [(Format(1), without_lane), (Format(2), whole), (Format(5), whole)] {
            let mut builder = Builder::with_format(format, header);
            assert!(builder.is_empty());
            builder.section(whole, b"abc");
            let bytes = builder.finish();
            assert_eq!(bytes.len(), header_bytes(bytes[0]) + SectionHead::bytes(bytes[0]) + 3);
            let entry = Entry::parse(&bytes).unwrap();
            assert_eq!((u32::from(entry.format), entry.header), (format.0, header));
            let mut sections = entry.sections();
            assert_eq!(sections.next(), Ok(Some((head, &b"abc"[..]))));
            assert_eq!(sections.next(), Ok(None));
            for cut in (0..bytes.len()).filter(|cut| *cut != header_bytes(bytes[0])) {
                assert_eq!(Entry::parse(&bytes[..cut]).err(), Some(CorruptEntry::Malformed), "cut at {cut}");
            }
        }
    }

    #[test]
    fn an_entry_of_a_later_version_names_both() {
        let mut bytes = Builder::new(Header::default()).finish().to_vec();
        bytes[0] = 9;
        let error = Entry::parse(&bytes).unwrap_err();
        assert_eq!(error, CorruptEntry::Format(9));
        let newest = format!("at most format {}", Format::NEWEST);
        assert!(error.to_string().contains("format 9") && error.to_string().contains(&newest), "{error}");
    }
}
