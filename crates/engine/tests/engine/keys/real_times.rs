//! Absolute times are real times, also in a shard whose own time is ahead.

use std::collections::BTreeSet;

use meridian_engine::{
    Dialect, Plain, RdbFile, RdbItem, RealTime, RedisFeed, SectionResult,
    entry::{Builder, Header},
};
use meridian_topology::{DatabaseId, Feature, Format, SLOT_COUNT, Slot};

use crate::support::{Engine, apply, call, entry, only_reply, read, restored, run, unframed, words};

pub(crate) const NOW_MS: u64 = 1_790_000_000_000;
pub(crate) const HOUR_MS: u64 = 3_600_000;
pub(crate) const DUE_MS: u64 = NOW_MS + HOUR_MS / 2;
/// The time of a shard with a lead, at the real time [`NOW_MS`].
pub(crate) const AHEAD_MS: u64 = NOW_MS + HOUR_MS;

/// Tells an engine that its time is `lead_ms` ahead at the real time [`NOW_MS`].
pub(crate) fn correct(engine: &mut Engine, lead_ms: u64) -> RealTime {
    let real_time = RealTime::of(NOW_MS + lead_ms, NOW_MS);
    let mut tick = Builder::new(Header { time_ms: NOW_MS + lead_ms, seed: 1 });
    tick.real_time(real_time);
    apply(engine, &tick.finish());
    real_time
}

fn corrected() -> Engine {
    let mut engine = Engine::new(7);
    correct(&mut engine, HOUR_MS);
    engine
}

fn run_all(engine: &mut Engine, lines: &str) {
    for line in lines.split(';') {
        let reply = run(engine, AHEAD_MS, line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
}

fn field_expiries(payload: &[u8]) -> BTreeSet<Option<u64>> {
    let Some(Plain::Hash(fields)) = Plain::of_payload(payload) else { panic!("no hash") };
    fields.into_iter().map(|(.., expiry)| expiry).collect()
}

#[test]
fn every_absolute_expiry_reads_back_and_falls_due_at_the_real_time() {
    let keys = [
        "SET k v EXAT $s",
        "SET k v PXAT $ms",
        "SET k v;EXPIREAT k $s",
        "SET k v;PEXPIREAT k $ms",
        "SET k v;GETEX k EXAT $s",
        "MSETEX 1 k v PXAT $ms",
        "INCREX k PXAT $ms",
        "EVAL 0-16383 redis.call('SET',KEYS[1],1,'PXAT',ARGV[1]) 1 k $ms",
    ];
    let fields = [
        "HSET k f v;HEXPIREAT k $s FIELDS 1 f",
        "HSET k f v;HPEXPIREAT k $ms FIELDS 1 f",
        "HSET k f v;HGETEX k EXAT $s FIELDS 1 f",
        "HSETEX k PXAT $ms FIELDS 1 f v",
    ];
    let keys = keys.map(|lines| (lines, "PEXPIRETIME k", ""));
    let fields = fields.map(|lines| (lines, "HPEXPIRETIME k FIELDS 1 f", "*1\r\n"));
    for (lines, question, head) in keys.into_iter().chain(fields) {
        let mut engine = corrected();
        run_all(
            &mut engine,
            &lines.replace("$ms", &DUE_MS.to_string()).replace("$s", &(DUE_MS / 1000).to_string()),
        );
        let mut engine = restored(&mut engine);
        let wanted = format!("{head}:{DUE_MS}\r\n");
        assert_eq!(read(&engine, AHEAD_MS, question).unwrap(), wanted, "{lines}");
        // Half an hour later, the lead has shrunk by 18 s.
        let due_ms = DUE_MS + HOUR_MS - 18_000;
        assert_eq!(run(&mut engine, due_ms - 1, question), wanted, "{lines}");
        assert_eq!(run(&mut engine, due_ms, question), format!("{head}:-2\r\n"), "{lines}");
    }
}

#[test]
fn a_correction_changes_no_time_to_live_and_revives_no_key() {
    let mut engine = Engine::new(7);
    let far_ms = NOW_MS + 200 * HOUR_MS;
    run(&mut engine, AHEAD_MS - 10, "SET gone v PX 10");
    run_all(&mut engine, &format!("SET lock v PX 5000;SET far v PXAT {far_ms}"));
    correct(&mut engine, HOUR_MS);
    assert_eq!(run(&mut engine, AHEAD_MS, "EXISTS gone"), ":0\r\n");
    assert_eq!(run(&mut engine, AHEAD_MS, "PTTL lock"), ":5000\r\n");
    assert_eq!(run(&mut engine, AHEAD_MS, "PEXPIRETIME far"), format!(":{far_ms}\r\n"));
    run_all(&mut engine, &format!("PEXPIREAT lock {NOW_MS};PEXPIREAT far -1"));
    assert_eq!(run(&mut engine, AHEAD_MS, "DBSIZE"), ":0\r\n");
}

#[test]
fn an_entry_of_an_older_format_has_no_lead() {
    let mut engine = Engine::new(7);
    let format = Format::from(Feature::RealTimes.format().number() - 1);
    let mut tick = Builder::with_format(format, Header { time_ms: AHEAD_MS, seed: 1 });
    tick.real_time(RealTime::of(AHEAD_MS, NOW_MS));
    apply(&mut engine, &tick.finish());
    assert_eq!(engine.real_time(), RealTime::default());
}

#[test]
fn payloads_have_real_times() {
    let mut engine = corrected();
    run_all(&mut engine, &format!("HSETEX h PXAT {DUE_MS} FIELDS 1 f v"));
    let applied = apply(&mut engine, &entry(AHEAD_MS, 1, 0, &[call(&words("DUMP h"))]));
    let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
    let reply = unframed(replies).remove(0);
    let payload = &reply[reply.iter().position(|byte| *byte == b'\n').unwrap() + 1..reply.len() - 2];
    assert_eq!(field_expiries(payload), [Some(DUE_MS)].into());
    let restore = call(&[b"RESTORE", b"k", DUE_MS.to_string().as_bytes(), payload, b"ABSTTL"]);
    assert_eq!(only_reply(&apply(&mut engine, &entry(AHEAD_MS, 1, 0, &[restore]))), "+OK\r\n");
    assert_eq!(run(&mut engine, AHEAD_MS, "PEXPIRETIME k"), format!(":{DUE_MS}\r\n"));
    assert_eq!(run(&mut engine, AHEAD_MS, "HPEXPIRETIME k FIELDS 1 f"), format!("*1\r\n:{DUE_MS}\r\n"));
}

/// Commands that write the hashes `small` and `large`, which expire at [`DUE_MS`] like all their fields.
pub(crate) fn expiring_hashes() -> Vec<String> {
    let value = "v".repeat(100);
    let mut lines = vec![format!("HSETEX small PXAT {DUE_MS} FIELDS 1 0 v")];
    for part in 0..30 {
        let pairs: Vec<String> =
            (part * 1000..(part + 1) * 1000).map(|field| format!("{field} {value}")).collect();
        lines.push(format!("HSETEX large PXAT {DUE_MS} FIELDS 1000 {}", pairs.join(" ")));
    }
    lines.extend(["small", "large"].map(|key| format!("PEXPIREAT {key} {DUE_MS}")));
    lines
}

#[test]
fn an_export_has_real_times() {
    let mut engine = corrected();
    run_all(&mut engine, &expiring_hashes().join(";"));
    let slots = (0..SLOT_COUNT).filter_map(Slot::new).collect();
    let export = engine.begin_export(DatabaseId::DEFAULT, 1).unwrap();
    let mut file = b"REDIS0012".to_vec();
    while let Some(mut chunk) = engine.copied(&export, 1 << 16).unwrap() {
        while let Some(items) = chunk.next_items(&slots) {
            file.extend(items.unwrap().0);
        }
    }
    // The end, without a checksum.
    file.extend([255, 0, 0, 0, 0, 0, 0, 0, 0]);
    let mut file = RdbFile::open(&file[..]).unwrap();
    let mut found = 0;
    while let Some(item) = file.next_item().unwrap() {
        if let RdbItem::Key { expires_at, payload, .. } = item {
            assert_eq!((expires_at, field_expiries(&payload)), (Some(DUE_MS), [Some(DUE_MS)].into()));
            found += 1;
        }
    }
    assert_eq!(found, 2);
}

#[test]
fn change_records_have_real_times() {
    let mut engine = corrected();
    engine.record_changes(DatabaseId::DEFAULT, true);
    let mut feed = RedisFeed::new(Dialect::Redis);
    let due = DUE_MS.to_string();
    for line in
        ["SET k v PXAT $", "HSETEX h PXAT $ FIELDS 1 f v", "HINCRBY h f2 1;PEXPIREAT h $", "COPY h copy"]
    {
        let calls: Vec<_> = line.replace('$', &due).split(';').map(|line| call(&words(line))).collect();
        let applied = apply(&mut engine, &entry(AHEAD_MS, 1, 0, &calls));
        let mut has_time = false;
        let check = |words: &[&[u8]]| {
            has_time |= words.contains(&due.as_bytes());
            assert!(words[0] != b"RESTORE" || field_expiries(words[3]) == [None, Some(DUE_MS)].into());
        };
        feed.convert(&applied.changes[0], false, check).unwrap();
        assert!(has_time, "{line}");
    }
}
