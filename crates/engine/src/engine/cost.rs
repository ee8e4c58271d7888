//! Predicts, before execution, which commands may occupy a thread for milliseconds.
//!
//! Most commands take microseconds regardless of the data. Only those whose time grows with the size of their values,
//! or with the number of keys, are examined. A wrong prediction costs little, because the budget's meter detects long
//! work while it runs (`Engine::on_long`, `Allowance::Quick`).

use meridian_command::{
    EngineCommand, Group,
    wire::{self, Record, Records},
};
use meridian_topology::DatabaseId;

use super::Engine;
use crate::{
    budget::Meter,
    entry::Entry,
    keyspace::{Reader, StoredKey},
    local::Local,
    random::Random,
    slot_move::empties,
};

/// Iterating over a value of this many bytes takes a few milliseconds.
const LONG_BYTES: usize = 1 << 20;
/// Iterating over this many keys takes a few milliseconds.
const LONG_KEYS: usize = 50_000;

/// The predicted running time of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExpectedCost {
    /// Less than a few milliseconds.
    Short,
    /// A script, whose running time is unknown until it has run.
    Script,
    /// A few milliseconds or more.
    Long,
}

impl Engine {
    /// The expected cost of an entry's most expensive command.
    pub fn effort_of_entry(&self, entry: &[u8]) -> ExpectedCost {
        let Ok(entry) = Entry::parse(entry) else { return ExpectedCost::Short };
        let mut sections = entry.sections();
        let mut effort = ExpectedCost::Short;
        while let Ok(Some((head, commands))) = sections.next() {
            effort = effort.max(self.effort(head.database, commands));
        }
        effort
    }

    /// The database whose clients have sent the most expensive command of an entry, as far as that can be predicted.
    pub fn costliest_database(&self, entry: &[u8]) -> Option<DatabaseId> {
        let mut sections = Entry::parse(entry).ok()?.sections();
        let of_clients = std::iter::from_fn(|| sections.next().ok()?).filter(|(head, _)| head.session != 0);
        of_clients
            .max_by_key(|(head, commands)| self.effort(head.database, commands))
            .map(|(head, _)| head.database)
    }

    /// The expected cost of the most expensive command in `commands`.
    pub fn effort(&self, database: DatabaseId, commands: &[u8]) -> ExpectedCost {
        if !wire::commands(commands).any(grows) {
            return ExpectedCost::Short;
        }
        if wire::commands(commands)
            .all(|command| matches!(command, EngineCommand::Eval | EngineCommand::Evalsha))
        {
            return ExpectedCost::Script;
        }
        let random = Random::new(0);
        let meter = Meter::unlimited();
        let id = database.0;
        let database = self.store.databases.get(&database.0);
        let mut reader =
            Reader::new(id, database, &self.store.shared, &random, &meter, self.time_ms, self.time_ms);
        most(Local::of(&self.store), &mut reader, commands)
    }
}

fn most(local: Local, reader: &mut Reader<'_>, commands: &[u8]) -> ExpectedCost {
    let calls = Records::new(commands).flatten().filter(|call| grows(call.head.command));
    calls.map(|call| effort(local, reader, &call)).max().unwrap_or(ExpectedCost::Short)
}

fn effort(local: Local, reader: &mut Reader<'_>, call: &Record<'_>) -> ExpectedCost {
    let spec = call.head.command.spec();
    reader.select(call.head.db_index);
    let is_long = match call.head.command {
        EngineCommand::ExecuteAll | EngineCommand::TxPrepare => {
            return call.args().get(1).map_or(ExpectedCost::Short, |records| most(local, reader, records));
        }
        EngineCommand::ExecuteOnce => {
            return call.args().get(2).map_or(ExpectedCost::Short, |one| most(local, reader, one));
        }
        EngineCommand::ExecuteFenced => {
            return call.args().get(1).map_or(ExpectedCost::Short, |one| most(local, reader, one));
        }
        EngineCommand::Follow => match call.args().get(2) {
            Some(records) if records.len() <= LONG_BYTES => return most(local, reader, records),
            _ => true,
        },
        EngineCommand::FlushSlots => true,
        EngineCommand::TxFetch | EngineCommand::TxRun => return ExpectedCost::Script,
        // The cost grows with the product of the two lengths.
        EngineCommand::Lcs => true,
        // Its patterns name keys that no fetch foresees.
        EngineCommand::SortRo if reader.keyspace().is_some_and(|keys| keys.space(local).is_some()) => true,
        EngineCommand::MoveSlots => call.args().iter().any(|order| {
            order.len() > LONG_BYTES
                || empties(order) && reader.keyspace().is_some_and(|keyspace| keyspace.keys() > LONG_KEYS)
        }),
        // PFSELFTEST counts a hundred thousand elements, regardless of the stored data.
        EngineCommand::Pfselftest | EngineCommand::RestorePiece => true,
        _ if spec.is_internal() => false,
        _ if spec.group == Group::Scripting => return ExpectedCost::Script,
        _ if spec.keys.is_empty() => reader.keyspace().is_some_and(|keyspace| keyspace.keys() > LONG_KEYS),
        // Treat every argument as a key: other arguments rarely match a key's name.
        _ => call
            .args()
            .iter()
            .filter_map(|arg| reader.resident(local, arg))
            .any(|record| StoredKey::heap_size(record).bytes(local) > LONG_BYTES),
    };
    if is_long { ExpectedCost::Long } else { ExpectedCost::Short }
}

/// Whether the command's running time grows with the stored data.
fn grows(command: EngineCommand) -> bool {
    use EngineCommand as C;
    matches!(
        command,
        C::MoveSlots
            | C::RestorePiece
            | C::ExecuteFenced
            | C::Follow
            | C::FlushSlots
            | C::TxPrepare
            | C::TxFetch
            | C::TxRun
    ) || command.spec().grows()
}

#[cfg(test)]
mod tests {
    use meridian_command::{Protocol, wire::Head};

    use super::*;
    use crate::entry::{Builder, Header, SectionHead};

    fn record(command: EngineCommand, args: &[&[u8]]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let head = Head { command, protocol: Protocol::Resp2, db_index: 0 };
        wire::encode(&mut bytes, head, args.iter().copied());
        bytes
    }

    fn entry(records: &[Vec<u8>]) -> Vec<u8> {
        let mut builder = Builder::new(Header { time_ms: 1, seed: 1 });
        let head = SectionHead { count: records.len() as u32, ..SectionHead::default() };
        builder.section(head, &records.concat());
        builder.finish().to_vec()
    }

    #[test]
    fn expected_cost_grows_with_value_size_and_key_count() {
        use EngineCommand as C;
        let mut engine = Engine::new(7);
        let long = vec![b'x'; LONG_BYTES + 1];
        engine
            .apply(1, &entry(&[record(C::Set, &[b"long", &long]), record(C::Set, &[b"short", b"x"])]))
            .unwrap();
        let effort = |engine: &Engine, command, args: &[&[u8]]| {
            let commands = record(command, args);
            let effort = engine.effort(DatabaseId::DEFAULT, &commands);
            assert_eq!(effort, engine.effort_of_entry(&entry(&[record(C::Get, &[b"x"]), commands])));
            effort
        };
        assert_eq!(effort(&engine, C::Get, &[b"long"]), ExpectedCost::Short);
        assert_eq!(effort(&engine, C::Set, &[b"long", b"y"]), ExpectedCost::Short);
        assert_eq!(effort(&engine, C::Mset, &[b"long", b"y"]), ExpectedCost::Short);
        assert_eq!(effort(&engine, C::Bitcount, &[b"short"]), ExpectedCost::Short);
        assert_eq!(effort(&engine, C::Bitcount, &[b"long"]), ExpectedCost::Long);
        assert_eq!(effort(&engine, C::Eval, &[b"return 1", b"0"]), ExpectedCost::Script);
        assert_eq!(
            effort(&engine, C::ExecuteAll, &[b"", &record(C::Bitcount, &[b"long"])]),
            ExpectedCost::Long
        );
        let once: [&[u8]; 3] = [b"key", b"", &record(C::Bitcount, &[b"long"])];
        assert_eq!(effort(&engine, C::ExecuteOnce, &once), ExpectedCost::Long);
        assert_eq!(effort(&engine, C::Keys, &[b"*"]), ExpectedCost::Short);
        let keys = (0..=LONG_KEYS).map(|key| record(C::Set, &[key.to_string().as_bytes(), b""]));
        engine.apply(2, &entry(&keys.collect::<Vec<_>>())).unwrap();
        assert_eq!(effort(&engine, C::Keys, &[b"*"]), ExpectedCost::Long);
    }
}
