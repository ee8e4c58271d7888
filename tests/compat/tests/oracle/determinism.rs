//! The twin test. The state after an entry is a function of the entries: replicas that apply the same ones have the same replies,
//! effects, digest, rolling hash and snapshot after every entry, whatever else they have done.
//!
//! The leaders of two shards make the entries ([`log`]) while slots move between them ([`slot_move`]) and
//! [`transactions`] span them, and each has two [`twins`].
//! Only twins record changes, and the records must lead from each backup of the leaders to the next ([`archive`]).
//! `MERIDIAN_DIGESTS=FILE` writes the digests to a file, or compares them with those that another build of the same sources has
//! left there (`cargo xtask soak` does that).

#[path = "determinism/archive.rs"]
mod archive;
#[path = "determinism/cache.rs"]
mod cache;
#[path = "determinism/calls.rs"]
pub(crate) mod calls;
#[path = "determinism/log.rs"]
pub(crate) mod log;
#[path = "determinism/slot_move.rs"]
mod slot_move;
#[path = "determinism/transactions.rs"]
mod transactions;
#[path = "determinism/twins.rs"]
mod twins;

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fmt::Write as _,
    fs,
};

use meridian_command::{EngineCommand, Protocol};
use meridian_engine::Engine;
use meridian_topology::Format;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use archive::Backup;
use log::Log;
use slot_move::Mover;
use transactions::Coordinator;

const SEEDS: u64 = 6;
const ENTRIES: usize = 2500;
/// Up to here a log has the format that its seed chooses; then the cluster is upgraded.
const UPGRADE_AT: usize = 500;
/// Every so many entries the digests are noted.
const PER_DIGEST: usize = 100;
/// Every so many entries a backup is taken, unless slots are closed.
const PER_BACKUP: usize = 40;
const HASH_SEED: u128 = 11;

/// The commands that are not generated, and why.
const EXCUSED: [(&str, &str); 14] = [
    ("QUERY-INDEX", "the node answers it outside the log"),
    ("OBJECT|IDLETIME", "each replica answers its own access time; scripts call it"),
    ("OBJECT|FREQ", "each replica answers its own counter"),
    ("MEMORY|USAGE", "each replica answers its own footprint"),
    ("PFSELFTEST", "takes seconds, and has no key"),
    ("TX-VERSION", "each replica answers its own versions"),
    ("TX-FIRST", "it only reads"),
    ("TX-LIST", "it only reads"),
    ("TX-FETCH", "only the leader runs it; programs call it"),
    ("TX-RUN", "only the leader runs it; programs call it"),
    ("EXEC-IF", "only within a transaction"),
    ("TX-PUT", "only within the TX-PREPARE of a program"),
    ("TX-ANSWER", "only within the TX-PREPARE of a program"),
    ("TX-PUBLISH", "only within the TX-PREPARE of a program"),
];
/// Commands that random calls cannot get right: libraries with a checksum, functions without writes, and scripts to end where all
/// are over.
const ALWAYS_REFUSED: [&str; 4] = ["FUNCTION|RESTORE", "FCALL_RO", "SCRIPT|KILL", "FUNCTION|KILL"];
/// So many commands may have met only keys that were of no use to them.
const UNLUCKY_MAX: usize = 3;

fn is_excused(name: &str) -> bool {
    EXCUSED.iter().any(|(excused, _)| *excused == name)
}

fn engine() -> Engine {
    let mut engine = Engine::new(HASH_SEED);
    engine.collect_effects(true);
    engine
}

/// Shows that the test tests something.
#[derive(Default)]
struct Coverage {
    happened: BTreeMap<&'static str, usize>,
    generated: BTreeSet<&'static str>,
    answered: BTreeSet<&'static str>,
}

fn run(seed: u64, digests: &mut String, coverage: &mut Coverage) {
    let first = Format::from(seed as u32 % Format::NEWEST.number() + 1);
    let mut logs = [0, 1].map(|shard| Log::new(2 * seed + shard, first));
    let mut mover = Mover::new(seed);
    let mut coordinator = Coordinator::new(seed);
    let mut random = StdRng::seed_from_u64(seed);
    let mut first_backup = Backup::empty();
    let mut last_backup = Backup::empty();
    for at in 1..=ENTRIES {
        if at == UPGRADE_AT {
            for log in logs.iter_mut() {
                log.format = Format::NEWEST;
            }
            logs[0].call_well_formed();
        }
        // No move begins before the upgrade, and a shard gets no commands before it has heard of the database.
        if at > UPGRADE_AT && random.random_bool(0.1) {
            mover.step(&mut logs);
        }
        if at > UPGRADE_AT && random.random_bool(0.15) {
            coordinator.step(&mut logs, mover.owners);
        }
        let is_astray = mover.finished > 0 && random.random_bool(0.05);
        logs[mover.owners[random.random_range(0..2)] ^ usize::from(is_astray)].step();
        if at.is_multiple_of(PER_BACKUP) && !mover.may_be_closed() {
            coordinator.finish(&mut logs);
            let backup = Backup::take(&mut logs, mover.owners);
            if std::mem::take(&mut mover.needs_base) {
                first_backup = backup.clone()
            } else {
                last_backup.assert_leads_to(&backup, &logs, seed)
            }
            last_backup = backup;
        }
        if at.is_multiple_of(PER_DIGEST) {
            let [one, other] = logs.each_ref().map(|log| log.engine.digest());
            writeln!(digests, "{seed} {at} {one:032x} {other:032x}").expect("a string takes everything");
        }
    }
    coordinator.finish(&mut logs);
    while mover.may_be_closed() {
        mover.step(&mut logs);
        // A hold on the source's slots ends only if its time passes.
        mover.owners.into_iter().for_each(|owner| logs[owner].step());
    }
    if !mover.needs_base {
        first_backup.assert_leads_to(&Backup::take(&mut logs, mover.owners), &logs, seed);
    }
    let slot_move = [
        ("moves", mover.finished),
        ("moves given up", mover.given_up),
        ("late closes or new copies", mover.postponed + mover.restarted),
    ];
    for (event, count) in
        logs.iter().flat_map(|log| log.seen.counts()).chain(slot_move).chain(coordinator.seen)
    {
        *coverage.happened.entry(event).or_default() += count;
    }
    for log in logs {
        coverage.generated.extend(log.seen.generated);
        coverage.answered.extend(log.seen.answered);
    }
}

/// Leaves the digests for another build, or compares them with those that another has left.
fn exchange(digests: &str) {
    let Some(path) = env::var_os("MERIDIAN_DIGESTS") else { return };
    match fs::read_to_string(&path) {
        Ok(others) => assert_eq!(digests, others, "another build has left other digests in {path:?}"),
        Err(_) => fs::write(&path, digests).expect("the file of digests can be written"),
    }
}

#[test]
fn the_same_entries_make_the_same_bytes() {
    let mut coverage = Coverage::default();
    let mut digests = String::new();
    for seed in meridian_testkit::seeds().unwrap_or(0..SEEDS) {
        run(seed, &mut digests, &mut coverage);
    }
    exchange(&digests);
    // Fewer seeds may miss something by chance.
    if meridian_testkit::seeds().is_some_and(|seeds| seeds.end - seeds.start < SEEDS) {
        return;
    }
    assert!(coverage.happened.values().all(|count| *count > 0), "{:?}", coverage.happened);
    let table =
        || EngineCommand::ALL.iter().map(|command| command.spec().name).filter(|name| !is_excused(name));
    let missing: Vec<&str> = table().filter(|name| !coverage.generated.contains(name)).collect();
    assert!(missing.is_empty(), "neither generated nor excused: {missing:?}");
    let refused = table().filter(|name| !ALWAYS_REFUSED.contains(name) && !coverage.answered.contains(name));
    let refused: Vec<&str> = refused.collect();
    assert!(refused.len() <= UNLUCKY_MAX, "only ever answered by errors: {refused:?}");
}

/// Twins of one build cannot show that a later build replays an entry as the release did.
#[test]
fn entries_of_releases_see_the_command_table_of_their_release() {
    let call = log::texts(&[
        "EVAL",
        "return redis.call('command', 'count') .. ' ' .. #redis.call('command', 'list')",
        "0",
    ]);
    let script = [log::record(0, Protocol::Resp2, &call).expect("a command of the engine")];
    let reply = |format| String::from_utf8_lossy(&Log::new(0, format).propose(&script)).into_owned();
    for (format, wanted) in
        [(Format::from(1), "283 414"), (Format::from(4), "302 442"), (Format::NEWEST, "-ERR")]
    {
        assert!(reply(format).contains(wanted), "format {format}: {}", reply(format));
    }
}

/// The hash is the one that the release of format 4 gives.
#[test]
fn entries_of_format_4_see_the_descriptions_of_that_release() {
    let script = "local all = {redis.call('command'), redis.call('command', 'docs'), \
        redis.call('command', 'info', 'increx'), redis.pcall('command', 'getkeys', 'increx', 'a'), \
        redis.call('cluster', 'help'), redis.call('xinfo', 'help'), redis.pcall('cluster', 'slot-stats')} \
        return redis.sha1hex(cmsgpack.pack(all))";
    let record = log::record(0, Protocol::Resp2, &log::texts(&["EVAL", script, "0"]))
        .expect("a command of the engine");
    let mut log = Log::new(0, Format::from(4));
    log.propose(&[log::make(EngineCommand::Setting, &[b"script-max-instructions", b"100000000"])]);
    let reply = log.propose(&[record]);
    let reply = String::from_utf8_lossy(&reply);
    assert!(reply.contains("b43f0cbdd1b16332cb5d55893528df503c35a47e"), "{reply}");
}
