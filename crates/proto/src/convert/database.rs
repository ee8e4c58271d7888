//! Converts [`Database`] and its parts to and from their messages.

use bytes::Bytes;
use meridian_topology::{
    AllowList, CrossShard, Database, DatabaseId, DatabaseMode, Fence, Limits, ReadLevel, Recording,
    RestoreMark, RestoreStage, Revocations, ShardId, Slot, SlotMap, SlotMove, SlotRange, User, UserChange,
    UserTable,
};

use super::{InvalidField, cluster_map::all, field::Field};
use crate::meta;

/// The slot version of a database that has never been moved. Its message has 0, as before there were slot moves.
const FIRST_VERSION: u64 = 1;

twins! {
    checked Database = meta::Database {
        name, uid, never_opened, restore, dropped, recording, next, spread, changed, revision, refusal, reopened, live
    }
    omits { placement, scaling, fence }
    encodes |database| {
        id: 0,
        slots: database.slots.ranges().iter().map(|(run, shard)| run_of(run, *shard)).collect(),
        users: stored_users(&database.users),
        last_users: database.last_users.as_ref().map(|users| meta::LastUsers { users: stored_users(users) }),
        limits: stored_limits(&database.limits),
        r#move: database.moving.as_ref().map(meta::Move::from),
        version: if database.version == FIRST_VERSION { 0 } else { database.version },
        reads: (database.reads != ReadLevel::default()).then(|| database.reads.into()),
    }
    decodes |message| {
        slots: slot_map(message.slots)?,
        users: user_table(message.users),
        last_users: message.last_users.map(|last| user_table(last.users)),
        limits: message.limits.map(Limits::try_from).transpose()?.unwrap_or_default(),
        moving: message.r#move.map(SlotMove::try_from).transpose()?,
        version: message.version.max(FIRST_VERSION),
        reads: message.reads.map(ReadLevel::from).unwrap_or_default(),
    }
}

impl meta::Database {
    /// Builds the message for the database with this id.
    pub fn of(id: DatabaseId, database: &Database) -> meta::Database {
        meta::Database { id: id.0, ..database.into() }
    }
}

fn stored_users(users: &UserTable) -> Vec<meta::User> {
    users.iter().map(|(name, user)| meta::User::of(name, user)).collect()
}

fn user_table(users: Vec<meta::User>) -> UserTable {
    users.into_iter().map(|user| (user.name.to_vec(), user.into())).collect()
}

/// Leaves out the limits that are not set, so that the map has the same bytes as on replicas of earlier versions.
fn stored_limits(limits: &Limits) -> Option<meta::DatabaseLimits> {
    (*limits != Limits::default()).then(|| meta::DatabaseLimits {
        total_memory_bytes: Some(limits.total_memory_bytes).filter(|bytes| *bytes > 0),
        cross_shard: limits.cross_shard.unless_default().map(|mode| mode as u32),
        auto_spread: limits.auto_spread.map(Into::into),
        max_work: Some(limits.max_work).filter(|units| *units > 0),
        ..limits.into()
    })
}

fn slot_map(runs: Vec<meta::SlotRun>) -> Result<SlotMap, InvalidField> {
    let runs: Vec<_> = all(runs, |run| Ok((SlotRange::decode(run)?, ShardId(run.shard))))?;
    SlotMap::from_ranges(runs).ok_or(InvalidField::at("Database.slots"))
}

entries! { ShardVersion { shard: ShardId, version: u64 } }
twins! { Recording = meta::Recording { id, until_ms } }
twins! { checked Fence = meta::Fence { mode, token, restriction, run } }
enum_twins! { checked DatabaseMode = meta::DatabaseMode { Open = Unspecified, Loading, Following, ReadOnly } }
twins! { RestoreMark = meta::RestoreMark { request, source_ms, keys_hash, stage, has_users } }
twins! {
    Revocations = meta::Revocations { since_ms }
    encodes |revocations| { fingerprints: revocations.fingerprints.clone() }
    decodes |message| { fingerprints: message.fingerprints }
}
enum_twins! { RestoreStage = meta::RestoreStage { Overwriting = Unspecified, Counting, Filling, Done, Ended } }

impl From<ReadLevel> for meta::ReadLevel {
    fn from(level: ReadLevel) -> Self {
        let (kind, age_ms) = match level {
            ReadLevel::Linearizable => (meta::ReadLevelKind::Unspecified, 0),
            ReadLevel::Session => (meta::ReadLevelKind::Session, 0),
            ReadLevel::Bounded { age_ms } => (meta::ReadLevelKind::Bounded, age_ms),
            ReadLevel::Eventual => (meta::ReadLevelKind::Eventual, 0),
        };
        meta::ReadLevel { kind: kind.into(), age_ms }
    }
}

impl From<meta::ReadLevel> for ReadLevel {
    fn from(level: meta::ReadLevel) -> Self {
        match level.kind() {
            meta::ReadLevelKind::Unspecified => ReadLevel::Linearizable,
            meta::ReadLevelKind::Session => ReadLevel::Session,
            meta::ReadLevelKind::Bounded => ReadLevel::Bounded { age_ms: level.age_ms },
            meta::ReadLevelKind::Eventual => ReadLevel::Eventual,
        }
    }
}

field!(Slot = u32, InvalidField, |slot| slot.number().into(), |number| {
    u16::try_from(number).ok().and_then(Slot::new).ok_or(InvalidField::at("slot"))
});
twins! {
    checked SlotRange = meta::SlotRun { first, last }
    encodes |_| { shard: ShardId::META.0 }
    decodes |_| {}
}

/// Builds the message for a slot range and the shard that owns it.
pub fn run_of(run: &SlotRange, shard: ShardId) -> meta::SlotRun {
    meta::SlotRun { shard: shard.0, ..run.into() }
}

/// Builds the messages for slot ranges that all belong to one shard.
pub fn runs_of(runs: &[SlotRange], shard: ShardId) -> Vec<meta::SlotRun> {
    runs.iter().map(|run| run_of(run, shard)).collect()
}

/// The slot range in a message, or `None` if a bound is not a valid slot number.
pub fn range_of(run: meta::SlotRun) -> Option<SlotRange> {
    run.try_into().ok()
}

twins! {
    checked SlotMove = meta::Move { version, to, given_up }
    encodes |slot_move| { runs: runs_of(&slot_move.runs, slot_move.from) }
    decodes |message| {
        from: ShardId(message.runs.first().ok_or(InvalidField::at("Move.runs"))?.shard),
        runs: Field::decode(message.runs)?,
    }
}
twins! {
    checked Limits = meta::DatabaseLimits {
        memory_bytes, eviction, connections, commands_per_second, burst, request_bytes, commands_per_day, rpo_seconds,
        rto_seconds, is_unarchived, project, budget, budget_throttle
    }
    encodes |limits| {
        total_memory_bytes: Some(limits.total_memory_bytes),
        max_work: Some(limits.max_work),
        cross_shard: Some(limits.cross_shard as u32),
        auto_spread: Some(limits.auto_spread.map(Into::into).unwrap_or_default()),
        allowed: Some(meta::AllowList { networks: limits.allowed.networks() }),
    }
    decodes |message| {
        total_memory_bytes: message.total_memory_bytes.unwrap_or(0),
        max_work: message.max_work.unwrap_or(0),
        cross_shard: message
            .cross_shard
            .map_or(Some(CrossShard::default()), CrossShard::from_number)
            .ok_or(InvalidField::at("DatabaseLimits.cross_shard"))?,
        auto_spread: message.auto_spread.unwrap_or_default().parsed()?,
        allowed: AllowList::parse(message.allowed.unwrap_or_default().networks)
            .map_err(|_| InvalidField::at("DatabaseLimits.allowed"))?,
    }
}
twins! {
    User = meta::User { made, revision, rules } omits { token }
    encodes |_| { name: Bytes::new() }
    decodes |_| {}
}
twins! {
    UserChange = meta::UserChange { name, revision } omits { token }
    encodes |change| { remove: change.rules.is_none(), rules: change.rules.iter().flatten().map(Field::encode).collect() }
    decodes |message| { rules: (!message.remove).then_some(Field::decode(message.rules)?) }
}

impl meta::User {
    /// Builds the message for a named user.
    pub fn of(name: &[u8], user: &User) -> meta::User {
        meta::User { name: Bytes::copy_from_slice(name), ..user.into() }
    }
}
