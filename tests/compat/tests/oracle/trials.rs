//! A script or a transaction that runs as a trial with a redo does the same as one that runs directly. One that needs another
//! shard, or runs into a limit, changes nothing.

use std::collections::BTreeSet;

use meridian_command::{
    EngineCommand, Flags, Limit, Protocol,
    acl::ScriptReport,
    wire::{self, ExecutionMode},
};
use meridian_engine::{
    Applied, DigestPart, Effect, Engine, SectionResult,
    entry::{Builder, Header, SectionHead},
};
use meridian_tests_compat::CHANGING;
use meridian_topology::{DatabaseId, Feature, Format, slot_of};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    determinism::{
        calls::{BODIES, WAITING, WELL_FORMED},
        log::{make, record, texts},
    },
    random::{Call, Generator, KEYS},
};

const SEEDS: u64 = 6;
const ENTRIES: usize = 1500;
/// Makes the call of its arguments.
const CALLER: &str = "return redis.pcall(unpack(ARGV))";
/// No test uses another key of its slot.
const FOREIGN: &str = "of-another-shard";

/// The last format in which a record without the flag runs directly.
const DIRECT: Format = Feature::Trials.format();
/// It adds more data than any command may.
const OVERSIZED: &str = "SETRANGE oversized 500000000 x";

/// Two engines. One runs everything directly, and the other as trials.
struct Pair {
    direct: Engine,
    tried: Engine,
    time_ms: u64,
    seed: u64,
}

fn as_trial(record: &[u8]) -> Vec<u8> {
    let mut record = record.to_vec();
    ExecutionMode { is_trial: true, ..ExecutionMode::default() }.note(&mut record);
    record
}

/// Like [`as_trial`], but leaves a blocking command as it is: its waiter keeps the record with its flags.
fn flagged(record: &[u8]) -> Vec<u8> {
    let may_block = wire::commands(record).any(|command| command.spec().flags.contains(Flags::BLOCKING));
    if may_block { record.to_vec() } else { as_trial(record) }
}

fn words(line: &str) -> Call {
    texts(&line.split(' ').collect::<Vec<_>>())
}

fn plain(call: &Call) -> Vec<u8> {
    record(0, Protocol::Resp2, call).expect("a command of the engine").1
}

fn transaction(records: &[Vec<u8>]) -> Vec<u8> {
    make(EngineCommand::ExecuteAll, &[&[], &records.concat()]).1
}

/// A script on a shard that has all slots but that of [`FOREIGN`].
fn confined(script: &str) -> Vec<u8> {
    confined_call(EngineCommand::Eval, script)
}

fn confined_call(command: EngineCommand, script: &str) -> Vec<u8> {
    let slot = slot_of(FOREIGN.as_bytes()).number();
    let slots = format!("0-{},{}-16383", slot - 1, slot + 1);
    make(command, &[slots.as_bytes(), script.as_bytes(), b"0", FOREIGN.as_bytes()]).1
}

fn reply(applied: &Applied) -> String {
    let SectionResult::Done(replies) = &applied.sections[0] else { panic!("{applied:?}") };
    String::from_utf8_lossy(&replies[4..]).into_owned()
}

/// The digest without the account of work, which a trial charges more.
fn digest(engine: &mut Engine) -> u128 {
    let (_, others) =
        engine.begin_digest(1, meridian_topology::all_slots(), BTreeSet::new()).expect("no other is running");
    engine.end_copy(1);
    engine.digest().wrapping_sub(*others.sums.get(&DigestPart::Other("deferrals".to_owned())).unwrap_or(&0))
}

impl Pair {
    fn new(seed: u64) -> Pair {
        let [direct, tried] = [(); 2].map(|()| {
            let mut engine = Engine::new(5);
            engine.collect_effects(true);
            engine.record_changes(DatabaseId::DEFAULT, true);
            engine
        });
        let mut pair = Pair { direct, tried, time_ms: 1_790_000_000_000, seed };
        pair.run(&make(EngineCommand::Setting, &[b"notify-keyspace-events", b"KEAmnoc"]).1);
        // A trial costs more, and creates the database's script cache even if it stops.
        pair.run(&make(EngineCommand::Setting, &[b"batch-max-work", b"1000000000"]).1);
        pair.run(&plain(&words("SCRIPT LOAD return")));
        pair.run(&make(EngineCommand::Setting, &[b"command-max-memory", b"32mb"]).1);
        pair
    }

    /// Applies an entry on each engine, with these records. The sessions let commands block.
    fn apply(&mut self, format: Format, direct: &[u8], tried: &[u8]) -> [Applied; 2] {
        let index = self.direct.index() + 1;
        let header = Header { time_ms: self.time_ms, seed: self.seed ^ index << 20 };
        let formats = [format.common_with(DIRECT), format];
        [(&mut self.direct, direct, formats[0]), (&mut self.tried, tried, formats[1])].map(
            |(engine, record, format)| {
                let mut builder = Builder::with_format(format, header);
                builder.claim(std::iter::once(1));
                let head = SectionHead {
                    session: 1,
                    first_sequence: index,
                    watermark: index - 1,
                    count: 1,
                    ..Default::default()
                };
                builder.recorded_section(head, record);
                engine.apply(index, &builder.finish()).expect("a well-formed entry")
            },
        )
    }

    /// Runs a command on both, and returns its reply.
    fn run(&mut self, record: &[u8]) -> String {
        self.run_in(Format::NEWEST, record)
    }

    fn run_in(&mut self, format: Format, record: &[u8]) -> String {
        let [direct, tried] = self.apply(format, record, &flagged(record));
        let context = format!("seed {}: {}", self.seed, record.escape_ascii());
        assert_eq!(reply(&tried), reply(&direct), "{context}");
        assert_eq!(tried.late, direct.late, "{context}");
        assert_eq!(tried.effects, direct.effects, "{context}");
        assert_eq!(tried.changes, direct.changes, "{context}");
        assert_eq!(digest(&mut self.tried), digest(&mut self.direct), "{context}");
        assert_eq!(self.tried.key_counts(), self.direct.key_counts(), "{context}");
        assert_eq!(self.tried.next_due_ms(), self.direct.next_due_ms(), "{context}");
        reply(&direct)
    }

    /// Runs a record that must have no effect, and a read on the other engine. Returns the record's outcome.
    fn undo(&mut self, record: &[u8]) -> Applied {
        let [direct, tried] = self.apply(Format::NEWEST, &plain(&words("DBSIZE")), record);
        let context = format!("seed {}: {}: {}", self.seed, record.escape_ascii(), reply(&tried));
        assert_eq!(
            (&tried.effects, &tried.changes, &tried.late),
            (&direct.effects, &direct.changes, &direct.late),
            "{context}"
        );
        // The sessions remember different replies until the next command.
        self.run(&plain(&words("DBSIZE")));
        tried
    }

    /// Runs a command that needs another shard as a trial.
    fn stray(&mut self, record: &[u8]) {
        let reply = reply(&self.undo(&as_trial(record)));
        assert!(reply.starts_with('-') && reply.contains(FOREIGN), "seed {}: {reply}", self.seed);
    }

    /// Runs a record without the flag, which `limit` must stop. Returns the subject of its report, and its error.
    fn stop(&mut self, record: &[u8], limit: Limit) -> (String, String) {
        let applied = self.undo(record);
        let SectionResult::Done(replies) = &applied.sections[0] else { panic!("{applied:?}") };
        let context = format!("seed {}: {}: {}", self.seed, record.escape_ascii(), reply(&applied));
        let (report, error) = ScriptReport::split(&replies[4..]).expect(&context);
        let stop = report.stop.expect(&context);
        assert_eq!(
            (stop.limit, error[0], &applied.refused[..]),
            (limit, b'-', &[DatabaseId::DEFAULT][..]),
            "{context}"
        );
        (stop.subject(), String::from_utf8_lossy(error).into_owned())
    }
}

fn random_call(random: &mut StdRng, now_ms: u64) -> Call {
    let key = KEYS[random.random_range(0..KEYS.len())];
    let changing: Vec<&str> = CHANGING.lines().filter(|line| !line.starts_with("FLUSH")).collect();
    // The clock shows the work, whose prices differ between the formats, and `server` is newer than the direct one.
    let is_same = |body: &&str| !body.contains("os.clock") && !body.contains("server.");
    let bodies: Vec<&str> = BODIES.iter().copied().filter(is_same).collect();
    match random.random_range(0..100) {
        0..12 => texts(&["EVAL", bodies[random.random_range(0..bodies.len())], "1", key, "5"]),
        12..20 => texts(WAITING[random.random_range(0..WAITING.len())]),
        20..35 => words(WELL_FORMED[random.random_range(0..WELL_FORMED.len())]),
        35..55 => words(changing[random.random_range(0..changing.len())]),
        55..60 => texts(&["PEXPIRE", key, &random.random_range(1..100).to_string()]),
        60 => texts(&[
            "FUNCTION",
            "LOAD",
            "REPLACE",
            "#!lua name=l\nredis.register_function('f', function() return redis.call('incr', 'n') end)",
        ]),
        61 => words("FCALL f 0"),
        _ => loop {
            let spec = EngineCommand::ALL[random.random_range(0..EngineCommand::ALL.len())].spec();
            let is_local =
                ["OBJECT|IDLETIME", "OBJECT|FREQ", "MEMORY|USAGE", "JSON.DEBUG|MEMORY", "PFSELFTEST"]
                    .contains(&spec.name);
            if !spec.flags.contains(Flags::INTERNAL) && !is_local && !spec.name.starts_with("EVAL") {
                break Generator { random, now_ms: now_ms.cast_signed(), newer: true }.call(spec);
            }
        },
    }
}

/// Whether a call has an option that [`DIRECT`] refuses.
fn has_newer_option(call: &Call) -> bool {
    let has = |option: &str| call.iter().any(|word| word.eq_ignore_ascii_case(option.as_bytes()));
    match &call[0].to_ascii_uppercase()[..] {
        b"MOVE" | b"SISMEMBER" => call.len() > 3,
        b"BITCOUNT" => call.len() == 3,
        b"HSETEX" | b"INCREX" => has("NX") || has("XX"),
        name if name.starts_with(b"HEXPIRE") || name.starts_with(b"HPEXPIRE") => {
            has("XX") && (has("GT") || has("LT"))
        }
        name if name.starts_with(b"ZRANGE") || name.starts_with(b"ZREVRANGE") => has("XX"),
        _ => ["NOSCORES", "BYPOLYGON", "MAXCOUNT", "MAXSIZE"].into_iter().any(has),
    }
}

/// A random command, at times in a script.
fn random_record(random: &mut StdRng, now_ms: u64) -> Vec<u8> {
    loop {
        let mut call = random_call(random, now_ms);
        if has_newer_option(&call) {
            continue;
        }
        // A script can call only the commands of its format.
        let is_newer = EngineCommand::ALL.iter().map(|command| command.spec()).any(|spec| {
            let name = spec.name.split('|').next().unwrap_or_default();
            !DIRECT.includes(spec.format) && call[0].eq_ignore_ascii_case(name.as_bytes())
        });
        if !is_newer && random.random_bool(0.3) {
            call = [texts(&["EVAL", CALLER, "0"]), call].concat();
        }
        let protocol = if random.random() { Protocol::Resp2 } else { Protocol::Resp3 };
        if let Some((_, record)) = record(u8::from(random.random_bool(0.2)) * 2, protocol, &call) {
            return record;
        }
    }
}

#[test]
fn random_transactions_and_scripts_do_the_same_as_trials() {
    for seed in meridian_testkit::seeds().unwrap_or(0..SEEDS) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut pair = Pair::new(seed);
        for _ in 0..ENTRIES {
            pair.time_ms += random.random_range(0..30);
            let mut records: Vec<_> =
                (0..random.random_range(1..8)).map(|_| random_record(&mut random, pair.time_ms)).collect();
            match random.random_range(0..10) {
                0..3 => _ = pair.run(&records[0]),
                3 | 4 => {
                    records.insert(
                        random.random_range(0..=records.len()),
                        confined("return redis.call('get', ARGV[1])"),
                    );
                    pair.stray(&transaction(&records));
                }
                5 => {
                    records.insert(random.random_range(0..=records.len()), plain(&words(OVERSIZED)));
                    pair.stop(&transaction(&records), Limit::Memory);
                }
                _ => _ = pair.run(&transaction(&records)),
            }
        }
    }
}

#[test]
fn every_writing_command_is_undone_and_redone() {
    // With the second value, all collections have their large encodings.
    for limit in ["128", "0"] {
        let mut pair = Pair::new(0);
        for name in ["hash-max-listpack-entries", "set-max-listpack-entries", "zset-max-listpack-entries"] {
            assert_eq!(
                pair.run(&make(EngineCommand::Setting, &[name.as_bytes(), limit.as_bytes()]).1),
                "+OK\r\n"
            );
        }
        for line in CHANGING.lines() {
            let command = record(0, Protocol::Resp3, &words(line)).expect("a command of the engine").1;
            pair.stray(&transaction(&[command.clone(), confined("return redis.call('get', ARGV[1])")]));
            pair.stop(&transaction(&[command.clone(), plain(&words(OVERSIZED))]), Limit::Memory);
            assert!(!pair.run(&transaction(&[command])).starts_with("*1\r\n-"), "{line}");
        }
    }
}

#[test]
fn a_script_cannot_catch_the_stop_of_its_trial() {
    let mut pair = Pair::new(0);
    pair.run(&plain(&words("BLPOP list 0")));
    pair.run(&plain(&words("SET kept before PX 5000")));
    let script = "redis.call('set', 'kept', 'after') redis.call('rpush', 'list', 'x') redis.call('publish', 'c', 'm') \
        redis.pcall('get', ARGV[1]) redis.pcall('set', 'later', 1) return 'done'";
    // EVAL would change the script cache before its trial.
    let loaded = pair.run(&plain(&texts(&["SCRIPT", "LOAD", script])));
    pair.stray(&confined_call(EngineCommand::Evalsha, loaded.lines().nth(1).expect("a SHA")));
    assert_eq!(pair.run(&plain(&words("MGET kept later"))), "*2\r\n$6\r\nbefore\r\n$-1\r\n");
    assert_eq!(pair.tried.waiters().len(), 1);
}

#[test]
fn a_script_that_any_limit_stops_has_no_effect_even_if_it_catches_the_error() {
    const WRITES: &str = "redis.call('set', 'kept', 'after') redis.call('rpush', 'list', 'x') redis.call('del', 'large') \
        redis.call('publish', 'c', 'm')";
    let mut pair = Pair::new(0);
    pair.run(&plain(&words("BLPOP list 0")));
    pair.run(&plain(&words("SET kept before PX 5000")));
    pair.run(&plain(&words("SETRANGE large 100000 x")));
    pair.run(&plain(&words("SETRANGE mega 1000000 x")));
    pair.run_in(DIRECT, &make(EngineCommand::WatchKeys, &[b"kept"]).1);
    pair.run(&make(EngineCommand::Setting, &[b"command-max-work", b"20000000"]).1);
    pair.run(&make(EngineCommand::Setting, &[b"script-max-memory", b"8mb"]).1);
    let many = |count: u32, value: &str| format!("local t = {{}} for i = 1, {count} do t[i] = {value} end");
    let megabytes = many(40, "redis.call('get', 'mega')");
    for (limit, end) in [
        (Limit::Work, "while true do end".to_owned()),
        (Limit::Work, format!("{} redis.pcall('bitop', 'or', 'result', unpack(t))", many(2000, "'mega'"))),
        (Limit::Work, "pcall(string.find, ('a'):rep(1e5), ('a*'):rep(30) .. 'b')".to_owned()),
        (Limit::LuaMemory, "local s = ('x'):rep(2e7)".to_owned()),
        (Limit::LuaMemory, "pcall(string.rep, 'x', 2e7)".to_owned()),
        (Limit::Memory, "redis.pcall('setrange', 'oversized', 500000000, 'x')".to_owned()),
        (Limit::Memory, format!("{} redis.pcall('mget', unpack(t))", many(40, "'mega'"))),
        (Limit::Memory, format!("{megabytes} return t")),
        (Limit::Memory, format!("{megabytes} pcall(cmsgpack.pack, t)")),
    ] {
        let script = format!("{WRITES} {end}");
        // EVAL would change the script cache before its trial.
        let loaded = pair.run(&plain(&texts(&["SCRIPT", "LOAD", &script])));
        let sha = loaded.lines().nth(1).expect("a SHA");
        let call = plain(&texts(&["EVALSHA", sha, "0"]));
        assert_eq!(pair.stop(&call, limit).0, format!("the script {sha}"));
        let (subject, error) = pair.stop(&transaction(&[plain(&words("INCR first")), call]), limit);
        assert!(subject.ends_with(sha) && error.starts_with("-EXECABORT "), "{subject}: {error}");
        let library = format!("#!lua name=l\nredis.register_function('f', function() {script} end)");
        pair.run(&plain(&texts(&["FUNCTION", "LOAD", "REPLACE", &library])));
        assert_eq!(pair.stop(&plain(&words("FCALL f 0")), limit).0, "the function f");
    }
    assert_eq!(pair.run(&plain(&words("GET kept"))), "$6\r\nbefore\r\n");
    assert_eq!(pair.tried.waiters().len(), 1);
}

#[test]
fn an_error_of_redis_keeps_the_earlier_writes_and_so_does_a_limit_before_format_7() {
    let mut pair = Pair::new(0);
    let script = |end: &str| plain(&texts(&["EVAL", &format!("redis.call('incr', 'n') {end}"), "0"]));
    assert!(pair.run(&script("redis.call('lpush', 'n', 1)")).starts_with("-WRONGTYPE"));
    assert!(pair.run(&script("error('mine')")).starts_with("-ERR"));
    let oversized = script("redis.call('setrange', 'oversized', 500000000, 'x')");
    assert!(pair.run_in(DIRECT, &oversized).starts_with("-OOM"));
    assert_eq!(pair.run(&plain(&words("GET n"))), "$1\r\n3\r\n");
}

#[test]
fn edits_of_long_strings_are_undone() {
    let mut random = StdRng::seed_from_u64(0);
    let mut pair = Pair::new(0);
    for _ in 0..300 {
        pair.time_ms += random.random_range(0..30);
        let mut edit = || {
            let key = ["a", "b"][random.random_range(0..2)];
            // On both sides of the length from which a string is edited in place.
            let at = random.random_range(16_000..17_000);
            plain(&words(&match random.random_range(0..20) {
                0 => format!("DEL {key}"),
                1 => format!("RENAME {key} a"),
                2 => format!("SET {key} {}", "y".repeat(at)),
                3 => format!("PERSIST {key}"),
                4..7 => format!("PEXPIRE {key} {}", at % 300),
                7..10 => format!("APPEND {key} {at}"),
                10..13 => format!("SETRANGE {key} {at} {at}"),
                13..16 => format!("SETBIT {key} {} {}", at * 8 + at % 8, at % 2),
                _ => format!("BITFIELD {key} INCRBY u13 {} {at} SET i64 {} -{at}", at * 8 + 5, at * 7),
            }))
        };
        let mut records = vec![edit(), edit(), edit(), edit()];
        pair.run(&transaction(&records));
        records = vec![edit(), edit(), edit(), edit(), plain(&words(OVERSIZED))];
        assert_eq!(pair.stop(&transaction(&records), Limit::Memory).0, "a transaction");
    }
}

#[test]
fn earlier_formats_ignore_the_flag() {
    let mut pair = Pair::new(0);
    let script = confined("redis.call('set', 'early', 1) return redis.call('get', ARGV[1])");
    let [direct, tried] = pair.apply(Format::from(5), &script, &as_trial(&script));
    assert_eq!(reply(&tried), reply(&direct));
    assert_eq!(pair.run(&plain(&words("GET early"))), "$1\r\n1\r\n");
}

#[test]
fn expired_keys_that_no_entry_has_reclaimed_expire_once() {
    let mut pair = Pair::new(0);
    let fill = "for i = 1, 3000 do redis.call('set', 'k' .. i, i, 'px', 10) end";
    pair.run(&plain(&texts(&["EVAL", fill, "0"])));
    pair.time_ms += 20;
    let touch = "for i = 1, 3000 do if i % 2 == 0 then redis.call('persist', 'k' .. i) else redis.call('append', 'k' .. i, 'x') end end";
    let script = plain(&texts(&["EVAL", touch, "0"]));
    let [direct, tried] = pair.apply(Format::NEWEST, &script, &as_trial(&script));
    assert_eq!(tried.effects.iter().filter(|effect| matches!(effect, Effect::Expired(_))).count(), 3000);
    assert!(tried.effects == direct.effects && tried.changes == direct.changes);
    assert_eq!(pair.run(&plain(&words("DBSIZE"))), ":1500\r\n");
}

#[test]
fn a_command_that_its_budget_has_refused_is_not_redone() {
    let mut pair = Pair::new(0);
    pair.run(&plain(&words("PFADD visitors a")));
    pair.run(&make(EngineCommand::Setting, &[b"command-max-work", b"1000000"]).1);
    let merge = plain(&texts(&[vec!["PFMERGE", "all"], vec!["visitors"; 400]].concat()));
    let replies = pair.run_in(DIRECT, &transaction(&[plain(&words("SET first 1")), merge]));
    assert!(replies.starts_with("*2\r\n+OK\r\n-ERR the command exceeds"), "{replies}");
    assert_eq!(pair.run(&plain(&words("EXISTS first all"))), ":1\r\n");
}

#[test]
fn a_library_that_its_budget_has_refused_is_not_loaded() {
    let mut pair = Pair::new(0);
    pair.run(&make(EngineCommand::Setting, &[b"command-max-work", b"1000000"]).1);
    let code =
        format!("#!lua name=l\nredis.register_function('f', function() end) --{}", "x".repeat(1_000_000));
    let replies = pair.run_in(DIRECT, &transaction(&[plain(&texts(&["FUNCTION", "LOAD", &code]))]));
    assert!(replies.starts_with("*1\r\n-ERR the command exceeds"), "{replies}");
}

#[test]
fn a_trial_pays_for_the_watched_keys_that_its_redo_visits() {
    let mut pair = Pair::new(0);
    let keys: Vec<String> = (0..2000).map(|key| key.to_string()).collect();
    pair.run(&plain(&texts(&["EVAL", "for i = 0, 1999 do redis.call('set', i, 1) end", "0"])));
    pair.run_in(
        DIRECT,
        &make(EngineCommand::WatchKeys, &keys.iter().map(String::as_bytes).collect::<Vec<_>>()).1,
    );
    pair.run(&make(EngineCommand::Setting, &[b"command-max-work", b"1000000"]).1);
    let swaps = transaction(&vec![plain(&words("SWAPDB 0 1")); 500]);
    let [direct, tried] = pair.apply(DIRECT, &swaps, &as_trial(&swaps));
    assert!(tried.work < 3 * direct.work, "{} against {}", tried.work, direct.work);
}

#[test]
fn a_redo_finishes_although_memory_is_full() {
    let mut pair = Pair::new(0);
    pair.run(&plain(&words("SET old 1")));
    let full = make(EngineCommand::MemoryFull, &[]).1;
    let script = plain(&texts(&["EVAL", "redis.call('del', 'old') return redis.call('set', 'new', 2)", "0"]));
    let index = pair.tried.index() + 1;
    let mut builder = Builder::with_format(Format::NEWEST, Header { time_ms: pair.time_ms, seed: 0 });
    builder.section(SectionHead { count: 2, ..SectionHead::default() }, &[full, as_trial(&script)].concat());
    let applied = pair.tried.apply(index, &builder.finish()).unwrap();
    assert!(reply(&applied).ends_with("+OK\r\n"), "{applied:?}");
    let mut replies = Vec::new();
    pair.tried
        .read(DatabaseId::DEFAULT, pair.time_ms, &wire::record(EngineCommand::Get, &[b"new"]), &mut replies)
        .unwrap();
    assert!(replies.ends_with(b"$1\r\n2\r\n"));
}
