//! Reads a source and a database, and reports how a migration between them would go. It changes neither.

mod commands;
mod libraries;
mod memory;
mod sample;

use std::time::{Duration, Instant};

use meridian_admin::admission::Footprint;
use meridian_client::info_field;
use meridian_topology::{DatabaseId, DatabaseMode, Feature, ListedDatabase, LiveMethod};
use meridian_transfer::{
    count_keys,
    server::{check_slots_at_rest, contents},
};
use serde::Serialize;

use crate::{
    MigrateReporter, SourceAccess, TargetCluster, WayBackKind,
    error::Result,
    freeze::{AclFreeze, BEHIND_BALANCER, ReplicaFreeze},
    source::{SentinelRisk, Source, SourceNode, info_number},
    target::{DB_INDEX_COUNT, TargetKeys},
    users::SourceUsers,
    way_back::trial::try_commands,
};
use commands::CommandCounts;
use memory::Shortage;
use sample::Sample;

/// The write rate is measured over at least this time.
const RATE_INTERVAL: Duration = Duration::from_secs(1);
/// The memory that data takes here, in percent of that in Redis. The measured types take from 67 to 89.
const MEMORY_PERCENT: u64 = 90;
/// A replica's buffer should hold this many seconds of writes, and the backlog this many.
const BUFFER_SECONDS: u64 = 60;
const BACKLOG_SECONDS: u64 = 30;

/// A fact that stands in the way of a migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Obstacle {
    /// Whether the migration fails unless it is removed.
    pub blocks: bool,
    /// The fact and its remedy.
    pub text: String,
}

/// The result of [`assess`].
#[derive(Clone, Debug, Serialize)]
pub struct Assessment {
    /// The source's product and version.
    pub server: String,
    /// The number of its masters.
    pub masters: usize,
    /// The number of its keys.
    pub keys: u64,
    /// The memory that its data takes there.
    pub bytes: u64,
    /// Writing commands per second, if the source counts its commands.
    pub writes_per_second: Option<u64>,
    /// The estimated memory that the data takes in one copy of the database.
    pub needed_bytes: u64,
    /// `psync`, `cluster` or `scan`.
    pub method: String,
    /// `replica`, `acl`, or `operator` if the operator must stop the writers.
    #[serde(rename = "fence")]
    pub freeze: &'static str,
    /// The way back that a cutover chooses.
    pub way_back: WayBackKind,
    /// For a scanned source: the estimated pause of a cutover.
    pub pause_ms: Option<u64>,
    /// For a scanned source: the estimated number of commands that one pass sends to it.
    pub commands_per_pass: Option<u64>,
    /// The ACL users that `start` can bring along.
    pub users: Vec<String>,
    /// The obstacles, those that block first.
    pub obstacles: Vec<Obstacle>,
}

/// Assesses a migration into the database `name`. It takes as long as a scan of all keys, except at a service.
///
/// # Errors
/// If the source or the cluster is unavailable, or there is no such database.
pub fn assess(
    cluster: &TargetCluster,
    access: &SourceAccess,
    name: &str,
    scans: bool,
    reporter: &MigrateReporter,
) -> Result<Assessment> {
    let listed = cluster.runtime.block_on(Box::pin(cluster.admin.database(name)))?;
    let source = Source::open(access, Vec::new())?;
    let method = if scans { LiveMethod::Scan } else { source.method()? };
    let mut nodes = masters(&source)?;
    let begun = Instant::now();
    let before = CommandCounts::read(&mut nodes)?;
    std::thread::sleep(RATE_INTERVAL);
    let counts = CommandCounts::read(&mut nodes)?;
    let elapsed = begun.elapsed();
    let per_second = |count: u64| (count as f64 / elapsed.as_secs_f64()).round() as u64;
    let sample = Sample::read(&source, reporter)?;
    let bytes = data_bytes(&mut nodes)?.unwrap_or_else(|| sample.estimated_bytes());
    let (freeze, way_back, mut warnings) = switch(&source, method, &mut nodes[0])?;
    if way_back != WayBackKind::None {
        warnings.extend(try_commands(&mut source.only_master()?.client()?, source.version)?);
    }
    let mut blocking = blockers(cluster, &listed, &source)?;
    blocking.extend(sample.unsupported());
    warnings.extend(sample.caveat());
    blocking.extend(libraries::refused(&source)?);
    let footprint = sample.footprint(bytes / 100 * MEMORY_PERCENT);
    let shortage = memory::shortage(cluster, &listed, &footprint, &mut warnings)?;
    blocking.extend(shortage.map(|(Shortage::Quota(line) | Shortage::Node(line))| line));
    for Obstacle { blocks, text } in counts.lacking(&mut nodes[0], method != LiveMethod::Scan)? {
        (if blocks { &mut blocking } else { &mut warnings }).push(text);
    }
    if refuses_crossings(&listed, &source) {
        warnings.extend(counts.crossing_shards());
    }
    warnings.extend(sample.indexes.omitted.iter().map(|line| format!("not migrated: {line}")));
    warnings.extend(sample.indexes.caveat());
    if method != LiveMethod::Scan {
        let stream_rate =
            per_second(counts.stream_bytes.saturating_sub(before.stream_bytes)) / nodes.len() as u64;
        warnings.extend(buffer_warnings(&mut nodes[0], stream_rate)?);
    }
    warnings.extend(setting_warnings(&mut nodes[0], &listed)?);
    let users = users(cluster, listed.id, &source, &mut warnings)?;
    let passes = if freeze == "operator" { 2 } else { 1 };
    let obstacles =
        blocking.into_iter().map(|text| (true, text)).chain(warnings.into_iter().map(|text| (false, text)));
    Ok(Assessment {
        server: source.version.to_string(),
        masters: nodes.len(),
        keys: sample.keys,
        bytes,
        writes_per_second: counts
            .writes()
            .zip(before.writes())
            .map(|(now, before)| per_second(now.saturating_sub(before))),
        needed_bytes: footprint.bytes(),
        method: method.to_string(),
        freeze,
        way_back,
        pause_ms: (method == LiveMethod::Scan).then(|| passes * sample.pass_time().as_millis() as u64),
        commands_per_pass: (method == LiveMethod::Scan).then(|| sample.pass_commands(&source)),
        users,
        obstacles: obstacles.map(|(blocks, text)| Obstacle { blocks, text }).collect(),
    })
}

/// The obstacles that block a migration and are quick to find.
pub(crate) fn blockers(
    cluster: &TargetCluster,
    listed: &ListedDatabase,
    source: &Source,
) -> Result<Vec<String>> {
    let mut found = Vec::new();
    let mut client = source.client()?;
    let name = &listed.database.name;
    if listed.database.live.is_some() {
        found.push(format!("{name} has a migration already: see `meridian migrate status {name}`"));
    } else if listed.database.fence.mode == DatabaseMode::Loading {
        found.push(format!("a restore has closed {name}"));
    } else if !is_empty(cluster, listed.id)? {
        found.push(format!("{name} has keys or functions, and a migration needs an empty database"));
    }
    let shards = listed.database.slots.shards().len();
    if shards > 1
        && !source.is_cluster
        && let Err(error) = cluster.router.map().format.require(Feature::FollowReads)
    {
        found.push(error.to_string());
    } else if refuses_crossings(listed, source) {
        found.push(format!(
            "{name} has {shards} shards and refuses commands that cross them, which the source executes: see `meridian db alter {name} --cross-shard atomic`"
        ));
    }
    for (db, keys) in contents(&mut client)?.databases.range(DB_INDEX_COUNT..) {
        found.push(format!(
            "{keys} keys are in the numbered database {db}, and meridian has 0 to 15: MOVE them"
        ));
    }
    let slots = client.slots.clone();
    found.extend(check_slots_at_rest(&mut client, &slots).err().map(|error| error.to_string()));
    Ok(found)
}

/// Why the data does not fit the nodes, as far as the source's memory shows that without a scan of its keys. A full quota
/// harms no other database, so it only makes the migration wait.
pub(crate) fn node_shortage(
    cluster: &TargetCluster,
    listed: &ListedDatabase,
    source: &Source,
) -> Result<Option<String>> {
    let Some(bytes) = data_bytes(&mut masters(source)?)? else { return Ok(None) };
    let footprint = Footprint::even(bytes / 100 * MEMORY_PERCENT);
    // The runner warns of the same nodes at its first write.
    match memory::shortage(cluster, listed, &footprint, &mut Vec::new())? {
        Some(Shortage::Node(line)) => Ok(Some(line)),
        Some(Shortage::Quota(_)) | None => Ok(None),
    }
}

fn masters(source: &Source) -> Result<Vec<SourceNode>> {
    source.servers()?.iter().map(|server| source.master_of(&server.address)).collect()
}

/// Whether the database refuses commands over several shards that the source executes.
fn refuses_crossings(listed: &ListedDatabase, source: &Source) -> bool {
    let mode = listed.database.limits.cross_shard;
    listed.database.slots.shards().len() > 1 && !source.is_cluster && !mode.has_transactions()
}

/// Whether a database has neither keys nor functions.
pub(crate) fn is_empty(cluster: &TargetCluster, database: DatabaseId) -> Result<bool> {
    let libraries = TargetKeys::new(cluster, database).call(0, &[b"FUNCTION", b"LIST"])?;
    Ok(libraries.as_array().is_some_and(<[_]>::is_empty)
        && cluster.call(count_keys(&cluster.router, database))? == 0)
}

/// Why the user of this connection cannot write the way back as a client, if it cannot.
pub(crate) fn way_back_obstacle(node: &mut SourceNode) -> Result<Option<String>> {
    // No script has this hash, so nothing is executed.
    let refusal = node.try_call(&["EVALSHA", &"0".repeat(40), "0"])?.err().unwrap_or_default();
    Ok((!refusal.starts_with("NOSCRIPT")).then(|| format!("it refuses scripts ({refusal})")))
}

/// The freeze and the way back of a cutover, and the warnings about them.
fn switch(
    source: &Source,
    method: LiveMethod,
    node: &mut SourceNode,
) -> Result<(&'static str, WayBackKind, Vec<String>)> {
    let mut warnings = Vec::new();
    match if source.is_cluster || source.is_service { None } else { node.sentinel_risk()? } {
        Some(SentinelRisk::Monitored) => {
            warnings.push("a sentinel monitors the source: stop the sentinels before the cutover".to_owned());
        }
        unknown => warnings.extend(unknown.map(|risk| risk.to_string())),
    }
    if method != LiveMethod::Scan && ReplicaFreeze::obstacle(source, node)?.is_none() {
        if source.own_address(node)?.is_none() {
            warnings.push(BEHIND_BALANCER.to_owned());
        }
        if source.has_tls() {
            warnings.push("as a replica, the source would get all later writes without TLS: cut over with --way-back client".to_owned());
        }
        return Ok(("replica", WayBackKind::Replica, warnings));
    }
    if AclFreeze::plan(source, node, &mut |line| warnings.push(line))?.is_ok() {
        return Ok(("acl", WayBackKind::Client, warnings));
    }
    warnings.push(
        "the source cannot be made read-only: stop its writers, and cut over with --writers-stopped"
            .to_owned(),
    );
    let obstacle = way_back_obstacle(node)?;
    let way_back = if obstacle.is_some() { WayBackKind::None } else { WayBackKind::Client };
    warnings.extend(
        obstacle
            .map(|reason| format!("there is no way back, because {reason}: cut over with --way-back none")),
    );
    Ok(("operator", way_back, warnings))
}

/// The memory of the masters without their buffers, if they report it as Redis does.
fn data_bytes(nodes: &mut [SourceNode]) -> Result<Option<u64>> {
    let mut sum = Some(0);
    for node in nodes {
        let info = node.info("memory")?;
        let buffers =
            ["mem_clients_normal", "mem_clients_slaves", "mem_replication_backlog", "mem_aof_buffer"];
        let buffers: u64 = buffers.iter().filter_map(|name| info_number(&info, name)).sum();
        // Another meridian may keep most of its data on disk.
        let used = info_number(&info, "used_memory").max(info_number(&info, "meridian_data_bytes"));
        let used = used.zip(info_number(&info, "used_memory_startup"));
        sum = sum.zip(used).map(|(sum, (used, startup))| sum + used.saturating_sub(startup + buffers));
    }
    Ok(sum)
}

/// Warns of limits that would end the link. `stream_rate` is in bytes per second.
fn buffer_warnings(node: &mut SourceNode, stream_rate: u64) -> Result<Vec<String>> {
    let limits = node.setting("client-output-buffer-limit")?.unwrap_or_default();
    let mut words = limits.split(' ').skip_while(|class| !["slave", "replica"].contains(class));
    let buffer = words.nth(1).and_then(|hard| hard.parse::<u64>().ok()).filter(|hard| *hard > 0);
    let backlog = info_number(&node.info("replication")?, "repl_backlog_size");
    let seconds =
        |bytes: Option<u64>, wanted| bytes?.checked_div(stream_rate).filter(|seconds| *seconds < wanted);
    let buffer = seconds(buffer, BUFFER_SECONDS).map(|seconds| {
        format!("the source's client-output-buffer-limit for replicas holds {seconds} s of writes, and its snapshot must not take longer: raise it")
    });
    let backlog = seconds(backlog, BACKLOG_SECONDS).map(|seconds| {
        format!("the source's repl-backlog-size holds {seconds} s of writes, and a longer interruption needs a new copy: raise it")
    });
    Ok(buffer.into_iter().chain(backlog).collect())
}

fn setting_warnings(node: &mut SourceNode, listed: &ListedDatabase) -> Result<Vec<String>> {
    let info = node.info("memory")?;
    let mut warnings = Vec::new();
    let name = &listed.database.name;
    let policy = info_field(&info, "maxmemory_policy").filter(|policy| *policy != "noeviction");
    if let Some(policy) = policy.filter(|policy| *policy != listed.database.limits.eviction)
        && info_number(&info, "maxmemory").is_some_and(|limit| limit > 0)
    {
        warnings.push(format!(
            "the source evicts keys by {policy}: see `meridian db alter {name} --memory --eviction`"
        ));
    }
    if let Some(events) = node.setting("notify-keyspace-events")?.filter(|events| !events.is_empty()) {
        warnings
            .push(format!("settings are not migrated, and the source has notify-keyspace-events {events}"));
    }
    if node.try_call(&["FUNCTION", "LIST"])?.is_err_and(|refusal| refusal.starts_with("NOPERM")) {
        warnings.push(
            "the source refuses FUNCTION LIST: its functions are not compared, and only PSYNC copies them"
                .to_owned(),
        );
    }
    Ok(warnings)
}

/// The users that can be brought along. Adds warnings about them and about the others.
fn users(
    cluster: &TargetCluster,
    database: DatabaseId,
    source: &Source,
    warnings: &mut Vec<String>,
) -> Result<Vec<String>> {
    let Ok(users) = SourceUsers::read(source, &cluster.router.map(), database)? else {
        warnings.push(
            "the source does not list its ACL users: create the applications' credentials by hand".to_owned(),
        );
        return Ok(Vec::new());
    };
    let names: Vec<String> = users.new.into_keys().collect();
    if !names.is_empty() {
        warnings.push(format!(
            "the source has ACL users, which `start --users` brings along: {}",
            names.join(", ")
        ));
    }
    warnings.extend(users.refused.iter().map(|user| format!("an ACL user cannot be brought along: {user}")));
    Ok(names)
}
