//! Records the usage of databases in the meta log, and answers queries about it.

use std::sync::Arc;

use meridian_proto::{
    admin::{ListUsageRequest, ListUsageResponse, ReportLoadRequest, ReportLoadResponse},
    meta::{DatabaseLoad, ForgetDatabase, ProcessUsage, RecordUsage, TokenUse, command::Kind},
};
use meridian_rt::clock::{self, Instant};
use meridian_topology::{DatabaseId, DatabasePage, Month};

use super::{Control, ControlContext, ControlError};
use crate::{
    long_work::on_databases,
    state::{CommandRejection, SILENT_COUNTERS_MAX, UserLastUse},
};

impl Control {
    /// The last reported usage of these databases. Live figures are available only on the meta leader.
    pub fn loads(&self, databases: impl Iterator<Item = DatabaseId>) -> Vec<DatabaseLoad> {
        let map = Arc::clone(&self.shared.machine.map().borrow());
        let now_ms = self.shared.billing_time_ms();
        let loads = self.shared.loads.lock();
        self.shared
            .machine
            .with_usage(|usage| databases.filter_map(|id| loads.of(&map, usage, now_ms, id)).collect())
    }

    /// Takes a page of a process's usage and sizes, and returns a page of the changed loads.
    ///
    /// # Errors
    /// If this node is not the meta leader, or the request names no process.
    pub async fn report_load(&self, request: &ReportLoadRequest) -> Result<ReportLoadResponse, ControlError> {
        self.check_leads()?;
        // A leader that is cut off must not keep the processes from its successor.
        if !self.shared.group.can_propose() {
            return Err(ControlError::NotLeader(None));
        }
        let now_ms = self.shared.billing_time_ms();
        let response = {
            let mut loads = self.shared.loads.lock();
            let map = Arc::clone(&self.shared.machine.map().borrow());
            let now = (Instant::now(), now_ms);
            self.shared
                .machine
                .with_usage(|usage| on_databases(&map, || loads.exchange(request, &map, usage, now)))
        };
        let response = response.ok_or(CommandRejection::Invalid("the report names no process"))?;
        if request.is_last {
            self.shared.account().await;
        }
        Ok(response)
    }

    /// When each user of these databases was last used. Only the meta leader also has the uses that are not yet replicated.
    pub fn uses(&self, databases: &[DatabaseId]) -> Vec<TokenUse> {
        let mut uses = UserLastUse::default();
        self.shared.machine.with_usage(|usage| uses.add(usage.uses().of(databases)));
        uses.add(self.shared.loads.lock().uses.of(databases));
        uses.list()
    }

    /// The usage history of a month.
    ///
    /// # Errors
    /// If this node is not the meta leader.
    pub fn usage(&self, request: &ListUsageRequest) -> Result<ListUsageResponse, ControlError> {
        self.check_leads()?;
        let map = Arc::clone(&self.shared.machine.map().borrow());
        let now_ms = self.shared.billing_time_ms();
        let month = request.month.map_or(Month::at(now_ms), Month).min(Month::LAST);
        let name = Some(&*request.name).filter(|name| !name.is_empty());
        let loads = self.shared.loads.lock();
        let periods = (month, request.period_hours);
        let databases = self
            .shared
            .machine
            .with_usage(|usage| on_databases(&map, || loads.history(usage, &map, periods, name, now_ms)));
        drop(loads);
        let mut listed =
            ListUsageResponse { month: month.0, now_ms, databases, ..ListUsageResponse::default() };
        let page = DatabasePage {
            search: request.search.clone(),
            after: request.after.clone(),
            limit: request.limit,
        };
        on_databases(&map, || crate::loads::usage_page::cut(&mut listed, &page));
        Ok(listed)
    }

    /// Records the last counters of a stopping process at once, because the whole cluster may be stopping.
    ///
    /// # Errors
    /// If this node is not the meta leader, or the record was not committed.
    pub async fn record_final_usage(&self, usage: &ProcessUsage) -> Result<(), ControlError> {
        self.check_leads()?;
        {
            let mut loads = self.shared.loads.lock();
            loads.count(usage);
            loads.record_now();
        }
        self.shared.try_account().await
    }
}

impl ControlContext {
    /// The cluster time in milliseconds since 1970, once it is established.
    pub(crate) fn time_ms(&self) -> Option<u64> {
        self.clocks.lock().time_us(clock::steady_micros()).map(|micros| micros / 1000)
    }

    /// The time that decides the current day and month: the cluster time, in which usage is recorded, or until that is
    /// established, this node's clock.
    fn billing_time_ms(&self) -> u64 {
        self.time_ms().unwrap_or_else(clock::wall_ms)
    }

    /// Records the usage of databases and tokens when due, and removes dropped databases whose data is fully freed.
    async fn account(&self) {
        // No retry is needed: the next reports carry the same data.
        if let Err(error) = self.try_account().await {
            tracing::debug!(%error, "database usage was not recorded");
        }
    }

    async fn try_account(&self) -> Result<(), ControlError> {
        // A wrong clock of this node must not decide the hour. The next reports establish the cluster time.
        let Some(at_ms) = self.time_ms() else {
            return Ok(());
        };
        let (record, uses, gone) = {
            let mut loads = self.loads.lock();
            // Read under the lock, so that the loads never follow an older map after a newer one.
            let map = Arc::clone(&self.machine.map().borrow());
            let gone = loads.gone(&map);
            let record = self.machine.with_usage(|usage| {
                // The usage of a database that was dropped long ago stops counting once it is removed.
                if gone.iter().any(|id| !usage.history().is_open(*id)) {
                    loads.record_now();
                }
                on_databases(&map, || {
                    loads.uses.retain_newer_than(usage.uses());
                    loads.update_costs(usage, &map, Month::at(at_ms));
                    loads.due(usage, &map, Instant::now(), at_ms)
                })
            });
            loads.uses.prune(&map);
            let is_due = loads.are_uses_due(Instant::now());
            (record, if is_due { loads.uses.list() } else { Vec::new() }, gone)
        };
        let silent_counters_max = Some(SILENT_COUNTERS_MAX);
        let record = (record.is_some() || !uses.is_empty()).then(|| {
            Kind::RecordUsage(RecordUsage { uses, at_ms, silent_counters_max, ..record.unwrap_or_default() })
        });
        let forget = gone.into_iter().map(|id| Kind::ForgetDatabase(ForgetDatabase { database: id.0 }));
        for kind in record.into_iter().chain(forget) {
            self.propose(kind).await?;
        }
        Ok(())
    }
}
