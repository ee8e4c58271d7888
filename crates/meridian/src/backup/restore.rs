//! `meridian backup restore`.

use std::{sync::Arc, time::Duration};

use meridian_command::quotes::printable;
use meridian_proto::admin::{
    RecordRestoreRequest, RecordRestoreResponse, admin_service_client::AdminServiceClient,
};
use meridian_rt::net::Channel;
use meridian_topology::{
    AdminRole, ClusterMap, DEFAULT_USER, Database, DatabaseChange, DatabaseId, Format, Limits, Placement,
    ReadLevel,
};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Response};

use super::{
    Place, RETRY_TIMEOUT,
    cluster::{Cluster, chosen},
    manifest::{Saved, SavedUser},
    pace::Pace,
    read::read,
    store::Store,
    unless, verify,
    write::{Writer, Written, count},
};
use crate::{
    admin::{Admin, Target},
    config::Size,
    failure::Failure,
    output,
    progress::Progress,
};

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    place: Place,
    /// Name of the backup, as `meridian backup list` shows it [default: the newest that was finished]
    backup: Option<String>,
    /// Restore this database only. Can be given several times
    #[arg(long = "db", value_name = "NAME")]
    databases: Vec<String>,
    /// Restore the database of --db under another name
    #[arg(long = "as", value_name = "NAME", requires = "databases")]
    renamed: Option<String>,
    /// Restore into databases that have keys: those of the backup replace keys of the same names, all others stay
    #[arg(long)]
    replace: bool,
    /// Add the users of the backup to a database that exists. Tokens that were revoked since then become valid again
    #[arg(long, conflicts_with = "renamed")]
    users: bool,
    /// Begin to write before the whole backup was read and checked, which takes half the time. If a file is damaged, a part
    /// of it is restored
    #[arg(long)]
    unchecked: bool,
    /// Maximum speed per second, such as 50MB
    #[arg(long, value_name = "SIZE")]
    rate: Option<Size>,
    #[command(flatten)]
    target: Target,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// A database that is restored, and under which name.
struct Task {
    saved: Saved,
    name: String,
    /// Its users are restored too.
    with_users: bool,
}

/// What has become of a database.
struct Restored {
    name: String,
    created: bool,
    written: Written,
    /// Users that were made, and those whose names were taken.
    users: Vec<String>,
    left_out: Vec<String>,
    /// Of those that were left out, the ones that the cluster has just as the backup does.
    unchanged: Vec<String>,
    /// Users that the cluster lacks, and that were not made.
    withheld: Vec<String>,
}

pub(super) async fn run(arguments: &Arguments, stop: &CancellationToken) -> Result<(), Failure> {
    if arguments.renamed.is_some() && arguments.databases.len() != 1 {
        return Err(Failure::usage("--as takes one database: name it with --db"));
    }
    let Place { destination, retry_timeout } = &arguments.place;
    let store = Store::open(destination, retry_timeout.unwrap_or(RETRY_TIMEOUT))?;
    let mut pace = Pace::new(arguments.rate);
    let (cluster, backup, tasks) = unless(stop, prepare(arguments, &store, &mut pace)).await?;
    let mut done = Vec::new();
    for task in &tasks {
        let restoring = Restoring { store: &store, cluster: &cluster, backup: &backup };
        let admin = arguments.target.admin()?;
        let record = RecordRestoreRequest {
            backup: backup.clone(),
            database: task.name.clone(),
            ..Default::default()
        };
        audit(&admin, record.clone()).await?;
        let restored = unless(stop, Box::pin(restoring.database(task, &mut pace))).await;
        let error = restored.as_ref().err().map(ToString::to_string);
        if let Err(failure) = audit(&admin, RecordRestoreRequest { ended: true, error, ..record }).await {
            output::note(&format!("the audit log lacks the end of the restore: {failure}"));
        }
        let restored = restored.map_err(|failure| {
            let rest = "the database may be there in part: repeat the command with --replace";
            Failure::running(format!("{}: {failure}", task.name)).with_advice(rest)
        })?;
        if !arguments.json {
            output::print(&restored.text())?;
        }
        done.push(restored);
    }
    if arguments.json {
        let databases: Vec<Value> = done.iter().map(Restored::shown).collect();
        return output::print(&format!("{}\n", json!({ "backup": backup, "databases": databases })));
    }
    Ok(())
}

/// Has the audit log of a node say that a restore begins or has ended.
async fn audit(admin: &Admin, record: RecordRestoreRequest) -> Result<(), Failure> {
    let call = |mut client: AdminServiceClient<Channel>| async move {
        match client.record_restore(record).await {
            // A node of an earlier version has no such record.
            Err(status) if status.code() == Code::Unimplemented => {
                Ok(Response::new(RecordRestoreResponse {}))
            }
            answer => answer,
        }
    };
    admin.call(Duration::from_secs(10), call).await.map(drop)
}

/// Looks whether all can be restored. Nothing is written before.
async fn prepare(
    arguments: &Arguments,
    store: &Store,
    pace: &mut Pace,
) -> Result<(Cluster, String, Vec<Task>), Failure> {
    let (backup, manifest) = store.find(arguments.backup.as_deref()).await?;
    let used = format!("using the backup {backup}, made by meridian {}", manifest.meridian);
    match arguments.json {
        true => output::note(&used),
        false => output::print(&(printable(used.as_bytes()) + "\n"))?,
    }
    let saved = chosen(manifest.databases, &arguments.databases, |saved| &saved.name)?;
    let cluster = Cluster::reach(&arguments.target, AdminRole::Admin).await?;
    let names: Vec<&String> =
        saved.iter().map(|saved| arguments.renamed.as_ref().unwrap_or(&saved.name)).collect();
    Box::pin(cluster.wait_serving(&names, true)).await?;
    let map = cluster.router.map();
    let mut lacking = Vec::new();
    for saved in &saved {
        let name = arguments.renamed.as_ref().unwrap_or(&saved.name);
        // Says what is wrong with it before anything is done.
        let create = meridian_http::made_like(name, &saved.settings).map_err(Failure::running)?;
        let Some((id, database)) = map.database_named(name) else {
            lacking.push(name.clone());
            if let DatabaseChange::Create { name, .. } = &create {
                map.check_new_database(name, std::iter::empty()).map_err(Failure::usage)?;
            }
            continue;
        };
        let (lost, kept): (Vec<_>, Vec<_>) =
            database.slots.shards().into_iter().partition(|shard| map.is_abandoned(*shard));
        if !lost.is_empty() {
            if !kept.is_empty() && !arguments.replace {
                return Err(Failure::running(format!(
                    "the database \"{name}\" has lost only some of its shards: restore it under another name with --as, or let keys \
                     of the backup replace those of the same names with --replace"
                )));
            }
            continue;
        }
        let keys = count(&cluster.router, id).await?;
        // Every cluster has `default`. Another one lacks it as long as nobody has put keys or credentials there.
        let is_unused = keys == 0 && database.users.keys().all(|user| user == DEFAULT_USER);
        if id == DatabaseId::DEFAULT && is_unused && manifest.cluster != cluster.id {
            lacking.push(name.clone());
        }
        if keys > 0 && !arguments.replace {
            return Err(Failure::running(format!(
                "the database \"{name}\" has {keys} keys: empty it, restore it under another name with --as, or let keys of \
                 the backup replace those of the same names with --replace"
            )));
        }
    }
    if !arguments.unchecked {
        let checked = verify::check(store, &backup, &saved, pace).await?;
        if let Some((saved, why)) =
            saved.iter().zip(&checked).find_map(|(saved, why)| Some((saved, why.as_ref()?)))
        {
            return Err(Failure::running(format!(
                "{} of the backup {backup} is damaged: {why}; nothing was restored",
                saved.file
            )));
        }
    }
    let name_of = |saved: &Saved| arguments.renamed.clone().unwrap_or_else(|| saved.name.clone());
    let with_users =
        |saved: &Saved| arguments.renamed.is_none() && (arguments.users || lacking.contains(&saved.name));
    let tasks =
        saved.into_iter().map(|saved| Task { name: name_of(&saved), with_users: with_users(&saved), saved });
    let tasks = tasks.collect();
    Ok((cluster, backup, tasks))
}

/// What is the same for all databases.
struct Restoring<'r> {
    store: &'r Store,
    cluster: &'r Cluster,
    backup: &'r str,
}

impl Restoring<'_> {
    async fn database(&self, task: &Task, pace: &mut Pace) -> Result<Restored, Failure> {
        let Task { saved, name, .. } = task;
        let router = &self.cluster.router;
        let created = self.settle(task).await?;
        let (id, _) = find(&router.map(), name)?;
        let (mut writer, mut progress) = (Writer::new(router, id), Progress::new());
        let in_pieces = router.map().format >= Format::BUDGETS;
        let filled = read((self.store, self.backup, saved), pace, in_pieces, async |items| {
            for item in items {
                writer.take(item).await?;
            }
            let done = writer.written.keys + writer.written.expired;
            progress.show(|| {
                format!("{name}: {} %, {done} keys", 100 * done.min(saved.keys) / saved.keys.max(1))
            });
            Ok(())
        });
        filled.await.map_err(|trouble| trouble.of(self.backup, saved))?;
        writer.finish().await?;
        let written = writer.written;
        // Applications are let in when all of their data is there.
        let unchanged = unchanged_users(&router.map(), saved);
        let (free, left_out) = self.users(task, id).await?;
        let (users, withheld) = if task.with_users { (free, Vec::new()) } else { (Vec::new(), free) };
        Ok(Restored { name: name.clone(), created, written, users, left_out, unchanged, withheld })
    }

    async fn change(&self, change: DatabaseChange) -> Result<(), Failure> {
        self.cluster.router.change_database(change).await.map_err(Failure::running)
    }

    /// Makes the database if there is none. One that has never been given limits gets those of the backup, as `default` in a
    /// new cluster. Returns whether it was made.
    async fn settle(&self, Task { saved, name, .. }: &Task) -> Result<bool, Failure> {
        let router = &self.cluster.router;
        let map = router.map();
        let mut create = meridian_http::made_like(name, &saved.settings).map_err(Failure::running)?;
        let DatabaseChange::Create { limits, placement, reads, .. } = &mut create else {
            return Err(Failure::running("the settings of the database cannot be read"));
        };
        let before = map.database_named(name).map(|(_, database)| database);
        if let Some(before) = before {
            if before.slots.shards().into_iter().any(|shard| map.is_abandoned(shard)) {
                self.change(DatabaseChange::AcceptLoss { name: name.clone() }).await?;
            }
            if before.reads == ReadLevel::default() && *reads != before.reads {
                self.change(DatabaseChange::SetReads { name: name.clone(), reads: *reads }).await?;
            }
            if before.limits == Limits::default() && *limits != before.limits {
                let limits = limits.clone();
                self.change(DatabaseChange::SetLimits { name: name.clone(), limits }).await?;
            }
        } else {
            if let Err(why) = placement.check_consistent().and_then(|()| map.check_placement(placement)) {
                output::note(&format!(
                    "{name}: {why}. It is spread over all regions now; `meridian db alter {name} --home` changes that"
                ));
                *placement = Placement::default();
            }
            self.change(create).await?;
        }
        router.follows(router.map().epoch).await;
        Ok(before.is_none())
    }

    /// Makes the users whose names are free in the cluster, if the task is to. Returns those, and the others.
    async fn users(&self, task: &Task, database: DatabaseId) -> Result<(Vec<String>, Vec<String>), Failure> {
        let map = self.cluster.router.map();
        let users = task.saved.users.iter().map(SavedUser::change);
        let (changes, taken): (Vec<_>, Vec<_>) = users.partition(|change| {
            map.database_of_user(&change.name).is_none()
                && (database == DatabaseId::DEFAULT || change.name != DEFAULT_USER)
        });
        let names = |changes: &[meridian_topology::UserChange]| {
            changes.iter().map(|change| String::from_utf8_lossy(&change.name).into_owned()).collect()
        };
        let named = (names(&changes), names(&taken));
        if task.with_users && !changes.is_empty() {
            self.change(DatabaseChange::Users { database, changes }).await?;
        }
        Ok(named)
    }
}

/// The users of a saved database that the database of that name still has, with the same rules and token.
fn unchanged_users(map: &ClusterMap, saved: &Saved) -> Vec<String> {
    let present =
        map.database_named(&saved.name).map(|(_, database)| SavedUser::of(database)).unwrap_or_default();
    let unchanged = saved.users.iter().filter(|user| present.contains(user));
    unchanged.map(|user| String::from_utf8_lossy(&user.change().name).into_owned()).collect()
}

fn find<'m>(map: &'m Arc<ClusterMap>, name: &str) -> Result<(DatabaseId, &'m Database), Failure> {
    map.database_named(name).ok_or_else(|| Failure::running("the database was dropped meanwhile"))
}

impl Restored {
    fn text(&self) -> String {
        let Written { keys, expired, libraries } = self.written;
        let mut text = format!("{}: {keys} keys", self.name);
        if self.created {
            text = format!("{}: created, {keys} keys", self.name);
        }
        let counts = [
            (libraries, "libraries of functions"),
            (self.users.len() as u64, "users"),
            (expired, "keys had expired"),
        ];
        for (count, what) in counts.into_iter().filter(|(count, _)| *count > 0) {
            text += &format!(", {count} {what}");
        }
        let others: Vec<&str> =
            self.left_out.iter().filter(|name| !self.unchanged.contains(name)).map(String::as_str).collect();
        if !others.is_empty() {
            text +=
                &format!("; the cluster has other users of these names, which stay: {}", others.join(" "));
        }
        if !self.users.is_empty() {
            text += &format!("; users added: {}", self.users.join(" "));
        }
        if !self.withheld.is_empty() {
            text += &format!(
                "; users not added, as they may have been revoked (--users adds them, except with --as): {}",
                self.withheld.join(" ")
            );
        }
        printable(text.as_bytes()) + "\n"
    }

    fn shown(&self) -> Value {
        let Written { keys, expired, libraries } = self.written;
        json!({
            "name": self.name,
            "created": self.created,
            "keys": keys,
            "expired": expired,
            "libraries": libraries,
            "users": self.users,
            "users_left_out": self.left_out,
            "users_unchanged": self.unchanged,
            "users_withheld": self.withheld,
        })
    }
}
