//! Keys, and fields of hashes, that fall due at a fixed rate: whether memory follows, and whether others wait meanwhile.
//!
//! Two probes send a read and a write every few milliseconds, whether earlier ones are answered or not: first while
//! nothing falls due and then while it does, so that what else runs on the machine disturbs both alike. Requests that meet
//! a stall of the disk are left out. A third connection looks at keys that are due and at some that are not, and at how
//! much memory is taken.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    net::SocketAddr,
    path::Path,
    thread::{self, JoinHandle},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use meridian_testkit::{Client, Value};
use rand::{RngExt, rng};

use super::{
    Effort,
    open_loop::{OpenLoopLoad, TimedReply},
    setup,
    stalls::{Stalls, Watch},
    table::{Goal, ResultTable, Spread},
};

/// What falls due per second.
const RATE: u64 = 100_000;
/// Connections that write before, and commands that each has under way.
const WRITERS: u64 = 4;
const BATCH: u64 = 500;
/// Hashes that fields are spread over.
const HASHES: u64 = 10_000;
/// Between two requests of a probe, and between two looks at what is there.
const PROBE_EVERY: Duration = Duration::from_millis(4);
const PROBE_CONNECTIONS: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Keys at which one look looks.
const LOOKED_AT: usize = 20;
/// Memory has followed when no more than this share of it is left.
const LEFT: f64 = 0.01;
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// What falls due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpiringKind {
    Keys,
    Fields,
}

/// When what falls due: the n-th at `begin_ms` and n / [`RATE`] seconds.
#[derive(Clone, Copy, Debug)]
struct Schedule {
    kind: ExpiringKind,
    begin_ms: u64,
    count: u64,
}

impl Schedule {
    fn due_ms(&self, number: u64) -> u64 {
        self.begin_ms + number * 1000 / RATE
    }

    fn end_ms(&self) -> u64 {
        self.due_ms(self.count)
    }

    /// What share of it is not due yet.
    fn share_left(&self, now_ms: u64) -> f64 {
        let left = self.end_ms().saturating_sub(now_ms) as f64;
        (left / (self.end_ms() - self.begin_ms) as f64).min(1.0)
    }

    fn write(&self, number: u64) -> Vec<String> {
        let due = self.due_ms(number).to_string();
        match self.kind {
            ExpiringKind::Keys => vec!["SET".into(), key(number), "v".repeat(16), "PXAT".into(), due],
            ExpiringKind::Fields => {
                let hash = hash(number);
                let field = key(number);
                ["HSETEX", &hash, "PXAT", &due, "FIELDS", "1", &field, "vvvvvvvvvvvvvvvv"]
                    .map(str::to_owned)
                    .to_vec()
            }
        }
    }

    fn read(&self, number: u64) -> Vec<String> {
        match self.kind {
            ExpiringKind::Keys => vec!["GET".into(), key(number)],
            ExpiringKind::Fields => vec!["HGET".into(), hash(number), key(number)],
        }
    }
}

fn key(number: u64) -> String {
    format!("due:{number:012}")
}

/// As if drawn: in turns all hashes would be due at the same moments again and again.
fn hash(number: u64) -> String {
    let drawn = BuildHasherDefault::<DefaultHasher>::default().hash_one(number);
    format!("hash:{}", drawn % HASHES)
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

fn sleep_until_ms(at_ms: u64) {
    thread::sleep(Duration::from_millis(at_ms.saturating_sub(now_ms())));
}

/// Measures both kinds, in turns: a busy moment of the machine is not taken for the cost of one of them.
pub(super) fn measure(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let kinds = [(ExpiringKind::Keys, "keys"), (ExpiringKind::Fields, "fields")];
    let mut runs = kinds.map(|_| Vec::new());
    for _ in 0..effort.rounds {
        for ((kind, _), runs) in kinds.iter().zip(&mut runs) {
            let cluster = setup(binary, 3, 4).start()?;
            let watch = Watch::start(cluster.nodes()[0].folder())?;
            let probed = run(&cluster.client_addresses(), *kind, effort)?;
            runs.push(probed.without(&watch.finish()?));
        }
    }
    for ((_, name), runs) in kinds.iter().zip(&runs) {
        add_rows(&format!("100,000 {name}/s fall due"), runs, table);
    }
    Ok(())
}

fn add_rows(row: &str, runs: &[ProbeRun], table: &mut ResultTable) {
    let behind = Spread::of(runs.iter().map(|run| run.behind_ms).collect());
    table.add(&format!("{row}: memory behind, ms"), Goal::at_most(1000.0, 250.0), behind);
    for (probe, what) in ["GET", "SET"].into_iter().enumerate() {
        let more = |run: &ProbeRun| {
            let [quiet, busy] = run.phases.each_ref().map(|phase| quantile(&phase[probe].ms, 0.99));
            (busy - quiet).max(0.0)
        };
        let [quiet, busy] = [0, 1].map(|phase| describe(runs.iter().map(|run| &run.phases[phase][probe])));
        let note = format!("ms at p50, p99, p99.9, most: {busy}; while nothing falls due {quiet}");
        let name = format!("{row}: {what} p99, more ms than before");
        table.noted(&name, Goal::at_most(5.0, 1.0), Spread::of(runs.iter().map(more).collect()), note);
    }
}

/// What the reading and the writing probe have seen, first while nothing fell due, and then while it did.
struct ProbeRun<Seen = Latencies> {
    phases: [[Seen; 2]; 2],
    /// How long after its time the last of a share of memory was free, at most.
    behind_ms: f64,
}

struct Latencies {
    /// In milliseconds, sorted.
    ms: Vec<f64>,
    /// How many requests have met a stall of the disk. They do not count.
    stalled: usize,
}

impl ProbeRun<Vec<TimedReply>> {
    fn without(self, stalls: &Stalls) -> ProbeRun {
        let counted = |answers: Vec<TimedReply>| {
            let counted = answers.iter().filter(|answer| !stalls.met(answer));
            let mut ms: Vec<f64> = counted.map(|answer| answer.latency.as_secs_f64() * 1e3).collect();
            ms.sort_by(f64::total_cmp);
            Latencies { stalled: answers.len() - ms.len(), ms }
        };
        ProbeRun { phases: self.phases.map(|phase| phase.map(counted)), behind_ms: self.behind_ms }
    }
}

fn run(addresses: &[SocketAddr], kind: ExpiringKind, effort: Effort) -> Result<ProbeRun<Vec<TimedReply>>> {
    let seconds = (effort.seconds * 2.0).max(1.0);
    let count = (RATE as f64 * seconds) as u64;
    let mut looker = Client::connect(addresses[0], WAIT_TIMEOUT)?;
    looker.call(&["SET", "probe", "v"])?;
    // How fast keys are written says how long before its time the first has to be.
    let began = Instant::now();
    let pilot = Schedule { kind, begin_ms: now_ms() + 1000, count: count / 20 };
    write(addresses, pilot)?;
    let needed = began.elapsed().mul_f64(30.0) + Duration::from_secs_f64(seconds + 2.0);
    until_gone(&mut looker, pilot)?;
    let empty = used_memory(&mut looker)?;
    let schedule = Schedule { kind, begin_ms: now_ms() + u64::try_from(needed.as_millis())?, count };
    write(addresses, schedule)?;
    let full = used_memory(&mut looker)?;
    let spare = Duration::from_millis(schedule.begin_ms.saturating_sub(now_ms()));
    ensure!(spare > Duration::from_secs_f64(seconds), "keys were written too slowly: the machine is busy");
    sleep_until_ms(schedule.begin_ms - (seconds * 1000.0) as u64);
    let quiet = probe(addresses, schedule.begin_ms)?;
    let probes = start_probes(addresses, schedule.end_ms());
    let behind_ms = follow(&mut looker, schedule, empty, full)?;
    Ok(ProbeRun { phases: [quiet, finish(probes)?], behind_ms })
}

/// Writes all of a schedule.
fn write(addresses: &[SocketAddr], schedule: Schedule) -> Result<()> {
    let writer = |writer: u64| {
        let address = addresses[writer as usize % addresses.len()];
        thread::spawn(move || -> Result<()> {
            let mut client = Client::connect(address, WAIT_TIMEOUT)?;
            let numbers: Vec<u64> = (writer..schedule.count).step_by(WRITERS as usize).collect();
            for batch in numbers.chunks(BATCH as usize) {
                let commands: Vec<Vec<String>> = batch.iter().map(|number| schedule.write(*number)).collect();
                for reply in client.pipeline(&commands)? {
                    ensure!(!matches!(reply, Value::Error(_)), "{:?}: {reply:?}", schedule.write(batch[0]));
                }
            }
            Ok(())
        })
    };
    let writers: Vec<_> = (0..WRITERS).map(writer).collect();
    writers.into_iter().try_for_each(|writer| writer.join().map_err(|_| anyhow!("a writer panicked"))?)
}

type Probe = JoinHandle<Result<Vec<TimedReply>>>;

/// A reading and a writing probe until a time.
fn start_probes(addresses: &[SocketAddr], until_ms: u64) -> [Probe; 2] {
    let start = |request: &'static str, reply| {
        let address = addresses[0];
        let lasts = Duration::from_millis(until_ms.saturating_sub(now_ms()));
        let load = OpenLoopLoad { connections: PROBE_CONNECTIONS, interval: PROBE_EVERY, lasts, reply };
        thread::spawn(move || load.run(address, || request.to_owned()))
    };
    let get = start("*2\r\n$3\r\nGET\r\n$5\r\nprobe\r\n", "$1\r\nv\r\n");
    let set = start("*3\r\n$3\r\nSET\r\n$5\r\nprobe\r\n$1\r\nv\r\n", "+OK\r\n");
    [get, set]
}

fn finish(probes: [Probe; 2]) -> Result<[Vec<TimedReply>; 2]> {
    let [reads, writes] = probes.map(|probe| probe.join().map_err(|_| anyhow!("a probe panicked"))?);
    Ok([reads?, writes?])
}

fn probe(addresses: &[SocketAddr], until_ms: u64) -> Result<[Vec<TimedReply>; 2]> {
    finish(start_probes(addresses, until_ms))
}

/// Looks at keys and memory until all is gone; how far memory was behind at most, in milliseconds.
fn follow(looker: &mut Client, schedule: Schedule, empty: u64, full: u64) -> Result<f64> {
    let lasts_ms = (schedule.end_ms() - schedule.begin_ms) as f64;
    let mut behind_ms = 0.0_f64;
    loop {
        look(looker, schedule)?;
        let before_ms = now_ms();
        let used =
            used_memory(looker)?.saturating_sub(empty) as f64 / full.saturating_sub(empty).max(1) as f64;
        let late_ms = before_ms.saturating_sub(schedule.end_ms()) as f64;
        if before_ms > schedule.begin_ms && used > LEFT {
            behind_ms = behind_ms.max((used - schedule.share_left(before_ms)) * lasts_ms + late_ms);
        }
        if used <= LEFT && late_ms > 0.0 {
            return Ok(behind_ms);
        }
        ensure!(
            late_ms < WAIT_TIMEOUT.as_secs_f64() * 1e3,
            "{:.1} % of the memory is not freed",
            used * 100.0
        );
        thread::sleep(POLL_INTERVAL);
    }
}

/// Looks at some keys: those that are due must be gone, those that are not must be there.
fn look(looker: &mut Client, schedule: Schedule) -> Result<()> {
    let numbers: Vec<u64> = (0..LOOKED_AT).map(|_| rng().random_range(0..schedule.count)).collect();
    let commands: Vec<Vec<String>> = numbers.iter().map(|number| schedule.read(*number)).collect();
    let before_ms = now_ms();
    let replies = looker.pipeline(&commands)?;
    let after_ms = now_ms();
    for (number, reply) in numbers.into_iter().zip(replies) {
        let due_ms = schedule.due_ms(number);
        match reply {
            Value::Null => ensure!(due_ms <= after_ms, "{number} was gone {} ms early", due_ms - after_ms),
            Value::Bulk(_) => {
                ensure!(due_ms > before_ms, "{number} was there {} ms late", before_ms - due_ms)
            }
            other => bail!("{:?}: {other:?}", schedule.read(number)),
        }
    }
    Ok(())
}

/// Waits until all of a schedule is gone, and its memory is free.
fn until_gone(looker: &mut Client, schedule: Schedule) -> Result<()> {
    sleep_until_ms(schedule.end_ms());
    meridian_testkit::within(WAIT_TIMEOUT, "what is due is reclaimed", || {
        let reply = looker.call(&["DBSIZE"]).ok()?;
        (reply == Value::Integer(1)).then_some(())
    })
}

/// What the server says that data takes.
pub(super) fn used_memory(client: &mut Client) -> Result<u64> {
    let reply = client.call(&["INFO", "memory"])?;
    let text = reply.as_str().context("INFO is no text")?;
    let line = text.lines().find_map(|line| line.strip_prefix("used_memory:")).context("no used_memory")?;
    Ok(line.trim().parse()?)
}

/// Of sorted figures.
fn quantile(figures: &[f64], part: f64) -> f64 {
    let index = (figures.len() as f64 * part) as usize;
    figures.get(index.min(figures.len().saturating_sub(1))).copied().unwrap_or(f64::NAN)
}

/// What a probe has seen in all runs.
fn describe<'a>(runs: impl Iterator<Item = &'a Latencies>) -> String {
    let mut figures = Vec::new();
    let mut stalled = 0;
    for run in runs {
        figures.extend(&run.ms);
        stalled += run.stalled;
    }
    figures.sort_by(f64::total_cmp);
    let quantiles =
        [0.5, 0.99, 0.999, 1.0].map(|part| format!("{:.1}", quantile(&figures, part))).join(" / ");
    let share = 100.0 * stalled as f64 / (figures.len() + stalled).max(1) as f64;
    format!("{quantiles} ({share:.1} % met a stall of the disk)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_follows_the_schedule() {
        let schedule = Schedule { kind: ExpiringKind::Keys, begin_ms: 1000, count: 2 * RATE };
        assert_eq!([0, 1000, 2000, 3000, 4000].map(|at| schedule.share_left(at)), [1.0, 1.0, 0.5, 0.0, 0.0]);
        assert_eq!(schedule.due_ms(RATE / 2), 1500);
    }

    #[test]
    fn quantiles_are_of_what_is_there() {
        let figures: Vec<f64> = (0..1000).map(f64::from).collect();
        assert_eq!([0.0, 0.5, 0.999, 1.0].map(|part| quantile(&figures, part)), [0.0, 500.0, 999.0, 999.0]);
        assert!(quantile(&[], 0.5).is_nan());
    }
}
