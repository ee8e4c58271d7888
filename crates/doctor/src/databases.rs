//! The checks of each database: memory, quotas, connections, slow commands, stopped scripts, hot and big keys, and its budget.

use std::collections::BTreeSet;

use meridian_command::{Refusal, Stop};
use meridian_proto::activity::DatabaseSample;
use meridian_topology::units::counted;
use meridian_topology::{Database, Limits};

use super::{
    Evidence, Finding, STEP_MS, STEPS,
    Severity::{Advice, Critical, Warning},
    size,
};
use meridian_admin::{
    AdminError,
    activity::SlowCommandSummary,
    usage::{DatabaseUsage, UsageReport},
};

/// Connections churn from this many new ones in a minute, if each sends few commands and few stay open.
const CHURN_CONNECTIONS_MIN: u64 = 300;
const CHURN_COMMANDS_MAX: u64 = 10;
/// Long commands are reported from this total duration in a minute.
const LONG_COMMANDS_MICROS_MIN: u64 = 300_000;
const HOT_CALLS_PER_SECOND: f64 = 1000.0;
const HOT_SHARE: f64 = 0.25;
const BIG_BYTES: u64 = 8 << 20;
const BIG_ELEMENTS: u64 = 100_000;

/// `usage` is `None` if no database has a budget.
pub(crate) fn check(evidence: &Evidence<'_>, usage: Option<Result<UsageReport, AdminError>>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let slow_log = evidence.recent.slow_log(false);
    for (database, sample) in evidence.databases() {
        let now = Latest::of(evidence, sample.database);
        findings.extend(memory(evidence, database, sample, &now));
        findings.extend(clients(database, sample, now.clients));
        findings.extend(stopped_scripts(database, sample));
        findings.extend(refusals(database, sample));
        findings.extend(super::service::check(evidence, database, sample));
        let since_ms = evidence.recent.now_ms.saturating_sub(STEP_MS * u64::from(STEPS));
        let recent =
            slow_log.iter().filter(|entry| entry.database == database.name && entry.time_ms >= since_ms);
        findings.extend(long_commands(
            database,
            sample,
            recent.max_by_key(|entry| (entry.execution_us, entry.duration_us)),
        ));
    }
    findings.extend(keys(evidence));
    match usage {
        Some(Ok(report)) => {
            findings.extend(report.databases.iter().filter_map(|used| budget(evidence, used)))
        }
        Some(Err(error)) => {
            let text = format!("the budgets were not checked: {error}");
            findings.push(Finding::new("unchecked", Warning, "budgets", text, "run the check again"));
        }
        None => {}
    }
    findings
}

/// The gauges of a database in the last step of each source that is still running.
#[derive(Default)]
struct Latest {
    memory_bytes: u64,
    fullest_shard_bytes: u64,
    clients: u64,
}

impl Latest {
    fn of(evidence: &Evidence<'_>, database: u32) -> Latest {
        let last = evidence.recent.sources.values().filter_map(|(_, steps)| steps.last_key_value());
        let mut latest = Latest::default();
        for (_, step) in last.filter(|(start_ms, _)| **start_ms + 2 * STEP_MS > evidence.recent.now_ms) {
            if let Ok(at) = step.databases.binary_search_by_key(&database, |one| one.database) {
                latest.memory_bytes += step.databases[at].memory_byte_ms / step.span_ms.max(1);
                latest.fullest_shard_bytes =
                    latest.fullest_shard_bytes.max(step.databases[at].fullest_shard_bytes);
                latest.clients += step.databases[at].client_ms / step.span_ms.max(1);
            }
        }
        latest
    }
}

fn memory(
    evidence: &Evidence<'_>,
    database: &Database,
    sample: &DatabaseSample,
    now: &Latest,
) -> Option<Finding> {
    let Latest { memory_bytes: used, fullest_shard_bytes: fullest, .. } = *now;
    let Database { name, limits, .. } = database;
    let bytes = database.memory_limit();
    let flag = if limits.total_memory_bytes > 0 { "--total-memory" } else { "--memory" };
    let raise = format!("raise the limit with `meridian db alter {name} {flag} SIZE`, or delete data");
    let (limit, remedy) = match database.slots.shards().len() {
        _ if bytes == 0 => {
            ("the node's maxmemory".to_owned(), "raise maxmemory, add nodes, or delete data".to_owned())
        }
        1 => (format!("its limit of {}", size(bytes)), raise),
        count => (
            format!(
                "its limit of {} ({} on each of its {count} shards)",
                size(bytes),
                size(database.shard_memory_limit())
            ),
            raise,
        ),
    };
    let is_cache = match bytes {
        0 => evidence.recent.answers.values().any(|answer| answer.evicts_any_key),
        _ => limits.eviction.starts_with("allkeys-"),
    };
    let may_refuse = bytes > 0 && !is_cache && sample.evictions == 0;
    let (check, severity, text) = match (sample.quota_refusals, sample.evictions) {
        (0, _) if may_refuse && used >= bytes / 10 * 9 => {
            ("memory_pressure", Warning, format!("it takes {} of {limit}", size(used)))
        }
        // Large keys and hash tags fill the shards unevenly.
        (0, _) if may_refuse && fullest >= database.shard_memory_limit() / 10 * 9 => {
            let text = format!("it takes {} of {limit}, but {} on one shard", size(used), size(fullest));
            ("memory_pressure", Warning, text)
        }
        (0, keys) if keys == 0 || is_cache => return None,
        (0, keys) => (
            "evictions",
            Advice,
            format!(
                "eviction removed {} before expiry in the last minute to stay within {limit}",
                counted(keys, "key")
            ),
        ),
        (writes, _) => (
            "memory_pressure",
            Critical,
            format!("{} got OOM in the last minute because of {limit}", counted(writes, "write")),
        ),
    };
    Some(Finding::of_database(check, severity, name, text, remedy))
}

fn clients(Database { name, limits, .. }: &Database, sample: &DatabaseSample, open: u64) -> Vec<Finding> {
    let DatabaseSample { throttled, connections, commands, .. } = *sample;
    let mut findings = Vec::new();
    if throttled > 0 {
        let text = format!(
            "its quotas ({}) rejected {} in the last minute",
            quotas(limits),
            if throttled == 1 {
                "a command or connection".to_owned()
            } else {
                format!("{throttled} commands or connections")
            }
        );
        let remedy = format!(
            "raise the quota or the budget with `meridian db alter {name}`, or make the clients back off"
        );
        findings.push(Finding::of_database("throttled", Critical, name, text, remedy));
    }
    if connections >= CHURN_CONNECTIONS_MIN.max(3 * open) && commands < connections * CHURN_COMMANDS_MAX {
        let text =
            format!("clients opened {connections} connections in the last minute, for {commands} commands");
        let remedy = "reuse connections: create the client once, and use a pool or HTTP keep-alive";
        findings.push(Finding::of_database("connection_churn", Warning, name, text, remedy));
    }
    findings
}

fn quotas(limits: &Limits) -> String {
    let quotas = [
        (limits.commands_per_second, "command", " per second"),
        (limits.commands_per_day, "command", " per day"),
        (limits.connections, "connection", ""),
        (limits.budget_throttle, "command", " per second beyond the budget"),
    ];
    let set = quotas.iter().filter(|(limit, ..)| *limit > 0);
    let set: Vec<String> = set.map(|(limit, unit, rest)| counted(limit, unit) + rest).collect();
    if set.is_empty() { "since removed".to_owned() } else { set.join(", ") }
}

/// Names every limit that has refused commands, and the remedy for the most frequent.
fn refusals(Database { name, .. }: &Database, sample: &DatabaseSample) -> Option<Finding> {
    let known = sample.refusals.iter().filter_map(|one| Some((Refusal::named(&one.name)?, one.count)));
    let remedy = known.clone().next()?.0.remedy(name);
    let limits: Vec<String> = known
        .map(|(limit, count)| format!("the limit on {} refused {}", limit.name, counted(count, "request")))
        .collect();
    let text = format!("{} in the last minute", limits.join(", and "));
    Some(Finding::of_database("limit_reached", Critical, name, text, remedy))
}

/// Names the script that was stopped most often.
fn stopped_scripts(Database { name, .. }: &Database, sample: &DatabaseSample) -> Option<Finding> {
    let (stop, count) = sample.stops.iter().find_map(|one| Some((Stop::decode(&one.name)?, one.count)))?;
    let times = |count: u64| if count == 1 { "once".to_owned() } else { format!("{count} times") };
    let mut text = format!(
        "{} was stopped at its limit of {} {} in the last minute, and had no effect",
        stop.subject(),
        stop.limit.subject(),
        times(count)
    );
    let others = sample.stops.iter().map(|one| one.count).sum::<u64>() - count;
    if others > 0 {
        text += &format!("; other scripts or transactions were stopped {}", times(others));
    }
    let remedy = format!("{}, or do less in one call", stop.limit.remedy(name));
    Some(Finding::of_database("script_stopped", Critical, name, text, remedy))
}

fn long_commands(
    database: &Database,
    sample: &DatabaseSample,
    slowest: Option<&SlowCommandSummary>,
) -> Option<Finding> {
    let long = sample.long_commands.filter(|long| long.micros >= LONG_COMMANDS_MICROS_MIN)?;
    let mut text = format!(
        "{} executions occupied a shard for {} ms in all in the last minute",
        long.count,
        long.micros / 1000
    );
    if let Some(entry) = slowest {
        text += &format!(
            "; the slowest was {} with {} ms",
            entry.command.concat().to_uppercase(),
            entry.execution_us.unwrap_or(entry.duration_us) / 1000
        );
    }
    let remedy = format!(
        "`meridian slowlog --db {}` lists them: use SCAN and ranges instead of whole collections, and shorten scripts",
        database.name
    );
    Some(Finding::of_database("slow_commands", Warning, &database.name, text, remedy))
}

/// The hottest and the largest key of each database, if they stand out.
fn keys(evidence: &Evidence<'_>) -> Vec<Finding> {
    let hot = evidence.recent.hot_keys(true).into_iter();
    let hot = hot.filter(|hot| hot.calls_per_second >= HOT_CALLS_PER_SECOND && hot.share >= HOT_SHARE).map(|hot| {
        let text = format!("one key gets {:.0} calls per second, {:.0} % of all", hot.calls_per_second, hot.share * 100.0);
        let remedy = "one leader serves a key: cache it in the clients, use follower reads, or split it into several keys";
        Finding::of_database("hot_key", Advice, &hot.database, text, remedy).with_key(hot.key)
    });
    let big = evidence.recent.big_keys(true).into_iter();
    let big = big.filter(|big| big.bytes >= BIG_BYTES || big.elements >= BIG_ELEMENTS).map(|big| {
        let elements = if big.elements > 1 { format!(" with {} elements", big.elements) } else { String::new() };
        let text = format!("a {} takes {}{elements}", big.type_name, size(big.bytes));
        let remedy = "commands on the whole value delay other clients: read it in ranges, or split it into several keys";
        Finding::of_database("big_key", Advice, &big.database, text, remedy).with_key(big.key)
    });
    let mut seen = BTreeSet::new();
    hot.chain(big).filter(|finding| seen.insert((finding.check, finding.subject.clone()))).collect()
}

fn budget(evidence: &Evidence<'_>, used: &DatabaseUsage) -> Option<Finding> {
    let name = &used.name;
    if used.dropped {
        return None;
    }
    let budget = used.budget?.0;
    let Some(currency) = evidence.poll.map.prices.as_ref().map(|prices| &prices.currency) else {
        let text = "it has a budget, which has no effect without a price list";
        return Some(Finding::of_database(
            "budget",
            Advice,
            name,
            text,
            "set prices with `meridian prices set`",
        ));
    };
    let cost = used.total.cost?.0;
    let projected = used.projected?.cost?.0;
    let (check, severity, text) = match (cost >= budget, projected > budget) {
        (true, _) => {
            ("over_budget", Warning, format!("it has cost {:.2} {currency} this month", cost.units()))
        }
        (false, true) => (
            "budget",
            Advice,
            format!("it is projected to cost {:.2} {currency} this month", projected.units()),
        ),
        (false, false) => return None,
    };
    let remedy = format!(
        "`meridian usage --db {name}` shows the cause; raise the budget with `meridian db alter {name} --budget AMOUNT`"
    );
    Some(Finding::of_database(
        check,
        severity,
        name,
        format!("{text}, and its budget is {budget} {currency}"),
        remedy,
    ))
}
