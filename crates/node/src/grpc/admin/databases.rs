//! Handles admin calls that create, change, move and list databases. Nodes forward them to the meta leader.

use meridian_audit::Event;
use meridian_meta::{
    control::{Control, ControlError},
    state::CommandRejection,
};
use meridian_proto::{
    admin::{
        ChangeDatabaseRequest, ChangeDatabaseResponse, ListDatabasesRequest, ListDatabasesResponse,
        MoveDatabaseRequest, MoveDatabaseResponse, ShardFenceRequest, ShardFenceResponse,
        change_database_request::Change,
    },
    convert::{bytes_of_u128, range_of},
    meta::{self, change_backups::Change as BackupChange, change_job::Change as JobChange, command::Kind},
};
use meridian_rt::blocking;
use meridian_topology::{
    AdministratorChange, ChangeDatabaseError, ChangeUsersError, ClusterMap, DatabaseId, DatabasePage, JobId,
    LiveChange, ScalingMode, ShardId,
};
use tonic::Status;

use super::nodes::check_cluster;
use crate::{grpc::access::GrpcCaller, member::Member};

/// Whether a request only reports the progress of a live migration or a job. The audit log omits these.
pub(super) fn is_report(request: &ChangeDatabaseRequest) -> bool {
    match &request.change {
        Some(Change::Live(live)) => {
            matches!(live.change, Some(meta::change_live_migration::Change::Report(_)))
        }
        Some(Change::Job(job)) => matches!(job.change, Some(JobChange::Report(_))),
        _ => false,
    }
}

fn describe_job(caller: &GrpcCaller, change: &meta::ChangeJob) -> Event {
    let id = JobId(change.attempt.unwrap_or_default().job).to_string();
    match &change.change {
        Some(JobChange::Request(meta::JobRequest { destination, restore, .. })) => {
            let name =
                restore.as_ref().map(|restore| restore.rename_to.as_ref().unwrap_or(&restore.database));
            let command = if restore.is_some() { "job restore" } else { "job backup" };
            caller.event(command, name.map_or("", String::as_str), vec![id, destination.clone()])
        }
        Some(JobChange::Cancel(_)) => caller.event("job cancel", "", vec![id]),
        _ => caller.event("job attempt", "", vec![id]),
    }
}

fn describe_backups(caller: &GrpcCaller, change: &BackupChange) -> Event {
    let (command, names) = match change {
        BackupChange::Schedule(schedule) | BackupChange::HandOver(schedule) => {
            ("backup schedule", vec![schedule.destination.clone()])
        }
        BackupChange::Release(destination) => ("backup release", vec![destination.clone()]),
        BackupChange::Unschedule(_) => ("backup unschedule", Vec::new()),
        BackupChange::Gap(_) | BackupChange::Repair(_) => ("backup gap", Vec::new()),
        BackupChange::Check(_) | BackupChange::Survey(_) => ("backup check", Vec::new()),
        BackupChange::Begin(meta::BackupJob { number: job, .. })
        | BackupChange::End(meta::BackupOutcome { job, .. }) => ("backup job", vec![job.to_string()]),
    };
    caller.event(command, "", names)
}

/// The audit record of a request.
pub(super) fn describe(map: &ClusterMap, caller: &GrpcCaller, request: &ChangeDatabaseRequest) -> Event {
    let about = |command: &str, name: &String| caller.event(command, name, vec![name.clone()]);
    let name_of = |id| map.databases.get(&DatabaseId(id)).map(|one| one.name.clone()).unwrap_or_default();
    match &request.change {
        Some(Change::Create(create)) => about("db create", &create.name),
        Some(Change::Limits(limits)) => about("db alter", &limits.name),
        Some(Change::Reads(reads)) => about("db alter", &reads.name),
        Some(Change::Placement(placement)) => about("db alter", &placement.name),
        Some(Change::Drop(drop)) => about("db drop", &drop.name),
        Some(Change::Alter(alter)) => about("db alter", &alter.name),
        Some(Change::EndRestore(_)) => caller.event("backup restore finish", "", Vec::new()),
        Some(Change::AcceptLoss(loss)) => about("db accept-loss", &loss.name),
        Some(Change::Fence(change)) => {
            let opens = change.fence.unwrap_or_default().mode() == meta::DatabaseMode::Unspecified;
            about(if opens { "db open" } else { "db close" }, &name_of(change.database))
        }
        Some(Change::Live(change)) => {
            let name = name_of(change.database);
            match change.change.clone().map(LiveChange::try_from) {
                Some(Ok(LiveChange::Set(live))) => {
                    caller.event("migrate", &name, vec![name.clone(), live.step.to_string()])
                }
                _ => about("migrate finish", &name),
            }
        }
        Some(Change::Record(record)) => about("record changes", &name_of(record.database)),
        Some(Change::Abandon(abandon)) => caller.event(
            "recover",
            "",
            abandon.shards.iter().map(|shard| format!("abandon shard {shard}")).collect(),
        ),
        Some(Change::Users(users)) => {
            let database = map.databases.get(&DatabaseId(users.database));
            let database = database.map_or_else(String::new, |database| database.name.to_string());
            let names = users.changes.iter().map(|change| String::from_utf8_lossy(&change.name).into_owned());
            caller.event("db users", &database, [database.clone()].into_iter().chain(names).collect())
        }
        Some(Change::Administrators(meta::ChangeAdministrators { change: Some(change) })) => {
            let (command, names) = match change.clone().into() {
                AdministratorChange::Create(name, made) => {
                    ("admin token create", vec![name, made.role.to_string()])
                }
                AdministratorChange::Revoke(name) => ("admin token revoke", vec![name]),
                AdministratorChange::RevokeKey { key, name } => ("cert revoke", vec![name, key]),
                AdministratorChange::AcceptKey(key) => ("cert revoke --undo", vec![key]),
            };
            caller.event(command, "", names)
        }
        Some(Change::Endpoints(endpoints)) => {
            let urls = endpoints.clone().parsed().map(|(_, urls)| urls).unwrap_or_default();
            let command = if urls.iter().next().is_some() { "endpoint set" } else { "endpoint remove" };
            let names = [endpoints.region.clone()].into_iter().chain(urls.iter().map(ToString::to_string));
            caller.event(command, "", names.collect())
        }
        Some(Change::Backups(meta::ChangeBackups { change: Some(one) })) => describe_backups(caller, one),
        Some(Change::Job(change)) => describe_job(caller, change),
        Some(Change::Prices(meta::SetPrices { prices: Some(_) })) => {
            caller.event("prices set", "", Vec::new())
        }
        Some(Change::Prices(_)) => caller.event("prices remove", "", Vec::new()),
        Some(Change::Scaling(set)) => {
            caller.event("scaling set", "", vec![ScalingMode::from(set.mode()).to_string()])
        }
        Some(Change::ClusterName(set)) => caller.event("name", "", vec![set.name.clone()]),
        Some(Change::Setting(set)) => caller.event("config set", "", vec![set.name.clone()]),
        Some(Change::Mute(mute)) => {
            let command = if mute.seconds == 0 { "unmute" } else { "mute" };
            caller.event(command, mute.database(), vec![mute.check.clone()])
        }
        Some(Change::Administrators(_) | Change::Backups(_)) | None => caller.event("db", "", Vec::new()),
    }
}

/// Proposes a change to the meta group. A concurrent change is reported as `conflict`, not as an error.
pub(super) async fn change(
    member: &Member,
    request: ChangeDatabaseRequest,
) -> Result<ChangeDatabaseResponse, Status> {
    check_cluster(member, &request.cluster)?;
    let kind = match request.change.clone() {
        Some(Change::Create(create)) => Kind::CreateDatabase(create),
        Some(Change::Limits(limits)) => Kind::SetDatabaseLimits(limits),
        Some(Change::Reads(reads)) => Kind::SetDatabaseReads(reads),
        Some(Change::Placement(placement)) => Kind::SetPlacement(placement),
        Some(Change::Drop(drop)) => Kind::DropDatabase(drop),
        Some(Change::Alter(alter)) => Kind::AlterDatabase(alter),
        Some(Change::EndRestore(end)) => Kind::EndRestore(end),
        Some(Change::AcceptLoss(loss)) => Kind::AcceptLoss(loss),
        Some(Change::Fence(change)) => Kind::SetFence(change),
        Some(Change::Live(change)) => Kind::ChangeLiveMigration(change),
        Some(Change::Abandon(abandon)) => Kind::AbandonShards(abandon),
        Some(Change::Record(record)) => Kind::RecordDatabase(record),
        Some(Change::Users(users)) => Kind::ChangeUsers(users),
        Some(Change::Administrators(change)) => Kind::ChangeAdministrators(change),
        Some(Change::Endpoints(endpoints)) => Kind::SetEndpoints(endpoints),
        Some(Change::Backups(change)) => Kind::ChangeBackups(change),
        Some(Change::Job(change)) => Kind::ChangeJob(change),
        Some(Change::Prices(change)) => Kind::SetPrices(change),
        Some(Change::ClusterName(name)) => Kind::SetClusterName(name),
        Some(Change::Setting(set)) => Kind::SetSetting(set),
        Some(Change::Mute(mute)) => Kind::SetMute(mute),
        Some(Change::Scaling(set)) => Kind::SetScaling(set),
        None => return Err(Status::invalid_argument("the request changes nothing")),
    };
    let request = &request;
    let lead = |control: Control| async move {
        let control = control.for_authors(&request.authors);
        match control.change_database(kind, request.request.clone(), request.attempt).await {
            Err(ControlError::Refused(
                CommandRejection::Users(ChangeUsersError::Changed)
                | CommandRejection::Databases(ChangeDatabaseError::Changed(_)),
            )) => Ok(ChangeDatabaseResponse { epoch: member.current_map.map().epoch.0, conflict: true }),
            applied => Ok(ChangeDatabaseResponse { epoch: applied?.epoch.0, conflict: false }),
        }
    };
    member
        .at_meta_leader(lead, |mut leader| async move { leader.change_database(request.clone()).await })
        .await
}

/// The fence that a shard enforces, if this node leads it.
pub(super) fn shard_fence(
    member: &Member,
    request: &ShardFenceRequest,
) -> Result<ShardFenceResponse, Status> {
    check_cluster(member, &request.cluster)?;
    let slots: Option<Vec<_>> = request.runs.iter().copied().map(range_of).collect();
    let slots = slots.ok_or_else(|| Status::invalid_argument("there is no such slot"))?;
    let shard = member.shards.get(ShardId(request.shard));
    let fence = shard.and_then(|shard| shard.fence(DatabaseId(request.database), &slots));
    let fence = fence.ok_or_else(|| Status::unavailable("it has no leader, or its slots are migrating"))?;
    Ok(ShardFenceResponse { fence: Some(fence.into()) })
}

/// Starts to move a database to another shard, or cancels it.
pub(super) async fn relocate(
    member: &Member,
    request: MoveDatabaseRequest,
) -> Result<MoveDatabaseResponse, Status> {
    check_cluster(member, &request.cluster)?;
    let request = &request;
    let lead = |control: Control| async move {
        let control = control.for_authors(&request.authors);
        let applied = if request.give_up {
            control.give_up_slot_move(&request.name).await?
        } else {
            control.move_database(&request.name, ShardId(request.to)).await?
        };
        Ok(MoveDatabaseResponse { cluster: bytes_of_u128(member.cluster.0), epoch: applied.epoch.0 })
    };
    member.at_meta_leader(lead, |mut leader| async move { leader.move_database(request.clone()).await }).await
}

/// Lists the databases with their load and usage: a page of them, or the one that the request names.
pub(super) async fn list(
    member: &Member,
    request: ListDatabasesRequest,
) -> Result<ListDatabasesResponse, Status> {
    check_cluster(member, &request.cluster)?;
    if let Some(control) = member.control()
        && control.group().leadership().borrow().ready
    {
        let map = control.map().borrow().clone();
        let listed = blocking::offload(move || {
            let ListDatabasesRequest { name, search, after, limit, .. } = request;
            let (ids, total, has_more) = match map.database_named(&name) {
                _ if name.is_empty() => map.page(&DatabasePage { search, after, limit }),
                found => (Vec::from_iter(found.map(|(id, _)| id)), found.iter().len(), false),
            };
            ListDatabasesResponse {
                databases: ids.iter().map(|id| meta::Database::of(*id, &map.databases[id])).collect(),
                loads: control.loads(ids.iter().copied()),
                uses: control.uses(&ids),
                total: u32::try_from(total).ok(),
                has_more,
            }
        });
        return Ok(listed.await);
    }
    Ok(member.remote_meta_leader()?.list_databases(request).await?.into_inner())
}
