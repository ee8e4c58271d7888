//! Tracks which shard owns each slot of a database, according to this shard's log.

use std::collections::BTreeMap;

use meridian_command::{
    CURSOR_HASH_BITS, EngineCommand,
    wire::{Record, Records},
};
use meridian_topology::{
    Feature, Format, SLOT_COUNT, ShardId, Slot, SlotOwner, SlotRange, SlotRuns, all_slots, are_all_slots,
    have_slot, other_slots, slot_of,
};

use super::{
    Change, ChangeLog, ImportProgress, Importing,
    order::{put_runs, runs, shard},
};
use crate::{
    keyspace::{Database, Store},
    snapshot::{CorruptSnapshot, Input, put_varint},
};

/// The ownership of a database's slots, according to this shard's log.
///
/// A database without any move in the log is served, because the cluster map names this shard.
#[derive(Debug, Default)]
pub(crate) struct Ownership {
    /// Commands planned with a slot version below this are redirected, because commands sent before them may have been
    /// redirected too.
    pub(crate) since: u64,
    /// The slot version at which the shard last gained or lost slots. Whole-keyspace commands planned before it are
    /// rejected, because other shards may have executed them with or without these slots.
    pub(crate) changed: u64,
    /// The version of the last move that has ended on this shard. It is never resumed, however late one of its
    /// orders arrives.
    pub(crate) last: u64,
    /// The slots that other shards own, as far as this shard has been involved with them.
    pub(crate) away: SlotRuns<SlotOwner>,
    /// The holds of broadcast commands in flight, by token. No slots are handed over while there is one.
    pub(crate) held: BTreeMap<u64, SlotHold>,
    pub(crate) standing: HostingState,
}

/// The deadline of a broadcast command's hold, unless its proxy renews it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotHold {
    pub(crate) until_ms: u64,
    /// Whether the hold has already expired once, and is in its grace period.
    pub(crate) is_last: bool,
}

/// The grace period of an expired hold. After a long time without a leader, a shard finds all holds expired, even
/// those of live proxies that could not renew them.
const HELD_AGAIN_MS: u64 = 2000;

/// A shard's role for a database.
#[derive(Debug, Default)]
pub(crate) enum HostingState {
    /// The shard serves the database.
    #[default]
    Here,
    /// The shard serves the database, while some or all of its slots are copied to another.
    Moving(Box<ChangeLog>),
    /// The shard has stopped serving the moving slots, but reopens them if the target refuses.
    Closed(Box<ChangeLog>),
    /// The shard is importing slots: additional ones, or its first of this database.
    Importing(Box<Importing>),
    /// Other shards own all slots: the given one, except for the slots listed in [`Ownership::away`].
    Gone(SlotOwner),
    /// The shard serves the database, and has yet to free the keys of slots that other shards own.
    Freeing(Vec<SlotRange>),
}

const HERE: u8 = 0;
const LENT: u8 = 1;
const CLOSED: u8 = 2;
const COMING: u8 = 3;
const GONE: u8 = 4;
const FREEING: u8 = 5;
/// Flag in the encoded state byte: per-range data follows, which databases that have only moved as a whole do not
/// need.
const IN_RUNS: u8 = 16;

impl Ownership {
    /// The state after a database's first slots, `runs`, have moved here.
    pub(crate) fn arrived(version: u64, runs: &[SlotRange]) -> Ownership {
        let mut away = SlotRuns::default();
        away.set(&other_slots(runs), &SlotOwner::default());
        Ownership { since: version, changed: version, last: version, away, ..Ownership::default() }
    }

    /// Records that this shard has no slots of the database left: `runs`, the last that it served or was importing,
    /// belong to `to`.
    pub(crate) fn go(&mut self, to: SlotOwner, runs: &[SlotRange]) {
        (self.changed, self.last) = (to.version, to.version);
        if are_all_slots(runs) {
            self.away = SlotRuns::default();
            self.standing = HostingState::Gone(to);
        } else {
            self.away.set(runs, &to);
            self.standing = HostingState::Gone(SlotOwner::default());
        }
    }

    /// Whether the log has already started or decided the incoming move with this version.
    pub(crate) fn knows(&self, version: u64) -> bool {
        let is_importing =
            matches!(&self.standing, HostingState::Importing(importing) if importing.version == version);
        is_importing || version <= self.last
    }

    /// Whether the shard serves slots of the database.
    pub(crate) fn is_served(&self) -> bool {
        match &self.standing {
            HostingState::Here | HostingState::Moving(_) | HostingState::Freeing(_) => true,
            HostingState::Closed(change_log) => !change_log.is_all(),
            HostingState::Importing(importing) => importing.joins,
            HostingState::Gone(_) => false,
        }
    }

    /// Whether other shards own all of the database's slots.
    pub(crate) fn is_gone(&self) -> bool {
        matches!(self.standing, HostingState::Gone(_))
    }

    /// The slots whose keys are stored here but not served, while other slots of the database are served.
    pub(crate) fn hidden(&self) -> &[SlotRange] {
        match &self.standing {
            HostingState::Closed(change_log) if !change_log.is_all() => &change_log.runs,
            HostingState::Importing(importing) if importing.joins => &importing.runs,
            HostingState::Freeing(runs) => runs,
            _ => &[],
        }
    }

    /// Whether the keys of a slot are hidden from clients.
    pub(crate) fn hides(&self, slot: Slot) -> bool {
        !self.is_served() || have_slot(self.hidden(), slot)
    }

    /// Whether [`Ownership::lacks`] is true for some slots, because they are hidden or owned by other shards.
    pub(crate) fn lacks_some(&self) -> bool {
        !self.away.is_empty() || !self.hidden().is_empty()
    }

    /// Whether a slot is known to belong to another shard, or is not served yet.
    pub(crate) fn lacks(&self, slot: Slot) -> bool {
        self.hides(slot) || self.away.get(slot).is_some()
    }

    /// Whether the keys of a slot raise no events and are not evicted. That includes stray keys, which may be the last
    /// copy.
    pub(crate) fn is_dormant(&self, slot: Slot, format: Format) -> bool {
        if format.has(Feature::StaleSurvivors) { self.lacks(slot) } else { self.hides(slot) }
    }

    /// Where to redirect commands that were planned with this slot version (0 if unknown); `None` if they may run
    /// here. `format` is that of their log entry.
    pub(crate) fn refusal(&self, format: Format, version: u64, commands: &[u8]) -> Option<SlotOwner> {
        match &self.standing {
            HostingState::Closed(change_log) if change_log.is_all() => return Some(change_log.to),
            HostingState::Importing(importing) if !importing.joins => return Some(importing.here()),
            HostingState::Gone(to) => return Some(*to),
            _ => {}
        }
        // In the common case, this version comparison is the only check needed.
        if version < self.changed && version != 0 {
            let is_old =
                version < self.since || Records::new(commands).flatten().any(|call| call.is_about_all());
            if is_old {
                return Some(SlotOwner { shard: ShardId::META, version: self.changed });
            }
        }
        let checks_away = format.has(Feature::SlotOwnership) && !self.away.is_empty();
        if self.hidden().is_empty() && !checks_away {
            return None;
        }
        // A proxy may be wrong about the slots although it has the right version.
        let owner = |key: &[u8]| self.owner_of(slot_of(key), checks_away);
        let refusal = |call: Record<'_>| match call.head.command {
            EngineCommand::Scan if format.has(Feature::SlotOwnership) => {
                let scanned = scanned(&call)?;
                self.absent().iter().find(|(run, _)| run.overlaps(&scanned)).map(|(_, to)| *to)
            }
            _ => call.find_map_key(owner),
        };
        Records::new(commands).flatten().find_map(refusal)
    }

    /// The owner of a slot that is hidden here, or, with `checks_away`, of one that is not here at all.
    fn owner_of(&self, slot: Slot, checks_away: bool) -> Option<SlotOwner> {
        if !have_slot(self.hidden(), slot) {
            return if checks_away { self.away.get(slot).copied() } else { None };
        }
        Some(match &self.standing {
            HostingState::Closed(change_log) => change_log.to,
            HostingState::Importing(importing) => importing.here(),
            _ => self.away.get(slot).copied().unwrap_or_default(),
        })
    }

    /// All slots that the shard does not serve, with their owners as far as it knows.
    pub(crate) fn absent(&self) -> SlotRuns<SlotOwner> {
        let mut absent = self.away.clone();
        match &self.standing {
            HostingState::Closed(change_log) => absent.set(&change_log.runs, &change_log.to),
            HostingState::Importing(importing) => {
                let runs = if importing.joins { &importing.runs[..] } else { &[all_slots()] };
                absent.set(runs, &importing.here());
            }
            HostingState::Gone(to) => {
                // Slots that left earlier may have gone to other shards, so keep their owners.
                let known: Vec<SlotRange> = absent.iter().map(|(run, _)| run).collect();
                absent.set(&other_slots(&known), to);
            }
            HostingState::Here | HostingState::Moving(_) | HostingState::Freeing(_) => {}
        }
        absent
    }

    /// The slots that other shards own; empty while a move is in progress.
    pub(crate) fn settled_away(&self) -> Vec<SlotRange> {
        let away: Vec<_> =
            if matches!(self.standing, HostingState::Here) { self.away.iter().collect() } else { Vec::new() };
        let away = away.into_iter();
        away.map(|(run, _)| run).collect()
    }

    /// The slots of other shards in which no move explains a key.
    pub(crate) fn foreign(&self) -> Vec<SlotRange> {
        let mut away = self.away.clone();
        match &self.standing {
            HostingState::Importing(importing) => away.clear(&importing.runs),
            _ => away.clear(self.hidden()),
        }
        away.iter().map(|(run, _)| run).collect()
    }

    /// A number for the rolling hash that changes with every step of a move.
    pub(crate) fn progress(&self) -> u64 {
        let (standing, changes) = match &self.standing {
            HostingState::Here => (HERE, 0),
            HostingState::Moving(change_log) => (LENT, change_log.next()),
            HostingState::Closed(change_log) => (CLOSED, change_log.next()),
            HostingState::Importing(importing) => match &importing.progress {
                ImportProgress::Logged(position) => (COMING, position.changes),
                ImportProgress::Streamed(position) => (COMING, position.sequence),
            },
            HostingState::Gone(_) => (GONE, 0),
            HostingState::Freeing(_) => (FREEING, 0),
        };
        changes << 3 | u64::from(standing)
    }

    /// Records a change in the change log, if slots of the database are moving away.
    pub(crate) fn note(&mut self, change: impl FnOnce() -> Change) {
        if let HostingState::Moving(change_log) | HostingState::Closed(change_log) = &mut self.standing
            && change_log.is_kept()
        {
            change_log.note(change());
        }
    }

    /// Restarts the import of a numbered database, after a flush or swap has discarded the keys imported so far.
    pub(crate) fn begin_again(&mut self, db_index: u8) {
        if let HostingState::Importing(importing) = &mut self.standing {
            match &mut importing.progress {
                ImportProgress::Logged(position) => _ = position.spaces.insert(db_index, (0, 0)),
                ImportProgress::Streamed(position) => position.missing |= 1 << db_index,
            }
        }
    }

    /// Whether only the source decides when the data of a slot expire. A change that is on its way may extend their lives.
    pub(crate) fn follows_source(&self, slot: Slot) -> bool {
        matches!(&self.standing, HostingState::Importing(importing)
            if matches!(importing.progress, ImportProgress::Streamed(_)) && have_slot(&importing.runs, slot))
    }

    /// The version and the slots of the move whose keys may be on this shard and on another.
    pub(crate) fn in_transit(&self) -> Option<(u64, &[SlotRange])> {
        match &self.standing {
            HostingState::Moving(lent) | HostingState::Closed(lent) => Some((lent.to.version, &lent.runs)),
            HostingState::Importing(importing) => Some((importing.version, &importing.runs)),
            HostingState::Freeing(runs) => Some((self.last, runs)),
            HostingState::Here | HostingState::Gone(_) => None,
        }
    }

    /// Whether a broadcast command holds the slots. An expired hold gets one grace period, and is then dropped.
    pub(crate) fn is_held(&mut self, now_ms: u64) -> bool {
        self.held.retain(|_, hold| {
            if hold.until_ms > now_ms {
                return true;
            }
            let was_last = hold.is_last;
            *hold = SlotHold { until_ms: now_ms + HELD_AGAIN_MS, is_last: true };
            !was_last
        });
        !self.held.is_empty()
    }

    pub(crate) fn is_pristine(&self) -> bool {
        let has_numbers = self.since != 0 || self.last != 0 || self.changed != 0;
        !has_numbers
            && self.away.is_empty()
            && self.held.is_empty()
            && matches!(self.standing, HostingState::Here)
    }

    /// Whether the state fits the short encoding for databases that only move as a whole.
    fn is_whole(&self) -> bool {
        let is_whole = match &self.standing {
            HostingState::Here | HostingState::Gone(_) => true,
            HostingState::Moving(change_log) | HostingState::Closed(change_log) => change_log.is_all(),
            HostingState::Importing(importing) => importing.is_all(),
            HostingState::Freeing(_) => false,
        };
        is_whole && self.changed == self.since.max(self.last) && self.away.is_empty() && self.held.is_empty()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.since);
        put_varint(out, self.last);
        let in_runs = if self.is_whole() { 0 } else { IN_RUNS };
        let (number, runs) = match &self.standing {
            HostingState::Here => (HERE, None),
            HostingState::Moving(change_log) => (LENT, Some(&change_log.runs)),
            HostingState::Closed(change_log) => (CLOSED, Some(&change_log.runs)),
            HostingState::Importing(importing) => (COMING, Some(&importing.runs)),
            HostingState::Gone(_) => (GONE, None),
            HostingState::Freeing(runs) => (FREEING, Some(runs)),
        };
        out.push(number | in_runs);
        if in_runs != 0 {
            self.encode_runs(runs.map_or(&[], Vec::as_slice), out);
        }
        match &self.standing {
            HostingState::Here | HostingState::Freeing(_) => {}
            HostingState::Moving(change_log) | HostingState::Closed(change_log) => change_log.encode(out),
            HostingState::Importing(importing) => importing.encode(out),
            HostingState::Gone(to) => put_slot_owner(out, *to),
        }
    }

    fn encode_runs(&self, runs: &[SlotRange], out: &mut Vec<u8>) {
        put_varint(out, self.changed);
        put_varint(out, self.away.iter().len() as u64);
        for (run, to) in self.away.iter() {
            put_runs(out, &[run]);
            put_slot_owner(out, *to);
        }
        put_varint(out, self.held.len() as u64);
        for (token, hold) in &self.held {
            put_varint(out, *token);
            put_varint(out, hold.until_ms << 1 | u64::from(hold.is_last));
        }
        let joins = matches!(&self.standing, HostingState::Importing(importing) if importing.joins);
        out.push(u8::from(joins));
        put_runs(out, runs);
    }

    fn decode(input: &mut Input<'_>) -> Result<Ownership, CorruptSnapshot> {
        let since = input.varint()?;
        let last = input.varint()?;
        let number = input.byte()?;
        let mut ownership = Ownership { since, last, changed: since.max(last), ..Ownership::default() };
        let mut joins = false;
        let mut in_runs = vec![all_slots()];
        if number & IN_RUNS != 0 {
            ownership.changed = input.varint()?;
            for _ in 0..input.varint()? {
                let run = runs(input)?;
                ownership.away.set(&run, &read_slot_owner(input)?);
            }
            for _ in 0..input.varint()? {
                let token = input.varint()?;
                let until = input.varint()?;
                ownership.held.insert(token, SlotHold { until_ms: until >> 1, is_last: until & 1 != 0 });
            }
            joins = input.byte()? != 0;
            in_runs = runs(input)?;
        }
        ownership.standing = match number & !IN_RUNS {
            HERE => HostingState::Here,
            LENT => HostingState::Moving(Box::new(ChangeLog::decode(in_runs, input)?)),
            CLOSED => HostingState::Closed(Box::new(ChangeLog::decode(in_runs, input)?)),
            COMING => HostingState::Importing(Box::new(Importing::decode(joins, in_runs, input)?)),
            GONE => HostingState::Gone(read_slot_owner(input)?),
            FREEING => HostingState::Freeing(in_runs),
            _ => return Err(CorruptSnapshot::Malformed),
        };
        Ok(ownership)
    }
}

/// The slots that a SCAN may visit, from its arguments `last cursor …`.
fn scanned(call: &Record<'_>) -> Option<SlotRange> {
    let number = |at: usize| str::from_utf8(call.args().get(at)?).ok()?.parse::<u64>().ok();
    let slot = |number: u64| u16::try_from(number).ok().filter(|slot| *slot < SLOT_COUNT).and_then(Slot::new);
    let first = slot(number(1)? >> CURSOR_HASH_BITS)?;
    let last = slot(number(0)?)?;
    (first <= last).then_some(SlotRange { first, last })
}

fn put_slot_owner(out: &mut Vec<u8>, to: SlotOwner) {
    put_varint(out, to.shard.0.into());
    put_varint(out, to.version);
}

fn read_slot_owner(input: &mut Input<'_>) -> Result<SlotOwner, CorruptSnapshot> {
    Ok(SlotOwner { shard: shard(input)?, version: input.varint()? })
}

impl Store {
    /// Appends the slot move state of the databases that have any: a count, then each database's id and [`Ownership`].
    /// Appends nothing if there are none.
    pub(crate) fn encode_homes(databases: &BTreeMap<u32, Database>, out: &mut Vec<u8>) {
        let moved = || databases.iter().filter(|(_, database)| !database.ownership.is_pristine());
        let count = moved().count();
        if count == 0 {
            return;
        }
        put_varint(out, count as u64);
        for (id, database) in moved() {
            put_varint(out, u64::from(*id));
            database.ownership.encode(out);
        }
    }

    /// Decodes and applies the output of [`Store::encode_homes`].
    pub(crate) fn decode_homes(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        for _ in 0..input.varint()? {
            let id = u32::try_from(input.varint()?).map_err(|_| CorruptSnapshot::Malformed)?;
            let ownership = Ownership::decode(input)?;
            self.databases.entry(id).or_insert_with(|| Database::new(id)).ownership = ownership;
        }
        Ok(())
    }
}
