//! What happens to a cluster in years, in minutes: its machines restart, move, are restored from old copies, have wrong clocks
//! and die for good, one after the other, while clients write and read.
//!
//! `MERIDIAN_SEEDS=0..60` makes sixty rounds on the same cluster, which take about an hour.

use std::{
    fs,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use meridian_testkit::{Client, Cluster, Load, LoadOptions, Setup, WallClock, seeds};
use parking_lot::Mutex;

use crate::{
    WITHIN,
    replacement::{AROUND, REPLACE_AFTER, copy_directory, destroy, wait_built_anew, wait_voters},
};

/// Seconds by which clocks are wrong.
const HOUR: i64 = 3600;
/// How long a reader waits for a reply before it asks elsewhere.
const REPLY: Duration = Duration::from_secs(15);

/// What happens to a machine.
#[derive(Clone, Copy, Debug)]
enum Event {
    Restart,
    Move,
    OlderDisk,
    WrongClock,
    Death,
}

const EVENTS: [Event; 5] = [Event::Restart, Event::Move, Event::OlderDisk, Event::WrongClock, Event::Death];

#[test]
fn a_cluster_outlives_its_machines() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let clock = WallClock::new(folder.path(), 0)?;
    let setup = Setup::new(3).shards(2).setting(REPLACE_AFTER);
    setup.expect_error("the disk of this node has lost writes").run_unformed(|cluster| {
        for node in 0..3 {
            cluster.node(node).kill();
            cluster.node(node).set_environment(clock.environment());
            cluster.start_node(node)?;
        }
        cluster.init()?;
        let mut live = vec![0, 1, 2];
        wait_voters(cluster, &live)?;
        let reader = Reader::start(addresses(cluster, &live));
        for round in seeds().unwrap_or(0..1) {
            for (step, event) in (round as usize..).zip(EVENTS) {
                let load = Load::start(LoadOptions::new(addresses(cluster, &live)));
                load.wait_acknowledged(AROUND, WITHIN)?;
                let slot = step % live.len();
                happen(cluster, event, &mut live, slot, &clock, &load, &reader)
                    .with_context(|| format!("round {round}, {event:?}"))?;
                wait_voters(cluster, &live).with_context(|| format!("round {round}, after {event:?}"))?;
                let record = load.stop()?;
                for node in &live {
                    record
                        .verify(&mut cluster.client(*node)?)
                        .with_context(|| format!("round {round}, {event:?}"))?;
                }
                reader.check()?;
            }
        }
        reader.stop()
    });
    Ok(())
}

fn addresses(cluster: &Cluster, live: &[usize]) -> Vec<SocketAddr> {
    live.iter().map(|node| cluster.client_addresses()[*node]).collect()
}

fn happen(
    cluster: &mut Cluster,
    event: Event,
    live: &mut [usize],
    slot: usize,
    clock: &WallClock,
    load: &Load,
    reader: &Reader,
) -> Result<()> {
    let node = live[slot];
    match event {
        Event::Restart => {
            cluster.node(node).kill();
            cluster.start_node(node)?;
        }
        Event::Move => {
            cluster.node(node).kill();
            cluster.move_node(node);
            cluster.start_node(node)?;
        }
        Event::OlderDisk => {
            cluster.node(node).kill();
            let log = fs::read_to_string(cluster.nodes()[node].log())?;
            let earlier = log.matches("the disk of this node has lost writes").count();
            let data = cluster.node(node).data().to_owned();
            let copy = data.with_extension("copy");
            copy_directory(&data, &copy)?;
            cluster.start_node(node)?;
            wait_voters(cluster, live)?;
            load.wait_acknowledged(5 * AROUND, WITHIN)?;
            cluster.node(node).kill();
            fs::remove_dir_all(&data)?;
            fs::rename(&copy, &data)?;
            cluster.start_node(node)?;
            wait_built_anew(cluster, node, earlier + 1)?;
        }
        Event::WrongClock => {
            // That of every machine that was there at the beginning.
            for ahead in [HOUR, -HOUR, 0] {
                clock.set(ahead)?;
                load.wait_acknowledged(AROUND, WITHIN)?;
            }
        }
        Event::Death => {
            destroy(cluster, node)?;
            load.wait_acknowledged(AROUND, WITHIN)?;
            live[slot] = cluster.add_node("local")?;
        }
    }
    *reader.targets.lock() = addresses(cluster, live);
    Ok(())
}

/// Writes at one node, and reads at another what was acknowledged: never anything older.
struct Reader {
    targets: Arc<Mutex<Vec<SocketAddr>>>,
    stop: Arc<AtomicBool>,
    stale: Arc<Mutex<Option<String>>>,
    thread: thread::JoinHandle<u64>,
}

impl Reader {
    fn start(targets: Vec<SocketAddr>) -> Reader {
        let targets = Arc::new(Mutex::new(targets));
        let stop = Arc::<AtomicBool>::default();
        let stale = Arc::<Mutex<_>>::default();
        let from = Arc::clone(&targets);
        let until = Arc::clone(&stop);
        let found = Arc::clone(&stale);
        let thread = thread::spawn(move || {
            let mut written = 0_u64;
            let mut reads = 0;
            while !until.load(Ordering::Relaxed) {
                let nodes = from.lock().clone();
                // A node that has just gone: the next round asks others.
                let _ = look(&nodes, &until, &mut written, &mut reads).inspect_err(|error| {
                    if error.to_string().contains("stale") {
                        *found.lock() = Some(error.to_string());
                    }
                });
            }
            reads
        });
        Reader { targets, stop, stale, thread }
    }

    fn check(&self) -> Result<()> {
        self.stale.lock().clone().map_or(Ok(()), |stale| Err(anyhow!(stale)))
    }

    fn stop(self) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        self.check()?;
        let reads = self.thread.join().map_err(|_| anyhow!("the reader panicked"))?;
        ensure!(reads > 0, "nothing was read");
        Ok(())
    }
}

/// Until a node does not answer.
fn look(nodes: &[SocketAddr], stop: &AtomicBool, written: &mut u64, reads: &mut u64) -> Result<()> {
    let mut clients: Vec<Client> =
        nodes.iter().filter_map(|node| Client::connect(*node, REPLY).ok()).collect();
    ensure!(!clients.is_empty(), "nobody answers");
    let count = clients.len();
    // Of the last key the last write may still take effect, if its outcome is not known.
    let key = format!("newest:{written}");
    while !stop.load(Ordering::Relaxed) {
        *written += 1;
        let at = *written as usize % count;
        clients[at].call(&["SET", &key, &written.to_string()])?;
        let read = clients[(at + 1) % count].call(&["GET", &key])?;
        let read: u64 = read.as_str().context("the key is gone")?.parse()?;
        if read < *written {
            bail!("stale: {read} was read after {written} was acknowledged");
        }
        *reads += 1;
    }
    Ok(())
}
