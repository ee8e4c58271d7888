//! Usage and cost by the month, and the price list.

mod csv;
mod prices;
mod report;

use std::time::Duration;

use meridian_proto::{
    admin::{ListUsageRequest, ReportLoadRequest, ReportLoadResponse, ReportUsageRequest},
    meta::ProcessUsage,
};
use meridian_topology::{DatabaseId, DatabasePage, Month, NodeId};

use crate::{AdminError, ClusterClient};
pub use prices::{Amount, PriceList};
pub use report::{DatabaseUsage, PeriodUsage, ProjectUsage, UsageAmounts, UsageReport};

/// How long a node may take to accept the counters of a process.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stopping process waits for its counters to be recorded. The cluster may have lost its quorum.
const FINAL_RECORD_TIMEOUT: Duration = Duration::from_millis(500);

/// The length of the periods in a report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UsageInterval {
    /// No periods, only the month's sums.
    #[default]
    Month,
    /// Days in UTC.
    Day,
    /// Hours.
    Hour,
}

impl std::str::FromStr for UsageInterval {
    type Err = AdminError;

    fn from_str(text: &str) -> Result<UsageInterval, AdminError> {
        match text.trim().to_ascii_lowercase().as_str() {
            "month" => Ok(UsageInterval::Month),
            "day" => Ok(UsageInterval::Day),
            "hour" => Ok(UsageInterval::Hour),
            _ => Err(AdminError::invalid("write month, day or hour")),
        }
    }
}

/// Selects a usage report.
#[derive(Clone, Debug, Default)]
pub struct UsageQuery {
    /// `None`: the current month.
    pub month: Option<Month>,
    /// The length of the periods.
    pub interval: UsageInterval,
    /// Only the databases of this name, including dropped ones.
    pub name: Option<String>,
    /// Only this database: a tenant must not see an earlier owner of its name.
    pub id: Option<DatabaseId>,
    /// The databases that are listed. The totals cover the others too.
    pub page: DatabasePage,
}

impl ClusterClient {
    /// The usage of a month.
    ///
    /// # Errors
    /// [`AdminError::NotFound`] if no database has the name now or had it in that month, [`AdminError::Invalid`] if a
    /// node runs a version without a usage history, or the meta leader is unavailable.
    #[meridian_rt::boxed]
    pub async fn usage(&self, query: &UsageQuery) -> Result<UsageReport, AdminError> {
        let map = self.map().await?;
        let request = ListUsageRequest {
            cluster: self.cluster_id(),
            month: query.month.map(|month| month.0),
            period_hours: match query.interval {
                UsageInterval::Month => 0,
                UsageInterval::Day => 24,
                UsageInterval::Hour => 1,
            },
            name: query.name.clone().unwrap_or_default(),
            search: query.page.search.clone(),
            after: query.page.after.clone(),
            limit: query.page.limit,
        };
        let mut listed = self.query_through_election(&request).await?;
        listed.databases.retain(|one| {
            query.id.is_none_or(|id| id.0 == one.database)
                && query.name.as_ref().is_none_or(|name| *name == one.name)
        });
        match &query.name {
            Some(name) if listed.databases.is_empty() && map.database_named(name).is_none() => Err(
                AdminError::NotFound(format!("there is no database \"{name}\" in {}", Month(listed.month))),
            ),
            _ => Ok(UsageReport::new(&listed, &map, query.interval)),
        }
    }

    /// Hands the report of this process to a node, which relays its counters to the meta leader.
    ///
    /// # Errors
    /// If the node does not accept them in time.
    #[meridian_rt::boxed]
    pub async fn hand_over_usage(&self, node: NodeId, report: ReportUsageRequest) -> Result<(), AdminError> {
        let request = ReportUsageRequest { cluster: self.cluster_id(), ..report };
        self.node_client(Some(node))?.call(HAND_OVER_TIMEOUT, request).await.map(drop)
    }

    /// Sends a page of this process's usage to the meta leader.
    ///
    /// # Errors
    /// If no node reaches the meta leader.
    #[meridian_rt::boxed]
    pub async fn report_load(&self, request: ReportLoadRequest) -> Result<ReportLoadResponse, AdminError> {
        self.query(None, &request).await
    }

    /// Has the counters of this stopping process recorded at once.
    ///
    /// # Errors
    /// If the meta leader does not confirm that in time.
    #[meridian_rt::boxed]
    pub async fn record_final_usage(&self, usage: ProcessUsage) -> Result<(), AdminError> {
        let is_unused = usage.databases.iter().all(|one| one.commands == 0 && one.region_bytes == 0);
        if is_unused {
            return Ok(());
        }
        let request = ReportUsageRequest {
            cluster: self.cluster_id(),
            usage: Some(usage),
            is_final: true,
            ..Default::default()
        };
        let recorded = tokio::time::timeout(FINAL_RECORD_TIMEOUT, self.query(None, &request)).await;
        recorded.map_err(|_| AdminError::Unknown("the meta leader does not answer".to_owned()))?.map(drop)
    }
}
