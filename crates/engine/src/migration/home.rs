//! Where the slots of a database are, as the log of this shard has it.

use std::collections::BTreeMap;

use meridian_command::{
    CURSOR_HASH_BITS, EngineCommand,
    wire::{Record, Records},
};
use meridian_topology::{
    SLOT_COUNT, ShardId, Slot, SlotOwner, SlotRange, SlotRuns, all_slots, are_all_slots, have_slot,
    other_slots, slot_of,
};

use super::{
    Change, ChangeLog, Importing,
    order::{put_runs, runs, shard},
};
use crate::{
    entry::FORMAT_OF_OWNERSHIP,
    keyspace::{Database, Store},
    snapshot::{CorruptSnapshot, Input, put_varint},
};

/// The ownership of a database's slots, according to this shard's log.
///
/// A database of which the log has never said anything is served: the cluster map names the shard.
#[derive(Debug, Default)]
pub(crate) struct Home {
    /// Commands that were planned with an earlier version do not count: others that were sent before them may have been
    /// refused.
    pub(crate) since: u64,
    /// When the shard has last taken slots over or handed some on. Commands about all keys do not count if they were planned
    /// before: other shards may have executed them with these slots, or without them.
    pub(crate) changed: u64,
    /// The last move that is over for this shard. It is not taken up again, however late an order for it comes.
    pub(crate) last: u64,
    /// The slots that other shards have, as far as this one has ever had to do with them.
    pub(crate) away: SlotRuns<SlotOwner>,
    /// Commands for all shards that are under way: no slots are handed over meanwhile.
    pub(crate) held: BTreeMap<u64, SlotHold>,
    pub(crate) standing: HostingState,
}

/// Until when a command for all shards counts, unless the process that sends it says so again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotHold {
    pub(crate) until_ms: u64,
    /// It had run out before, and was prolonged.
    pub(crate) is_last: bool,
}

/// A shard that had no leader for long finds all holds run out, also those of processes that are there and could not tell it.
/// They have so much more time.
const HELD_AGAIN_MS: u64 = 2000;

/// What a shard has to do with a database.
#[derive(Debug, Default)]
pub(crate) enum HostingState {
    /// It serves it.
    #[default]
    Here,
    /// It serves it, and notes what changes in the slots that another shard is to have.
    Migrating(Box<ChangeLog>),
    /// It serves those slots no more, but would again.
    Closed(Box<ChangeLog>),
    /// It will serve more slots, or any at all.
    Importing(Box<Importing>),
    /// Other shards have all of it: this one, but for what [`Home::away`] says.
    Gone(SlotOwner),
    /// It serves it, and has yet to free the keys of slots that other shards have.
    Freeing(Vec<SlotRange>),
}

const HERE: u8 = 0;
const LENT: u8 = 1;
const CLOSED: u8 = 2;
const COMING: u8 = 3;
const GONE: u8 = 4;
const FREEING: u8 = 5;
/// Bit of the number of a standing: more is said than of databases that have only ever moved as a whole.
const IN_RUNS: u8 = 16;

impl Home {
    /// Of a database that has arrived as a whole, or as much of it as there are runs.
    pub(crate) fn arrived(version: u64, runs: &[SlotRange]) -> Home {
        let mut away = SlotRuns::default();
        away.set(&other_slots(runs), &SlotOwner::default());
        Home { since: version, changed: version, last: version, away, ..Home::default() }
    }

    /// The last slots that were here, or were to come, are elsewhere: nothing is here any more.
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

    /// Whether the log has had to do with a move by which slots come, or has decided about it already.
    pub(crate) fn knows(&self, version: u64) -> bool {
        let is_importing =
            matches!(&self.standing, HostingState::Importing(importing) if importing.version == version);
        is_importing || version <= self.last
    }

    /// Whether the shard serves slots of the database.
    pub(crate) fn is_served(&self) -> bool {
        match &self.standing {
            HostingState::Here | HostingState::Migrating(_) | HostingState::Freeing(_) => true,
            HostingState::Closed(change_log) => !change_log.is_all(),
            HostingState::Importing(importing) => importing.joins,
            HostingState::Gone(_) => false,
        }
    }

    /// Whether other shards have all of it.
    pub(crate) fn is_gone(&self) -> bool {
        matches!(self.standing, HostingState::Gone(_))
    }

    /// The slots whose keys are here and not served, of a database that is.
    pub(crate) fn hidden(&self) -> &[SlotRange] {
        match &self.standing {
            HostingState::Closed(change_log) if !change_log.is_all() => &change_log.runs,
            HostingState::Importing(importing) if importing.joins => &importing.runs,
            HostingState::Freeing(runs) => runs,
            _ => &[],
        }
    }

    /// Whether nobody may see what stands in a slot.
    pub(crate) fn hides(&self, slot: Slot) -> bool {
        !self.is_served() || have_slot(self.hidden(), slot)
    }

    /// Whether there are slots that [`Home::lacks`] says of that they are elsewhere.
    pub(crate) fn lacks_some(&self) -> bool {
        !self.away.is_empty() || !self.hidden().is_empty()
    }

    /// Whether a slot is known to be elsewhere, or not served yet.
    pub(crate) fn lacks(&self, slot: Slot) -> bool {
        self.hides(slot) || self.away.get(slot).is_some()
    }

    /// Where commands have to go that were planned with this version of the slots, if not here; 0 is not known. `format` is
    /// that of their log entry.
    pub(crate) fn refusal(&self, format: u8, version: u64, commands: &[u8]) -> Option<SlotOwner> {
        match &self.standing {
            HostingState::Closed(change_log) if change_log.is_all() => return Some(change_log.to),
            HostingState::Importing(importing) if !importing.joins => return Some(importing.here()),
            HostingState::Gone(to) => return Some(*to),
            _ => {}
        }
        // Mostly this is all that is to be asked.
        if version < self.changed && version != 0 {
            let is_old =
                version < self.since || Records::new(commands).flatten().any(|call| call.is_about_all());
            if is_old {
                return Some(SlotOwner { shard: ShardId::META, version: self.changed });
            }
        }
        let checks_away = format >= FORMAT_OF_OWNERSHIP && !self.away.is_empty();
        if self.hidden().is_empty() && !checks_away {
            return None;
        }
        // A proxy may be wrong about the slots although it has the right version.
        let owner = |key: &[u8]| self.owner_of(slot_of(key), checks_away);
        let refusal = |call: Record<'_>| match call.head.command {
            EngineCommand::Scan if format >= FORMAT_OF_OWNERSHIP => {
                let scanned = scanned(&call)?;
                self.absent().iter().find(|(run, _)| run.overlaps(&scanned)).map(|(_, to)| *to)
            }
            _ => call.find_map_key(owner),
        };
        Records::new(commands).flatten().find_map(refusal)
    }

    /// Who serves a slot that is hidden here, or with `checks_away` one that is not here at all.
    fn owner_of(&self, slot: Slot, checks_away: bool) -> Option<SlotOwner> {
        if !have_slot(self.hidden(), slot) {
            return self.away.get(slot).copied().filter(|_| checks_away);
        }
        Some(match &self.standing {
            HostingState::Closed(change_log) => change_log.to,
            HostingState::Importing(importing) => importing.here(),
            _ => self.away.get(slot).copied().unwrap_or_default(),
        })
    }

    /// All slots that the shard does not serve, with who does, as far as it knows.
    pub(crate) fn absent(&self) -> SlotRuns<SlotOwner> {
        let mut absent = self.away.clone();
        match &self.standing {
            HostingState::Closed(change_log) => absent.set(&change_log.runs, &change_log.to),
            HostingState::Importing(importing) => {
                let runs = if importing.joins { &importing.runs[..] } else { &[all_slots()] };
                absent.set(runs, &importing.here());
            }
            HostingState::Gone(to) => {
                // What went before went elsewhere, perhaps.
                let known: Vec<SlotRange> = absent.iter().map(|(run, _)| run).collect();
                absent.set(&other_slots(&known), to);
            }
            HostingState::Here | HostingState::Migrating(_) | HostingState::Freeing(_) => {}
        }
        absent
    }

    /// The slots that other shards have, while no move is under way.
    pub(crate) fn settled_away(&self) -> Vec<SlotRange> {
        let away = self.away.iter().filter(|_| matches!(self.standing, HostingState::Here));
        away.map(|(run, _)| run).collect()
    }

    /// A number for the rolling hash that changes with every step of a move.
    pub(crate) fn progress(&self) -> u64 {
        let (standing, changes) = match &self.standing {
            HostingState::Here => (HERE, 0),
            HostingState::Migrating(change_log) => (LENT, change_log.next()),
            HostingState::Closed(change_log) => (CLOSED, change_log.next()),
            HostingState::Importing(importing) => (COMING, importing.position.changes),
            HostingState::Gone(_) => (GONE, 0),
            HostingState::Freeing(_) => (FREEING, 0),
        };
        changes << 3 | u64::from(standing)
    }

    /// Notes a change for the shard that copies slots of the database, if one does.
    pub(crate) fn note(&mut self, change: impl FnOnce() -> Change) {
        if let HostingState::Migrating(change_log) | HostingState::Closed(change_log) = &mut self.standing {
            change_log.note(change());
        }
    }

    /// The keys of a numbered database are no more those that have come from another shard: they have to come again.
    pub(crate) fn begin_again(&mut self, db_index: u8) {
        if let HostingState::Importing(importing) = &mut self.standing {
            importing.position.spaces.insert(db_index, (0, 0));
        }
    }

    /// Whether a command for all shards is under way.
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

    fn is_pristine(&self) -> bool {
        let has_numbers = self.since != 0 || self.last != 0 || self.changed != 0;
        !has_numbers
            && self.away.is_empty()
            && self.held.is_empty()
            && matches!(self.standing, HostingState::Here)
    }

    /// Whether all that there is to say is what is said of databases that only ever move as a whole.
    fn is_whole(&self) -> bool {
        let is_whole = match &self.standing {
            HostingState::Here | HostingState::Gone(_) => true,
            HostingState::Migrating(change_log) | HostingState::Closed(change_log) => change_log.is_all(),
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
            HostingState::Migrating(change_log) => (LENT, Some(&change_log.runs)),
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
            HostingState::Migrating(change_log) | HostingState::Closed(change_log) => change_log.encode(out),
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

    fn decode(input: &mut Input<'_>) -> Result<Home, CorruptSnapshot> {
        let (since, last) = (input.varint()?, input.varint()?);
        let number = input.byte()?;
        let mut home = Home { since, last, changed: since.max(last), ..Home::default() };
        let (mut joins, mut in_runs) = (false, vec![all_slots()]);
        if number & IN_RUNS != 0 {
            home.changed = input.varint()?;
            for _ in 0..input.varint()? {
                let run = runs(input)?;
                home.away.set(&run, &read_slot_owner(input)?);
            }
            for _ in 0..input.varint()? {
                let (token, until) = (input.varint()?, input.varint()?);
                home.held.insert(token, SlotHold { until_ms: until >> 1, is_last: until & 1 != 0 });
            }
            joins = input.byte()? != 0;
            in_runs = runs(input)?;
        }
        home.standing = match number & !IN_RUNS {
            HERE => HostingState::Here,
            LENT => HostingState::Migrating(Box::new(ChangeLog::decode(in_runs, input)?)),
            CLOSED => HostingState::Closed(Box::new(ChangeLog::decode(in_runs, input)?)),
            COMING => HostingState::Importing(Box::new(Importing::decode(joins, in_runs, input)?)),
            GONE => HostingState::Gone(read_slot_owner(input)?),
            FREEING => HostingState::Freeing(in_runs),
            _ => return Err(CorruptSnapshot::Malformed),
        };
        Ok(home)
    }
}

/// The slots that a SCAN may look at: `last cursor …`.
fn scanned(call: &Record<'_>) -> Option<SlotRange> {
    let number = |at: usize| str::from_utf8(call.args().get(at)?).ok()?.parse::<u64>().ok();
    let slot = |number: u64| u16::try_from(number).ok().filter(|slot| *slot < SLOT_COUNT).and_then(Slot::new);
    let (first, last) = (slot(number(1)? >> CURSOR_HASH_BITS)?, slot(number(0)?)?);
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
    /// Where databases are of which the log has said something: how many, then number and [`Home`] of each. Nothing if there is
    /// none.
    pub(crate) fn encode_homes(databases: &BTreeMap<u32, Database>, out: &mut Vec<u8>) {
        let moved = || databases.iter().filter(|(_, database)| !database.home.is_pristine());
        let count = moved().count();
        if count == 0 {
            return;
        }
        put_varint(out, count as u64);
        for (id, database) in moved() {
            put_varint(out, u64::from(*id));
            database.home.encode(out);
        }
    }

    /// Takes over what [`Store::encode_homes`] wrote.
    pub(crate) fn decode_homes(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        for _ in 0..input.varint()? {
            let id = u32::try_from(input.varint()?).map_err(|_| CorruptSnapshot::Malformed)?;
            let home = Home::decode(input)?;
            self.databases.entry(id).or_insert_with(|| Database::new(id)).home = home;
        }
        Ok(())
    }
}
