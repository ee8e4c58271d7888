//! Advises another home or a read replica, from the regions in which a database's clients were in the last hour.

use std::collections::BTreeMap;

use meridian_proto::activity::DatabaseSample;
use meridian_topology::{Database, DatabaseId, GB, Placement, ReadLevel, Region, Survive};

use super::{Evidence, Finding, Severity::Advice};
use meridian_admin::{
    ClusterClient,
    activity::Inspection,
    explain::{PlacementModel, current_layout},
};

/// Fewer commands say too little about the clients.
const COMMANDS_MIN: u64 = 1000;
/// Only the busiest databases are examined, because each placement takes a call to the planner.
const DATABASES_MAX: usize = 20;
/// An alternative must save this share of the latency or of the cost, and this many milliseconds or this much money.
const SAVING_MIN: f64 = 0.25;
const SAVED_MS_MIN: f64 = 5.0;
const SAVED_PER_MONTH_MIN: f64 = 1.0;
const MONTH_MS: f64 = 730.0 * 3_600_000.0;
/// Less traffic than that of about an hour is not projected to a month.
const PROJECTED_SPAN_MS_MIN: u64 = 50 * 60_000;

/// The commands of one database by the region of their clients.
struct ClientMix {
    regions: BTreeMap<Region, DatabaseSample>,
    /// The size of one copy.
    memory_bytes: f64,
    span_ms: u64,
}

/// The consequences of a placement for the clients.
#[derive(Clone, Copy)]
struct Estimate {
    mean_ms: f64,
    /// The traffic between regions per month, once it can be projected.
    region_gb: Option<f64>,
    /// The cost of that traffic and of the copies per month; `None` without a price list.
    cost: Option<f64>,
}

impl ClientMix {
    fn commands(&self) -> u64 {
        self.regions.values().map(|sample| sample.reads + sample.writes).sum()
    }

    fn estimate(&self, model: &PlacementModel<'_>, follower_reads: bool) -> Option<Estimate> {
        let mut total_ms = 0.0;
        let mut region_bytes = 0.0;
        let cost = model.cost();
        for (region, sample) in &self.regions {
            let read = if follower_reads { model.follower_read(region) } else { model.read(region) };
            let reads = sample.reads as f64;
            let writes = sample.writes as f64;
            total_ms += (reads * read?.as_secs_f64() + writes * model.write(region)?.as_secs_f64()) * 1e3;
            // Requests are mostly the bytes of writes, and replies those of reads.
            let written = sample.input_bytes as f64 * writes / (reads + writes);
            region_bytes += written * (cost.remote_copies + u64::from(!model.is_in(region, false))) as f64;
            if !model.is_in(region, follower_reads) {
                region_bytes += (sample.input_bytes + sample.output_bytes) as f64 - written;
            }
        }
        let region_gb = region_bytes / GB * MONTH_MS / self.span_ms as f64;
        let stored = cost.per_gb_stored.map(|price| price.0.units() * self.memory_bytes / GB);
        let cost = model
            .map
            .prices
            .as_ref()
            .zip(stored)
            .map(|(prices, stored)| stored + prices.region_gb.units() * region_gb);
        let can_project = self.span_ms >= PROJECTED_SPAN_MS_MIN;
        Some(Estimate {
            mean_ms: total_ms / self.commands() as f64,
            region_gb: can_project.then_some(region_gb),
            cost: if can_project { cost } else { None },
        })
    }
}

impl Estimate {
    /// Whether this is clearly faster than `now`, or clearly cheaper and not slower.
    fn beats(self, now: Estimate) -> bool {
        let saves = |before: f64, after: f64, least: f64| before - after >= least.max(before * SAVING_MIN);
        let is_cheaper =
            now.cost.zip(self.cost).is_some_and(|(before, after)| saves(before, after, SAVED_PER_MONTH_MIN));
        saves(now.mean_ms, self.mean_ms, SAVED_MS_MIN) || is_cheaper && self.mean_ms <= now.mean_ms + 1.0
    }

    fn compared_with(self, now: Estimate, evidence: &Evidence<'_>) -> String {
        let mut text = format!("the mean latency would go from {:.0} to {:.0} ms", now.mean_ms, self.mean_ms);
        if let Some((before, after)) =
            now.region_gb.zip(self.region_gb).filter(|(before, after)| (before - after).abs() >= 0.1)
        {
            text += &format!(", and the traffic between regions from {before:.1} to {after:.1} GB per month");
        }
        if let (Some(before), Some(after), Some(prices)) = (now.cost, self.cost, &evidence.poll.map.prices)
            && (before - after).abs() >= 0.01
        {
            text += &format!(
                "; traffic and replicas would cost {after:.2} instead of {before:.2} {} per month",
                prices.currency
            );
        }
        text
    }
}

pub(crate) async fn advise(
    cluster: &ClusterClient,
    evidence: &Evidence<'_>,
    hour: &Inspection,
) -> Vec<Finding> {
    let totals = hour.totals();
    let span_ms = totals.iter().map(|(_, sample)| sample.span_ms).max().unwrap_or(0).max(1);
    let mut mixes: BTreeMap<u32, ClientMix> = BTreeMap::new();
    for (source, sample) in &totals {
        for one in &sample.databases {
            let new = || ClientMix { regions: BTreeMap::new(), memory_bytes: 0.0, span_ms };
            let mix = mixes.entry(one.database).or_insert_with(new);
            mix.memory_bytes += one.memory_byte_ms as f64 / span_ms as f64;
            if one.reads + one.writes > 0 && !source.region.is_empty() {
                mix.regions.entry(Region(source.region.as_str().into())).or_default().add(one);
            }
        }
    }
    let mut mixes: Vec<_> = mixes.into_iter().filter(|(_, mix)| mix.commands() >= COMMANDS_MIN).collect();
    mixes.sort_by_key(|(_, mix)| std::cmp::Reverse(mix.commands()));
    let mut findings = Vec::new();
    for (id, mix) in mixes.iter().take(DATABASES_MAX) {
        if let Some(database) = evidence
            .poll
            .map
            .databases
            .get(&DatabaseId(*id))
            .filter(|one| !one.dropped && one.moving.is_none())
        {
            findings.extend(advise_one(cluster, evidence, database, mix).await);
        }
    }
    findings
}

/// The best alternative that is as fault tolerant as the current placement.
async fn advise_one(
    cluster: &ClusterClient,
    evidence: &Evidence<'_>,
    database: &Database,
    mix: &ClientMix,
) -> Option<Finding> {
    let name = &database.name;
    let shards = current_layout(&evidence.poll.map, database);
    let current = PlacementModel { map: &evidence.poll.map, distances: &evidence.distances, shards: &shards };
    let follower_reads = database.reads != ReadLevel::Linearizable;
    let now = mix.estimate(&current, follower_reads)?;
    let survived = |model: &PlacementModel<'_>| {
        let losses = [None].into_iter().chain(evidence.poll.map.regions().into_iter().map(Some));
        losses.filter(|lost| model.failure(*lost, &[]).available).count()
    };
    let survive = if survived(&current) > evidence.poll.map.regions().len() {
        Survive::Region
    } else {
        database.placement.survive
    };
    let mut better = Vec::new();
    for region in mix.regions.keys().filter(|region| !current.is_in(region, false)) {
        let home = Placement { home: Some(region.clone()), survive, ..database.placement.clone() };
        let flags = format!("--home {region} --survive {survive}");
        let mut candidates = vec![("home_region", "its home", home, follower_reads, flags)];
        if !current.is_in(region, true) {
            let mut placement = database.placement.clone();
            placement.read_regions.insert(region.clone());
            let regions: Vec<&str> = placement.read_regions.iter().map(|region| &*region.0).collect();
            let flags = format!(
                "--read-regions {}{}",
                regions.join(","),
                if follower_reads { "" } else { " --reads session" }
            );
            candidates.push(("read_replica", "a read replica", placement, true, flags));
        }
        for (check, change, placement, follower_reads, flags) in candidates {
            // The planner refuses a placement that the nodes do not allow.
            let Ok(shards) = cluster.predict(name, &placement, database.spread).await else { continue };
            let model = PlacementModel { shards: &shards, ..current };
            let estimate = mix.estimate(&model, follower_reads).filter(|estimate| estimate.beats(now));
            if let Some(estimate) = estimate
                && survived(&model) >= survived(&current)
            {
                let sample = &mix.regions[region];
                let percent = (sample.reads + sample.writes) * 100 / mix.commands();
                let gain = estimate.compared_with(now, evidence);
                let text = format!(
                    "{percent} % of its commands came from {region} in the last hour; with {change} there, {gain}"
                );
                let remedy =
                    format!("`meridian db alter {name} {flags}`; add --dry-run to see the effects first");
                better.push((estimate.mean_ms, Finding::of_database(check, Advice, name, text, remedy)));
            }
        }
    }
    better.into_iter().min_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, finding)| finding)
}
