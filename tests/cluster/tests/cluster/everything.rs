//! All features run together on five nodes from `meridian setup`, which fail in turn. At last the cluster is destroyed, and
//! restored from its bucket.
//!
//! `MERIDIAN_MINUTES=60` repeats the faults for that long, with a thousand databases.

mod findings;
mod machines;
mod tenant;
mod workloads;

use std::{
    env,
    sync::{
        atomic::{AtomicU32, Ordering::Relaxed},
        mpsc::{RecvTimeoutError, channel},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_rt::clock::wall_ms;
use meridian_testkit::until;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::WITHIN;
use machines::{MACHINES, Machines};
use workloads::Workload;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Pause,
    CutOff,
    Replace,
    Restart,
}

const FAULTS: [Fault; 5] = [Fault::Kill, Fault::Pause, Fault::CutOff, Fault::Replace, Fault::Restart];
/// The clients of each workload.
const CLIENTS: u64 = 2;
/// Each workload completes the steps of this much time before a fault, during it and after it.
const PHASE: Duration = Duration::from_secs(2);
/// In a shorter run, the logs have not reached the size at which they are truncated.
const LEVEL_MINUTES_MIN: u64 = 30;

/// Injects a fault, and repairs it after `meanwhile`.
fn strike(
    machines: &mut Machines,
    fault: Fault,
    victim: usize,
    meanwhile: impl Fn() -> Result<()>,
) -> Result<()> {
    let id = machines.node_id(victim)?;
    match fault {
        Fault::Kill | Fault::Replace => machines.nodes[victim].kill(),
        Fault::Pause => machines.nodes[victim].pause()?,
        Fault::CutOff => machines.connect(victim, false)?,
        Fault::Restart => machines.stop(victim)?,
    }
    meanwhile()?;
    findings::until_reported(machines, id)?;
    match fault {
        Fault::Kill | Fault::Restart => machines.start(victim)?,
        Fault::Pause => machines.nodes[victim].resume()?,
        Fault::CutOff => machines.connect(victim, true)?,
        Fault::Replace => {
            machines.admin(&format!("node remove {id} --yes"))?;
            machines.wipe(victim)?;
            machines.start(victim)?;
        }
    }
    findings::until_redundant(machines)
}

/// Runs all workloads through one fault.
fn round(machines: &mut Machines, workloads: &[Box<dyn Workload>], seed: u64) -> Result<()> {
    let fault = FAULTS[seed as usize % FAULTS.len()];
    // The first node keeps its process, so that a leak shows.
    let first = usize::from(!matches!(fault, Fault::Pause | Fault::CutOff));
    let victim = StdRng::seed_from_u64(seed).random_range(first..MACHINES);
    eprintln!("round {seed}: {fault:?} of machine {victim}");
    workloads.iter().try_for_each(|workload| workload.begin())?;
    let steps: Vec<AtomicU32> = workloads.iter().map(|_| AtomicU32::new(0)).collect();
    thread::scope(|scope| {
        let mut clients = Vec::new();
        let mut stops = Vec::new();
        for ((workload, steps), client) in
            workloads.iter().zip(&steps).flat_map(|one| (0..CLIENTS).map(move |at| (one, at)))
        {
            let (stop, stopped) = channel::<()>();
            stops.push(stop);
            clients.push(scope.spawn(move || {
                let mut random = StdRng::seed_from_u64(seed * CLIENTS + client);
                while stopped.recv_timeout(workload.pace()) == Err(RecvTimeoutError::Timeout) {
                    let outcome =
                        tenant::unless_transient(workload.step(&mut random)).context(workload.name())?;
                    steps.fetch_add(outcome.is_some().into(), Relaxed);
                }
                Ok(())
            }));
        }
        let go_on = || {
            for count in steps.iter() {
                count.store(0, Relaxed);
            }
            workloads.iter().zip(&steps).try_for_each(|(workload, count)| {
                until(WITHIN, workload.name(), || {
                    workload.pace() * count.load(Relaxed) >= PHASE
                        || clients.iter().any(thread::ScopedJoinHandle::is_finished)
                })
            })
        };
        let struck = go_on().and_then(|()| strike(machines, fault, victim, go_on)).and_then(|()| go_on());
        drop(stops);
        clients.into_iter().try_for_each(|client| client.join().expect("a client does not panic")).and(struck)
    })
}

fn check(workloads: &[Box<dyn Workload>]) -> Result<()> {
    workloads.iter().try_for_each(|workload| tenant::retry(|| workload.check()).context(workload.name()))
}

/// The peak of the last third may exceed the earlier one by a fifth.
fn check_level(name: &str, bytes: &[u64]) -> Result<()> {
    let (earlier, last) = bytes.split_at(bytes.len() * 2 / 3);
    let [earlier, last] = [earlier, last].map(|part| part.iter().copied().max().unwrap_or(0));
    ensure!(last <= earlier + earlier / 5, "the use of {name} has grown from {earlier} to {last} bytes");
    Ok(())
}

/// Waits until the bucket has the present state of every database.
fn until_archived(machines: &Machines) -> Result<()> {
    let now_ms = wall_ms();
    machines.until("backup status", |status| {
        let databases = status["databases"].as_array().context("no databases")?;
        Ok(databases
            .iter()
            .find(|one| one["restorable_ms"][1].as_u64() <= Some(now_ms))
            .map(ToString::to_string))
    })
}

fn run(machines: &mut Machines, minutes: u64) -> Result<()> {
    machines.form()?;
    let workloads = workloads::create(machines, minutes > 0)?;
    machines.admin("init")?;
    until_archived(machines)?;
    let end = Instant::now() + Duration::from_mins(minutes);
    let mut memory = Vec::new();
    let mut disk = Vec::new();
    for seed in (0..).take_while(|seed| *seed < FAULTS.len() as u64 || Instant::now() < end) {
        round(machines, &workloads, seed)?;
        check(&workloads)?;
        machines.check_logs()?;
        let [resident, stored] = machines.usage(0)?;
        eprintln!("  {} MB of memory, {} MB of disk", resident >> 20, stored >> 20);
        memory.push(resident);
        disk.push(stored);
    }
    if minutes > 0 {
        findings::until_healthy(machines)?;
    }
    until_archived(machines)?;
    let findings_before_restore = machines.check_findings(&[]);
    (0..MACHINES).try_for_each(|machine| machines.wipe(machine))?;
    machines.form()?;
    let begun = Instant::now();
    machines.restore()?;
    eprintln!("restored in {} s", begun.elapsed().as_secs());
    check(&workloads).context("after the restore")?;
    if minutes >= LEVEL_MINUTES_MIN {
        check_level("memory", &memory)?;
        check_level("disk", &disk)?;
    }
    machines.check_logs()?;
    // Last, so that one finding does not hide the rest of a long run.
    findings_before_restore.and(machines.check_findings(&findings::RESTORE))
}

mod timed {
    use super::*;

    #[test]
    fn everything_runs_together() -> Result<()> {
        let minutes =
            env::var("MERIDIAN_MINUTES").map_or(Ok(0), |text| text.parse()).context("MERIDIAN_MINUTES")?;
        let Some(mut machines) = Machines::set_up()? else { return Ok(()) };
        run(&mut machines, minutes)
            .with_context(|| format!("the logs and data are in {}", machines.keep().display()))
    }
}
