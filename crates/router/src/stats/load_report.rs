//! Reports the usage and sizes that have changed to the meta leader, and fetches the loads that have changed.
//!
//! An idle database causes no traffic. The meta leader keeps these figures in memory, so a new one, or one that has not heard
//! from this process for a while, begins a new session, in which the process reports everything again.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use meridian_admin::ClusterClient;
use meridian_proto::{
    admin::{HeldDatabase, ReportLoadRequest, ReportLoadResponse},
    convert::bytes_of_u128,
    meta::{DatabaseUsage, ProcessUsage, ServedDatabases},
};
use meridian_rt::clock::{Instant, wall_ms};
use meridian_topology::{ClusterMap, DatabaseId, IdMap};
use tokio::sync::watch;

use crate::ServedUsage;

/// The most entries of each kind in a request.
const PAGE_ENTRIES: usize = 2000;
/// The most requests of a report. A report that needs more goes on at the next turn.
const PAGES_MAX: usize = 200;
/// The interval between the reports of a process without a node, and the one before it has a session.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const START_INTERVAL: Duration = Duration::from_millis(100);

/// A meta leader that has taken reports for this long has recorded the counters from before.
const REST_INTERVAL: Duration = Duration::from_secs(60);

/// The sizes of the databases in one shard.
pub type ShardSizes = IdMap<DatabaseId, HeldDatabase>;

/// The entries of a table that the meta leader has confirmed, and those that differ from them.
#[derive(Debug, Default)]
struct Outbox<K, V> {
    confirmed: BTreeMap<K, V>,
    /// In ascending order. Pages are taken from the end.
    pending: Vec<(K, V)>,
}

impl<K: Ord + Copy, V: PartialEq + Copy> Outbox<K, V> {
    /// Queues the entries of `current` that are not confirmed.
    fn fill(&mut self, current: &BTreeMap<K, V>) {
        self.confirmed.retain(|key, value| current.get(key) == Some(value));
        let changed = current.iter().filter(|(key, _)| !self.confirmed.contains_key(key));
        self.pending = changed.map(|(key, value)| (*key, *value)).collect();
    }

    fn page(&self) -> &[(K, V)] {
        &self.pending[self.pending.len().saturating_sub(PAGE_ENTRIES)..]
    }

    fn confirm_page(&mut self) {
        let start = self.pending.len().saturating_sub(PAGE_ENTRIES);
        self.confirmed.extend(self.pending.drain(start..));
    }
}

/// The sizes that have changed since the meta leader has confirmed them.
#[derive(Debug, Default)]
struct SizeOutbox {
    /// The last list of each shard.
    seen: BTreeMap<u32, ShardSizes>,
    /// By shard and database.
    pending: BTreeMap<(u32, DatabaseId), HeldDatabase>,
}

impl SizeOutbox {
    fn fill(&mut self, map: &ClusterMap, held: &[ShardSizes]) {
        let lists = held.iter().filter_map(|sizes| Some((sizes.values().next()?.shard, sizes.clone())));
        let mut before = std::mem::replace(&mut self.seen, lists.collect());
        self.pending.retain(|(shard, _), _| self.seen.contains_key(shard));
        for (shard, sizes) in &self.seen {
            // A late page of the shard's previous leader may overwrite that a database is gone.
            let exceptional = map.databases.exceptional().map(|(id, _)| id);
            let gone = exceptional.filter(|id| sizes.get(id).is_some_and(|held| held.gone));
            for id in gone.chain(sizes.changed_since(&before.remove(shard).unwrap_or_default())) {
                self.pending.remove(&(*shard, id));
                self.pending.extend(sizes.get(&id).map(|held| ((*shard, id), *held)));
            }
        }
    }

    fn confirm_page(&mut self) {
        for _ in 0..PAGE_ENTRIES.min(self.pending.len()) {
            self.pending.pop_first();
        }
    }
}

/// A process's side of its session with the meta leader.
#[derive(Debug, Default)]
pub struct LoadReporter {
    session: u64,
    sequence: u64,
    loads_version: u64,
    /// Since when this session has worked, or when idle databases were last put to rest.
    confirmed_since: Option<Instant>,
    /// The counters and connections by database.
    own: Outbox<u32, (DatabaseUsage, u64)>,
    /// By process and database.
    relayed: Outbox<(u64, u32), DatabaseUsage>,
    held: SizeOutbox,
}

impl LoadReporter {
    /// Exchanges all changes through `send`, page by page. `held` has the sizes in the shards that this process leads.
    ///
    /// # Errors
    /// Returns the first error of `send`. The next report repeats the unconfirmed changes.
    pub async fn report<F: Future<Output = Result<ReportLoadResponse, E>>, E>(
        &mut self,
        served: &ServedUsage,
        map: &ClusterMap,
        held: &[ShardSizes],
        mut send: impl FnMut(ReportLoadRequest) -> F,
    ) -> Result<(), E> {
        let mut whole = self.fill(served, map, held);
        for _ in 0..PAGES_MAX {
            let request = ReportLoadRequest { cluster: bytes_of_u128(map.cluster.0), ..self.page(&whole) };
            let is_last = request.is_last;
            let response = send(request).await.inspect_err(|_| self.confirmed_since = None)?;
            served.note_reported(wall_ms());
            if response.session != self.session {
                *self = LoadReporter {
                    session: response.session,
                    sequence: self.sequence,
                    ..LoadReporter::default()
                };
                served.wake_resting();
                whole = self.fill(served, map, held);
                continue;
            }
            whole.served.iter_mut().for_each(|served| served.uses.clear());
            self.own.confirm_page();
            self.relayed.confirm_page();
            self.held.confirm_page();
            self.loads_version = response.loads_version;
            served.update_loads(response.loads);
            if is_last && !response.has_more {
                let since = self.confirmed_since.get_or_insert_with(Instant::now);
                // After a renewal, the counters of the earlier id are not in this session yet.
                let is_own =
                    |one: &ServedDatabases| one.usage.iter().all(|usage| usage.process == served.process());
                if since.elapsed() >= REST_INTERVAL && whole.served.iter().all(is_own) {
                    served.rest_idle(map);
                    served.relayed().forget_before(*since);
                    *since = Instant::now();
                }
                break;
            }
        }
        Ok(())
    }

    /// Queues the changes, and returns the parts of a request that are sent whole.
    fn fill(&mut self, served: &ServedUsage, map: &ClusterMap, held: &[ShardSizes]) -> ReportLoadRequest {
        let ServedDatabases { usage, connections, uses } = served.own();
        let ProcessUsage { process, databases } = usage.unwrap_or_default();
        let own = databases.into_iter().zip(connections);
        self.own.fill(&own.map(|one| (one.0.database, one)).collect());
        let relayed = served.of_other_ids().into_iter().flat_map(|ProcessUsage { process, databases }| {
            databases.into_iter().map(move |usage| ((process, usage.database), usage))
        });
        self.relayed.fill(&relayed.collect());
        self.held.fill(map, held);
        let usage = Some(ProcessUsage { process, databases: Vec::new() });
        let served_here = Some(ServedDatabases { usage, connections: Vec::new(), uses });
        ReportLoadRequest { served: served_here, ..ReportLoadRequest::default() }
    }

    /// The next request: `whole` with a page of each queue.
    fn page(&mut self, whole: &ReportLoadRequest) -> ReportLoadRequest {
        self.sequence += 1;
        let mut request = ReportLoadRequest {
            session: self.session,
            sequence: self.sequence,
            loads_version: self.loads_version,
            held: self.held.pending.values().take(PAGE_ENTRIES).copied().collect(),
            is_last: self.own.pending.len().max(self.relayed.pending.len()).max(self.held.pending.len())
                <= PAGE_ENTRIES,
            ..whole.clone()
        };
        if let Some(ServedDatabases { usage: Some(usage), connections, .. }) = &mut request.served {
            (usage.databases, *connections) = self.own.page().iter().map(|(_, one)| *one).unzip();
        }
        for of_process in self.relayed.page().chunk_by(|(one, _), (other, _)| one.0 == other.0) {
            let databases = of_process.iter().map(|(_, usage)| *usage).collect();
            request.relayed.push(ProcessUsage { process: of_process[0].0.0, databases });
        }
        request
    }
}

/// Reports for a process without a node, for as long as `served` lives.
pub(crate) async fn report_loads(
    served: Weak<ServedUsage>,
    maps: watch::Receiver<Arc<ClusterMap>>,
    cluster: ClusterClient,
) {
    let mut reporter = LoadReporter::default();
    loop {
        let Some(served) = served.upgrade() else { return };
        let map = Arc::clone(&maps.borrow());
        if served.has_clients()
            && let Err(error) =
                reporter.report(&served, &map, &[], |request| cluster.report_load(request)).await
        {
            tracing::debug!(%error, "the usage was not reported");
        }
        drop((served, map));
        tokio::time::sleep(if reporter.session == 0 { START_INTERVAL } else { REPORT_INTERVAL }).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use meridian_rt::random;

    use super::*;

    fn listed(held: &[HeldDatabase]) -> ShardSizes {
        held.iter().map(|one| (DatabaseId(one.database), *one)).collect()
    }

    /// The sizes that a meta leader has received in its session.
    #[derive(Default)]
    struct Leader {
        session: u64,
        bytes: BTreeMap<u32, u64>,
        entries: usize,
    }

    impl Leader {
        fn take(&mut self, request: &ReportLoadRequest) -> ReportLoadResponse {
            assert!(request.held.len() <= PAGE_ENTRIES);
            if request.session == self.session {
                self.entries += request.held.len();
                self.bytes.extend(request.held.iter().map(|one| (one.database, one.memory_bytes)));
            }
            ReportLoadResponse { session: self.session, ..ReportLoadResponse::default() }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_relay_keeps_counters_through_an_outage_of_the_meta_group() {
        let served = ServedUsage::default();
        let map = ClusterMap::default();
        let mut reporter = LoadReporter::default();
        served.relayed().insert(&ProcessUsage { process: 7, databases: vec![DatabaseUsage::default()] });
        for (is_up, kept) in [(true, 1), (false, 1), (true, 1), (true, 0)] {
            tokio::time::advance(Duration::from_secs(3600)).await;
            let send = |_| ready(is_up.then(ReportLoadResponse::default).ok_or(()));
            assert_eq!(reporter.report(&served, &map, &[], send).await.is_ok(), is_up);
            assert_eq!(served.of_other_ids().len(), kept);
        }
    }

    #[tokio::test]
    async fn the_leader_ends_with_every_size_although_pages_and_leaders_are_lost() {
        random::reseed(7);
        let is_one_in = |count: u64| random::next_u64().is_multiple_of(count);
        let served = ServedUsage::default();
        let map = ClusterMap::default();
        let mut reporter = LoadReporter::default();
        let mut held: Vec<_> =
            (0..4500).map(|database| HeldDatabase { database, ..HeldDatabase::default() }).collect();
        let mut leader = Leader { session: 1, ..Leader::default() };
        for _ in 0..40 {
            // Few values, so that a size returns to one that was confirmed.
            held.iter_mut()
                .filter(|_| is_one_in(2))
                .for_each(|one| one.memory_bytes = random::next_u64() % 2);
            let send = |request| {
                if is_one_in(10) {
                    leader = Leader { session: leader.session + 1, ..Leader::default() };
                }
                let response = (!is_one_in(8)).then(|| leader.take(&request));
                ready(if response.is_some() && !is_one_in(8) { response.ok_or(()) } else { Err(()) })
            };
            if reporter.report(&served, &map, &[listed(&held)], send).await.is_ok() {
                assert!(held.iter().all(|one| leader.bytes.get(&one.database) == Some(&one.memory_bytes)));
            }
        }
        for is_idle in [false, true] {
            leader.entries = 0;
            reporter
                .report(&served, &map, &[listed(&held)], |request| ready(Ok::<_, ()>(leader.take(&request))))
                .await
                .unwrap();
            assert!(!is_idle || leader.entries == 0, "{} entries", leader.entries);
        }
    }
}
