//! The rules that only replay commands before format 7. They decide the results of released entries, so they never change.

use meridian_proto::meta::{self, command::Kind};
use meridian_topology::{CrossShard, Feature, Format};

use super::{MetaState, access::tokens_of};

/// Drops the fields of a command that the replicas of this format did not know.
pub(super) fn drop_later_fields(kind: &mut Kind, format: Format) {
    if !format.has(Feature::AccessRules) {
        drop_access_fields(kind);
    }
    let limits = match kind {
        Kind::CreateDatabase(command) => &mut command.limits,
        Kind::SetDatabaseLimits(command) => &mut command.limits,
        Kind::AlterDatabase(command) => &mut command.limits,
        _ => return,
    };
    let Some(limits) = limits else { return };
    if !format.has(Feature::TotalMemory) {
        limits.total_memory_bytes = None;
    }
    if !format.has(Feature::Transactions) {
        limits.cross_shard = None;
    }
    if !format.has(Feature::Scaling) {
        limits.auto_spread = None;
    }
    if !format.has(Feature::WorkQuota) {
        limits.max_work = None;
    }
}

/// Drops token descriptions, allow-lists, recovery objectives, budgets, the usage history and node secrets.
fn drop_access_fields(kind: &mut Kind) {
    for token in tokens_of(kind) {
        *token = None;
    }
    let limits = match kind {
        Kind::CreateDatabase(command) => {
            command.reads = None;
            &mut command.limits
        }
        Kind::SetDatabaseLimits(command) => &mut command.limits,
        Kind::AddNode(meta::AddNode { node: Some(node), .. })
        | Kind::AnnounceNode(meta::AnnounceNode { node: Some(node) }) => {
            node.secret = 0;
            return;
        }
        Kind::RecordUsage(command) => {
            for usage in command.processes.iter_mut().flat_map(|process| &mut process.databases) {
                usage.region_bytes = 0;
            }
            command.at_ms = 0;
            command.uses.clear();
            return;
        }
        _ => return,
    };
    if let Some(limits) = limits {
        limits.allowed = None;
        limits.rpo_seconds = 0;
        limits.rto_seconds = 0;
        limits.is_unarchived = false;
        limits.project = String::new();
        limits.budget = 0;
        limits.budget_throttle = 0;
    }
}

impl MetaState {
    /// Gives the databases that were spread without transactions the cross-shard mode that they have behaved as.
    pub(super) fn keep_spread_databases_refusing(&mut self) {
        let spread = self.map.databases.iter().filter(|(_, database)| database.is_spread());
        for id in spread.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.map.databases.update(id, |database| database.limits.cross_shard = CrossShard::Refuse);
        }
    }
}
