//! Handles the fields that format 5 adds to existing commands: token descriptions, allow-lists, recovery objectives,
//! budgets, the usage history and node secrets.

use meridian_proto::meta::{self, change_administrators::Change, command::Kind};
use meridian_topology::{Feature, Limits};

use super::{CommandRejection, MetaState};

impl MetaState {
    /// Stamps new tokens with their creation time. Before format 5, drops the new fields instead, as replicas of
    /// earlier versions do.
    pub(super) fn fit_to_format(&self, kind: &mut Kind, time_ms: u64) {
        self.fit_limits_to_format(kind);
        let is_known = self.map.format.has(Feature::AccessRules);
        let has_origins = self.map.format.has(Feature::UserOrigins);
        let stamp = |token: &mut Option<meta::Token>| {
            if !is_known {
                return *token = None;
            }
            let token = token.get_or_insert_default();
            token.created_ms.get_or_insert(time_ms);
            if !has_origins {
                token.creator.clear();
                token.has_explicit_rights = false;
            }
        };
        let limits = match kind {
            Kind::ChangeUsers(command) => {
                return command.changes.iter_mut().for_each(|user| stamp(&mut user.token));
            }
            Kind::ChangeAdministrators(meta::ChangeAdministrators { change: Some(Change::Create(made)) }) => {
                return stamp(&mut made.token);
            }
            Kind::CreateDatabase(command) => {
                command.users.iter_mut().for_each(|user| stamp(&mut user.token));
                command.reads = command.reads.filter(|_| is_known);
                &mut command.limits
            }
            Kind::SetDatabaseLimits(command) => &mut command.limits,
            Kind::AddNode(meta::AddNode { node: Some(node), .. })
            | Kind::AnnounceNode(meta::AnnounceNode { node: Some(node) })
                if !is_known =>
            {
                return node.secret = 0;
            }
            Kind::RecordUsage(command) if !is_known => {
                let usages = command.processes.iter_mut().flat_map(|process| &mut process.databases);
                usages.for_each(|usage| usage.region_bytes = 0);
                command.at_ms = 0;
                return command.uses.clear();
            }
            _ => return,
        };
        if let Some(limits) = limits.as_mut().filter(|_| !is_known) {
            (limits.allowed, limits.rpo_seconds, limits.rto_seconds) = (None, 0, 0);
            limits.is_unarchived = false;
            (limits.project, limits.budget, limits.budget_throttle) = (String::new(), 0, 0);
        }
    }

    /// Drops the limits that came after format 5 while the cluster's format lacks them. From then on, fills in the current
    /// ones for a sender that does not know them.
    fn fit_limits_to_format(&self, kind: &mut Kind) {
        let (name, limits) = match kind {
            Kind::CreateDatabase(command) => (&command.name, &mut command.limits),
            Kind::SetDatabaseLimits(command) => (&command.name, &mut command.limits),
            Kind::AlterDatabase(command) => (&command.name, &mut command.limits),
            _ => return,
        };
        let Some(limits) = limits else { return };
        let current = self.map.database_named(name).map(|(_, database)| &database.limits);
        let total = limits.total_memory_bytes.or(current.map(|current| current.total_memory_bytes));
        limits.total_memory_bytes = total.filter(|_| self.map.format.has(Feature::TotalMemory));
        let mode = limits.cross_shard.or(current.map(|current| current.cross_shard as u32));
        limits.cross_shard = mode.filter(|_| self.map.format.has(Feature::Transactions));
        let bounds = limits.auto_spread.or(current.and_then(|current| current.auto_spread).map(Into::into));
        limits.auto_spread = bounds.filter(|_| self.map.format.has(Feature::Scaling));
        let work = limits.max_work.or(current.map(|current| current.max_work));
        limits.max_work = work.filter(|_| self.map.format.has(Feature::WorkQuota));
    }

    /// Gives the databases that were spread before format 6 the cross-shard mode that they have behaved as.
    pub(super) fn keep_spread_databases_refusing(&mut self) {
        let spread = self.map.databases.iter().filter(|(_, database)| database.is_spread());
        for id in spread.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.map
                .databases
                .update(id, |database| database.limits.cross_shard = meridian_topology::CrossShard::Refuse);
        }
    }

    /// Sets a database's limits. A command without an allow-list keeps the current one and the other fields of
    /// format 5, because earlier versions send none of them.
    pub(super) fn set_limits(&mut self, command: meta::SetDatabaseLimits) -> Result<(), CommandRejection> {
        let keeps = command.limits.as_ref().is_none_or(|limits| limits.allowed.is_none());
        let mut limits = limits_of(command.limits)?;
        if let Some((_, before)) = self.map.database_named(&command.name).filter(|_| keeps) {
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
