//! Completes the tokens and limits of a command, and applies the limits.

use meridian_proto::meta::{self, change_administrators::Change, command::Kind};
use meridian_topology::{Feature, Limits};

use super::{CommandRejection, MetaState};

/// The descriptions of the tokens that a command creates or changes.
pub(super) fn tokens_of(kind: &mut Kind) -> Vec<&mut Option<meta::Token>> {
    match kind {
        Kind::ChangeUsers(command) => command.changes.iter_mut().map(|user| &mut user.token).collect(),
        Kind::CreateDatabase(command) => command.users.iter_mut().map(|user| &mut user.token).collect(),
        Kind::ChangeAdministrators(meta::ChangeAdministrators { change: Some(Change::Create(made)) }) => {
            vec![&mut made.token]
        }
        _ => Vec::new(),
    }
}

impl MetaState {
    /// Stamps new tokens with their creation time, and drops the fields that the cluster's format lacks.
    pub(super) fn fit_to_format(&self, kind: &mut Kind, time_ms: u64) {
        self.fill_limits(kind);
        let has_origins = self.map.format.has(Feature::UserOrigins);
        let stamp = |token: &mut Option<meta::Token>| {
            let token = token.get_or_insert_default();
            token.created_ms.get_or_insert(time_ms);
            if !has_origins {
                token.creator.clear();
                token.has_explicit_rights = false;
            }
        };
        for token in tokens_of(kind) {
            stamp(token);
        }
        super::legacy::drop_later_fields(kind, self.map.format);
    }

    /// Fills in the current limits for a sender that does not know them.
    fn fill_limits(&self, kind: &mut Kind) {
        let (name, limits) = match kind {
            Kind::CreateDatabase(command) => (&command.name, &mut command.limits),
            Kind::SetDatabaseLimits(command) => (&command.name, &mut command.limits),
            Kind::AlterDatabase(command) => (&command.name, &mut command.limits),
            _ => return,
        };
        let Some(limits) = limits else { return };
        let current = self.map.database_named(name).map(|(_, database)| &database.limits);
        limits.total_memory_bytes =
            limits.total_memory_bytes.or(current.map(|current| current.total_memory_bytes));
        limits.cross_shard = limits.cross_shard.or(current.map(|current| current.cross_shard as u32));
        limits.auto_spread =
            limits.auto_spread.or(current.and_then(|current| current.auto_spread).map(Into::into));
        limits.max_work = limits.max_work.or(current.map(|current| current.max_work));
    }

    /// Sets a database's limits. A command without an allow-list keeps the current one and the other fields that
    /// such entries lack.
    pub(super) fn set_limits(&mut self, command: meta::SetDatabaseLimits) -> Result<(), CommandRejection> {
        let keeps = command.limits.as_ref().is_none_or(|limits| limits.allowed.is_none());
        let mut limits = limits_of(command.limits)?;
        if let Some((_, before)) = self.map.database_named(&command.name)
            && keeps
        {
            let Limits { rpo_seconds, rto_seconds, is_unarchived, budget, budget_throttle, .. } =
                before.limits;
            limits = Limits {
                allowed: before.limits.allowed.clone(),
                rpo_seconds,
                rto_seconds,
                is_unarchived,
                project: before.limits.project.clone(),
                budget,
                budget_throttle,
                ..limits
            };
        }
        self.map.set_limits(&command.name, limits)?;
        Ok(())
    }
}

pub(super) fn limits_of(limits: Option<meta::DatabaseLimits>) -> Result<Limits, CommandRejection> {
    let limits = Limits::try_from(limits.unwrap_or_default())
        .map_err(|_| CommandRejection::Invalid("the allow-list or another limit is invalid"))?;
    limits.check_auto_spread().map_err(CommandRejection::Invalid)?;
    limits.check_max_work().map_err(CommandRejection::Invalid)?;
    Ok(limits)
}
