//! Converts the commands of a replication stream to records for the shards of a database. No I/O.

use std::sync::Arc;

use meridian_command::{Command, EngineCommand, ProxyCommand, number::parse_u64, resolve, wire};
use meridian_router::{
    RoutingTable,
    limits::PART_BYTES,
    plan::{Plan, plan},
};
use meridian_topology::{Slot, SlotRange, are_all_slots, have_slot, slot_of};

use super::{FollowError, FollowTarget};
use crate::database::{DB_INDEX_COUNT, head};

/// The maximum size of a group's records for one shard. The rest of a log entry is left for the groups before it.
const GROUP_BYTES_MAX: usize = PART_BYTES - (1 << 20);
/// Errors show this many bytes of a command's name and of its key.
const SHOWN_BYTES: usize = 128;
/// Commands of a stream that change no data. BLESS only shields a key from the source's eviction.
const IGNORED: [&[u8]; 5] = [b"PING", b"REPLCONF", b"PUBLISH", b"SPUBLISH", b"BLESS"];

/// Collects the records of one group, for each shard.
#[derive(Debug)]
pub(super) struct Translator {
    table: Arc<RoutingTable>,
    /// The indexes of the database's links in the table.
    links: Vec<usize>,
    target: FollowTarget,
    has_all_slots: bool,
    /// In the order of `links`.
    records: Vec<Vec<u8>>,
}

impl Translator {
    pub(super) fn new(table: Arc<RoutingTable>, links: Vec<usize>, target: FollowTarget) -> Translator {
        let records = vec![Vec::new(); links.len()];
        let has_all_slots = are_all_slots(&target.slots);
        Translator { table, links, target, has_all_slots, records }
    }

    /// The records since the last [`Translator::clear`], for each link.
    pub(super) fn records(&self) -> &[Vec<u8>] {
        &self.records
    }

    pub(super) fn clear(&mut self) {
        for records in &mut self.records {
            records.clear();
            records.shrink_to(1 << 20);
        }
    }

    /// Whether a key is in the slots of the source's server.
    pub(super) fn owns(&self, key: &[u8]) -> bool {
        self.has_all_slots || have_slot(&self.target.slots, slot_of(key))
    }

    /// Adds the records that remove all data of the source's server.
    pub(super) fn remove_all(&mut self) {
        self.flush(None, &self.target.slots.clone());
        if self.has_all_slots {
            self.on_all(EngineCommand::FunctionFlush, 0, &[]);
        }
    }

    /// Adds a command whose only key is its first argument.
    pub(super) fn on_key(
        &mut self,
        command: EngineCommand,
        db_index: u8,
        args: &[&[u8]],
    ) -> Result<(), FollowError> {
        let link = self.table.owner_of_key(self.target.database, args[0]).ok_or(FollowError::Gone)?;
        self.on_link(link, command, db_index, args)
    }

    /// Adds a command of the stream, name first.
    pub(super) fn command(&mut self, db_index: u8, words: &[&[u8]]) -> Result<(), FollowError> {
        use EngineCommand as C;
        if changes_nothing(words) {
            return Ok(());
        }
        if let Some(slots) = trimmed_slots(words) {
            self.flush(None, &slots);
            return Ok(());
        }
        let (command, name) = match resolve(words) {
            Ok((Command::Engine(command), name)) => (command, name),
            // MIGRATE has moved the key to the source.
            Ok((Command::Proxy(ProxyCommand::RestoreAsking), name)) => (C::Restore, name),
            Ok((Command::Proxy(_), _)) => return Err(unsupported(words, "it is not a data command")),
            Err(_) => return Err(unsupported(words, "meridian lacks the command")),
        };
        match (command, &words[name..]) {
            (C::Flushall, _) => self.flush(None, &self.target.slots.clone()),
            (C::Flushdb, _) => self.flush(Some(db_index), &self.target.slots.clone()),
            (C::Swapdb, _) if !self.has_all_slots => {
                return Err(unsupported(words, "the server holds only some slots"));
            }
            // Every master of a Redis Cluster sends the same libraries.
            (C::FunctionLoad, [.., code]) => self.on_all(command, db_index, &[b"REPLACE", code]),
            (C::FunctionRestore, [payload, policy @ ..]) if !is_word(policy, b"FLUSH") => {
                self.on_all(command, db_index, &[payload, b"REPLACE"]);
            }
            _ => return self.route(command, db_index, words, name),
        }
        Ok(())
    }

    fn route(
        &mut self,
        command: EngineCommand,
        db_index: u8,
        words: &[&[u8]],
        name: usize,
    ) -> Result<(), FollowError> {
        let spec = command.spec();
        let args = &words[name..];
        if !self.has_all_slots {
            let mut keys = spec.key_positions(words).unwrap_or_default().into_iter().map(|at| words[at]);
            if let Some(key) = keys.find(|key| !self.owns(key)) {
                return Err(FollowError::ForeignKey(key.to_vec()));
            }
        }
        let planned = plan(spec, words, name, &self.table, self.target.database);
        match planned.map_err(|error| unsupported(words, &error.text()))? {
            Plan::One(link) => self.on_link(link, command, db_index, args)?,
            Plan::Split(split) => {
                for share in &split.shares {
                    let args: Vec<&[u8]> = share.arguments.iter().map(|at| words[*at]).collect();
                    self.on_link(share.link, command, db_index, &args)?;
                }
            }
            Plan::All => self.on_all(command, db_index, args),
            Plan::Within { link, slots } => {
                self.on_link(link, command, db_index, &[&[slots.as_bytes()], args].concat())?;
            }
            Plan::Cursor { .. } | Plan::Random => return Err(unsupported(words, "it is not a write")),
        }
        Ok(())
    }

    /// Removes the keys of those `slots` that the server holds, from one numbered database or from all.
    fn flush(&mut self, db_index: Option<u8>, slots: &[SlotRange]) {
        let mut ranges = Vec::new();
        for own in &self.target.slots {
            for range in slots.iter().filter(|range| range.overlaps(own)) {
                let bounds = [range.first.max(own.first), range.last.min(own.last)];
                ranges.extend(bounds.map(|slot| slot.number().to_le_bytes()).as_flattened());
            }
        }
        let scope: &[u8] = if db_index.is_some() { b"SELECTED" } else { b"ALL" };
        self.on_all(EngineCommand::FlushSlots, db_index.unwrap_or(0), &[scope, &ranges]);
    }

    pub(super) fn on_all(&mut self, command: EngineCommand, db_index: u8, args: &[&[u8]]) {
        for records in &mut self.records {
            wire::encode(records, head(command, db_index), args.iter().copied());
        }
    }

    fn on_link(
        &mut self,
        link: usize,
        command: EngineCommand,
        db_index: u8,
        args: &[&[u8]],
    ) -> Result<(), FollowError> {
        let at = self.links.iter().position(|own| *own == link).ok_or(FollowError::Gone)?;
        let bytes: usize = args.iter().map(|arg| arg.len() + 4).sum();
        if self.records[at].len() + bytes > GROUP_BYTES_MAX {
            let words = [command.spec().name.as_bytes(), args.first().copied().unwrap_or_default()];
            return Err(unsupported(&words, "the command or its transaction is longer than 1 GB"));
        }
        wire::encode(&mut self.records[at], head(command, db_index), args.iter().copied());
        Ok(())
    }
}

/// Whether a command of a replication stream or an append-only file changes no data.
pub fn changes_nothing(words: &[&[u8]]) -> bool {
    let is = |at: usize, word: &[u8]| words.get(at).is_some_and(|own| own.eq_ignore_ascii_case(word));
    words.is_empty()
        || IGNORED.iter().any(|name| is(0, name))
|| is_search_command(words)
        // It reports on an atomic slot migration, whose keys come as ordinary commands.
        || is(0, b"CLUSTER") && is(1, b"SYNCSLOTS")
        || is(0, b"XADD") && is_duplicate(words.get(2..).unwrap_or_default())
}

/// Whether a command concerns search indexes. Their changes to documents are replicated as ordinary commands.
pub(crate) fn is_search_command(words: &[&[u8]]) -> bool {
    let name = words.first().copied().unwrap_or_default();
    name.strip_prefix(b"_").unwrap_or(name).get(..3).is_some_and(|start| start.eq_ignore_ascii_case(b"FT."))
}

/// Whether the arguments of XADD after its key are those of a duplicate. A master replaces the `*` of every entry that it
/// adds by its id, and passes a duplicate on as it was sent.
fn is_duplicate(args: &[&[u8]]) -> bool {
    let mut at = 0;
    let mut has_producer = false;
    while let Some(word) = args.get(at) {
        let is = |names: &[&str]| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
        has_producer |= is(&["IDMP", "IDMPAUTO"]);
        at += match args.get(at + 1) {
            Some(&(b"=" | b"~")) if is(&["MAXLEN", "MINID"]) => 3,
            _ if is(&["IDMP"]) => 3,
            _ if is(&["MAXLEN", "MINID", "LIMIT", "IDMPAUTO"]) => 2,
            _ if is(&["NOMKSTREAM", "KEEPREF", "DELREF", "ACKED"]) => 1,
            _ => return has_producer && *word == b"*",
        };
    }
    false
}

/// Parses the argument of SELECT.
pub(super) fn db_index_of(number: &[u8]) -> Result<u8, FollowError> {
    let db_index = parse_u64(number).and_then(|number| u8::try_from(number).ok());
    db_index.filter(|db_index| *db_index < DB_INDEX_COUNT).ok_or_else(|| {
        FollowError::Unsupported(format!(
            "the source uses the numbered database {}, and meridian has 0 to 15",
            shown(number)
        ))
    })
}

/// The slots that Redis' `TRIMSLOTS RANGES count first last…` or Valkey's `CLUSTER FLUSHSLOT slot` empties.
fn trimmed_slots(words: &[&[u8]]) -> Option<Vec<SlotRange>> {
    let slot = |text: &[u8]| Slot::new(u16::try_from(parse_u64(text)?).ok()?);
    let range = |first, last| Some(SlotRange { first: slot(first)?, last: slot(last)? });
    match words {
        [name, _, _, bounds @ ..] if name.eq_ignore_ascii_case(b"TRIMSLOTS") => {
            bounds.as_chunks().0.iter().map(|[first, last]| range(first, last)).collect()
        }
        [name, sub, number, ..]
            if name.eq_ignore_ascii_case(b"CLUSTER") && sub.eq_ignore_ascii_case(b"FLUSHSLOT") =>
        {
            range(number, number).map(|range| vec![range])
        }
        _ => None,
    }
}

fn is_word(words: &[&[u8]], word: &[u8]) -> bool {
    matches!(words, [only] if only.eq_ignore_ascii_case(word))
}

fn unsupported(words: &[&[u8]], reason: &str) -> FollowError {
    let start: Vec<String> = words.iter().take(2).map(|word| shown(word)).collect();
    FollowError::Unsupported(format!(
        "the source's command \"{}\" cannot be applied: {reason}",
        start.join(" ")
    ))
}

fn shown(word: &[u8]) -> String {
    word[..word.len().min(SHOWN_BYTES)].escape_ascii().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_commands_are_skipped() {
        for name in ["FT._CREATEIFNX", "ft.aliasadd", "_FT.ALTER"] {
            assert!(changes_nothing(&[name.as_bytes(), b"index"]), "{name}");
        }
    }

    #[test]
    fn only_an_entry_with_a_producer_and_without_an_id_is_a_duplicate() {
        for (line, is_skipped) in [
            ("XADD s IDMP p m * f v", true),
            ("xadd s NOMKSTREAM minid ~ 5 LIMIT 9 ACKED idmpauto p * f v", true),
            ("XADD s IDMP * * 1-1 * *", false),
            ("XADD s IDMPAUTO * 1-1 f v", false),
            ("XADD IDMP * IDMP p m *", false),
            ("CLUSTER SYNCSLOTS ACK", true),
            ("CLUSTER FLUSHSLOT 1", false),
        ] {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            assert_eq!(changes_nothing(&words), is_skipped, "{line}");
        }
    }
}
