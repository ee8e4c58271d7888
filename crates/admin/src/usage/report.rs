//! The usage report of a month, with its cost and its projection.
//!
//! The doc comments of the types and their fields become descriptions in the OpenAPI document.

use std::collections::BTreeMap;

use meridian_proto::{admin::ListUsageResponse, meta::DatabaseHistory};
use meridian_rt::clock::rfc3339;
use meridian_topology::{ClusterMap, Consumption, DatabaseId, HOUR_MS, Month, Prices};
use schemars::JsonSchema;
use serde::Serialize;

use super::{Amount, UsageInterval};

/// The usage of one month (UTC).
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Usage")]
pub struct UsageReport {
    /// The month, such as 2026-12.
    pub month: String,
    /// The currency of the costs; null without a price list.
    pub currency: Option<String>,
    /// The sum of all databases, also those that are not listed.
    pub total: UsageAmounts,
    /// The total expected at the end of the month; null unless the month is the current one.
    pub projected: Option<UsageAmounts>,
    /// The sums of the listed databases per project.
    pub projects: Vec<ProjectUsage>,
    /// The databases by project and name. A name appears again if it was dropped and created anew.
    pub databases: Vec<DatabaseUsage>,
    /// Further databases follow the greatest name that is listed.
    pub has_more: bool,
    /// The days or hours of the databases that are not listed, in two sums: those that exist, and the dropped. Empty for the interval `month`.
    pub other_periods: Vec<PeriodUsage>,
}

/// The usage of the databases that have one project label.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ProjectUsage {
    /// Empty for the databases without a label.
    pub project: String,
    /// The usage so far.
    pub total: UsageAmounts,
    /// The usage expected at the end of the month.
    pub projected: Option<UsageAmounts>,
}

/// The usage of one database.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DatabaseUsage {
    /// The name of the database.
    pub name: String,
    /// Its project label; empty if it has none.
    pub project: String,
    /// The database no longer exists.
    pub dropped: bool,
    /// Its monthly budget.
    pub budget: Option<Amount>,
    /// The usage so far.
    pub total: UsageAmounts,
    /// The usage expected at the end of the month.
    pub projected: Option<UsageAmounts>,
    /// The days or hours with any usage. Empty for the interval `month`.
    pub periods: Vec<PeriodUsage>,
}

/// The usage of a day or an hour.
#[derive(Debug, Serialize, JsonSchema)]
pub struct PeriodUsage {
    /// Its start in RFC 3339.
    pub start: String,
    /// The usage.
    #[serde(flatten)]
    pub amounts: UsageAmounts,
}

/// The quantities that are metered.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub struct UsageAmounts {
    /// The number of commands.
    pub commands: u64,
    /// Bytes from clients.
    pub input_bytes: u64,
    /// Bytes to clients.
    pub output_bytes: u64,
    /// Bytes of commands, replies, log entries, snapshots and moves between regions, after compression.
    pub region_bytes: u64,
    /// The memory of all replicas.
    pub memory_gb_hours: f64,
    /// The size of all replicas on disk.
    pub storage_gb_hours: f64,
    /// The cost by the month's price list; null without one.
    pub cost: Option<Amount>,
}

impl UsageAmounts {
    fn new(used: Consumption, prices: Option<&Prices>) -> UsageAmounts {
        UsageAmounts {
            commands: used.commands,
            input_bytes: used.input_bytes,
            output_bytes: used.output_bytes,
            region_bytes: used.region_bytes,
            memory_gb_hours: used.memory_gb_hours(),
            storage_gb_hours: used.storage_gb_hours(),
            cost: prices.map(|prices| Amount(prices.cost(&used))),
        }
    }
}

impl UsageReport {
    pub(super) fn new(listed: &ListUsageResponse, map: &ClusterMap, interval: UsageInterval) -> UsageReport {
        let month = Month(listed.month);
        let prices = map.prices_of(month);
        let amounts = |used| UsageAmounts::new(used, prices);
        let projection = |used| (month == Month::at(listed.now_ms)).then(|| amounts(used));
        let periods = |history: &DatabaseHistory| -> Vec<PeriodUsage> {
            let periods: Vec<_> =
                if interval != UsageInterval::Month { history.periods.iter().collect() } else { Vec::new() };
            let periods = periods.into_iter().map(|period| {
                let start = rfc3339(u64::from(period.hour) * HOUR_MS * 1000).replace(".000000", "");
                PeriodUsage { start, amounts: amounts(period.into()) }
            });
            periods.collect()
        };
        let others = listed.others.iter().map(|history| {
            let total = history.periods.iter().map(Consumption::from).sum();
            (total, projected(history, total, listed.now_ms))
        });
        let mut projects: BTreeMap<&str, (Consumption, Consumption)> = BTreeMap::new();
        let mut databases = Vec::new();
        for history in &listed.databases {
            let total = history.periods.iter().map(Consumption::from).sum();
            let expected = projected(history, total, listed.now_ms);
            let sums = projects.entry(&history.project).or_default();
            sums.0 += total;
            sums.1 += expected;
            let budget = map.databases.get(&DatabaseId(history.database)).map(|known| known.limits.budget);
            databases.push(DatabaseUsage {
                name: history.name.clone(),
                project: history.project.clone(),
                dropped: history.dropped_ms.is_some(),
                budget: budget.filter(|budget| budget.0 > 0).map(Amount),
                total: amounts(total),
                projected: projection(expected),
                periods: periods(history),
            });
        }
        databases.sort_by(|one, other| (&one.project, &one.name).cmp(&(&other.project, &other.name)));
        let of_project = |(project, (total, expected)): (&&str, &(Consumption, Consumption))| ProjectUsage {
            project: (*project).to_owned(),
            total: amounts(*total),
            projected: projection(*expected),
        };
        let sums: Vec<(Consumption, Consumption)> = projects.values().copied().chain(others).collect();
        UsageReport {
            month: month.to_string(),
            currency: prices.map(|prices| prices.currency.clone()),
            total: amounts(sums.iter().map(|sums| sums.0).sum()),
            projected: projection(sums.iter().map(|sums| sums.1).sum()),
            projects: projects.iter().map(of_project).collect(),
            databases,
            has_more: listed.has_more,
            other_periods: listed.others.iter().flat_map(periods).collect(),
        }
    }
}

/// The consumption at the end of the month, if the traffic keeps its average rate and the data its current size.
fn projected(history: &DatabaseHistory, total: Consumption, now_ms: u64) -> Consumption {
    let month = Month::at(now_ms);
    let left_ms =
        if history.dropped_ms.is_some() { 0 } else { month.next().start_ms().saturating_sub(now_ms) };
    // The start of a database is recorded up to some seconds late.
    let elapsed_ms = now_ms.saturating_sub(history.since_ms.max(month.start_ms())).max(60_000);
    let more = |count: u64| (count as f64 * left_ms as f64 / elapsed_ms as f64) as u64;
    let rest = Consumption {
        commands: more(total.commands),
        input_bytes: more(total.input_bytes),
        output_bytes: more(total.output_bytes),
        region_bytes: more(total.region_bytes),
        ..Consumption::of_sizes(history.memory_bytes, history.storage_bytes, left_ms)
    };
    [total, rest].into_iter().sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_projection_continues_the_rate_and_the_size() {
        let month: Month = "2026-11".parse().unwrap();
        let now_ms = month.start_ms() + 240 * HOUR_MS;
        let history = DatabaseHistory { memory_bytes: 1 << 30, ..DatabaseHistory::default() };
        let total = Consumption { commands: 1000, ..Consumption::default() };
        let expected = projected(&history, total, now_ms);
        assert_eq!((expected.commands, expected.memory_gb_hours()), (3000, 480.0));
        let young = DatabaseHistory { since_ms: now_ms - 24 * HOUR_MS, ..history.clone() };
        assert_eq!(projected(&young, total, now_ms).commands, 21_000);
        assert_eq!(projected(&DatabaseHistory { dropped_ms: Some(1), ..history }, total, now_ms), total);
    }
}
