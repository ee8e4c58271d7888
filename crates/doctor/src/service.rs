//! The checks of the service that a database's clients get: latency and errors.

use std::{collections::BTreeMap, time::Duration};

use meridian_proto::activity::DatabaseSample;
use meridian_topology::{Database, NodeId};

use super::{Evidence, Finding, Severity::Warning};

/// Latency is high if the 99th percentile exceeds this, plus some round trips of the database's longest link: a write
/// travels to the leader and then to a quorum, and the buckets of the histogram are coarse.
const LATENCY_MAX: Duration = Duration::from_millis(250);
const ROUND_TRIPS: u32 = 5;
/// A problem must show in this many of the last steps with commands, so that neither a failover nor one bulk load counts.
const BAD_STEPS_MIN: usize = 3;
const STEPS_JUDGED: usize = 4;
/// Of the commands, this many per cent may fail because of the cluster, and this many for any other reason.
const UNAVAILABLE_PERCENT_MAX: u64 = 1;
const FAILED_PERCENT_MAX: u64 = 10;
/// Fewer errors of the application in a minute are not reported.
const FAILED_MIN: u64 = 100;

pub(crate) fn check(evidence: &Evidence<'_>, database: &Database, minute: &DatabaseSample) -> Vec<Finding> {
    if minute.commands == 0 && minute.errors == 0 {
        return Vec::new();
    }
    let mut steps: BTreeMap<u64, DatabaseSample> = BTreeMap::new();
    for (start_ms, step) in evidence.recent.sources.values().flat_map(|(_, steps)| steps) {
        let own = step
            .databases
            .binary_search_by_key(&minute.database, |one| one.database)
            .ok()
            .map(|at| &step.databases[at]);
        if let Some(own) = own.filter(|own| own.commands > 0 || own.errors > 0) {
            steps.entry(*start_ms).or_default().add(own);
        }
    }
    let steps: Vec<DatabaseSample> = steps.into_values().rev().take(STEPS_JUDGED).collect();
    latency(evidence, database, &steps).into_iter().chain(errors(database, minute, &steps)).collect()
}

/// The sum of the bad steps, if there are enough of them. `steps` begin with the newest, which may have just begun.
fn lasting(steps: &[DatabaseSample], is_bad: impl Fn(&DatabaseSample) -> bool) -> Option<DatabaseSample> {
    let bad: Vec<&DatabaseSample> = steps.iter().filter(|step| is_bad(step)).collect();
    let mut sum = DatabaseSample::default();
    for step in bad.iter() {
        sum.add(step);
    }
    // Otherwise the end of a cause would uncover its past effects as a new finding.
    let has_ended = |newest: &DatabaseSample| {
        !is_bad(newest) && bad.iter().any(|step| newest.commands >= step.commands / 2)
    };
    (bad.len() >= BAD_STEPS_MIN && !steps.first().is_some_and(has_ended)).then_some(sum)
}

fn latency(evidence: &Evidence<'_>, database: &Database, steps: &[DatabaseSample]) -> Option<Finding> {
    let shards = database.slots.shards();
    let holds = |node: &NodeId| {
        shards
            .iter()
            .filter_map(|shard| evidence.poll.map.shards.get(shard))
            .any(|info| info.replicas.contains_key(node))
    };
    let links = evidence.distances.0.iter().filter(|((from, to), _)| holds(from) || holds(to));
    let limit = LATENCY_MAX + links.map(|(_, time)| *time).max().unwrap_or_default() * ROUND_TRIPS;
    let slow = lasting(steps, |step| step.latency_ms(0.99) > Some(limit.as_secs_f64() * 1e3))?;
    let text = format!(
        "half of its commands have waited {:.0} ms or more, and one in a hundred {:.0} ms",
        slow.latency_ms(0.5)?,
        slow.latency_ms(0.99)?
    );
    let remedy = "`meridian top` shows where writes spend their time, and `meridian slowlog` the slow commands; a long pipeline waits for all its commands";
    Some(Finding::of_database("high_latency", Warning, &database.name, text, remedy))
}

/// The errors that are neither routine nor the subject of another check.
fn failed(sample: &DatabaseSample) -> u64 {
    let explained =
        sample.routine_errors.saturating_add(sample.out_of_memory).saturating_add(sample.throttled);
    sample
        .refusals
        .iter()
        .fold(sample.errors.saturating_sub(explained), |left, one| left.saturating_sub(one.count))
}

fn errors(database: &Database, minute: &DatabaseSample, steps: &[DatabaseSample]) -> Option<Finding> {
    let exceeds = |count: u64, step: &DatabaseSample, percent| {
        count.saturating_mul(100) > step.commands.saturating_mul(percent)
    };
    let bad = lasting(steps, |step| {
        exceeds(step.unavailable, step, UNAVAILABLE_PERCENT_MAX)
            || failed(minute) >= FAILED_MIN && exceeds(failed(step), step, FAILED_PERCENT_MAX)
    })?;
    let codes = bad.by_error.iter().filter(|one| !one.name.is_empty()).take(3);
    let codes: Vec<&str> = codes.map(|one| one.name.as_str()).collect();
    let percent = failed(&bad).saturating_mul(100) / bad.commands.max(failed(&bad)).max(1);
    let codes = if codes.is_empty() { "other codes".to_owned() } else { codes.join(", ") };
    let text = format!("{percent} % of its commands fail, most with {codes}");
    let remedy = "`INFO errorstats` and `INFO commandstats` show the errors and their commands; CLUSTERDOWN, TIMEOUT and MISCONF come from the cluster";
    let mut finding = Finding::of_database("error_rate", Warning, &database.name, text, remedy);
    finding.comes_from_cluster =
        !exceeds(failed(&bad).saturating_sub(bad.unavailable), &bad, FAILED_PERCENT_MAX);
    Some(finding)
}
