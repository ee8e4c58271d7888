//! Decides which shards are profiled, and turns their profiles into forecasts: regularly for heartbeats, and on request.

use std::{sync::Arc, time::Duration};

use meridian_proto::admin::{ForecastSplitRequest, SplitForecast};
use meridian_router::local::Replica;
use meridian_rt::{blocking, clock::Instant};
use meridian_topology::{
    BUSY_PERMILLE_MAX, ClusterMap, CrossShard, Database, DatabaseId, SHARD_MEMORY_PERMILLE_MAX, ShardId,
    Slot, have_slot,
};
use tonic::Status;

use super::{
    Profile,
    gate::{Workload, objection},
    samples::SampleWindow,
};
use crate::{Member, Shard};

const TICK: Duration = Duration::from_secs(1);
/// A request samples for at least this long, and no window is shorter.
const WINDOW_MIN: Duration = Duration::from_secs(3);
/// The periods of `rebalance_after` in a day, and the days after which no rule counts a hazard.
const PERIODS_PER_DAY: u32 = 24 * 12;
const HAZARD_DAYS: u32 = 8;
/// The time of a write in a shard that has had none.
const WRITE_GUESS_MS: f64 = 1.0;

/// Profiles the shards of databases with an automatic spread while this node leads them.
pub(crate) async fn run(member: Arc<Member>) {
    loop {
        tokio::time::sleep(TICK).await;
        let period = member.settings().rebalance_after().unwrap_or(meridian_topology::REBALANCE_AFTER);
        let map = member.current_map.map();
        for shard in member.shards.all() {
            if let Some((id, workload)) = follow(&shard, &map, period) {
                forecast(&member, &shard, id, workload).await;
            }
        }
    }
}

/// Begins, continues or ends the profile of a shard. Returns its workload if forecasts are due.
fn follow(shard: &Shard, map: &ClusterMap, period: Duration) -> Option<(DatabaseId, Workload)> {
    let now = Instant::now();
    let info = map.shards.get(&shard.id())?;
    let is_wanted = info.exclusive && shard.group().leadership().borrow().ready;
    let owner = is_wanted.then(|| map.databases.on(shard.id()).next()).flatten();
    let owner = owner.filter(|(_, database)| database.limits.auto_spread.is_some() && !database.dropped);
    let is_indexed = |id| shard.try_with_engine(|engine| engine.indexed_databases().any(|other| other == id));
    let has_indexes = owner.is_some_and(|(id, _)| is_indexed(id) == Some(true));
    shard.profiler().update(|profile| {
        let is_owner = |one: &Profile| owner.is_some_and(|(id, _)| id.0 == one.report.database);
        profile.take_if(|one| !is_owner(one) && now >= one.requested_until);
        let (id, database) = owner?;
        let window = || SampleWindow::new(shard.write_times());
        let profile =
            Some(profile.get_or_insert_with(|| Profile::new(id, window()))).filter(|one| is_owner(one))?;
        profile.is_automatic = true;
        let is_old = profile.hazard_at.elapsed() > period.saturating_mul(HAZARD_DAYS * PERIODS_PER_DAY);
        profile.report.hazard.take_if(|_| is_old);
        if profile.rotate(window(), (period / 2).max(WINDOW_MIN), database.version_on(shard.id())) {
            let queries = || {
                objection(
                    "crossing",
                    "the queries of its search indexes would cross shards".to_owned(),
                    "",
                    None,
                )
            };
            if let Some(hazard) =
                has_indexes.then(queries).or_else(|| workload(profile, shard, database).crossing())
            {
                (profile.report.hazard, profile.hazard_at) = (Some(hazard), now);
            }
        }
        if profile.previous.is_none() || now < profile.forecast_at + period / 30 {
            return None;
        }
        profile.forecast_at = now;
        let is_candidate = profile.busy_permille >= BUSY_PERMILLE_MAX / 2
            || map.memory_permille(info, profile.memory_bytes) >= SHARD_MEMORY_PERMILLE_MAX;
        if !is_candidate {
            (profile.report.by_work, profile.report.by_memory) = (None, None);
        }
        is_candidate.then(|| (id, workload(profile, shard, database)))
    })
}

fn workload(profile: &Profile, shard: &Shard, database: &Database) -> Workload {
    let oldest = profile.previous.as_ref().unwrap_or(&profile.current);
    let times = shard.write_times();
    let [queue, quorum, apply] = [0, 1, 2].map(|at| times[at].since(oldest.write_times[at]).mean_ms());
    let runs = database.slots.runs_of(shard.id());
    Workload {
        batches: profile.previous.iter().chain([&profile.current]).flat_map(SampleWindow::weighted).collect(),
        span_ms: oldest.begun.elapsed().as_secs_f64() * 1e3,
        write_ms: quorum.unwrap_or(WRITE_GUESS_MS),
        waiting_ms: queue.unwrap_or(0.0) + apply.unwrap_or(0.0),
        slots: Slot::all().filter(|slot| have_slot(&runs, *slot)).collect(),
        sizes: Vec::new(),
        big_keys: Vec::new(),
        is_spread: database.is_spread(),
        is_ordered: database.limits.cross_shard != CrossShard::Unordered,
    }
}

async fn forecast(member: &Member, shard: &Shard, id: DatabaseId, mut workload: Workload) {
    let Some(sizes) = shard.slot_sizes(id) else { return };
    (workload.sizes, workload.big_keys) = (sizes, member.shards.activity().big_keys_of(id));
    let forecasts = blocking::offload(move || [workload.halve_work(), Some(workload.halve_memory())]).await;
    if let Some(profile) = &mut *shard.profiler().profile.lock() {
        [profile.report.by_work, profile.report.by_memory] = forecasts;
    }
}

/// Forecasts the split of a shard into parts with equally many slots. Takes up to [`WINDOW_MIN`]. `None` for too few commands.
///
/// # Errors
/// If this node does not lead such a shard, or is profiling another of its databases.
pub(crate) async fn on_request(
    member: &Member,
    request: &ForecastSplitRequest,
) -> Result<Option<SplitForecast>, Status> {
    let id = DatabaseId(request.database);
    let map = member.current_map.map();
    let moved =
        || Status::unavailable(format!("shard {} has changed its leader or its slots", request.shard));
    let shard =
        member.shards.get(ShardId(request.shard)).filter(|shard| shard.leads().is_ok()).ok_or_else(moved)?;
    let database = map.databases.get(&id).filter(|one| one.has_slots_on(shard.id())).ok_or_else(moved)?;
    let ready_at = shard.profiler().update(|profile| {
        let profile = profile.get_or_insert_with(|| Profile::new(id, SampleWindow::new(shard.write_times())));
        (profile.report.database == id.0).then(|| {
            let ready_at = profile.previous.as_ref().unwrap_or(&profile.current).begun + WINDOW_MIN;
            profile.requested_until = ready_at.max(Instant::now()) + TICK;
            ready_at
        })
    });
    let occupied =
        || Status::unavailable("another database of the shard is being sampled: try again in some seconds");
    tokio::time::sleep_until(ready_at.ok_or_else(occupied)?).await;
    let sampled = shard.profiler().update(|profile| {
        profile
            .as_ref()
            .filter(|one| one.report.database == id.0)
            .map(|profile| workload(profile, &shard, database))
    });
    let workload = sampled.ok_or_else(moved)?;
    let parts = request.parts as usize;
    Ok(blocking::offload(move || workload.divide_evenly(parts)).await)
}
