//! The operations of the management API that only report: status, findings, activity, backups, usage and placement.
//!
//! The doc comments of the response types become descriptions in the OpenAPI document.

use std::{fmt::Display, num::NonZeroUsize, str::FromStr};

use meridian_admin::{
    AdminError, ClusterClient,
    activity::Activity,
    explain::Explanation,
    regions::RoundTrips,
    schedule::SchedulePatch,
    spec::{DatabaseSpec, NewDatabase},
    status::{ClusterStatus, DatabaseBackups},
    usage::{PriceList, UsageQuery},
};
use meridian_doctor::FindingReport;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

use super::{
    operations::{ManageFailure, ManageOutput, ManageRequest},
    routes::ManageOperation,
};
use crate::request::parameters;

/// The status of the cluster, as in `meridian status --json`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Cluster")]
pub(super) struct ClusterReport {
    #[serde(flatten)]
    status: ClusterStatus,
    /// The round trips that the nodes have measured to each other.
    round_trips: Vec<RoundTrip>,
}

#[derive(Serialize, JsonSchema)]
struct RoundTrip {
    from: u64,
    to: u64,
    ms: f64,
}

impl ManageRequest {
    /// The database in the path, if the route has one.
    fn database(&self) -> Option<&str> {
        self.matched.parameters.first().map(String::as_str)
    }

    /// Whether the request only asks for the consequences of a change, on a route that offers that.
    pub(super) fn is_dry_run(&self) -> bool {
        match self.matched.route.operation {
            ManageOperation::DrainNode | ManageOperation::RemoveNode => {
                matches!(self.option("dry_run"), Ok(Some(true)))
            }
            ManageOperation::SetSchedule => meridian_admin::json_body::parse::<SchedulePatch>(&self.body)
                .is_ok_and(|patch| patch.dry_run == Some(true)),
            _ => false,
        }
    }

    /// Refuses a change with a query parameter that it would ignore, if the caller may rely on that: a misspelt or
    /// empty option, or a dry run on a route that has none.
    pub(super) fn check_options(&self) -> Result<(), AdminError> {
        let route = self.matched.route;
        if route.method == "GET" {
            return Ok(());
        }
        for (name, value) in parameters(&self.query).filter(|(name, _)| name != b"_token") {
            let name = String::from_utf8_lossy(&name);
            // Released routes without parameters ignore unknown ones. A dry run in any spelling must not become a real one.
            let asks_for_dry_run = name.to_ascii_lowercase().starts_with("dry");
            let problem = match route.query.iter().any(|(known, _)| *known == name) {
                true if value.is_none() => "needs a value",
                false if !route.query.is_empty() || asks_for_dry_run => "is no parameter of this route",
                _ => continue,
            };
            return Err(AdminError::Invalid(format!("invalid request: `{name}` {problem}")));
        }
        Ok(())
    }

    /// The most entries in each list of databases.
    pub(super) fn databases_max(&self) -> Result<usize, AdminError> {
        Ok(self.option::<NonZeroUsize>("limit")?.map_or(usize::MAX, NonZeroUsize::get))
    }

    /// Parses a query parameter.
    pub(super) fn option<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>, AdminError> {
        let value =
            parameters(&self.query).find(|(given, _)| given == name.as_bytes()).and_then(|(_, value)| value);
        let parsed = value.map(|value| String::from_utf8_lossy(&value).parse()).transpose();
        parsed.map_err(|error| AdminError::Invalid(format!("invalid request: `{name}`: {error}")))
    }
}

pub(super) async fn cluster(request: &ManageRequest) -> Result<ClusterReport, AdminError> {
    let admin = request.process.admin();
    let limit = request.databases_max()?;
    let poll = admin.poll().await?;
    let times = RoundTrips::of(&poll.statuses).0.into_iter();
    let round_trips = times.map(|((from, to), time)| RoundTrip {
        from: from.0,
        to: to.0,
        ms: time.as_micros() as f64 / 1e3,
    });
    let mut status = admin.complete_status(&poll).await;
    if let Some(name) = request.option::<String>("database")? {
        status.shards.retain(|shard| shard.databases.contains(&name));
    }
    if limit < usize::MAX {
        status.limit_databases(limit);
    }
    Ok(ClusterReport { status, round_trips: round_trips.collect() })
}

pub(super) async fn all_backups(
    request: &ManageRequest,
) -> Result<meridian_admin::status::BackupStatus, AdminError> {
    let mut backups = request.process.admin().poll().await?.status().backups;
    if let Some(name) = request.option::<String>("database")? {
        backups.databases.retain(|database| database.name == name);
    }
    backups.limit_databases(request.databases_max()?);
    Ok(backups)
}

pub(super) async fn findings(request: &ManageRequest) -> Result<FindingReport, AdminError> {
    if let Some(name) = request.database().filter(|name| request.process.map().database_named(name).is_none())
    {
        return Err(AdminError::no_database(name));
    }
    let diagnosis = request.process.diagnosis().await?;
    let mut report = match request.database() {
        Some(name) if request.principal.role.is_none() => {
            diagnosis.tenant_report(name, request.principal.sees_keys)
        }
        database => diagnosis.report(database, request.principal.sees_keys),
    };
    let limit = request.databases_max()?;
    if limit < usize::MAX {
        report.limit_databases(limit);
    }
    Ok(report)
}

pub(super) async fn activity(request: &ManageRequest) -> Result<Activity, AdminError> {
    let range = request.option("range")?.unwrap_or_default();
    request.process.admin().activity(request.database(), range, request.principal.sees_keys).await
}

pub(super) async fn backups(request: &ManageRequest, name: &str) -> Result<DatabaseBackups, AdminError> {
    let poll = request.process.admin().poll().await?;
    poll.map.database_named(name).ok_or_else(|| AdminError::no_database(name))?;
    let found = poll.status().backups.databases.into_iter().find(|database| database.name == name);
    let found = found.ok_or_else(|| AdminError::NotFound("no backups are scheduled".to_owned()))?;
    // An error may name the destination.
    Ok(DatabaseBackups { error: if request.principal.role.is_some() { found.error } else { None }, ..found })
}

pub(super) async fn prices(admin: &ClusterClient) -> Result<PriceList, AdminError> {
    let prices = admin.map().await?.prices.as_ref().map(PriceList::from);
    prices.ok_or_else(|| AdminError::NotFound("there is no price list".to_owned()))
}

pub(super) async fn usage(request: &ManageRequest) -> Result<ManageOutput, ManageFailure> {
    let is_csv = match request.option::<String>("format")?.as_deref() {
        None | Some("json") => false,
        Some("csv") => true,
        Some(_) => {
            return Err(AdminError::Invalid("invalid request: `format`: write json or csv".to_owned()).into());
        }
    };
    let query = UsageQuery {
        month: request.option("month")?,
        interval: request.option("interval")?.unwrap_or_default(),
        name: request.database().map(str::to_owned),
        id: if request.principal.role.is_none() { request.principal.database_id } else { None },
        // The sums of the others would show a tenant an earlier owner of its name.
        page: if request.database().is_some() {
            Default::default()
        } else {
            super::databases::page(request)?
        },
    };
    let report = request.process.admin().usage(&query).await?;
    Ok(if is_csv { ManageOutput::Csv(report.to_csv()) } else { ManageOutput::Json(json!(report)) })
}

/// Explains the placement of a database, and with the parameter `spread` forecasts a split.
pub(super) async fn explain(request: &ManageRequest, name: &str) -> Result<Explanation, AdminError> {
    let admin = request.process.admin();
    let mut explanation = admin.explain(name, None).await?;
    if let Some(spread) = request.option("spread")? {
        explanation.splits = Some(admin.forecast_splits(name, spread, request.principal.sees_keys).await?);
    }
    Ok(explanation)
}

/// Explains the creation of a database, or the change of the database that has the name already.
pub(super) async fn explain_change(admin: &ClusterClient, body: &[u8]) -> Result<Explanation, AdminError> {
    let NewDatabase { name, patch } = NewDatabase::parse(body)?;
    let map = admin.map().await?;
    let spec = match map.database_named(&name) {
        Some((_, database)) => DatabaseSpec::of(database).apply(&patch)?,
        None => DatabaseSpec::for_new(&map, &patch)?,
    };
    admin.explain(&name, Some(&spec)).await
}
