//! Collects the usage of each database in this process, and caches the cluster-wide totals.
//!
//! Every process counts its own usage. Nodes report to the leader of the meta group, both for themselves and for the
//! processes without a node that report to them. In return they get the cluster-wide load of the databases that have
//! quotas.

use std::{collections::BTreeMap, fmt::Debug, sync::Arc, time::Duration};

use meridian_proto::{
    admin::ClientPorts,
    meta::{DatabaseLoad, DatabaseUsage, ProcessUsage, ServedDatabases, TokenUse},
};
use meridian_rt::{clock::Instant, random};
use meridian_topology::DatabaseId;
use parking_lot::Mutex;

use crate::{rate_shares::RateShares, stats::process_reports::ProcessReports};

/// How long the use of a token is repeated in reports, because some reports get lost.
const TOKEN_USE_RETENTION: Duration = Duration::from_secs(15);

/// Counts the usage of one database in this process.
pub trait UsageMeter: Send + Sync + Debug {
    /// The usage since the process started.
    fn usage(&self) -> DatabaseUsage;

    /// The number of open connections.
    fn connections(&self) -> u64;
}

/// The usage of the databases that this process serves, the reports that it relays, and the last known cluster-wide
/// loads.
#[derive(Debug)]
pub struct ServedUsage {
    process: u64,
    meters: Mutex<BTreeMap<DatabaseId, Arc<dyn UsageMeter>>>,
    /// The reports of processes without a node, by process id.
    others: ProcessReports<ServedDatabases>,
    loads: Mutex<BTreeMap<DatabaseId, DatabaseLoad>>,
    ports: Mutex<ClientPorts>,
    rates: RateShares,
    /// Tokens that were used in this process, and until when each use is reported.
    uses: Mutex<Vec<(TokenUse, Instant)>>,
}

impl Default for ServedUsage {
    fn default() -> ServedUsage {
        ServedUsage {
            process: random::next_u64(),
            meters: Mutex::default(),
            others: ProcessReports::default(),
            loads: Mutex::default(),
            ports: Mutex::default(),
            rates: RateShares::default(),
            uses: Mutex::default(),
        }
    }
}

impl ServedUsage {
    /// The shares of rate limits.
    pub fn rates(&self) -> &RateShares {
        &self.rates
    }

    /// Records the use of a token for the next reports.
    pub fn note_use(&self, database: DatabaseId, user: &[u8], at_ms: u64) {
        let (mut uses, now) = (self.uses.lock(), Instant::now());
        uses.retain(|(_, until)| now < *until);
        uses.push((
            TokenUse { database: database.0, user: user.to_vec().into(), at_ms },
            now + TOKEN_USE_RETENTION,
        ));
    }

    /// Records the ports on which this process listens for clients.
    pub fn set_ports(&self, ports: ClientPorts) {
        *self.ports.lock() = ports;
    }

    /// The ports on which this process listens for clients.
    pub fn ports(&self) -> ClientPorts {
        *self.ports.lock()
    }

    /// Registers the meter of a database that this process starts to serve.
    pub fn add(&self, database: DatabaseId, meter: Arc<dyn UsageMeter>) {
        self.meters.lock().insert(database, meter);
    }

    /// Removes the meter of a database that this process no longer serves.
    pub fn remove(&self, database: DatabaseId) {
        self.meters.lock().remove(&database);
    }

    /// The databases that this process serves, except the default one.
    pub(crate) fn databases(&self) -> Vec<DatabaseId> {
        let meters = self.meters.lock();
        meters.keys().copied().filter(|database| *database != DatabaseId::DEFAULT).collect()
    }

    /// Builds the usage report of this process.
    pub fn own(&self) -> ServedDatabases {
        let meters = self.meters.lock();
        let mut served = ServedDatabases::default();
        let (uses, now) = (self.uses.lock(), Instant::now());
        served.uses = uses.iter().filter(|(_, until)| now < *until).map(|(used, _)| used.clone()).collect();
        let usage = served.usage.insert(ProcessUsage { process: self.process, databases: Vec::new() });
        for meter in meters.values() {
            usage.databases.push(meter.usage());
            served.connections.push(meter.connections());
        }
        served
    }

    /// Stores the usage report of another process.
    pub fn record_report(&self, report: ServedDatabases) {
        let Some(process) = report.usage.as_ref().map(|usage| usage.process) else { return };
        self.others.insert(process, report);
    }

    /// The usage reports of this process and of the processes that report to it.
    pub fn all(&self) -> Vec<ServedDatabases> {
        std::iter::once(self.own()).chain(self.others.live()).collect()
    }

    /// Stores the cluster-wide loads of the databases that have quotas.
    pub fn take_loads(&self, loads: Vec<DatabaseLoad>) {
        *self.loads.lock() = loads.into_iter().map(|load| (DatabaseId(load.database), load)).collect();
    }

    /// All stored loads, for passing on to processes without a node.
    pub fn loads(&self) -> Vec<DatabaseLoad> {
        self.loads.lock().values().copied().collect()
    }

    /// The last known cluster-wide load of a database that has quotas.
    pub fn load(&self, database: DatabaseId) -> Option<DatabaseLoad> {
        self.loads.lock().get(&database).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Fixed(u64);

    impl UsageMeter for Fixed {
        fn usage(&self) -> DatabaseUsage {
            DatabaseUsage { database: 3, commands: self.0, ..DatabaseUsage::default() }
        }

        fn connections(&self) -> u64 {
            1
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_reports_its_own_usage_and_recent_reports_of_peers() {
        let served = ServedUsage::default();
        served.add(DatabaseId(3), Arc::new(Fixed(7)));
        let other = ServedUsage::default();
        other.add(DatabaseId(3), Arc::new(Fixed(9)));
        served.record_report(other.own());
        let commands = |all: Vec<ServedDatabases>| -> Vec<u64> {
            let usages = all.into_iter().filter_map(|served| served.usage);
            usages.flat_map(|usage| usage.databases).map(|usage| usage.commands).collect()
        };
        assert_eq!(commands(served.all()), [7, 9]);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(commands(served.all()), [7]);
        served.remove(DatabaseId(3));
        assert!(commands(served.all()).is_empty());
    }
}
