//! The routes of the management API. Both request matching and the OpenAPI document use this table.

use http::{Method, StatusCode};
use meridian_admin::{
    activity::{Activity, Load},
    administrators::{CreatedAdministrator, NewAdministrator},
    audit::AuditRecords,
    credentials::{CreatedToken, NewToken},
    explain::Explanation,
    jobs::{JobDescription, NewBackup, NewRestore},
    mutes::NewMute,
    regions::{EndpointsDescription, NewEndpoints},
    scaling::{ScalingPatch, ScalingReport},
    schedule::SchedulePatch,
    settings::NewSetting,
    spec::{DatabasePatch, NewDatabase},
    status::{BackupStatus, ClusterPatch, DatabaseBackups},
    usage::{PriceList, UsageReport},
};
use meridian_doctor::FindingReport;
use schemars::{Schema, SchemaGenerator};

use super::{
    access::{Principal, RouteAccess},
    cluster::{AdministratorList, DrainWarnings, EventList, MuteList, SettingList},
    databases::{DatabaseList, ReachableDatabase},
    jobs::JobList,
    openapi::OpenApiDocument,
    operations::{CreatedDatabase, Environment, RegionList, TokenList},
    reports::ClusterReport,
    schedule::{BackupList, ChangedSchedule, FlushList},
};

/// The operation of a route. The name of a variant is its `operationId`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ManageOperation {
    List,
    Create,
    Show,
    Alter,
    ShowEndpoints,
    Drop,
    ListTokens,
    CreateToken,
    RevokeToken,
    CreateEnvironment,
    Explain,
    ExplainChange,
    Session,
    Cluster,
    Load,
    Findings,
    DatabaseFindings,
    Activity,
    DatabaseActivity,
    Backups,
    DatabaseBackups,
    BackUp,
    Restore,
    ListJobs,
    ShowJob,
    CancelJob,
    Usage,
    DatabaseUsage,
    ShowPrices,
    SetPrices,
    RemovePrices,
    ListRegions,
    NameCluster,
    ListSettings,
    SetSetting,
    ResetSetting,
    DrainNode,
    RemoveNode,
    RestoreNode,
    SetEndpoints,
    ListAdministrators,
    CreateAdministrator,
    RevokeAdministrator,
    ListMutes,
    Mute,
    Unmute,
    Events,
    Scaling,
    SetScaling,
    Audit,
    SetSchedule,
    RemoveSchedule,
    ListBackups,
    ListFlushes,
    Document,
}

/// Registers the schema of a type, and returns a reference to it.
pub(super) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// A method and a path of the API.
#[derive(Debug)]
pub(super) struct ManageRoute {
    pub(super) method: Method,
    /// Segments in braces are parameters.
    pub(super) path: &'static str,
    pub(super) operation: ManageOperation,
    pub(super) summary: &'static str,
    /// The status of a successful response.
    pub(super) success: StatusCode,
    /// The schema of the request body, if there is one.
    pub(super) request: Option<SchemaFn>,
    /// The schema of the response body, if there is one.
    pub(super) response: Option<SchemaFn>,
    pub(super) access: RouteAccess,
    /// The names and descriptions of its query parameters.
    pub(super) query: &'static [(&'static str, &'static str)],
}

impl ManageRoute {
    /// A `GET` that returns a `T`.
    const fn read<T: schemars::JsonSchema>(
        path: &'static str,
        operation: ManageOperation,
        access: RouteAccess,
        summary: &'static str,
    ) -> ManageRoute {
        let response = Some(SchemaGenerator::subschema_for::<T> as SchemaFn);
        let method = Method::GET;
        let success = StatusCode::OK;
        ManageRoute { method, path, operation, summary, success, request: None, response, access, query: &[] }
    }

    /// A change, without bodies so far.
    const fn change(
        method: Method,
        path: &'static str,
        operation: ManageOperation,
        summary: &'static str,
    ) -> ManageRoute {
        let success = StatusCode::NO_CONTENT;
        let access = RouteAccess::Admin;
        ManageRoute {
            method,
            path,
            operation,
            summary,
            success,
            request: None,
            response: None,
            access,
            query: &[],
        }
    }

    const fn takes<T: schemars::JsonSchema>(mut self) -> ManageRoute {
        self.request = Some(SchemaGenerator::subschema_for::<T>);
        self
    }

    const fn returns<T: schemars::JsonSchema>(mut self, success: StatusCode) -> ManageRoute {
        self.success = success;
        self.response = Some(SchemaGenerator::subschema_for::<T>);
        self
    }

    const fn open_to(mut self, access: RouteAccess) -> ManageRoute {
        self.access = access;
        self
    }

    const fn with_query(mut self, query: &'static [(&'static str, &'static str)]) -> ManageRoute {
        self.query = query;
        self
    }
}

const ACTIVITY_QUERY: &[(&str, &str)] = &[("range", "5m (the default), 1h or 24h")];
const USAGE_QUERY: &[(&str, &str)] = &[
    ("month", "A month such as 2026-12. The default is the current one"),
    ("interval", "month (the default), day or hour"),
    ("format", "json (the default) or csv"),
];

const USAGE_PAGE_QUERY: &[(&str, &str)] = &[
    USAGE_QUERY[0],
    USAGE_QUERY[1],
    USAGE_QUERY[2],
    PAGE_QUERY[0],
    ("limit", "The most databases that are listed, chosen in the order of their names. All by default"),
    ("after", "Only those whose name follows this one: the greatest of the previous page"),
];

const DRY_RUN_QUERY: &[(&str, &str)] = &[("dry_run", "true: only return the warnings")];
const LIMIT: (&str, &str) = ("limit", "The most entries: 100 by default, at most 1000");
const DATABASES_MAX: (&str, &str) = ("limit", "The most entries in each list of databases. All by default");
const PAGE_QUERY: &[(&str, &str)] = &[
    ("search", "Only those whose name or project contains this text"),
    (
        "limit",
        "The most databases, which are then ordered by name. All by default, in the order of their creation",
    ),
    ("after", "Only those whose name follows this one: the last of the previous page"),
];
const DATABASE: (&str, &str) = ("database", "Only those of this database");
const DESTINATION: (&str, &str) = ("destination", "Instead of the schedule's; needs the role admin");
const NODE: (&str, &str) = ("node", "Only those of this node");

pub(super) const ROUTES: &[ManageRoute] = {
    use ManageOperation as Op;
    use ManageRoute as Route;
    use RouteAccess::{AdminRead, Anyone, Tenant, View};
    &[
        Route::read::<DatabaseList>("/v1/databases", Op::List, View, "List the databases")
            .with_query(PAGE_QUERY),
        Route::change(
            Method::POST,
            "/v1/databases",
            Op::Create,
            "Create a database and its credentials, which are shown only once",
        )
        .takes::<NewDatabase>()
        .returns::<CreatedDatabase>(StatusCode::CREATED),
        Route::read::<ReachableDatabase>(
            "/v1/databases/{name}",
            Op::Show,
            Tenant,
            "Show a database with its limits and usage",
        ),
        Route::change(
            Method::PATCH,
            "/v1/databases/{name}",
            Op::Alter,
            "Change a database's limits, placement or read level. Omitted fields keep their values",
        )
        .takes::<DatabasePatch>()
        .returns::<ReachableDatabase>(StatusCode::OK),
        Route::change(
            Method::DELETE,
            "/v1/databases/{name}",
            Op::Drop,
            "Permanently delete a database and all its data",
        ),
        Route::read::<TokenList>(
            "/v1/databases/{name}/tokens",
            Op::ListTokens,
            View,
            "List the credentials of a database, without their secrets",
        ),
        Route::change(
            Method::POST,
            "/v1/databases/{name}/tokens",
            Op::CreateToken,
            "Create a credential, which is shown only once",
        )
        .takes::<NewToken>()
        .returns::<CreatedToken>(StatusCode::CREATED),
        Route::change(
            Method::DELETE,
            "/v1/databases/{name}/tokens/{id}",
            Op::RevokeToken,
            "Revoke a credential. Its connections are closed before the response is sent",
        ),
        Route::change(
            Method::POST,
            "/v1/databases/{name}/env",
            Op::CreateEnvironment,
            "Create two credentials, and return them as an application's environment variables",
        )
        .returns::<Environment>(StatusCode::CREATED),
        Route::read::<EndpointsDescription>(
            "/v1/databases/{name}/endpoints",
            Op::ShowEndpoints,
            Tenant,
            "Show its clients' URLs",
        ),
        Route::read::<Explanation>(
            "/v1/databases/{name}/explain",
            Op::Explain,
            View,
            "Explain the latency, fault tolerance and cost of a database's placement",
        )
        .with_query(&[("spread", "Also sample its commands for 3 s, and forecast this many shards")]),
        Route::change(
            Method::POST,
            "/v1/explain",
            Op::ExplainChange,
            "Explain the placement that a new or changed database would get. Changes nothing",
        )
        .takes::<NewDatabase>()
        .returns::<Explanation>(StatusCode::OK)
        .open_to(View),
        Route::read::<FindingReport>(
            "/v1/databases/{name}/findings",
            Op::DatabaseFindings,
            Tenant,
            "List the findings about a database",
        )
        .with_query(&[DATABASES_MAX]),
        Route::read::<Activity>(
            "/v1/databases/{name}/activity",
            Op::DatabaseActivity,
            Tenant,
            "Show the recent activity of a database",
        )
        .with_query(ACTIVITY_QUERY),
        Route::read::<DatabaseBackups>(
            "/v1/databases/{name}/backups",
            Op::DatabaseBackups,
            Tenant,
            "Show the state of a database's backups",
        ),
        Route::read::<UsageReport>(
            "/v1/databases/{name}/usage",
            Op::DatabaseUsage,
            Tenant,
            "Show a month's usage of a database",
        )
        .with_query(USAGE_QUERY),
        Route::read::<Principal>(
            "/v1/session",
            Op::Session,
            Anyone,
            "Show the owner of the token, and its rights",
        ),
        Route::read::<ClusterReport>("/v1/cluster", Op::Cluster, View, "Show the nodes and shards")
            .with_query(&[DATABASES_MAX, ("database", "Only the shards of this database")]),
        Route::read::<Load>("/v1/load", Op::Load, View, "Show the current load of the databases and nodes")
            .with_query(&[DATABASES_MAX]),
        Route::read::<FindingReport>(
            "/v1/findings",
            Op::Findings,
            View,
            "List the findings of `meridian doctor`",
        )
        .with_query(&[DATABASES_MAX]),
        Route::read::<Activity>(
            "/v1/activity",
            Op::Activity,
            View,
            "Show the recent activity of all databases together",
        )
        .with_query(ACTIVITY_QUERY),
        Route::read::<BackupStatus>(
            "/v1/backups",
            Op::Backups,
            View,
            "Show the state of the scheduled backups",
        )
        .with_query(&[DATABASES_MAX, DATABASE]),
        Route::change(Method::POST, "/v1/backups", Op::BackUp, "Start a job that makes a backup now")
            .takes::<NewBackup>()
            .returns::<JobDescription>(StatusCode::ACCEPTED),
        Route::change(
            Method::POST,
            "/v1/databases/{name}/restore",
            Op::Restore,
            "Start a job that restores the database with this name in the backups",
        )
        .takes::<NewRestore>()
        .returns::<JobDescription>(StatusCode::ACCEPTED),
        Route::read::<JobList>(
            "/v1/jobs",
            Op::ListJobs,
            View,
            "List the jobs that run, and the last that have ended",
        ),
        Route::read::<JobDescription>("/v1/jobs/{id}", Op::ShowJob, View, "Show a job with its progress"),
        Route::change(Method::DELETE, "/v1/jobs/{id}", Op::CancelJob, "Cancel a job")
            .returns::<JobDescription>(StatusCode::OK),
        Route::read::<UsageReport>("/v1/usage", Op::Usage, View, "Show a month's usage of all databases")
            .with_query(USAGE_PAGE_QUERY),
        Route::read::<PriceList>("/v1/prices", Op::ShowPrices, View, "Show the price list"),
        Route::change(Method::PUT, "/v1/prices", Op::SetPrices, "Replace the price list")
            .takes::<PriceList>()
            .returns::<PriceList>(StatusCode::OK),
        Route::change(Method::DELETE, "/v1/prices", Op::RemovePrices, "Remove the price list"),
        Route::read::<RegionList>(
            "/v1/regions",
            Op::ListRegions,
            View,
            "List the regions with their public endpoints and round-trip times",
        ),
        Route::change(
            Method::PUT,
            "/v1/regions/{id}/endpoints",
            Op::SetEndpoints,
            "Replace the public endpoints of a region",
        )
        .takes::<NewEndpoints>(),
        Route::change(Method::PATCH, "/v1/cluster", Op::NameCluster, "Name the cluster")
            .takes::<ClusterPatch>(),
        Route::read::<SettingList>(
            "/v1/settings",
            Op::ListSettings,
            View,
            "List the settings of the cluster",
        ),
        Route::change(
            Method::PUT,
            "/v1/settings/{id}",
            Op::SetSetting,
            "Change a setting. A webhook is tested first",
        )
        .takes::<NewSetting>(),
        Route::change(
            Method::DELETE,
            "/v1/settings/{id}",
            Op::ResetSetting,
            "Return a setting to its default, or to the nodes' startup settings",
        ),
        Route::change(
            Method::POST,
            "/v1/nodes/{id}/drain",
            Op::DrainNode,
            "Begin to move all replicas off a node",
        )
        .returns::<DrainWarnings>(StatusCode::OK)
        .with_query(DRY_RUN_QUERY),
        Route::change(
            Method::DELETE,
            "/v1/nodes/{id}/drain",
            Op::RestoreNode,
            "Undo the drain of a node, or a removal that has not ended",
        ),
        Route::change(
            Method::DELETE,
            "/v1/nodes/{id}",
            Op::RemoveNode,
            "Begin to drain a node, which is then removed permanently",
        )
        .returns::<DrainWarnings>(StatusCode::OK)
        .with_query(DRY_RUN_QUERY),
        Route::read::<AdministratorList>(
            "/v1/administrators",
            Op::ListAdministrators,
            View,
            "List the tokens of administrators, without their secrets",
        ),
        Route::change(
            Method::POST,
            "/v1/administrators",
            Op::CreateAdministrator,
            "Create the token of an administrator, which is shown only once",
        )
        .takes::<NewAdministrator>()
        .returns::<CreatedAdministrator>(StatusCode::CREATED),
        Route::change(
            Method::DELETE,
            "/v1/administrators/{id}",
            Op::RevokeAdministrator,
            "Revoke the token of an administrator",
        ),
        Route::read::<MuteList>("/v1/mutes", Op::ListMutes, View, "List the muted checks"),
        Route::change(Method::POST, "/v1/mutes", Op::Mute, "Mute a check for a time").takes::<NewMute>(),
        Route::change(Method::DELETE, "/v1/mutes/{id}", Op::Unmute, "End the mute of a check")
            .with_query(&[("database", "The database that the mute is for")]),
        Route::read::<EventList>("/v1/events", Op::Events, View, "List the events of the cluster")
            .with_query(&[LIMIT, ("before", "Only those with a lower id"), DATABASE, NODE]),
        Route::read::<ScalingReport>(
            "/v1/scaling",
            Op::Scaling,
            View,
            "Show the scaling mode and the latest decisions",
        )
        .with_query(&[LIMIT, ("before", "Only those with a lower id"), DATABASE]),
        Route::change(Method::PATCH, "/v1/scaling", Op::SetScaling, "Set the scaling mode")
            .takes::<ScalingPatch>(),
        Route::read::<AuditRecords>(
            "/v1/audit",
            Op::Audit,
            AdminRead,
            "List the latest records of the nodes' audit logs",
        )
        .with_query(&[
            LIMIT,
            ("before", "Only those before the `time` of a record"),
            DATABASE,
            NODE,
            ("user", "Only those of this user"),
        ]),
        Route::change(
            Method::PATCH,
            "/v1/backups/schedule",
            Op::SetSchedule,
            "Set or change the backup schedule. Omitted fields keep their values",
        )
        .takes::<SchedulePatch>()
        .returns::<ChangedSchedule>(StatusCode::OK),
        Route::change(
            Method::DELETE,
            "/v1/backups/schedule",
            Op::RemoveSchedule,
            "End the scheduled backups and the archive",
        ),
        Route::read::<BackupList>(
            "/v1/backups/list",
            Op::ListBackups,
            View,
            "List the backups at a destination",
        )
        .with_query(&[DESTINATION, DATABASE]),
        Route::read::<FlushList>(
            "/v1/backups/flushes",
            Op::ListFlushes,
            View,
            "List the flushes, swaps and drops in the archive",
        )
        .with_query(&[DESTINATION, DATABASE, ("since_seconds", "The period, 7 days by default")]),
        Route::read::<OpenApiDocument>("/v1/openapi.json", Op::Document, View, "This document"),
    ]
};

/// A route whose path matches a request.
#[derive(Debug)]
pub(super) struct RouteMatch {
    pub(super) route: &'static ManageRoute,
    /// The decoded path parameters: the name of the database if the path has one, then any other id.
    pub(super) parameters: Vec<String>,
}

/// The routes of all methods for a path.
pub(super) fn matching(path: &str) -> Vec<RouteMatch> {
    let matched =
        |route: &'static ManageRoute| Some(RouteMatch { route, parameters: parameters(route.path, path)? });
    ROUTES.iter().filter_map(matched).collect()
}

/// The parameters of a path; `None` if it does not match the template.
fn parameters(template: &str, path: &str) -> Option<Vec<String>> {
    let expected = template.split('/');
    let given = path.trim_end_matches('/').split('/');
    if expected.clone().count() != given.clone().count() {
        return None;
    }
    let mut parameters = Vec::new();
    for (expected, given) in expected.zip(given) {
        if expected.starts_with('{') {
            let decoded = percent_encoding::percent_decode_str(given).decode_utf8().ok()?;
            parameters.push(decoded.into_owned());
        } else if expected != given {
            return None;
        }
    }
    Some(parameters)
}

#[cfg(test)]
mod tests {
    use super::{super::is_for, *};

    #[test]
    fn a_path_has_its_parameters() {
        let path = "/v1/databases/{name}/tokens/{id}";
        assert_eq!(parameters(path, "/v1/databases/a%2Fb/tokens/c/"), Some(vec!["a/b".into(), "c".into()]));
        assert_eq!(parameters(path, "/v1/databases/a/tokens"), None);
        assert_eq!(parameters("/v1/databases", "/v1/databases"), Some(Vec::new()));
        assert!(is_for("/v1/databases") && !is_for("/get/v1"));
    }
}
