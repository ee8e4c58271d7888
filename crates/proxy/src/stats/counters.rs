//! Counts connections, bytes, commands and errors in this process, for `INFO`.
//!
//! Commands are counted by id in groups of atomics. A group is allocated when one of its commands is first called,
//! because every database has its own counters and most use few commands. A connection tallies a whole batch first
//! ([`BatchTally`]), so that a pipeline of identical commands costs one update.

use std::{
    collections::BTreeMap,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use meridian_command::{Command, EngineCommand, Group, ProxyCommand, Refusal, ReplyError};
use meridian_proto::activity::NamedCount;
use meridian_rt::{Histogram, clock::Instant};
use parking_lot::Mutex;

use crate::{
    BufferLease, LeaderCounters, follower_read::counters::FollowerReadCounters,
    state::buffer_pool::BufferPools,
};

/// Maximum number of error codes counted separately. Further codes count only towards the total.
const ERROR_CODES_MAX: usize = 128;
/// A longer or unprintable code, which only a script can produce, counts only towards the total too.
const ERROR_CODE_BYTES_MAX: usize = 128;
/// The codes that alerts depend on. They are always counted, even if scripts have used up the limit with their own
/// codes.
pub(crate) const ALERTED_CODES: [&str; 4] = ["CLUSTERDOWN", "MISCONF", "OOM", "TIMEOUT"];

/// How long a command took. The commands of a batch are answered together, so each of them waits for all.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Latency {
    /// The time before its start: behind earlier commands of its connection, or for room.
    queued_micros: u64,
    took_micros: u64,
    /// The number of commands that have shared this time, at least 1.
    together: u64,
}

impl Latency {
    /// The latency of each of so many `commands` that were answered after `waited`.
    pub(crate) fn of_batch(waited: Duration, commands: usize) -> Latency {
        Latency {
            queued_micros: 0,
            took_micros: u64::try_from(waited.as_micros()).unwrap_or(u64::MAX),
            together: commands.max(1) as u64,
        }
    }

    /// This latency, of commands that have started `queued` after their arrival.
    pub(crate) fn after(self, queued: Duration) -> Latency {
        Latency { queued_micros: queued.as_micros() as u64, ..self }
    }

    /// The latency of each of so many `commands` inside this one.
    pub(crate) fn divided(self, commands: usize) -> Latency {
        Latency { together: self.together.saturating_mul(commands.max(1) as u64), ..self }
    }

    /// How long the client has waited, from the command's arrival.
    pub(crate) fn waited_micros(self) -> u64 {
        self.took_micros.saturating_add(self.queued_micros)
    }

    /// An even share of the time since the start, which stands for the execution time that Redis reports.
    pub(crate) fn share_micros(self) -> u64 {
        self.took_micros / self.together
    }
}

impl From<Duration> for Latency {
    fn from(waited: Duration) -> Latency {
        Latency::of_batch(waited, 1)
    }
}

/// Counters of one command.
#[derive(Debug, Default)]
pub(crate) struct CommandCounter {
    calls: AtomicU64,
    micros: AtomicU64,
    rejected: AtomicU64,
    failed: AtomicU64,
    /// Allocated on the first call.
    histogram: OnceLock<Histogram>,
}

/// Number of counters that are allocated together.
const COUNTERS_PER_GROUP: usize = 8;

/// The counters of commands, by their ids.
#[derive(Debug)]
struct CommandCounterTable(Box<[OnceLock<Box<[CommandCounter; COUNTERS_PER_GROUP]>>]>);

impl CommandCounterTable {
    fn new(ids: impl Iterator<Item = u16>) -> CommandCounterTable {
        let groups = ids.max().map_or(0, |last| usize::from(last) / COUNTERS_PER_GROUP + 1);
        CommandCounterTable(std::iter::repeat_with(OnceLock::new).take(groups).collect())
    }

    fn get(&self, id: u16) -> Option<&CommandCounter> {
        let group = self.0.get(usize::from(id) / COUNTERS_PER_GROUP)?;
        Some(&group.get_or_init(Box::default)[usize::from(id) % COUNTERS_PER_GROUP])
    }

    /// The counter of a command, if its group has been allocated.
    fn known(&self, id: u16) -> Option<&CommandCounter> {
        Some(&self.0.get(usize::from(id) / COUNTERS_PER_GROUP)?.get()?[usize::from(id) % COUNTERS_PER_GROUP])
    }

    fn all(&self) -> impl Iterator<Item = &CommandCounter> {
        self.0.iter().filter_map(OnceLock::get).flat_map(|group| group.iter())
    }
}

/// The values of a [`CommandCounter`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommandCount {
    pub(crate) calls: u64,
    pub(crate) micros: u64,
    pub(crate) rejected: u64,
    pub(crate) failed: u64,
}

/// The counters that are not per command. They only grow until `CONFIG RESETSTAT`.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    pub(crate) connections: AtomicU64,
    /// Connections that have logged in to this database, or that were accepted and have not left for another.
    pub(crate) arrivals: AtomicU64,
    /// `arrivals` at the last reset, which leaves that counter as it is.
    arrivals_at_reset: AtomicU64,
    pub(crate) rejected_connections: AtomicU64,
    pub(crate) commands: AtomicU64,
    pub(crate) input_bytes: AtomicU64,
    pub(crate) output_bytes: AtomicU64,
    pub(crate) reads: AtomicU64,
    pub(crate) writes: AtomicU64,
    pub(crate) error_replies: AtomicU64,
    /// Connections closed for exceeding the output buffer limit.
    pub(crate) output_limit_closed: AtomicU64,
    /// Connections closed for exceeding the query buffer limit.
    pub(crate) query_limit_closed: AtomicU64,
    /// Snapshots that were begun for Redis replicas.
    pub(crate) full_syncs: AtomicU64,
    /// Redis replicas that have continued their stream, and those that asked in vain.
    pub(crate) partial_syncs: AtomicU64,
    pub(crate) refused_partial_syncs: AtomicU64,
}

impl Totals {
    /// The arrivals since `CONFIG RESETSTAT`.
    pub(crate) fn arrivals_since_reset(&self) -> u64 {
        self.arrivals.load(Ordering::Relaxed).saturating_sub(self.arrivals_at_reset.load(Ordering::Relaxed))
    }

    /// Counts an accepted connection.
    pub(crate) fn connected(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
        self.arrivals.fetch_add(1, Ordering::Relaxed);
    }
}

/// The usage of a database that is reported to the cluster. Never decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct UsageTotals {
    pub(crate) commands: u64,
    pub(crate) input_bytes: u64,
    pub(crate) output_bytes: u64,
}

/// Logins, and the bytes of clients that have not logged in. Counted before they enter the totals, and never reset.
#[derive(Debug, Default)]
pub(crate) struct LoginTraffic {
    commands: AtomicU64,
    pub(crate) input_bytes: AtomicU64,
}

/// Rates over the last second.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rates {
    pub(crate) commands: f64,
    pub(crate) input_bytes: f64,
    pub(crate) output_bytes: f64,
}

#[derive(Clone, Copy, Debug)]
struct RateSample {
    at: Instant,
    commands: u64,
    input_bytes: u64,
    output_bytes: u64,
}

/// All counters of one database in this process.
#[derive(Debug)]
pub(crate) struct DatabaseCounters {
    pub(crate) started: Instant,
    pub(crate) totals: Totals,
    pub(crate) pools: BufferPools,
    /// The counters of follower reads.
    pub(crate) follower_reads: FollowerReadCounters,
    engine: CommandCounterTable,
    proxy: CommandCounterTable,
    /// The count of each error code, and the charge for its memory.
    errors: Mutex<BTreeMap<String, (u64, BufferLease)>>,
    /// The refusals since the last sample of activity.
    pub(super) refusals: Mutex<Vec<NamedCount>>,
    /// The commands that `maxmemory` has kept out of a transaction since that sample. No shard sees them.
    pub(crate) maxmemory_refusals: AtomicU64,
    sampled: Mutex<(RateSample, Rates)>,
    /// The value of the setting `latency-tracking`.
    pub(crate) tracks_latency: AtomicBool,
    /// The shards' counters at the last reset.
    counted: Mutex<LeaderCounters>,
    /// The usage accumulated before the last reset.
    before_reset: Mutex<UsageTotals>,
    /// The part of the totals that is no usage: logins, which may be those of other databases or of strangers.
    pub(crate) logins: LoginTraffic,
}

impl DatabaseCounters {
    /// Creates the counters, all zero.
    pub(crate) fn new() -> DatabaseCounters {
        let started = Instant::now();
        let sample = RateSample { at: started, commands: 0, input_bytes: 0, output_bytes: 0 };
        DatabaseCounters {
            started,
            totals: Totals::default(),
            pools: BufferPools::default(),
            follower_reads: FollowerReadCounters::default(),
            engine: CommandCounterTable::new(EngineCommand::ALL.iter().map(|command| command.id())),
            proxy: CommandCounterTable::new(ProxyCommand::ALL.iter().map(|command| command.id())),
            errors: Mutex::default(),
            refusals: Mutex::default(),
            maxmemory_refusals: AtomicU64::new(0),
            sampled: Mutex::new((sample, Rates::default())),
            tracks_latency: AtomicBool::new(true),
            counted: Mutex::default(),
            before_reset: Mutex::default(),
            logins: LoginTraffic::default(),
        }
    }

    fn counter(&self, command: Command) -> Option<&CommandCounter> {
        match command {
            Command::Engine(command) => self.engine.get(command.id()),
            Command::Proxy(command) => self.proxy.get(command.id()),
        }
    }

    fn known(&self, command: Command) -> Option<&CommandCounter> {
        match command {
            Command::Engine(command) => self.engine.known(command.id()),
            Command::Proxy(command) => self.proxy.known(command.id()),
        }
    }

    /// Counts executed calls, of which `failed` returned an error. `took` is the latency of each.
    pub(crate) fn executed(&self, command: Command, calls: u64, took: impl Into<Latency>, failed: u64) {
        let took = took.into();
        if matches!(command, Command::Proxy(ProxyCommand::Auth | ProxyCommand::Hello)) {
            self.logins.commands.fetch_add(calls, Ordering::Relaxed);
        }
        self.totals.commands.fetch_add(calls, Ordering::Relaxed);
        let Some(counter) = self.counter(command) else { return };
        counter.calls.fetch_add(calls, Ordering::Relaxed);
        counter.micros.fetch_add(took.took_micros.saturating_mul(calls) / took.together, Ordering::Relaxed);
        if calls > 0 && self.tracks_latency.load(Ordering::Relaxed) {
            counter.histogram.get_or_init(Histogram::default).add(took.waited_micros(), calls);
        }
        if failed > 0 {
            counter.failed.fetch_add(failed, Ordering::Relaxed);
        }
    }

    /// Counts a call that was rejected before execution.
    pub(crate) fn rejected(&self, command: Option<Command>) {
        if let Some(counter) = command.and_then(|command| self.counter(command)) {
            counter.rejected.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts a reply if it is an error (begins with `-`), and says whether it is.
    pub(crate) fn reply(&self, command: Option<Command>, reply: &[u8]) -> bool {
        let Some((b'-', text)) = reply.split_first() else { return false };
        let code = text.split(|byte| matches!(byte, b' ' | b'\r' | b'\n')).next().unwrap_or_default();
        self.failed(std::str::from_utf8(code).unwrap_or_default(), 1);
        // A script can return any error. The limits that stop one are reported by its shard.
        if command.is_none_or(|command| command.spec().group != Group::Scripting) {
            self.note_refusal(text);
        }
        true
    }

    /// Counts an error line if it is that of a limit.
    pub(crate) fn note_refusal(&self, line: &[u8]) {
        if let Some(refusal) = Refusal::of_error(line) {
            NamedCount::add_to(
                &mut self.refusals.lock(),
                &[NamedCount { name: refusal.name.to_owned(), count: 1 }],
            );
        }
    }

    /// Counts `count` errors with this code.
    pub(crate) fn failed(&self, code: &str, count: u64) {
        self.totals.error_replies.fetch_add(count, Ordering::Relaxed);
        let mut errors = self.errors.lock();
        if let Some((known, _)) = errors.get_mut(code) {
            *known += count;
        } else if (errors.len() < ERROR_CODES_MAX
            && (1..=ERROR_CODE_BYTES_MAX).contains(&code.len())
            && !code.contains(char::is_control))
            || ALERTED_CODES.contains(&code)
        {
            let lease = self.pools.logs.charge(code.len() + size_of::<(String, u64, BufferLease)>());
            errors.insert(code.to_owned(), (count, lease));
        }
    }

    /// Whether a reply means that the command was rejected before execution: an `OOM` error, or an `EXECABORT` with a
    /// reason.
    pub(crate) fn is_rejection(reply: &[u8]) -> bool {
        const ABORTED: &[u8] = b"EXECABORT Transaction discarded because of: ";
        let text = reply.strip_prefix(b"-").and_then(|reply| reply.strip_suffix(b"\r\n"));
        text.is_some_and(|text| ReplyError::OUT_OF_MEMORY.is_for_any_limit(text) || text.starts_with(ABORTED))
    }

    /// Counters of all commands that were called or rejected.
    pub(crate) fn commands(&self) -> Vec<(Command, CommandCount)> {
        let engine = EngineCommand::ALL.iter().map(|command| Command::Engine(*command));
        let proxy = ProxyCommand::ALL.iter().map(|command| Command::Proxy(*command));
        let counted = engine.chain(proxy).filter_map(|command| {
            let counter = self.known(command)?;
            let count = CommandCount {
                calls: counter.calls.load(Ordering::Relaxed),
                micros: counter.micros.load(Ordering::Relaxed),
                rejected: counter.rejected.load(Ordering::Relaxed),
                failed: counter.failed.load(Ordering::Relaxed),
            };
            (count != CommandCount::default()).then_some((command, count))
        });
        counted.collect()
    }

    /// The latency histogram of every command that has timed calls.
    pub(crate) fn histograms(&self) -> Vec<(Command, &Histogram)> {
        let engine = EngineCommand::ALL.iter().map(|command| Command::Engine(*command));
        let proxy = ProxyCommand::ALL.iter().map(|command| Command::Proxy(*command));
        let called =
            engine.chain(proxy).filter_map(|command| Some((command, self.known(command)?.histogram.get()?)));
        called.filter(|(_, histogram)| histogram.calls() > 0).collect()
    }

    /// The number of error replies per error code.
    pub(crate) fn errors(&self) -> BTreeMap<String, u64> {
        self.errors.lock().iter().map(|(code, (count, _))| (code.clone(), *count)).collect()
    }

    /// Takes a sample for [`DatabaseCounters::rates`]; called once a second.
    pub(crate) fn sample(&self, now: Instant) {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let next = RateSample {
            at: now,
            commands: load(&self.totals.commands),
            input_bytes: load(&self.totals.input_bytes),
            output_bytes: load(&self.totals.output_bytes),
        };
        let mut sampled = self.sampled.lock();
        let last = sampled.0;
        let seconds = now.saturating_duration_since(last.at).as_secs_f64();
        if seconds > 0.0 {
            let rate = |from: u64, to: u64| to.saturating_sub(from) as f64 / seconds;
            let rates = Rates {
                commands: rate(last.commands, next.commands),
                input_bytes: rate(last.input_bytes, next.input_bytes),
                output_bytes: rate(last.output_bytes, next.output_bytes),
            };
            *sampled = (next, rates);
        }
    }

    /// The usage since the process started, without logins, and unaffected by CONFIG RESETSTAT.
    pub(crate) fn load(&self) -> UsageTotals {
        let before = self.before_reset.lock();
        let count = |counter: &AtomicU64, before: u64| counter.load(Ordering::Relaxed) + before;
        UsageTotals {
            commands: count(&self.totals.commands, before.commands)
                .saturating_sub(count(&self.logins.commands, 0)),
            input_bytes: count(&self.totals.input_bytes, before.input_bytes)
                .saturating_sub(count(&self.logins.input_bytes, 0)),
            output_bytes: count(&self.totals.output_bytes, before.output_bytes),
        }
    }

    /// Rates between the last two samples.
    pub(crate) fn rates(&self) -> Rates {
        self.sampled.lock().1
    }

    /// Subtracts the shards' counters at the last reset. A new leader counts from its own start, so a counter that is
    /// below its baseline is left as it is.
    pub(crate) fn since_reset(&self, counted: &mut LeaderCounters) {
        let before = self.counted.lock();
        let since = |now: &mut u64, before: u64| *now = now.checked_sub(before).unwrap_or(*now);
        since(&mut counted.expired_keys, before.expired_keys);
        since(&mut counted.expired_fields, before.expired_fields);
        since(&mut counted.evicted_keys, before.evicted_keys);
        since(&mut counted.freed_values, before.freed_values);
        since(&mut counted.hits, before.hits);
        since(&mut counted.misses, before.misses);
        for (name, [calls, failed]) in &before.script_calls {
            if let Some(now) = counted.script_calls.get_mut(name) {
                since(&mut now[0], *calls);
                since(&mut now[1], *failed);
            }
        }
        counted.script_calls.retain(|_, [calls, _]| *calls > 0);
    }

    /// Implements `CONFIG RESETSTAT`. The shards' counters are not reset: `counted` becomes their new baseline.
    pub(crate) fn reset(&self, counted: LeaderCounters) {
        *self.counted.lock() = counted;
        for counter in self.engine.all().chain(self.proxy.all()) {
            for value in [&counter.calls, &counter.micros, &counter.rejected, &counter.failed] {
                value.store(0, Ordering::Relaxed);
            }
            if let Some(histogram) = counter.histogram.get() {
                histogram.reset();
            }
        }
        let totals = &self.totals;
        // The lock hides the transfer from `load`, and swapping keeps concurrent increments.
        let mut before = self.before_reset.lock();
        before.commands += totals.commands.swap(0, Ordering::Relaxed);
        before.input_bytes += totals.input_bytes.swap(0, Ordering::Relaxed);
        before.output_bytes += totals.output_bytes.swap(0, Ordering::Relaxed);
        drop(before);
        totals.arrivals_at_reset.store(totals.arrivals.load(Ordering::Relaxed), Ordering::Relaxed);
        for value in [
            &totals.connections,
            &totals.rejected_connections,
            &totals.reads,
            &totals.writes,
            &totals.error_replies,
            &totals.output_limit_closed,
            &totals.query_limit_closed,
            &totals.full_syncs,
            &totals.partial_syncs,
            &totals.refused_partial_syncs,
        ] {
            value.store(0, Ordering::Relaxed);
        }
        self.errors.lock().clear();
        self.follower_reads.reset();
    }
}

/// Counts of a batch, handed to [`DatabaseCounters`] when the command changes or the batch ends.
#[derive(Debug)]
pub(crate) struct BatchTally {
    command: Option<Command>,
    calls: u64,
    failed: u64,
    took: Latency,
}

impl BatchTally {
    /// An empty tally of commands that have this latency.
    pub(crate) fn new(took: Latency) -> BatchTally {
        BatchTally { command: None, calls: 0, failed: 0, took }
    }

    /// Counts one executed call.
    pub(crate) fn add(&mut self, stats: &DatabaseCounters, command: Command, failed: bool) {
        if self.command != Some(command) {
            self.flush(stats);
            self.command = Some(command);
        }
        self.calls += 1;
        self.failed += u64::from(failed);
    }

    /// Adds the tally to `stats` and clears it.
    pub(crate) fn flush(&mut self, stats: &DatabaseCounters) {
        let BatchTally { command, calls, failed, took } = std::mem::replace(self, BatchTally::new(self.took));
        if let Some(command) = command {
            stats.executed(command, calls, took, failed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_counted_as_if_one_by_one() {
        let stats = DatabaseCounters::new();
        let get = Command::Engine(EngineCommand::Get);
        let ping = Command::Proxy(ProxyCommand::Ping);
        let mut tally = BatchTally::new(Latency::of_batch(Duration::from_micros(8), 4));
        for (command, failed) in [(get, false), (get, true), (ping, false), (get, false)] {
            tally.add(&stats, command, failed);
        }
        tally.flush(&stats);
        tally.flush(&stats);
        stats.rejected(Some(ping));
        stats.rejected(None);
        assert_eq!(
            stats.commands(),
            [
                (get, CommandCount { calls: 3, micros: 6, rejected: 0, failed: 1 }),
                (ping, CommandCount { calls: 1, micros: 2, rejected: 1, failed: 0 }),
            ]
        );
        assert_eq!(stats.totals.commands.load(Ordering::Relaxed), 4);
        assert!(stats.histograms().iter().all(|(_, histogram)| histogram.percentile(0.0) == 8));
    }

    #[test]
    fn the_error_of_a_script_is_no_refusal_by_a_limit() {
        let stats = DatabaseCounters::new();
        let full = b"-ERR max number of clients reached\r\n";
        assert!(
            stats.reply(Some(Command::Engine(EngineCommand::Eval)), full) && stats.refusals.lock().is_empty()
        );
        assert!(stats.reply(None, full) && stats.refusals.lock().len() == 1);
    }

    #[test]
    fn errors_are_counted_by_code_and_the_codes_are_bounded() {
        let stats = DatabaseCounters::new();
        assert!(!stats.reply(None, b"+OK\r\n"));
        assert!(stats.reply(None, b"-ERR no\r\n"));
        assert!(stats.reply(None, b"-NOCODE\r\n"));
        for number in 0..1000 {
            assert!(stats.reply(None, format!("-E{number} x\r\n").as_bytes()));
        }
        let errors = stats.errors();
        assert_eq!(errors.get("ERR"), Some(&1));
        assert_eq!(errors.get("NOCODE"), Some(&1));
        assert_eq!(errors.len(), ERROR_CODES_MAX);
        assert_eq!(stats.totals.error_replies.load(Ordering::Relaxed), 1002);
        assert!(stats.reply(None, b"-OOM no room\r\n"));
        assert_eq!(stats.errors().get("OOM"), Some(&1));
        stats.reset(LeaderCounters::default());
        assert!(stats.errors().is_empty());
        stats.failed(&"E".repeat(ERROR_CODE_BYTES_MAX + 1), 1);
        stats.failed("\x1b[2J", 1);
        assert!(stats.errors().is_empty());
    }

    #[test]
    fn usage_is_exact_during_concurrent_resets() {
        const COMMANDS: u64 = 200_000;
        let stats = DatabaseCounters::new();
        std::thread::scope(|scope| {
            let counting = scope.spawn(|| {
                for counted in 1..=COMMANDS {
                    stats.totals.commands.fetch_add(1, Ordering::Relaxed);
                    assert_eq!(stats.load().commands, counted);
                }
            });
            while !counting.is_finished() {
                stats.reset(LeaderCounters::default());
            }
        });
        assert_eq!(stats.load().commands, COMMANDS);
    }

    #[tokio::test(start_paused = true)]
    async fn rates_are_per_second() {
        let stats = DatabaseCounters::new();
        stats.executed(Command::Proxy(ProxyCommand::Ping), 30, Duration::ZERO, 0);
        tokio::time::advance(Duration::from_secs(2)).await;
        stats.sample(Instant::now());
        assert!((stats.rates().commands - 15.0).abs() < 0.1);
    }
}
