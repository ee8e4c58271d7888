//! Decides which shards are profiled, and turns their profiles into forecasts: regularly for heartbeats, and on request.

use std::{sync::Arc, time::Duration};

use meridian_proto::admin::{ForecastSplitRequest, SplitForecast};
use meridian_router::local::Replica;
use meridian_rt::{blocking, clock::Instant};
use meridian_topology::{
    BUSY_PERMILLE_MAX, ClusterMap, CrossShard, Database, DatabaseId, SHARD_MEMORY_PERMILLE_MAX, SLOT_COUNT,
    ShardId, Slot, SlotRange, have_slot, slot_of,
};
use tonic::Status;

use super::{Profile, gate::Workload, samples::SampleWindow};
use crate::{Member, Shard};

const TICK: Duration = Duration::from_secs(1);
/// A request samples for at least this long, and no window is shorter.
const WINDOW_MIN: Duration = Duration::from_secs(3);
/// The slots whose sizes are estimated per acquisition of the engine's lock.
const SLOTS_PER_SLICE: usize = 2048;
/// The periods of `rebalance_after` in a day, and the days after which no rule counts a hazard.
const PERIODS_PER_DAY: u32 = 24 * 12;
const HAZARD_DAYS: u32 = 8;
/// The time of a write in a shard that has had none.
const WRITE_GUESS_MS: f64 = 1.0;

/// Profiles the shards of databases with an automatic spread while this node leads them.
pub(crate) async fn run(member: Arc<Member>) {
    let period = member.local_replicas.rebalance_after.unwrap_or(crate::REBALANCE_AFTER);
    loop {
        tokio::time::sleep(TICK).await;
        let map = member.current_map.map();
        member.shards.activity().clients.lock().follow(
            &map,
            member.id,
            period.saturating_mul(PERIODS_PER_DAY),
        );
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
        profile.rotate(window(), (period / 2).max(WINDOW_MIN), database.version_on(shard.id()));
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
        bytes: vec![0.0; SLOT_COUNT.into()],
        big_keys: Vec::new(),
        is_spread: database.is_spread(),
        is_ordered: database.limits.cross_shard != CrossShard::Unordered,
    }
}

async fn forecast(member: &Member, shard: &Shard, id: DatabaseId, mut workload: Workload) {
    add_sizes(member, shard, id, &mut workload).await;
    let forecasts = blocking::offload(move || [workload.halve_work(), Some(workload.halve_memory())]).await;
    if let Some(profile) = &mut *shard.profiler().profile.lock() {
        [profile.report.by_work, profile.report.by_memory] = forecasts;
    }
}

/// Estimates the bytes in each slot.
async fn add_sizes(member: &Member, shard: &Shard, id: DatabaseId, workload: &mut Workload) {
    let big = member.shards.activity().big_keys_of(id);
    big.iter().for_each(|one| workload.bytes[slot_of(&one.key).index()] += one.bytes as f64);
    let except: Vec<&[u8]> = big.iter().map(|one| &*one.key).collect();
    for slice in workload.slots.chunks(SLOTS_PER_SLICE) {
        let slots = SlotRange { first: slice[0], last: slice[slice.len() - 1] };
        let sizes = shard.slot_sizes(id, slots, &except);
        sizes.into_iter().for_each(|(slot, bytes)| workload.bytes[slot.index()] += bytes as f64);
        tokio::task::yield_now().await;
    }
    workload.big_keys = big;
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
        let profile = profile.as_ref().filter(|one| one.report.database == id.0)?;
        Some((workload(profile, &shard, database), profile.report.hazard.clone()))
    });
    let (workload, hazard) = sampled.ok_or_else(moved)?;
    let parts = request.parts as usize;
    let forecast = blocking::offload(move || workload.divide_evenly(parts)).await;
    Ok(forecast.map(|forecast| SplitForecast { objection: forecast.objection.or(hazard), ..forecast }))
}
