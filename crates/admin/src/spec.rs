//! The settings of a database: limits, placement and read level.
//!
//! The command line, the HTTP API and the manifests of backups all express them as a [`DatabasePatch`]. Creating a database
//! applies the patch to the default [`DatabaseSpec`]; altering applies it to the current one.

mod description;
mod patch;

pub use description::DatabaseDescription;
pub use patch::{DatabasePatch, LimitsPatch, NewDatabase, PlacementPatch, requested_name};

use std::{fmt::Display, str::FromStr};

use meridian_command::settings::eviction;
use meridian_topology::{
    AllowList, Database, DatabaseChange, DatabaseId, Limits, Placement, ReadLevel, Region, UserChange,
    is_label,
};

use crate::{AdminError, usage::Amount};

/// The name of the policy that is stored as an empty string.
const NO_EVICTION: &str = "noeviction";

/// The complete settings of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseSpec {
    /// The quotas.
    pub limits: Limits,
    /// Where the replicas should be.
    pub placement: Placement,
    /// The number of exclusive shards; 0: the database shares a shard.
    pub spread: u32,
    /// The default read level.
    pub reads: ReadLevel,
}

impl DatabaseSpec {
    /// The current settings of a database.
    pub fn of(database: &Database) -> DatabaseSpec {
        DatabaseSpec {
            limits: database.limits.clone(),
            placement: database.placement.clone(),
            spread: database.spread,
            reads: database.reads,
        }
    }

    /// The settings of a new database: those of the patch, and otherwise the cluster's defaults.
    ///
    /// # Errors
    /// As [`DatabaseSpec::apply`].
    pub fn for_new(
        map: &meridian_topology::ClusterMap,
        patch: &DatabasePatch,
    ) -> Result<DatabaseSpec, AdminError> {
        let mut placement = map.default_placement();
        if patch.placement.voters == Some(1) {
            placement.survive = meridian_topology::Survive::Zone;
        }
        DatabaseSpec { placement, ..DatabaseSpec::default() }.apply(patch)
    }

    /// These settings, with the fields that the patch sets replaced.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] if a value of the patch does not parse, or a setting conflicts with an automatic spread.
    pub fn apply(&self, patch: &DatabasePatch) -> Result<DatabaseSpec, AdminError> {
        let mut spec = self.overlaid(patch)?;
        spec.limits.check_auto_spread().map_err(AdminError::invalid)?;
        spec.limits.check_max_work().map_err(AdminError::invalid)?;
        if let Some(bounds) = spec.limits.auto_spread {
            // A description that is sent back may have a number that the cluster has changed since.
            spec.spread =
                bounds.nearest(if self.limits.auto_spread.is_some() { self.spread } else { spec.spread });
        }
        Ok(spec)
    }

    /// Like [`DatabaseSpec::apply`], for settings that a cluster has accepted before.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] if a value of the patch does not parse.
    pub fn overlaid(&self, patch: &DatabasePatch) -> Result<DatabaseSpec, AdminError> {
        let PlacementPatch { spread, auto_spread, .. } = &patch.placement;
        let mut limits = apply_limits(&self.limits, &patch.limits)?;
        if let Some(project) = &patch.project {
            limits.project = parse_project(project)?;
        }
        if spread.is_some() || auto_spread.is_some() {
            limits.auto_spread = parsed(auto_spread.as_ref())?;
        }
        Ok(DatabaseSpec {
            limits,
            placement: apply_placement(&self.placement, &patch.placement)?,
            spread: spread.unwrap_or(self.spread),
            reads: parsed(patch.reads.as_ref())?.unwrap_or(self.reads),
        })
    }

    /// The change that creates a database with these settings.
    pub fn creation(self, name: &str, users: Vec<UserChange>) -> DatabaseChange {
        let DatabaseSpec { limits, placement, spread, reads } = self;
        DatabaseChange::Create {
            name: name.to_owned(),
            limits,
            users,
            placement,
            spread,
            reads,
            closed: false,
            quota_by_size: false,
            restore: None,
        }
    }

    /// The change that gives `before` these settings, or `None` if it has them already. Unchanged parts are left out,
    /// because any placement in a change moves a database off a shared shard.
    pub fn alteration(self, id: DatabaseId, before: &Database) -> Option<DatabaseChange> {
        let is_moved = self.placement != before.placement || self.spread != before.spread;
        let placement = is_moved.then_some((self.placement, self.spread));
        let limits = Some(self.limits).filter(|limits| *limits != before.limits);
        let reads = Some(self.reads).filter(|reads| *reads != before.reads);
        let differs = limits.is_some() || reads.is_some() || placement.is_some();
        let name = before.name.clone();
        let seen = (id, before.revision);
        differs.then_some(DatabaseChange::Alter { name, seen, limits, reads, placement })
    }
}

fn apply_limits(before: &Limits, patch: &LimitsPatch) -> Result<Limits, AdminError> {
    let allowed =
        patch.allowed_ips.as_ref().map(AllowList::parse).transpose().map_err(AdminError::invalid)?;
    let eviction = patch.eviction.as_deref().map(parse_eviction).transpose()?;
    Ok(Limits {
        allowed: allowed.unwrap_or_else(|| before.allowed.clone()),
        memory_bytes: patch.memory_bytes.unwrap_or(before.memory_bytes),
        total_memory_bytes: patch.total_memory_bytes.unwrap_or(before.total_memory_bytes),
        eviction: eviction.unwrap_or_else(|| before.eviction.clone()),
        connections: patch.connections.unwrap_or(before.connections),
        commands_per_second: patch.commands_per_second.unwrap_or(before.commands_per_second),
        burst: patch.burst.unwrap_or(before.burst),
        request_bytes: patch.request_bytes.unwrap_or(before.request_bytes),
        commands_per_day: patch.commands_per_day.unwrap_or(before.commands_per_day),
        max_work: patch.max_work.unwrap_or(before.max_work),
        rpo_seconds: patch.rpo_seconds.unwrap_or(before.rpo_seconds),
        rto_seconds: patch.rto_seconds.unwrap_or(before.rto_seconds),
        is_unarchived: patch.archive.map_or(before.is_unarchived, |archive| !archive),
        project: before.project.clone(),
        auto_spread: before.auto_spread,
        budget: patch.budget.map_or(before.budget, |Amount(budget)| budget),
        budget_throttle: patch.budget_throttle.unwrap_or(before.budget_throttle),
        cross_shard: parsed(patch.cross_shard.as_ref())?.unwrap_or(before.cross_shard),
    })
}

fn parsed<T: FromStr<Err: Display>>(text: Option<&String>) -> Result<Option<T>, AdminError> {
    text.map(|text| text.parse()).transpose().map_err(AdminError::invalid)
}

fn parse_project(project: &str) -> Result<String, AdminError> {
    let invalid = || AdminError::invalid("a project has at most 63 characters, and no control characters");
    is_label(project.trim()).then(|| project.trim().to_owned()).ok_or_else(invalid)
}

fn apply_placement(before: &Placement, patch: &PlacementPatch) -> Result<Placement, AdminError> {
    let region = |name: &String| Region(name.as_str().into());
    Ok(Placement {
        home: match &patch.home {
            Some(home) => home.as_ref().filter(|name| !name.is_empty()).map(region),
            None => before.home.clone(),
        },
        survive: parsed(patch.survive.as_ref())?.unwrap_or(before.survive),
        read_regions: match &patch.read_regions {
            Some(names) => names.iter().map(region).collect(),
            None => before.read_regions.clone(),
        },
        voters: patch.voters.unwrap_or(before.voters),
        durability: parsed(patch.durability.as_ref())?.unwrap_or(before.durability),
    })
}

/// Converts the name of an eviction policy, in any case, to the value of [`Limits::eviction`].
///
/// # Errors
/// [`AdminError::Invalid`] if there is no such policy. The message lists the valid ones.
pub fn parse_eviction(policy: &str) -> Result<String, AdminError> {
    let policy = policy.trim().to_ascii_lowercase();
    match policy.as_str() {
        "" | NO_EVICTION => Ok(String::new()),
        name if eviction::WORDS.contains(&name) => Ok(policy),
        _ => Err(AdminError::Invalid(format!(
            "\"{policy}\" is not an eviction policy, write one of {}",
            eviction::WORDS.join(", ")
        ))),
    }
}

/// The name of the eviction policy in these limits.
pub fn eviction_name(limits: &Limits) -> &str {
    if limits.eviction.is_empty() { NO_EVICTION } else { &limits.eviction }
}
