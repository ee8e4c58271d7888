//! Decides which commands of a log entry are deferred. This is replicated state: it is derived from the log, and is
//! part of snapshots.
//!
//! A deferred command is not executed. It consumes its sequence number, and its proxy resends it. There are three
//! reasons to defer:
//!
//! - **Entry budget.** A database that has used up its share of an entry waits for a later entry.
//! - **Overruns.** Several entries are in flight, and each may hold an expensive command of the same database. After
//!   an overrun, that database's expensive commands are therefore deferred until the leader readmits them in the
//!   header of an entry. The leader also throttles a database while one of its reads is running long (`THROTTLE`).
//!   A database that keeps running into its limits gets a longer pause (`REST`), during which its cheap writes still run.
//! - **Ordering and backpressure.** After a deferred command, all later commands of the same client are deferred until
//!   the proxy acknowledges the deferral. A whole session is deferred while the shard caches too many of its replies.

use std::collections::{BTreeMap, VecDeque};

use meridian_command::{
    EngineCommand, Flags,
    wire::{Record, without_key},
};

use super::cost::is_light;
use crate::{
    entry::SectionHead,
    snapshot::{CorruptSnapshot, Input, put_varint},
};

/// A section's replies count against its session if they total at least this many bytes.
const NOTABLE_BYTES: usize = 64 << 10;
/// A session is deferred once its unacknowledged replies reach this many bytes.
const SESSION_BYTES: u64 = 32 << 20;

/// The replicated state that decides which commands are deferred.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// For each throttled database, the index of the entry in which it last overran its budget.
    overruns: BTreeMap<u32, u64>,
    /// The databases that rest during the current entry. No snapshot needs them.
    resting: Vec<u32>,
    /// Unacknowledged sections that were deferred or had large replies, per session and in order.
    unacknowledged: BTreeMap<u64, VecDeque<Section>>,
}

#[derive(Clone, Copy, Debug)]
struct Section {
    /// The sequence number of the section's last command.
    last: u64,
    /// The section's lane if its last commands were deferred; otherwise 0.
    deferred: u32,
    reply_bytes: u64,
}

/// The reasons for which a database's expensive commands are deferred in the current entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pause {
    /// Only the commands that [pass](passes) run.
    pub(crate) is_throttled: bool,
    /// Only the commands that [pass a rest](passes_rest) run.
    pub(crate) rests: bool,
}

/// Whether a command still runs while its database is throttled, because it is cheap and adds no data.
pub(crate) fn passes(call: &Record<'_>) -> bool {
    is_light(call.head.command) && !call.head.command.spec().flags.contains(Flags::DENYOOM)
}

/// Whether a command still runs while its database rests: it is cheap, or ends a transaction or a wait that has begun.
/// No transaction begins, because cheap commands may add up to the work of a script.
pub(crate) fn passes_rest(call: &Record<'_>) -> bool {
    match without_key(call.clone()).head.command {
        EngineCommand::ExecuteAll | EngineCommand::TxPrepare => false,
        command => is_light(command) || command.spec().is_internal(),
    }
}

impl Throttle {
    /// Begins an entry, which clears the overruns of entries up to and including `index`.
    pub(crate) fn admit(&mut self, index: u64) {
        self.resting.clear();
        self.overruns.retain(|_, overrun| *overrun > index);
    }

    /// Records that a database has overrun its budget in the entry at `index`.
    pub(crate) fn note_overrun(&mut self, database: u32, index: u64) {
        self.overruns.insert(database, index);
    }

    /// Throttles a database until the next entry. It is recorded as an overrun at index 0, which every entry clears.
    pub(crate) fn note_long_read(&mut self, database: u32) {
        self.overruns.entry(database).or_insert(0);
    }

    /// Makes a database rest until the next entry.
    pub(crate) fn note_rest(&mut self, database: u32) {
        self.resting.push(database);
    }

    /// The reasons for which a database's expensive commands are deferred.
    pub(crate) fn pause_of(&self, database: u32) -> Pause {
        Pause { is_throttled: self.overruns.contains_key(&database), rests: self.resting.contains(&database) }
    }

    /// Drops the sections that this section's watermark acknowledges. Returns whether the whole section must be
    /// deferred.
    pub(crate) fn holds_back(&mut self, head: &SectionHead) -> bool {
        let Some(sections) = self.unacknowledged.get_mut(&head.session) else { return false };
        while sections.pop_front_if(|section| section.last <= head.watermark).is_some() {}
        if sections.is_empty() {
            self.unacknowledged.remove(&head.session);
            return false;
        }
        sections.iter().any(|section| section.deferred == head.lane)
            || sections.iter().map(|section| section.reply_bytes).sum::<u64>() >= SESSION_BYTES
    }

    /// Whether a write of this lane was deferred, and its proxy has not acknowledged that yet.
    pub(crate) fn has_deferred(&self, session: u64, lane: u32) -> bool {
        let mut sections = self.unacknowledged.get(&session).into_iter().flatten();
        lane != 0 && sections.any(|section| section.deferred == lane)
    }

    /// Records a section that was deferred or had large replies, until the proxy acknowledges it.
    pub(crate) fn note_section(&mut self, head: &SectionHead, is_deferred: bool, reply_bytes: usize) {
        if head.session != 0 && (is_deferred || reply_bytes >= NOTABLE_BYTES) {
            let last = head.first_sequence + u64::from(head.count) - 1;
            let deferred = if is_deferred { head.lane } else { 0 };
            let section = Section { last, deferred, reply_bytes: reply_bytes as u64 };
            self.unacknowledged.entry(head.session).or_default().push_back(section);
        }
    }

    /// Drops the state of sessions that the shard no longer knows.
    pub(crate) fn retain_sessions(&mut self, is_known: impl Fn(u64) -> bool) {
        self.unacknowledged.retain(|session, _| is_known(*session));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.overruns.is_empty() && self.unacknowledged.is_empty()
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.overruns.len() as u64);
        for (database, index) in &self.overruns {
            put_varint(out, u64::from(*database));
            put_varint(out, *index);
        }
        put_varint(out, self.unacknowledged.values().map(VecDeque::len).sum::<usize>() as u64);
        for (session, sections) in &self.unacknowledged {
            for section in sections {
                for number in [*session, section.last, u64::from(section.deferred), section.reply_bytes] {
                    put_varint(out, number);
                }
            }
        }
    }

    pub(crate) fn decode(input: &mut Input<'_>) -> Result<Throttle, CorruptSnapshot> {
        let small = |number: u64| u32::try_from(number).map_err(|_| CorruptSnapshot::Malformed);
        let mut throttle = Throttle::default();
        for _ in 0..input.varint()? {
            throttle.overruns.insert(small(input.varint()?)?, input.varint()?);
        }
        for _ in 0..input.varint()? {
            let session = input.varint()?;
            let last = input.varint()?;
            let section = Section { last, deferred: small(input.varint()?)?, reply_bytes: input.varint()? };
            throttle.unacknowledged.entry(session).or_default().push_back(section);
        }
        Ok(throttle)
    }
}
