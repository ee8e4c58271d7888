//! Encodes and parses a Raft log entry: a header followed by sections of command records.
//!
//! Layout, little endian: `format u8 | time_ms u64 | seed u64 | admitted u64 | real time u64 | opened KiB u32 | claims u32 | session u64 per
//! claim`, then per section `database u32 | session u64 | first_sequence u64 | watermark u64 | count u32 | slot version
//! u64 | lane u32 | length u32 | command records`. Format 7 lacks the fields of [`Builder::real_time`] and [`Builder::limit_opened`], and
//! `legacy/entry.rs` has the older layouts. The highest bit of `count` marks a section of [`Builder::recorded_section`].
//! An entry without sections is a tick: it only advances time. The leader encodes an entry once, and the bytes are the
//! same on disk and on every replica.
//!
//! The format is the cluster's format when the entry was proposed. It also selects the semantics of apply wherever
//! they have changed, so a replica that replays an old entry reaches the same state as the others.

use bytes::Bytes;
use meridian_command::wire::Records;
use meridian_topology::{DatabaseId, Feature, Format};

use crate::{RealTime, legacy};

/// Bytes of format, time and seed: the same in every format.
pub(crate) const HEADER_BYTES: usize = 17;
/// The number of claims that stands for all sessions.
const ALL_CLAIMED: u32 = u32::MAX;
/// The real time of an entry that keeps that of the previous one.
const SAME_REAL_TIME: u64 = u64::MAX;
/// The limit for opened values of an entry that has none.
const ANY_OPENED: u32 = u32::MAX;
/// The bit of a section's count that marks its changes as recorded.
const RECORDED: u32 = 1 << 31;
/// Encoded size of a section's header in bytes, including the field for the commands' length.
const SECTION_HEAD_BYTES: usize = 48;
/// The most sessions that an entry can name in [`Builder::claim`].
pub const CLAIMS_MAX: usize = 16 << 10;

/// The first byte of an entry in `format`.
pub(crate) fn format_byte(format: Format) -> u8 {
    u8::try_from(format.number()).expect("formats are counted by releases")
}

/// Size of the header in bytes, without the sessions of its claims.
fn header_bytes(format: Format) -> usize {
    HEADER_BYTES
        + 12
        + 8 * usize::from(format.has(Feature::RealTimes))
        + 4 * usize::from(format.has(Feature::Spilling))
}

/// Why this build cannot apply an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CorruptEntry {
    /// The entry is truncated, or its lengths are inconsistent.
    #[error("malformed log entry")]
    Malformed,
    /// The entry is sound, but a key in this replica's tree could not be read.
    #[error("the keys on disk cannot be read")]
    Unreadable,
    /// The entry was written by a newer version.
    #[error("log entry of format {0}, but this version reads at most format {newest}", newest = Format::NEWEST)]
    Format(u8),
    /// The entry contains a command that only a newer version knows.
    #[error(
        "log entry of format {format} with the unknown command {command}; this version reads at most format {newest}",
        newest = Format::NEWEST
    )]
    Command {
        /// The entry's format.
        format: u8,
        /// The command's number.
        command: u16,
    },
}

/// The values that the leader stamps on an entry. They are apply's only source of time and randomness.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The leader's time, in Unix milliseconds.
    pub time_ms: u64,
    /// Seeds all random numbers of the entry's commands.
    pub seed: u64,
}

/// The header of one section, which precedes its commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SectionHead {
    /// The database of all commands in the section.
    pub database: DatabaseId,
    /// The proxy's session on this shard; 0 for none, in which case retries are not deduplicated.
    pub session: u64,
    /// The sequence number of the first command; the others follow consecutively. Sequence numbers start at 1.
    ///
    /// Without a session, a nonzero value is a guard: nothing is executed if the session with the id `watermark` has
    /// already executed this sequence number. A retried read therefore never sees the writes that were sent after it.
    pub first_sequence: u64,
    /// The proxy has received the replies up to this sequence number.
    pub watermark: u64,
    /// How many commands the section holds.
    pub count: u32,
    /// The database's slot version with which the commands were planned; 0 if unknown.
    pub slot_version: u64,
    /// Identifies the client connection; 0 for none. A section with a lane may be deferred.
    pub lane: u32,
}

/// Builds a log entry.
#[derive(Debug)]
pub struct Builder {
    bytes: Vec<u8>,
    format: Format,
}

impl Builder {
    /// Starts an empty entry in the newest format.
    pub fn new(header: Header) -> Builder {
        Builder::with_format(Format::NEWEST, header)
    }

    /// Starts an empty entry in `format`, the format that the cluster writes.
    pub fn with_format(format: Format, header: Header) -> Builder {
        let mut bytes = Vec::with_capacity(header_bytes(format));
        bytes.push(format_byte(format.raised_to(Format::PREVIOUS)));
        bytes.extend_from_slice(&header.time_ms.to_le_bytes());
        bytes.extend_from_slice(&header.seed.to_le_bytes());
        bytes.resize(header_bytes(format), 0xff);
        Builder { bytes, format }
    }

    /// The format of the entry.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Readmits the expensive commands of databases that overran their budget in entries up to `index`. Without this
    /// call, the entry readmits all databases.
    pub fn admit(&mut self, index: u64) {
        self.bytes[HEADER_BYTES..HEADER_BYTES + 8].copy_from_slice(&index.to_le_bytes());
    }

    /// Sets the relation of the shard's time to the real time, from this entry on. Without this call, the entry
    /// keeps it.
    pub fn real_time(&mut self, real_time: RealTime) {
        if self.format.has(Feature::RealTimes) {
            self.bytes[HEADER_BYTES + 8..][..8].copy_from_slice(&real_time.to_bits().to_le_bytes());
        }
    }

    /// Limits the stored values that each of the entry's commands opens, as `maxdata` does, in a shard without that setting.
    /// The bytes are rounded down to KiB.
    pub fn limit_opened(&mut self, bytes: Option<usize>) {
        if self.format.has(Feature::Spilling) {
            let kibibytes = bytes.and_then(|bytes| u32::try_from(bytes >> 10).ok()).unwrap_or(ANY_OPENED);
            self.bytes[HEADER_BYTES + 16..][..4].copy_from_slice(&kibibytes.to_le_bytes());
        }
    }

    /// Lets the entry serve only the blocked clients of these sessions, at most [`CLAIMS_MAX`] of them. Without this
    /// call, it serves those of all sessions.
    ///
    /// # Panics
    /// If the entry already has claims or a section.
    pub fn claim(&mut self, sessions: impl Iterator<Item = u64>) {
        let end = header_bytes(self.format);
        assert_eq!(self.bytes.len(), end, "claims follow the header");
        let mut count = 0_u32;
        for session in sessions.take(CLAIMS_MAX) {
            self.bytes.extend_from_slice(&session.to_le_bytes());
            count += 1;
        }
        self.bytes[end - 4..end].copy_from_slice(&count.to_le_bytes());
    }

    /// Reserves room for exactly this many sections and bytes of commands. The log keeps its newest entries in memory,
    /// including any spare capacity.
    pub fn reserve(&mut self, sections: usize, commands: usize) {
        self.bytes.reserve_exact(sections * SECTION_HEAD_BYTES + commands);
    }

    /// Appends a section. `commands` must have passed [`check_commands`] with the head's count.
    pub fn section(&mut self, head: SectionHead, commands: &[u8]) {
        self.put_section(head, commands, 0);
    }

    /// Appends a section of a database whose changes the leader [records](crate::Engine::record_changes). Its
    /// commands pay for their change records, on every replica.
    pub fn recorded_section(&mut self, head: SectionHead, commands: &[u8]) {
        self.put_section(head, commands, RECORDED);
    }

    fn put_section(&mut self, head: SectionHead, commands: &[u8], flags: u32) {
        let length =
            u32::try_from(commands.len()).expect("a section is bounded far below 4 GiB by its sender");
        self.bytes.reserve(SECTION_HEAD_BYTES + commands.len());
        self.bytes.extend_from_slice(&head.database.0.to_le_bytes());
        self.bytes.extend_from_slice(&head.session.to_le_bytes());
        self.bytes.extend_from_slice(&head.first_sequence.to_le_bytes());
        self.bytes.extend_from_slice(&head.watermark.to_le_bytes());
        self.bytes.extend_from_slice(&(head.count | flags).to_le_bytes());
        self.bytes.extend_from_slice(&head.slot_version.to_le_bytes());
        self.bytes.extend_from_slice(&head.lane.to_le_bytes());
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

    /// Returns the encoded entry.
    pub fn finish(self) -> Bytes {
        if self.format.includes(Format::PREVIOUS) {
            self.bytes.into()
        } else {
            legacy::entry::downgraded(&self.bytes, self.format).into()
        }
    }
}

/// Whether an entry is a tick: it has no sections, so no client waits for its reply.
pub fn is_tick(entry: &[u8]) -> bool {
    Entry::parse_header(entry).is_ok_and(|entry| entry.sections.is_empty())
}

/// The format of an entry. `None` for one without a time, which a recovery writes in whichever format it can.
pub fn format_of(entry: &[u8]) -> Option<Format> {
    let entry = Entry::parse_header(entry).ok()?;
    (entry.header.time_ms != 0).then_some(entry.format)
}

/// The seed in the header of an entry.
pub fn seed(entry: &[u8]) -> Option<u64> {
    let seed = entry.get(HEADER_BYTES - 8..HEADER_BYTES)?;
    seed.try_into().ok().map(u64::from_le_bytes)
}

/// The databases of an entry's sections. The header belongs to none.
pub fn owners(entry: &[u8]) -> Vec<meridian_topology::OwnedBytes> {
    let Ok(mut sections) = Entry::parse(entry).map(|entry| entry.sections()) else { return Vec::new() };
    let run = |owner, sections: &Sections<'_>| meridian_topology::OwnedBytes {
        owner,
        end: entry.len() - sections.rest.len(),
    };
    let mut owners = vec![run(None, &sections)];
    while let Ok(Some((head, _))) = sections.next() {
        owners.pop_if(|last| last.owner == Some(head.database));
        owners.push(run(Some(head.database), &sections));
    }
    owners
}

/// Lists an entry's first distinct commands with their databases, for log messages: `database 3: SET, database 5:
/// EVAL`.
pub fn describe(entry: &[u8]) -> String {
    const NAMED: usize = 8;
    let Ok(entry) = Entry::parse(entry) else { return String::new() };
    let mut sections = entry.sections();
    let mut names = Vec::new();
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
/// The leader checks this before it proposes commands received over the network, because a malformed entry would stop
/// every replica.
pub fn check_commands(commands: &[u8], count: u32) -> bool {
    let mut seen = 0_u64;
    Records::new(commands).all(|record| {
        seen += 1;
        record.is_ok()
    }) && seen == u64::from(count)
}

/// A parsed entry. The framing of its sections has been validated, but their commands have not.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    /// The entry's format. Where behaviour has changed between formats, the entry is applied by the rules of this one.
    pub(crate) format: Format,
    pub(crate) header: Header,
    /// The log index up to which overruns are cleared; set by [`Builder::admit`].
    pub(crate) admitted: u64,
    /// Set by [`Builder::real_time`].
    pub(crate) real_time: Option<RealTime>,
    /// Set by [`Builder::limit_opened`].
    pub(crate) opened_max: Option<usize>,
    /// The sessions whose blocked clients the entry may serve, little endian; `None` for all. Set by [`Builder::claim`].
    pub(crate) claims: Option<&'a [[u8; 8]]>,
    pub(crate) sections: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Parses the header and validates the framing of all sections, so that a damaged entry changes nothing.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Entry<'a>, CorruptEntry> {
        let entry = Entry::parse_header(bytes)?;
        let mut sections = entry.sections();
        while sections.next()?.is_some() {}
        Ok(entry)
    }

    fn parse_header(bytes: &'a [u8]) -> Result<Entry<'a>, CorruptEntry> {
        let mut rest = bytes;
        let number = u8::from_le_bytes(take(&mut rest)?);
        let format = Format::known(number.into()).ok_or(CorruptEntry::Format(number))?;
        let header = Header {
            time_ms: u64::from_le_bytes(take(&mut rest)?),
            seed: u64::from_le_bytes(take(&mut rest)?),
        };
        if !format.has(Feature::ClaimedWaiters) {
            return legacy::entry::parse_rest(format, header, rest);
        }
        let admitted = u64::from_le_bytes(take(&mut rest)?);
        let bits = if format.has(Feature::RealTimes) {
            u64::from_le_bytes(take(&mut rest)?)
        } else {
            SAME_REAL_TIME
        };
        let real_time = (bits != SAME_REAL_TIME).then(|| RealTime::from_bits(bits));
        let kibibytes =
            if format.has(Feature::Spilling) { u32::from_le_bytes(take(&mut rest)?) } else { ANY_OPENED };
        let opened_max = (kibibytes != ANY_OPENED).then_some((kibibytes as usize) << 10);
        let claims = take_claims(&mut rest)?;
        Ok(Entry { format, header, admitted, real_time, opened_max, claims, sections: rest })
    }

    /// Iterates over the sections.
    pub(crate) fn sections(&self) -> Sections<'a> {
        Sections { format: self.format, rest: self.sections, is_recorded: false }
    }
}

/// Iterates over the sections of an entry.
#[derive(Debug)]
pub(crate) struct Sections<'a> {
    format: Format,
    rest: &'a [u8],
    is_recorded: bool,
}

impl<'a> Sections<'a> {
    /// Whether the section that was returned last is one of [`Builder::recorded_section`].
    pub(crate) fn is_recorded(&self) -> bool {
        self.is_recorded
    }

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
        if self.format.has(Feature::Lanes) {
            head.slot_version = u64::from_le_bytes(take(rest)?);
            head.lane = u32::from_le_bytes(take(rest)?);
        }
        self.is_recorded = head.count >= RECORDED;
        if self.is_recorded {
            head.count -= RECORDED;
        }
        let length = u32::from_le_bytes(take(rest)?) as usize;
        let (commands, after) = rest.split_at_checked(length).ok_or(CorruptEntry::Malformed)?;
        *rest = after;
        Ok(Some((head, commands)))
    }
}

fn take_claims<'a>(rest: &mut &'a [u8]) -> Result<Option<&'a [[u8; 8]]>, CorruptEntry> {
    let count = u32::from_le_bytes(take(rest)?);
    if count == ALL_CLAIMED {
        return Ok(None);
    }
    let claims = rest.as_chunks().0.get(..count as usize).ok_or(CorruptEntry::Malformed)?;
    *rest = &rest[size_of_val(claims)..];
    Ok(Some(claims))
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
        for (format, head) in [(1, without_lane), (2, whole), (5, whole), (6, whole), (8, whole)] {
            let format = Format::from(format);
            let mut builder = Builder::with_format(format, header);
            assert!(builder.is_empty());
            builder.section(whole, b"abc");
            let bytes = builder.finish();
            let wanted = [56, 68, 68, 68, 76, 80, 80, 92][format.number() as usize - 1];
            assert_eq!(bytes.len(), wanted);
            let entry = Entry::parse(&bytes).unwrap();
            assert_eq!((entry.format, entry.header), (format, header));
            let mut sections = entry.sections();
            assert_eq!(sections.next(), Ok(Some((head, &b"abc"[..]))));
            assert_eq!(sections.next(), Ok(None));
            for cut in
                (0..bytes.len()).filter(|cut| *cut != Builder::with_format(format, header).finish().len())
            {
                assert_eq!(Entry::parse(&bytes[..cut]).err(), Some(CorruptEntry::Malformed), "cut at {cut}");
            }
        }
    }

    #[test]
    fn claims_read_back_from_format_6_on_and_leave_a_tick_a_tick() {
        let claimed = [3, 9].map(u64::to_le_bytes);
        for (format, wanted) in [(5, None), (6, Some(&claimed[..]))] {
            let mut builder = Builder::with_format(Format::from(format), Header::default());
            builder.claim([3, 9].into_iter());
            assert!(builder.is_empty());
            builder.section(SectionHead::default(), b"");
            assert!(!builder.is_empty());
            let bytes = builder.finish();
            assert_eq!(Entry::parse(&bytes).unwrap().claims, wanted);
            let cut = header_bytes(Format::from(format)) + 12;
            assert_eq!(Entry::parse(&bytes[..cut]).err(), Some(CorruptEntry::Malformed));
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
