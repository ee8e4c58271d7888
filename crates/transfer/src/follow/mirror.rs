//! Copies of some keys of a database that follows, in an engine of this process. No I/O.
//!
//! The engine follows too, so a command has the same effect as on a shard: nothing expires, and nothing blocks. A name is
//! mirrored in all numbered databases at once, which makes MOVE, SWAPDB and flushes ordinary commands.

use std::collections::BTreeSet;

use meridian_command::{
    EngineCommand,
    wire::{self, FollowGroup, FollowHead},
};
use meridian_engine::encode_fence;
use meridian_resp::Value;
use meridian_rt::clock::wall_ms;
use meridian_topology::{DatabaseId, DatabaseMode, Fence};

use super::{effects::records_of, time_text};
use crate::{
    BareCall, BareEngine, DB_INDEX_COUNT, DumpedKey,
    database::{head, value_of},
};

const TOKEN: u64 = 1;
/// The memory of a mirrored name besides its bytes.
const NAME_OVERHEAD_BYTES: usize = 64;

/// Errors are the engine's replies. After one, the mirror is unusable.
#[derive(Debug)]
pub(super) struct Mirror {
    bare: BareEngine,
    /// The names whose keys are as in the database. That includes their absence.
    names: BTreeSet<Vec<u8>>,
    name_bytes: usize,
    /// The number of groups that the engine has applied.
    groups: u64,
}

impl Mirror {
    pub(super) fn new() -> Mirror {
        let mut bare = BareEngine::without_budgets();
        bare.engine.limit_changes(usize::MAX / 2);
        let fence = encode_fence(Fence::new(DatabaseMode::Following, TOKEN));
        bare.call(EngineCommand::SetFence, 0, &[&fence]).expect("a new engine takes any fence");
        let mut mirror = Mirror { bare, names: BTreeSet::new(), name_bytes: 0, groups: 0 };
        mirror.fenced(EngineCommand::FollowBegin, &[&mirror.head()]).expect("the engine follows");
        mirror
    }

    pub(super) fn has(&self, name: &[u8]) -> bool {
        self.names.contains(name)
    }

    /// Its memory in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bare.engine.data_bytes() + self.name_bytes
    }

    /// Mirrors names. The caller must [load](Mirror::load) those of their keys that exist.
    pub(super) fn add(&mut self, names: &[&[u8]]) {
        for name in names {
            if self.names.insert(name.to_vec()) {
                self.name_bytes += name.len() + NAME_OVERHEAD_BYTES;
            }
        }
    }

    pub(super) fn load(&mut self, db_index: u8, key: &DumpedKey) -> Result<(), String> {
        let at = time_text(key.expires_at);
        let args: [&[u8]; 5] = [&key.name, at.as_bytes(), &key.payload, b"ABSTTL", b"REPLACE"];
        self.apply(EngineCommand::Restore, db_index, &args).map(drop)
    }

    /// Drops those of the names that are mirrored.
    pub(super) fn forget(&mut self, names: &[&[u8]]) -> Result<(), String> {
        let known: Vec<&[u8]> = names.iter().copied().filter(|name| self.names.remove(*name)).collect();
        if known.is_empty() {
            return Ok(());
        }
        self.name_bytes -= known.iter().map(|name| name.len() + NAME_OVERHEAD_BYTES).sum::<usize>();
        (0..DB_INDEX_COUNT)
            .try_for_each(|db_index| self.apply(EngineCommand::Del, db_index, &known).map(drop))
    }

    /// Drops all other names.
    pub(super) fn retain(&mut self, wanted: &BTreeSet<&[u8]>) -> Result<(), String> {
        let others: Vec<Vec<u8>> =
            self.names.iter().filter(|name| !wanted.contains(&name[..])).cloned().collect();
        self.forget(&others.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }

    /// Executes a command whose keys are all mirrored.
    pub(super) fn apply(
        &mut self,
        command: EngineCommand,
        db_index: u8,
        args: &[&[u8]],
    ) -> Result<BareCall, String> {
        let record = record(command, db_index, args);
        let bytes = u32::try_from(record.len()).map_err(|_| "it is longer than 4 GB")?;
        let group = FollowGroup { bytes, ..FollowGroup::default() }.encode();
        let call = self.fenced(EngineCommand::Follow, &[&self.head(), &group, &record])?;
        self.groups += 1;
        Ok(call)
    }

    /// As [`Mirror::apply`], and returns the [records](records_of) of its effects.
    pub(super) fn resolve(
        &mut self,
        command: EngineCommand,
        db_index: u8,
        args: &[&[u8]],
    ) -> Result<Vec<u8>, String> {
        self.bare.engine.record_changes(DatabaseId::DEFAULT, true);
        let applied = self.apply(command, db_index, args);
        self.bare.engine.record_changes(DatabaseId::DEFAULT, false);
        records_of(&applied?.changes)
    }

    /// The reply to a reading command.
    pub(super) fn read(
        &mut self,
        command: EngineCommand,
        db_index: u8,
        args: &[&[u8]],
    ) -> Result<Value, String> {
        let call = self.fenced(EngineCommand::Follow, &[b"", b"", &record(command, db_index, args)])?;
        value_of(&call.reply).map_err(|error| error.to_string())
    }

    fn head(&self) -> Vec<u8> {
        FollowHead { source: 0, session: 1, from: self.groups, replication_id: "" }.encode()
    }

    fn fenced(&mut self, command: EngineCommand, args: &[&[u8]]) -> Result<BareCall, String> {
        self.bare.succeed(&wire::fenced(TOKEN, &record(command, 0, args)), wall_ms())
    }
}

fn record(command: EngineCommand, db_index: u8, args: &[&[u8]]) -> Vec<u8> {
    let mut record = Vec::new();
    wire::encode(&mut record, head(command, db_index), args.iter().copied());
    record
}
