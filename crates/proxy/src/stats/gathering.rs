//! Gathers a database's [`ClientStats`] from all processes, for `INFO`.
//!
//! Clients send `INFO` when they connect, so it never fails and waits only briefly. Each call starts a *round*, which
//! asks all other processes. The last report stands in for a process that is slow, and for all of them while a database
//! exceeds its rate of rounds. The sums cover the processes that run now, so that all processes agree on them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::{join, join_all};
use meridian_command::ReplyError;
use meridian_router::pubsub::ChannelSpace;
use meridian_rt::clock::Instant;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::client_stats::ClientStats;
use crate::{
    DatabaseState,
    clients::{
        ProcessName,
        survey::{Survey, UNCONFIRMED},
    },
};

/// The request for [`ClientStats::encode`].
pub(crate) const STATS: &[u8] = b"STATS";
/// The request for [`reset_here`].
pub(crate) const RESET_STATS: &[u8] = b"RESET-STATS";

/// How long `INFO` waits for reports. A process that takes longer is slow, and later rounds do not wait for it.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// How long a process may take to report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// An older report makes the sums incomplete.
const REPORT_AGE_MAX: Duration = Duration::from_secs(3);
/// How long the sums are incomplete after the last report of a proxy without a node that has vanished. The cluster map
/// does not list such proxies, so nothing says whether it has stopped, or is frozen or cut off with its clients.
const VANISHED_TTL: Duration = Duration::from_secs(60);
/// A database gets one round per interval, after a burst of `ROUNDS_BURST`.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
const ROUNDS_BURST: u32 = 20;
/// While a process is slow, as one in a distant region always is, a round is repeated at this interval for
/// `POLL_DURATION`. The next `INFO` then finds a recent report.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_DURATION: Duration = Duration::from_secs(90);

/// The statistics that `INFO` shows, and the processes that they cover.
#[derive(Debug, Default)]
pub(crate) struct GatheredStats {
    pub(crate) stats: ClientStats,
    /// The number of processes in the sums.
    pub(crate) processes: usize,
    /// No process that should be in the sums is missing or has an outdated report.
    pub(crate) is_complete: bool,
}

impl GatheredStats {
    /// The statistics of this process alone.
    pub(crate) fn here(db: &DatabaseState) -> GatheredStats {
        GatheredStats { stats: ClientStats::of(db), processes: 1, is_complete: true }
    }

    /// The sums over all processes. Takes at most [`WAIT_MAX`].
    pub(crate) async fn everywhere(db: &Arc<DatabaseState>) -> GatheredStats {
        let (round, is_new) = db.peer_stats.0.lock().join_round(Instant::now());
        if is_new {
            tokio::spawn(poll(Arc::clone(db), round.clone()));
        }
        if timeout_at(round.started + WAIT_MAX, round.answered.cancelled()).await.is_err() {
            tracing::debug!("a process is slow to report its clients; using its last report");
        }
        let own = ClientStats::of(db);
        db.peer_stats.0.lock().sum(own, Instant::now())
    }
}

/// The last reports of the other processes about one database.
#[derive(Debug, Default)]
pub(crate) struct PeerStats(Mutex<Reports>);

#[derive(Debug, Default)]
struct Reports {
    peers: BTreeMap<ProcessName, Peer>,
    /// The proxies without a node that have vanished, with the time of their last report.
    vanished: BTreeMap<ProcessName, Instant>,
    /// The start of the last survey that found the processes, and whether it had gaps.
    surveyed: Option<(Instant, bool)>,
    /// The number of distinct names in the namespaces in which several processes have subscribers.
    distinct: BTreeMap<ChannelSpace, u64>,
    latest: Option<Round>,
    /// When the rounds so far will have been paid for, at one per [`ROUND_INTERVAL`].
    paid_at: Option<Instant>,
    /// Reports that were asked for before this time predate `CONFIG RESETSTAT`.
    reset_at: Option<Instant>,
}

#[derive(Debug, Default)]
struct Peer {
    /// The last report, and when it was asked for.
    report: Option<(Instant, ClientStats)>,
    /// When the first request since the last report was sent.
    unanswered_since: Option<Instant>,
    /// The last report took longer than [`WAIT_MAX`], or came from another region.
    was_late: bool,
}

impl Peer {
    fn is_slow(&self, now: Instant) -> bool {
        self.was_late || self.unanswered_since.is_some_and(|since| now >= since + WAIT_MAX)
    }
}

#[derive(Clone, Debug)]
struct Round {
    started: Instant,
    /// Cancelled once all processes that are not slow have answered.
    answered: CancellationToken,
}

impl Round {
    fn new(started: Instant) -> Round {
        Round { started, answered: CancellationToken::new() }
    }
}

impl Reports {
    /// The round that a caller waits for, and whether the caller must run it.
    fn join_round(&mut self, now: Instant) -> (Round, bool) {
        let paid_at = self.paid_at.map_or(now, |paid_at| paid_at.max(now)) + ROUND_INTERVAL;
        if let Some(latest) = self.latest.as_ref()
            && paid_at > now + ROUND_INTERVAL * ROUNDS_BURST
        {
            return (latest.clone(), false);
        }
        self.paid_at = Some(paid_at);
        (self.latest.insert(Round::new(now)).clone(), true)
    }

    /// Notes the processes that a survey has asked, and forgets those that are gone. Returns the slow ones.
    fn begin(&mut self, asked: Instant, processes: &[ProcessName], has_gaps: bool) -> Vec<ProcessName> {
        if self.surveyed.is_none_or(|(last, _)| last <= asked) {
            self.surveyed = Some((asked, has_gaps));
            let gone = self.peers.extract_if(.., |process, _| !processes.contains(process));
            let proxies = gone.filter(|(process, _)| process.node.is_none());
            self.vanished.extend(proxies.filter_map(|(process, peer)| Some((process, peer.report?.0))));
            self.vanished.retain(|process, at| asked < *at + VANISHED_TTL && !processes.contains(process));
            for process in processes {
                self.peers.entry(*process).or_default().unanswered_since.get_or_insert(asked);
            }
        }
        self.peers.iter().filter(|(_, peer)| peer.is_slow(asked)).map(|(process, _)| *process).collect()
    }

    fn record(&mut self, process: ProcessName, asked: Instant, report: ClientStats, is_distant: bool) {
        let Some(peer) = self.peers.get_mut(&process) else { return };
        peer.unanswered_since = None;
        peer.was_late = asked.elapsed() >= WAIT_MAX || is_distant;
        let known = peer.report.as_ref().map(|(at, _)| *at);
        if known.max(self.reset_at).is_none_or(|known| known <= asked) {
            peer.report = Some((asked, report));
        }
    }

    fn reports(&self) -> impl Iterator<Item = &ClientStats> {
        self.peers.values().filter_map(|peer| peer.report.as_ref()).map(|(_, report)| report)
    }

    fn sum(&self, mut stats: ClientStats, now: Instant) -> GatheredStats {
        self.reports().for_each(|report| stats.add(report));
        for (space, distinct) in &self.distinct {
            let sum = stats.figures.subscribed(*space);
            *sum = (*sum).min(*distinct);
        }
        let is_recent = |asked: Instant| now < asked + REPORT_AGE_MAX;
        let is_complete = self.surveyed.is_some_and(|(asked, has_gaps)| is_recent(asked) && !has_gaps)
            && self.vanished.is_empty()
            && self
                .peers
                .values()
                .all(|peer| peer.report.as_ref().is_some_and(|(asked, _)| is_recent(*asked)));
        GatheredStats { stats, processes: 1 + self.reports().count(), is_complete }
    }
}

/// Runs a round, and repeats it while a process is slow and no later round has begun.
async fn poll(db: Arc<DatabaseState>, round: Round) {
    ask_all(&db, &round).await;
    let has_slow_peers = || db.peer_stats.0.lock().peers.values().any(|peer| peer.is_slow(Instant::now()));
    let is_latest =
        || db.peer_stats.0.lock().latest.as_ref().is_some_and(|latest| latest.started == round.started);
    while has_slow_peers()
        && is_latest()
        && round.started.elapsed() < POLL_DURATION
        && !db.process.drain.is_cancelled()
    {
        sleep(POLL_INTERVAL).await;
        if is_latest() {
            ask_all(&db, &Round::new(Instant::now())).await;
        }
    }
}

async fn ask_all(db: &DatabaseState, round: &Round) {
    let Some(Survey { answers, has_gaps }) = Survey::start(db, &[STATS], REPORT_TIMEOUT).await else {
        return round.answered.cancel();
    };
    let processes: Vec<ProcessName> = answers.iter().map(|(process, _)| *process).collect();
    let slow = db.peer_stats.0.lock().begin(round.started, &processes, has_gaps);
    let is_distant =
        |process: &ProcessName| process.node.is_some_and(|node| db.process.router.is_distant(node));
    let (slow, prompt): (Vec<_>, Vec<_>) =
        answers.into_iter().partition(|(process, _)| slow.contains(process) || is_distant(process));
    let [slow, prompt] = [slow, prompt].map(|answers| {
        join_all(answers.into_iter().map(|(process, answer)| async move {
            if let Some(report) = answer.await.as_ref().and_then(ClientStats::decode) {
                db.peer_stats.0.lock().record(process, round.started, report, is_distant(&process));
            }
        }))
    });
    let awaited = async {
        prompt.await;
        count_distinct_names(db).await;
        round.answered.cancel();
    };
    join(awaited, slow).await;
}

/// Counts the channels and patterns as `PUBSUB` does, where a sum could count one twice.
async fn count_distinct_names(db: &DatabaseState) {
    let mut distinct = BTreeMap::new();
    for space in ChannelSpace::ALL {
        let subscribes = |report: &&ClientStats| *{ report.figures }.subscribed(space) > 0;
        let elsewhere = db.peer_stats.0.lock().reports().filter(subscribes).count();
        if elsewhere + usize::from(db.pubsub.table.count(space) > 0) > 1 {
            distinct.insert(space, db.pubsub.hub_client.names(db.id, space).await.len() as u64);
        }
    }
    db.peer_stats.0.lock().distinct = distinct;
}

/// Implements `CONFIG RESETSTAT` for this process.
pub(crate) async fn reset_here(db: &DatabaseState) {
    db.stats.reset(db.cluster.contents(None).await.counted);
    if db.is_first() {
        db.process.router.cross_slot().reset();
    }
}

/// Implements `CONFIG RESETSTAT` for all processes.
///
/// # Errors
/// Fails with `TIMEOUT` if a process does not answer. The others are reset.
pub(crate) async fn reset_everywhere(db: &DatabaseState) -> Result<(), ReplyError> {
    let ((), (_, is_confirmed)) = join(reset_here(db), Survey::change(db, &[RESET_STATS])).await;
    let mut reports = db.peer_stats.0.lock();
    reports.peers.values_mut().for_each(|peer| peer.report = None);
    reports.reset_at = Some(Instant::now());
    reports.latest = None;
    if is_confirmed { Ok(()) } else { Err(UNCONFIRMED) }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const ONE: ProcessName = ProcessName { first_id: 1, node: None };
    const TWO: ProcessName = ProcessName { first_id: 2, node: None };

    fn with_clients(clients: u64) -> ClientStats {
        let mut stats = ClientStats::default();
        stats.figures.clients = clients;
        stats
    }

    fn shown(reports: &Reports) -> (u64, usize, bool) {
        let sum = reports.sum(with_clients(1), Instant::now());
        (sum.stats.figures.clients, sum.processes, sum.is_complete)
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_calls_starts_a_bounded_number_of_rounds() {
        let mut reports = Reports::default();
        let mut rounds = || (0..1000).filter(|_| reports.join_round(Instant::now()).1).count();
        assert_eq!(rounds(), ROUNDS_BURST as usize);
        advance(ROUND_INTERVAL * 3).await;
        assert_eq!(rounds(), 3);
        advance(ROUND_INTERVAL * 1000).await;
        assert_eq!(rounds(), ROUNDS_BURST as usize);
    }

    #[tokio::test(start_paused = true)]
    async fn sums_are_incomplete_without_a_recent_report_of_every_process() {
        let mut reports = Reports::default();
        assert_eq!(shown(&reports), (1, 1, false));
        let first = Instant::now();
        assert_eq!(reports.begin(first, &[ONE, TWO], false), []);
        reports.record(ONE, first, with_clients(10), false);
        assert_eq!(shown(&reports), (11, 2, false));
        reports.record(TWO, first, with_clients(100), false);
        assert_eq!(shown(&reports), (111, 3, true));

        advance(REPORT_AGE_MAX).await;
        let second = Instant::now();
        reports.begin(second, &[ONE, TWO], false);
        reports.record(ONE, second, with_clients(20), false);
        assert_eq!(shown(&reports), (121, 3, false), "a slow process keeps its last report");
        advance(WAIT_MAX).await;
        assert_eq!(reports.begin(Instant::now(), &[ONE, TWO], false), [TWO], "and is not waited for");

        reports.begin(Instant::now(), &[ONE], false);
        assert_eq!(shown(&reports), (21, 2, false), "a vanished proxy may still have clients");

        advance(VANISHED_TTL).await;
        reports.begin(Instant::now(), &[ONE], false);
        reports.record(ONE, Instant::now(), with_clients(20), false);
        reports.record(ONE, first, with_clients(10), false);
        assert_eq!(shown(&reports), (21, 2, true), "a late answer replaces no newer one");
        reports.begin(Instant::now(), &[ONE], true);
        assert_eq!(shown(&reports), (21, 2, false));
    }
}
