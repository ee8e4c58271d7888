//! Converts [`Database`] and its parts to and from their messages.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_topology::{
    AllowList, Database, DatabaseId, DatabaseMode, DatabaseScaling, Fence, Limits, Placement, ReadLevel,
    RestoreMark, RestoreStage, ShardId, Slot, SlotMap, SlotMove, SlotRange, User, UserChange,
};

use super::{InvalidField, placement::unless_default};
use crate::meta;

impl meta::Database {
    /// Builds the message for the database with this id.
    pub fn of(id: DatabaseId, database: &Database) -> meta::Database {
        meta::Database {
            id: id.0,
            name: database.name.clone(),
            uid: database.uid,
            never_opened: database.never_opened,
            restore: database.restore.map(Into::into),
            slots: database.slots.ranges().iter().map(|(run, shard)| run_of(run, *shard)).collect(),
            users: database.users.iter().map(|(name, user)| meta::User::of(name, user)).collect(),
            limits: (database.limits != Limits::default()).then(|| meta::DatabaseLimits {
                // Left out unless it is set, so that the map has the same bytes as on replicas of earlier versions.
                total_memory_bytes: Some(database.limits.total_memory_bytes).filter(|bytes| *bytes > 0),
                cross_shard: database.limits.cross_shard.unless_default().map(|mode| mode as u32),
                auto_spread: database.limits.auto_spread.map(Into::into),
                max_work: Some(database.limits.max_work).filter(|units| *units > 0),
                ..database.limits.clone().into()
            }),
            dropped: database.dropped,
            recording: database.recording.map(|one| meta::Recording { id: one.id, until_ms: one.until_ms }),
            r#move: database.moving.as_ref().map(meta::Move::from),
            next: database.next.map_or(0, |shard| shard.0),
            // Encoding the initial version as 0 omits the field, so the map is unchanged for nodes that predate slot
            // moves.
            version: if database.version == FIRST_VERSION { 0 } else { database.version },
            placement: unless_default(&database.placement),
            spread: database.spread,
            scaling: (database.scaling != DatabaseScaling::default()).then(|| (&database.scaling).into()),
            changed: versions_of(&database.changed),
            revision: database.revision,
            refusal: database.refusal.clone().unwrap_or_default(),
            reopened: versions_of(&database.reopened),
            fence: (database.fence != Fence::default()).then(|| database.fence.into()),
            live: database.live.as_deref().map(|live| live.clone().into()),
            reads: (database.reads != ReadLevel::default()).then(|| database.reads.into()),
        }
    }
}

fn versions_of(versions: &BTreeMap<ShardId, u64>) -> Vec<meta::ShardVersion> {
    versions.iter().map(|(shard, version)| meta::ShardVersion { shard: shard.0, version: *version }).collect()
}

fn versions_by_shard(versions: &[meta::ShardVersion]) -> BTreeMap<ShardId, u64> {
    versions.iter().map(|one| (ShardId(one.shard), one.version)).collect()
}

impl From<Fence> for meta::Fence {
    fn from(Fence { mode, token, restriction }: Fence) -> Self {
        let mode = match mode {
            DatabaseMode::Open => meta::DatabaseMode::Unspecified,
            DatabaseMode::Loading => meta::DatabaseMode::Loading,
            DatabaseMode::Following => meta::DatabaseMode::Following,
            DatabaseMode::ReadOnly => meta::DatabaseMode::ReadOnly,
        };
        meta::Fence { mode: mode.into(), token, restriction: restriction.map(Into::into) }
    }
}

impl TryFrom<meta::Fence> for Fence {
    type Error = InvalidField;

    fn try_from(meta::Fence { mode, token, restriction }: meta::Fence) -> Result<Self, InvalidField> {
        let mode = match meta::DatabaseMode::try_from(mode).map_err(|_| InvalidField::at("Fence.mode"))? {
            meta::DatabaseMode::Unspecified => DatabaseMode::Open,
            meta::DatabaseMode::Loading => DatabaseMode::Loading,
            meta::DatabaseMode::Following => DatabaseMode::Following,
            meta::DatabaseMode::ReadOnly => DatabaseMode::ReadOnly,
        };
        Ok(Fence { mode, token, restriction: restriction.map(TryInto::try_into).transpose()? })
    }
}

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

/// The slot version of a database that has never been moved.
const FIRST_VERSION: u64 = 1;

/// Builds the message for a slot range and the shard that owns it.
pub fn run_of(run: &SlotRange, shard: ShardId) -> meta::SlotRun {
    meta::SlotRun { first: run.first.number().into(), last: run.last.number().into(), shard: shard.0 }
}

/// Builds the messages for slot ranges that all belong to one shard.
pub fn runs_of(runs: &[SlotRange], shard: ShardId) -> Vec<meta::SlotRun> {
    runs.iter().map(|run| run_of(run, shard)).collect()
}

/// The slot range in a message, or `None` if a bound is not a valid slot number.
pub fn range_of(run: meta::SlotRun) -> Option<SlotRange> {
    let slot = |number: u32| u16::try_from(number).ok().and_then(Slot::new);
    Some(SlotRange { first: slot(run.first)?, last: slot(run.last)? })
}

impl From<&SlotMove> for meta::Move {
    fn from(in_flight: &SlotMove) -> Self {
        meta::Move {
            version: in_flight.version,
            runs: runs_of(&in_flight.runs, in_flight.from),
            to: in_flight.to.0,
            given_up: in_flight.given_up,
        }
    }
}

impl TryFrom<meta::Move> for SlotMove {
    type Error = InvalidField;

    fn try_from(in_flight: meta::Move) -> Result<Self, InvalidField> {
        let from = in_flight.runs.first().ok_or(InvalidField::at("Move.runs"))?.shard;
        let runs: Option<Vec<SlotRange>> = in_flight.runs.into_iter().map(range_of).collect();
        Ok(SlotMove {
            version: in_flight.version,
            from: ShardId(from),
            to: ShardId(in_flight.to),
            runs: runs.ok_or(InvalidField::at("Move.runs"))?,
            given_up: in_flight.given_up,
        })
    }
}

impl From<Limits> for meta::DatabaseLimits {
    fn from(limits: Limits) -> Self {
        meta::DatabaseLimits {
            memory_bytes: limits.memory_bytes,
            total_memory_bytes: Some(limits.total_memory_bytes),
            max_work: Some(limits.max_work),
            cross_shard: Some(limits.cross_shard as u32),
            auto_spread: Some(limits.auto_spread.map(Into::into).unwrap_or_default()),
            eviction: limits.eviction,
            connections: limits.connections,
            commands_per_second: limits.commands_per_second,
            burst: limits.burst,
            request_bytes: limits.request_bytes,
            commands_per_day: limits.commands_per_day,
            rpo_seconds: limits.rpo_seconds,
            rto_seconds: limits.rto_seconds,
            is_unarchived: limits.is_unarchived,
            project: limits.project,
            budget: limits.budget.0,
            budget_throttle: limits.budget_throttle,
            allowed: Some(meta::AllowList { networks: limits.allowed.networks() }),
        }
    }
}

impl TryFrom<meta::DatabaseLimits> for Limits {
    type Error = InvalidField;

    fn try_from(limits: meta::DatabaseLimits) -> Result<Self, InvalidField> {
        let allowed = AllowList::parse(limits.allowed.unwrap_or_default().networks);
        Ok(Limits {
            allowed: allowed.map_err(|_| InvalidField::at("DatabaseLimits.allowed"))?,
            memory_bytes: limits.memory_bytes,
            eviction: limits.eviction,
            connections: limits.connections,
            commands_per_second: limits.commands_per_second,
            burst: limits.burst,
            request_bytes: limits.request_bytes,
            commands_per_day: limits.commands_per_day,
            rpo_seconds: limits.rpo_seconds,
            rto_seconds: limits.rto_seconds,
            is_unarchived: limits.is_unarchived,
            project: limits.project,
            budget: meridian_topology::Money(limits.budget),
            total_memory_bytes: limits.total_memory_bytes.unwrap_or(0),
            max_work: limits.max_work.unwrap_or(0),
            cross_shard: limits
                .cross_shard
                .map_or(Some(Default::default()), meridian_topology::CrossShard::from_number)
                .ok_or(InvalidField::at("DatabaseLimits.cross_shard"))?,
            auto_spread: limits.auto_spread.unwrap_or_default().parsed()?,
            budget_throttle: limits.budget_throttle,
        })
    }
}

impl meta::User {
    /// Builds the message for a named user.
    pub fn of(name: &[u8], user: &User) -> meta::User {
        meta::User {
            name: Bytes::copy_from_slice(name),
            made: user.made,
            revision: user.revision,
            rules: user.rules.iter().map(|rule| Bytes::copy_from_slice(rule)).collect(),
            token: meta::Token::of(&user.token),
        }
    }
}

impl From<meta::User> for User {
    fn from(user: meta::User) -> Self {
        let rules = user.rules.iter().map(|rule| rule.to_vec()).collect();
        User { made: user.made, revision: user.revision, rules, token: user.token.unwrap_or_default().into() }
    }
}

impl From<UserChange> for meta::UserChange {
    fn from(change: UserChange) -> Self {
        meta::UserChange {
            name: change.name.into(),
            revision: change.revision,
            remove: change.rules.is_none(),
            rules: change.rules.into_iter().flatten().map(Bytes::from).collect(),
            token: meta::Token::of(&change.token),
        }
    }
}

impl From<RestoreMark> for meta::RestoreMark {
    fn from(RestoreMark { request, source_ms, stage, has_users }: RestoreMark) -> Self {
        let stage = match stage {
            RestoreStage::Overwriting => meta::RestoreStage::Unspecified,
            RestoreStage::Counting => meta::RestoreStage::Counting,
            RestoreStage::Filling => meta::RestoreStage::Filling,
            RestoreStage::Done => meta::RestoreStage::Done,
            RestoreStage::Ended => meta::RestoreStage::Ended,
        };
        meta::RestoreMark { request, source_ms, stage: stage.into(), has_users }
    }
}

impl From<meta::RestoreMark> for RestoreMark {
    fn from(mark: meta::RestoreMark) -> Self {
        let stage = match mark.stage() {
            meta::RestoreStage::Unspecified => RestoreStage::Overwriting,
            meta::RestoreStage::Counting => RestoreStage::Counting,
            meta::RestoreStage::Filling => RestoreStage::Filling,
            meta::RestoreStage::Done => RestoreStage::Done,
            meta::RestoreStage::Ended => RestoreStage::Ended,
        };
        RestoreMark { request: mark.request, source_ms: mark.source_ms, stage, has_users: mark.has_users }
    }
}

impl From<meta::UserChange> for UserChange {
    fn from(change: meta::UserChange) -> Self {
        let rules = change.rules.iter().map(|rule| rule.to_vec()).collect();
        UserChange {
            name: change.name.to_vec(),
            revision: change.revision,
            rules: (!change.remove).then_some(rules),
            token: change.token.unwrap_or_default().into(),
        }
    }
}

impl TryFrom<meta::Database> for Database {
    type Error = InvalidField;

    fn try_from(database: meta::Database) -> Result<Self, InvalidField> {
        let mut runs = Vec::new();
        for run in database.slots {
            runs.push((range_of(run).ok_or(InvalidField::at("SlotRun.first"))?, ShardId(run.shard)));
        }
        let slots = SlotMap::from_ranges(runs).ok_or(InvalidField::at("Database.slots"))?;
        let user = |user: meta::User| (user.name.to_vec(), User::from(user));
        let users = database.users.into_iter().map(user).collect();
        let limits = database.limits.map(Limits::try_from).transpose()?.unwrap_or_default();
        Ok(Database {
            name: database.name,
            uid: database.uid,
            never_opened: database.never_opened,
            restore: database.restore.map(Into::into),
            slots,
            users,
            limits,
            reads: database.reads.map(ReadLevel::from).unwrap_or_default(),
            dropped: database.dropped,
            recording: database
                .recording
                .map(|one| meridian_topology::Recording { id: one.id, until_ms: one.until_ms }),
            version: database.version.max(FIRST_VERSION),
            scaling: database.scaling.unwrap_or_default().try_into()?,
            changed: versions_by_shard(&database.changed),
            revision: database.revision,
            refusal: Some(database.refusal).filter(|why| !why.is_empty()),
            reopened: versions_by_shard(&database.reopened),
            fence: database.fence.unwrap_or_default().try_into()?,
            live: database.live.map(|live| live.try_into().map(Box::new)).transpose()?,
            moving: database.r#move.map(SlotMove::try_from).transpose()?,
            next: (database.next != 0).then_some(ShardId(database.next)),
            placement: database.placement.map(Placement::from).unwrap_or_default(),
            spread: database.spread,
        })
    }
}
