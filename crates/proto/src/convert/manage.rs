//! Converts the database changes and listings of the administration API to and from their messages.

use meridian_topology::{
    DataSize, Database, DatabaseChange, DatabaseId, ListedDatabase, Measured, MuteChange, ReadLevel, Traffic,
};

use super::{InvalidField, field::unless_default};
use crate::{
    admin::{ListDatabasesResponse, change_database_request::Change},
    meta,
};

impl From<DatabaseChange> for Change {
    fn from(change: DatabaseChange) -> Change {
        match change {
            DatabaseChange::Create {
                name,
                limits,
                users,
                placement,
                spread,
                reads,
                closed,
                quota_by_size,
                restore,
            } => Change::Create(meta::CreateDatabase {
                restore: restore.as_ref().map(|intent| intent.mark.into()),
                memory_bytes: restore.as_ref().map_or(0, |intent| intent.memory_bytes),
                capacities: restore
                    .into_iter()
                    .flat_map(|intent| intent.capacities)
                    .map(|(node, capacity)| meta::NodeCapacity::of(node, capacity))
                    .collect(),
                closed,
                quota_by_size,
                name,
                limits: Some(limits.into()),
                users: users.into_iter().map(Into::into).collect(),
                placement: unless_default(&placement),
                spread,
                founders: Vec::new(),
                reads: (reads != ReadLevel::default()).then(|| reads.into()),
            }),
            DatabaseChange::Alter { name, seen: (database, revision), limits, reads, placement } => {
                let placement = placement.map(|(placement, spread)| meta::SetPlacement {
                    placement: Some((&placement).into()),
                    spread,
                    ..Default::default()
                });
                let limits = limits.map(Into::into);
                let reads = reads.map(Into::into);
                Change::Alter(meta::AlterDatabase {
                    name,
                    database: database.0,
                    revision,
                    limits,
                    reads,
                    placement,
                })
            }
            DatabaseChange::EndRestore(request) => Change::EndRestore(meta::EndRestore { request }),
            DatabaseChange::AcceptLoss { name } => Change::AcceptLoss(meta::AcceptLoss { name }),
            DatabaseChange::SetPlacement { name, placement, spread } => {
                let placement = Some((&placement).into());
                Change::Placement(meta::SetPlacement { name, placement, spread, founders: Vec::new() })
            }
            DatabaseChange::SetLimits { name, limits } => {
                Change::Limits(meta::SetDatabaseLimits { name, limits: Some(limits.into()) })
            }
            DatabaseChange::Administrators(change) => {
                Change::Administrators(meta::ChangeAdministrators { change: Some(change.into()) })
            }
            DatabaseChange::Backups(change) => Change::Backups(change.into()),
            DatabaseChange::Job(change) => Change::Job(change.into()),
            DatabaseChange::Setting { name, value } => Change::Setting(meta::SetSetting { name, value }),
            DatabaseChange::ClusterName(name) => Change::ClusterName(meta::SetClusterName { name }),
            DatabaseChange::Mute(MuteChange { check, database, seconds, reason }) => {
                Change::Mute(meta::SetMute { check, database, seconds, reason })
            }
            DatabaseChange::Scaling(mode) => {
                Change::Scaling(meta::SetScaling { mode: meta::ScalingMode::from(mode).into() })
            }
            DatabaseChange::Prices(prices) => {
                Change::Prices(meta::SetPrices { prices: prices.map(Into::into) })
            }
            DatabaseChange::Endpoints { region, endpoints } => {
                Change::Endpoints(meta::RegionEndpoints::of(&region, &endpoints))
            }
            DatabaseChange::SetFence { database, seen, fence, restore } => Change::Fence(meta::SetFence {
                database: database.0,
                seen,
                fence: Some(fence.into()),
                restore: restore.map(Into::into),
            }),
            DatabaseChange::Live { database, seen, change } => Change::Live(meta::ChangeLiveMigration {
                database: database.0,
                seen,
                change: Some(change.into()),
            }),
            DatabaseChange::Drop { name } => Change::Drop(meta::DropDatabase { name }),
            DatabaseChange::Record { database, seconds } => {
                Change::Record(meta::RecordDatabase { database: database.0, seconds })
            }
            DatabaseChange::Users { database, changes } => {
                let changes = changes.into_iter().map(Into::into).collect();
                Change::Users(meta::ChangeUsers { database: database.0, changes, dependent: false })
            }
            DatabaseChange::DependentUsers { database, changes } => {
                let changes = changes.into_iter().map(Into::into).collect();
                Change::Users(meta::ChangeUsers { database: database.0, changes, dependent: true })
            }
        }
    }
}

impl From<meta::DatabaseUsage> for Traffic {
    fn from(usage: meta::DatabaseUsage) -> Traffic {
        let meta::DatabaseUsage { commands, input_bytes, output_bytes, .. } = usage;
        Traffic { commands, input_bytes, output_bytes }
    }
}

fn size_of_load(load: &meta::DatabaseLoad) -> Measured<DataSize> {
    let meta::DatabaseLoad { keys, memory_bytes, storage_bytes, cold_bytes, disk_reads, .. } = *load;
    let value = DataSize {
        keys,
        memory_bytes,
        storage_bytes,
        resident_bytes: memory_bytes.saturating_sub(cold_bytes),
        disk_reads,
    };
    match load.size_age_ms {
        _ if load.lacks_size => Measured::Unknown,
        0 => Measured::Current(value),
        age_ms => Measured::Old { value, age_ms },
    }
}

impl TryFrom<ListDatabasesResponse> for Vec<ListedDatabase> {
    type Error = InvalidField;

    fn try_from(listed: ListDatabasesResponse) -> Result<Vec<ListedDatabase>, InvalidField> {
        let loads = listed.loads;
        let uses = listed.uses;
        let databases = listed.databases.into_iter().map(|database| {
            let id = DatabaseId(database.id);
            let load = loads.iter().find(|load| load.database == id.0).copied().unwrap_or_default();
            Ok(ListedDatabase {
                id,
                database: Database::try_from(database)?,
                connections: load.connections,
                rate: load.rate,
                size: size_of_load(&load),
                total: load.total.unwrap_or_default().into(),
                last_used_ms: uses
                    .iter()
                    .filter(|used| used.database == id.0)
                    .map(|used| (used.user.to_vec(), used.at_ms))
                    .collect(),
                today: load.today.unwrap_or_default().into(),
            })
        });
        databases.collect()
    }
}
