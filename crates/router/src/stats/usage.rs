//! Collects the usage of each database in this process, and caches the cluster-wide totals.
//!
//! Every process counts its own usage. It [reports](super::load_report) that to the leader of the meta group, and
//! gets the cluster-wide load of the databases that have quotas or that it serves.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Debug,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use meridian_proto::{
    admin::ClientPorts,
    meta::{DatabaseLoad, DatabaseUsage, ProcessUsage, ServedDatabases, TokenUse},
};
use meridian_rt::{clock::Instant, random};
use meridian_topology::{ClusterMap, DatabaseId, Region};
use parking_lot::Mutex;

use crate::{ActivityOutbox, RelayedUsage, rate_shares::RateShares};

/// How long the final counters of a dropped database are repeated in reports.
const DROPPED_RETENTION: Duration = Duration::from_secs(30);

/// How long the use of a token is repeated in reports, because some reports get lost.
const TOKEN_USE_RETENTION: Duration = Duration::from_secs(15);

/// A process that has not reached the meta leader for this long counts on under a new id.
const RENEW_ID_AFTER_MS: u64 = 10 * 60_000;

/// Counts the usage of one database in this process.
pub trait UsageMeter: Send + Sync + Debug {
    /// The usage since the process started.
    fn usage(&self) -> DatabaseUsage;

    /// The number of open connections.
    fn connections(&self) -> u64;
}

/// The counters of one database.
#[derive(Debug, Default)]
struct MeteredDatabase {
    /// `None` if no client of the database has logged in to this process.
    meter: Option<Arc<dyn UsageMeter>>,
    /// The bytes to other regions, and the counts of earlier meters.
    base: DatabaseUsage,
    /// The counts of `meter` that belong to an earlier id of the process.
    skipped: DatabaseUsage,
    /// The counters when idle databases were last put to rest.
    at_last_rest: Option<DatabaseUsage>,
    dropped_at: Option<Instant>,
}

impl MeteredDatabase {
    fn reading(&self) -> DatabaseUsage {
        self.meter.as_ref().map(|meter| meter.usage()).unwrap_or_default()
    }

    fn usage(&self, database: DatabaseId) -> DatabaseUsage {
        self.usage_at(self.reading(), database)
    }

    fn usage_at(&self, of_clients: DatabaseUsage, database: DatabaseId) -> DatabaseUsage {
        DatabaseUsage {
            database: database.0,
            commands: self.base.commands + of_clients.commands - self.skipped.commands,
            input_bytes: self.base.input_bytes + of_clients.input_bytes - self.skipped.input_bytes,
            output_bytes: self.base.output_bytes + of_clients.output_bytes - self.skipped.output_bytes,
            region_bytes: self.base.region_bytes,
        }
    }

    /// Counts on with a meter that begins at zero.
    fn replace_meter(&mut self, database: DatabaseId, meter: Option<Arc<dyn UsageMeter>>) {
        self.base = self.usage(database);
        self.meter = meter;
        self.skipped = DatabaseUsage::default();
    }

    /// Returns the counters, and restarts them at zero.
    fn take(&mut self, database: DatabaseId) -> DatabaseUsage {
        let reading = self.reading();
        let taken = self.usage_at(reading, database);
        self.skipped = reading;
        self.base = DatabaseUsage::default();
        self.at_last_rest = None;
        taken
    }
}

/// Begins as a random number.
#[derive(Debug)]
struct ProcessId(AtomicU64);

impl Default for ProcessId {
    fn default() -> ProcessId {
        ProcessId(random::next_u64().into())
    }
}

/// The usage of the databases that this process serves, the reports that it relays, and the last known cluster-wide
/// loads.
#[derive(Debug, Default)]
pub struct ServedUsage {
    /// Changes only while `meters` is locked.
    process: ProcessId,
    /// When the meta leader last took a report under this id, in Unix milliseconds; 0 if it has not.
    reported_ms: AtomicU64,
    /// The final counters of the earlier ids, until the meta leader has recorded them.
    earlier: Mutex<Vec<ProcessUsage>>,
    region: OnceLock<Region>,
    meters: Mutex<BTreeMap<DatabaseId, MeteredDatabase>>,
    /// The last counters of idle databases. They are in no report, and are kept because counters never go back. Locked after
    /// `meters`.
    resting: Mutex<BTreeMap<DatabaseId, DatabaseUsage>>,
    relayed: RelayedUsage,
    activity: ActivityOutbox,
    cross_slot: crate::CrossSlotWarnings,
    loads: Mutex<BTreeMap<DatabaseId, DatabaseLoad>>,
    ports: Mutex<ClientPorts>,
    rates: RateShares,
    /// Tokens that were used in this process, and until when each use is reported.
    uses: Mutex<VecDeque<(TokenUse, Instant)>>,
}

impl ServedUsage {
    /// The id of this process, drawn at random when it started or was last cut off for long.
    pub fn process(&self) -> u64 {
        self.process.0.load(Ordering::Relaxed)
    }

    /// Notes that the meta leader has taken a report.
    pub(crate) fn note_reported(&self, now_ms: u64) {
        self.reported_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Takes a new id, with counters from zero, if the meta leader has long been out of reach.
    ///
    /// The meta group may forget the counters of a silent process, and then cannot tell its new usage from the billed one.
    /// Each command counts under one id, so a renewal is right at any time. The wall clock also shows a suspended machine.
    pub(crate) fn renew_id_if_cut_off(&self, now_ms: u64) {
        let reported_ms = self.reported_ms.load(Ordering::Relaxed);
        if reported_ms == 0 || reported_ms.abs_diff(now_ms) < RENEW_ID_AFTER_MS {
            return;
        }
        self.reported_ms.store(0, Ordering::Relaxed);
        let mut meters = self.meters.lock();
        self.resting.lock().clear();
        let databases = meters.iter_mut().map(|(id, metered)| metered.take(*id)).collect();
        let process = self.process.0.swap(random::next_u64(), Ordering::Relaxed);
        self.earlier.lock().push(ProcessUsage { process, databases });
    }

    /// The counters that this process reports for other ids: those handed to it, and its own earlier ones.
    pub(crate) fn of_other_ids(&self) -> Vec<ProcessUsage> {
        [self.relayed.unrecorded(), self.earlier.lock().clone()].concat()
    }

    /// The counters that a stopping process must have recorded: those of its earlier ids, and its current ones.
    pub fn final_counters(&self) -> Vec<ProcessUsage> {
        let mut all = self.earlier.lock().clone();
        all.push(self.counters());
        all
    }

    /// Records the region of this process. Only the first call counts.
    pub fn set_region(&self, region: Region) {
        self.region.get_or_init(|| region);
    }

    /// The region of this process, if it is known.
    pub fn region(&self) -> Option<&Region> {
        self.region.get()
    }

    /// The counters that other processes have handed to this node.
    pub fn relayed(&self) -> &RelayedUsage {
        &self.relayed
    }

    /// The activity samples of this process's proxy.
    pub fn activity(&self) -> &ActivityOutbox {
        &self.activity
    }

    /// This process's counters of commands rejected with `CROSSSLOT`.
    pub fn cross_slot(&self) -> &crate::CrossSlotWarnings {
        &self.cross_slot
    }

    /// Counts bytes of a database that have gone from one region to another.
    pub fn add_region_bytes(&self, database: DatabaseId, bytes: u64) {
        self.with_metered(database, |metered| metered.base.region_bytes += bytes);
    }

    fn with_metered(&self, database: DatabaseId, change: impl FnOnce(&mut MeteredDatabase)) {
        let woken = || MeteredDatabase {
            base: self.resting.lock().remove(&database).unwrap_or_default(),
            ..MeteredDatabase::default()
        };
        change(self.meters.lock().entry(database).or_insert_with(woken));
    }

    /// The shares of rate limits.
    pub fn rates(&self) -> &RateShares {
        &self.rates
    }

    /// Records the use of a token for the next reports.
    pub fn note_use(&self, database: DatabaseId, user: &[u8], at_ms: u64) {
        let mut uses = self.uses.lock();
        let now = Instant::now();
        let expired = uses.partition_point(|(_, until)| *until <= now);
        uses.drain(..expired);
        uses.push_back((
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
        self.with_metered(database, |metered| metered.replace_meter(database, Some(meter)));
    }

    /// Releases the meter of a database that this process no longer serves. A later one counts on from its values.
    pub fn remove(&self, database: DatabaseId) {
        self.with_metered(database, |metered| metered.replace_meter(database, None));
    }

    /// Takes the databases out of the reports that have no meter, and whose counters are those of the last call. The meta leader
    /// must have had the time to record these. Also forgets removed databases, and the counters of earlier ids.
    pub(crate) fn rest_idle(&self, map: &ClusterMap) {
        let mut meters = self.meters.lock();
        let mut resting = self.resting.lock();
        let is_idle = |id: &DatabaseId, metered: &mut MeteredDatabase| {
            let usage = metered.usage(*id);
            metered.at_last_rest.replace(usage) == Some(usage) && metered.meter.is_none()
        };
        resting.extend(meters.extract_if(.., is_idle).map(|(id, metered)| (id, metered.base)));
        self.earlier.lock().clear();
        drop(meters);
        // Ids only grow, so one beyond those of `map` may be of a new database.
        let highest = map.databases.keys().next_back();
        resting.retain(|id, _| map.databases.contains_key(id) || Some(id) > highest);
        drop(resting);
        self.loads.lock().retain(|id, _| map.databases.contains_key(id) || Some(id) > highest);
    }

    /// Returns the resting databases to the reports. A meta group that has forgotten this process takes its next counters as the
    /// start, and would bill those that it has not seen then a second time.
    pub(crate) fn wake_resting(&self) {
        let mut meters = self.meters.lock();
        let resting = std::mem::take(&mut *self.resting.lock());
        meters.extend(
            resting
                .into_iter()
                .map(|(id, base)| (id, MeteredDatabase { base, ..MeteredDatabase::default() })),
        );
    }

    /// Removes the counters of dropped databases, once their final values have been reported for a while.
    pub(crate) fn retire_dropped(&self, map: &ClusterMap) {
        self.meters.lock().retain(|id, metered| {
            if map.databases.get(id).is_some_and(|database| !database.dropped) || *id == DatabaseId::DEFAULT {
                metered.dropped_at = None;
                return true;
            }
            metered.dropped_at.get_or_insert_with(Instant::now).elapsed() < DROPPED_RETENTION
        });
    }

    /// The counters of this process since it started.
    pub fn counters(&self) -> ProcessUsage {
        let meters = self.meters.lock();
        let databases = meters.iter().map(|(id, metered)| metered.usage(*id)).collect();
        ProcessUsage { process: self.process(), databases }
    }

    /// Builds the usage report of this process.
    pub fn own(&self) -> ServedDatabases {
        let meters = self.meters.lock();
        let mut served = ServedDatabases::default();
        let uses = self.uses.lock();
        let now = Instant::now();
        served.uses = uses.iter().filter(|(_, until)| now < *until).map(|(used, _)| used.clone()).collect();
        let usage = served.usage.insert(ProcessUsage { process: self.process(), databases: Vec::new() });
        for (id, metered) in meters.iter() {
            usage.databases.push(metered.usage(*id));
            served.connections.push(metered.meter.as_ref().map_or(0, |meter| meter.connections()));
        }
        served
    }

    /// Whether this process has or may get clients. The router of an administration command does not.
    pub(crate) fn has_clients(&self) -> bool {
        self.ports() != ClientPorts::default()
            || self.meters.lock().values().any(|metered| metered.meter.is_some())
    }

    /// Stores the cluster-wide loads that have changed.
    pub(crate) fn update_loads(&self, loads: Vec<DatabaseLoad>) {
        self.loads.lock().extend(loads.into_iter().map(|load| (DatabaseId(load.database), load)));
    }

    /// All stored loads.
    pub fn loads(&self) -> Vec<DatabaseLoad> {
        self.loads.lock().values().copied().collect()
    }

    /// The last known cluster-wide load of a database that has quotas or that this process serves.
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
    async fn a_dropped_database_is_reported_for_a_while() {
        let served = ServedUsage::default();
        served.add(DatabaseId(3), Arc::new(Fixed(7)));
        let commands = || -> Vec<u64> {
            served.retire_dropped(&ClusterMap::default());
            served.own().usage.unwrap().databases.iter().map(|usage| usage.commands).collect()
        };
        assert_eq!(commands(), [7]);
        tokio::time::advance(DROPPED_RETENTION).await;
        assert!(commands().is_empty());
    }

    #[test]
    fn a_process_that_is_cut_off_counts_each_command_under_one_id() {
        #[derive(Debug, Default)]
        struct Counter(AtomicU64);
        impl UsageMeter for Counter {
            fn usage(&self) -> DatabaseUsage {
                DatabaseUsage { commands: self.0.load(Ordering::Relaxed), ..DatabaseUsage::default() }
            }
            fn connections(&self) -> u64 {
                0
            }
        }
        let served = ServedUsage::default();
        let id = DatabaseId(3);
        let meter = Arc::new(Counter(5.into()));
        let commands = |usage: ProcessUsage| (usage.process, usage.databases[0].commands);
        served.add(id, meter.clone());
        let first = served.process();
        served.note_reported(1000);
        served.renew_id_if_cut_off(999 + RENEW_ID_AFTER_MS);
        assert_eq!(commands(served.counters()), (first, 5));
        served.renew_id_if_cut_off(1000 + RENEW_ID_AFTER_MS);
        let second = served.process();
        meter.0.store(7, Ordering::Relaxed);
        served.renew_id_if_cut_off(u64::MAX);
        served.remove(id);
        served.add(id, Arc::new(Counter(1.into())));
        assert_ne!(first, second);
        assert_eq!(commands(served.counters()), (second, 3));
        assert_eq!(served.of_other_ids().into_iter().map(commands).collect::<Vec<_>>(), [(first, 5)]);
        assert_eq!(served.final_counters().len(), 2);
        served.rest_idle(&ClusterMap::default());
        assert!(served.of_other_ids().is_empty());
    }

    #[test]
    fn an_idle_database_leaves_the_reports_and_later_counts_on() {
        #[derive(Debug)]
        struct Commands(u64);
        impl UsageMeter for Commands {
            fn usage(&self) -> DatabaseUsage {
                DatabaseUsage { commands: self.0, ..DatabaseUsage::default() }
            }
            fn connections(&self) -> u64 {
                0
            }
        }
        let served = ServedUsage::default();
        let map = ClusterMap::default();
        let id = DatabaseId(3);
        let reported = || {
            served.rest_idle(&map);
            served.counters().databases.iter().map(|usage| usage.commands).collect::<Vec<_>>()
        };
        served.add(id, Arc::new(Commands(5)));
        assert_eq!([reported(), reported()], [[5], [5]], "it is still served");
        served.remove(id);
        assert!(reported().is_empty());
        served.add(id, Arc::new(Commands(2)));
        assert_eq!(reported(), [7]);
    }
}
