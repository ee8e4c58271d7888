//! Copies of a database hold what it held when they were begun, whatever is written meanwhile.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
};

use meridian_command::Protocol;
use meridian_engine::{ExportChunk, ExportHandle, ExportLost, RdbFile, RdbItem, SectionResult};
use meridian_topology::{DatabaseId, Slot, slot_of};

use crate::support::{Engine, apply, call_in, entry, unframed, words};

const NOW: u64 = 1_000_000;
const LIBRARY: &[u8] = b"#!lua name=lib\nredis.register_function('f', function() return 1 end)";

/// Runs a line in a numbered database of a database.
fn run(engine: &mut Engine, database: u32, db_index: u8, line: &str) -> Vec<u8> {
    call(engine, database, db_index, &words(line))
}

fn call(engine: &mut Engine, database: u32, db_index: u8, line: &[&[u8]]) -> Vec<u8> {
    let call = call_in(db_index, Protocol::Resp2, line);
    match apply(engine, &entry(NOW, 1, database, &[call])).sections.remove(0) {
        SectionResult::Done(replies) => unframed(&replies).remove(0),
        other => panic!("{other:?}"),
    }
}

fn slots(range: impl Iterator<Item = u16>) -> BTreeSet<Slot> {
    range.filter_map(Slot::new).collect()
}

fn items(mut copied: ExportChunk, slots: &BTreeSet<Slot>) -> Vec<u8> {
    std::iter::from_fn(|| copied.next_items(slots)).flat_map(|items| items.unwrap().0).collect()
}

/// The whole file of a copy that was begun.
fn file(engine: &mut Engine, copying: &ExportHandle, slots: &BTreeSet<Slot>, budget: usize) -> Vec<u8> {
    assert_eq!(copying.libraries, [LIBRARY]);
    let mut file = b"REDIS0010".to_vec();
    while let Some(copied) = engine.copied(copying, budget).unwrap() {
        file.extend(items(copied, slots));
    }
    // The end, and a checksum that is not given.
    file.push(255);
    file.extend([0; 8]);
    file
}

/// What a payload of DUMP has behind its value: the version and a checksum.
const FOOTER: usize = 10;

/// By numbered database and name: the value as DUMP gives it, and when the key expires.
type Keys = BTreeMap<(u64, Vec<u8>), (Vec<u8>, Option<u64>)>;

/// The keys of a file.
fn read(file: &[u8]) -> Keys {
    let mut rdb = RdbFile::open(file).unwrap();
    let mut db_index = 0;
    let mut keys = BTreeMap::new();
    while let Some(item) = rdb.next_item().unwrap() {
        match item {
            RdbItem::Database(number) => db_index = number,
            RdbItem::Library(_) | RdbItem::Catalog(_) | RdbItem::Piece { .. } => {
                panic!("libraries stand beside the copy, and keys are whole")
            }
            RdbItem::Key { key, payload, expires_at } => {
                let value = payload[..payload.len() - FOOTER].to_vec();
                assert_eq!(keys.insert((db_index, key), (value, expires_at)), None);
            }
        }
    }
    keys
}

#[test]
fn a_copy_is_of_one_moment_and_one_database() {
    for budget in [1, 100, 1 << 20] {
        let mut engine = Engine::new(7);
        call(&mut engine, 0, 0, &[b"FUNCTION", b"LOAD", LIBRARY]);
        for number in 0..50 {
            run(&mut engine, 0, 0, &format!("SET k{number} {number}"));
            run(&mut engine, 0, 3, &format!("RPUSH l{number} a b {number}"));
            run(&mut engine, 4, 0, &format!("SET other{number} secret"));
        }
        run(&mut engine, 0, 0, "SET expires v PX 5000");
        run(&mut engine, 0, 0, "ZADD z 1 a 2.5 b");
        run(&mut engine, 0, 0, "XADD x 1-1 f v");
        run(&mut engine, 0, 0, "JSON.SET j $ {\"a\":[1,2]}");
        let dumped = |engine: &mut Engine, db_index: u8, key: &str| {
            let reply = run(engine, 0, db_index, &format!("DUMP {key}"));
            let start = reply.iter().position(|byte| *byte == b'\n').unwrap() + 1;
            reply[start..reply.len() - 2 - FOOTER].to_vec()
        };
        let mut expected = Keys::new();
        for number in 0..50 {
            let text = format!("k{number}");
            let list = format!("l{number}");
            expected.insert((0, text.clone().into_bytes()), (dumped(&mut engine, 0, &text), None));
            expected.insert((3, list.clone().into_bytes()), (dumped(&mut engine, 3, &list), None));
        }
        for key in ["expires", "z", "x", "j"] {
            let expires = (key == "expires").then_some(NOW + 5000);
            expected.insert((0, key.as_bytes().to_vec()), (dumped(&mut engine, 0, key), expires));
        }
        let all = slots(0..16384);
        let lower = slots(0..8192);
        let whole = engine.begin_copy(DatabaseId(0), 0, &all, 1).unwrap();
        engine.begin_snapshot();
        let half = engine.begin_copy(DatabaseId(0), 0, &lower, 2).unwrap();
        run(&mut engine, 0, 0, "SET k1 changed");
        run(&mut engine, 0, 0, "SET new v");
        let first = items(engine.copied(&whole, budget).unwrap().unwrap(), &all);
        run(&mut engine, 0, 0, "SWAPDB 0 3");
        run(&mut engine, 0, 0, "FLUSHDB");
        run(&mut engine, 0, 3, "DEL k2 z");
        let mut found = file(&mut engine, &whole, &all, budget);
        let end = found.split_off(found.len() - 9);
        found.extend([first, end].concat());
        assert!(read(&found) == expected, "budget {budget}");
        // Only what another shard does not have.
        let found = read(&file(&mut engine, &half, &lower, budget));
        let is_lower = |key: &[u8]| slot_of(key).number() < 8192;
        expected.retain(|(_, key), _| is_lower(key));
        assert!(found == expected, "budget {budget}");
    }
}

#[test]
fn a_copy_of_a_state_that_was_replaced_does_not_end_as_if_it_were_whole() {
    let copying = Engine::new(7).begin_copy(DatabaseId(0), 0, &slots(0..16384), 1).unwrap();
    assert_eq!(Engine::new(7).copied(&copying, 100).err(), Some(ExportLost));
}

#[test]
fn a_copy_that_is_not_read_ends_at_its_limit() {
    // Overwritten keys cost their old values, and new keys their locations. Keys in a tree cost nothing: its view keeps them.
    for written in ["old", "new"] {
        let mut engine = Engine::resident(7);
        for number in 0..100 {
            run(&mut engine, 0, 0, &format!("SET old{number} {}", "v".repeat(100)));
        }
        let [limited, roomy] =
            [1, 2].map(|number| engine.begin_copy(DatabaseId(0), 0, &slots(0..16384), number).unwrap());
        engine.limit_copy(&limited, 2000);
        engine.limit_copy(&roomy, 20_000);
        assert!(engine.copied(&roomy, 1).unwrap().unwrap().has_headroom);
        for number in 0..100 {
            run(&mut engine, 0, 0, &format!("SET {written}{number} x"));
        }
        assert_eq!(engine.copied(&limited, 100).err(), Some(ExportLost), "{written}");
        assert!(!engine.copied(&roomy, 100).unwrap().unwrap().has_headroom, "{written}");
    }
}

#[test]
fn a_revision_stays_only_while_the_data_does() {
    let all = [meridian_topology::SlotRange { first: Slot::default(), last: Slot::new(16383).unwrap() }];
    let revision = |engine: &Engine| engine.copy_position(DatabaseId(1), 0, &all).unwrap().revision;
    let [mut engine, mut replica] = [Engine::new(7), Engine::new(7)];
    let mut seen = BTreeSet::from([0]);
    let library = [&b"FUNCTION"[..], b"LOAD", LIBRARY].to_vec();
    let lines = ["SET a 1", "SET a 2", "FLUSHALL", "FUNCTION FLUSH", "HSET h f 1", "PEXPIRE h 10"].map(words);
    for line in [library].iter().chain(&lines) {
        for engine in [&mut engine, &mut replica] {
            call(engine, 1, 0, line);
        }
        assert!(seen.insert(revision(&engine)), "{line:?}");
        let before = revision(&engine);
        for engine in [&mut engine, &mut replica] {
            run(engine, 2, 0, "INCR neighbour");
        }
        assert_eq!([revision(&engine), revision(&replica)], [before; 2], "{line:?}");
    }
    apply(&mut engine, &entry(NOW + 100, 1, 2, &[]));
    assert!(seen.insert(revision(&engine)), "the hash has expired");
    // Another history has the same index, and another seed.
    apply(&mut replica, &entry(NOW, 2, 1, &[call_in(0, Protocol::Resp2, &words("SET b 1"))]));
    assert!(seen.insert(revision(&replica)));
    let mut restored = crate::support::restored(&mut replica);
    assert_eq!(revision(&restored), 0);
    run(&mut restored, 2, 0, "INCR neighbour");
    assert_ne!(revision(&restored), 0);
}

#[test]
fn a_quarantine_ends_the_revisions_of_all_databases() {
    let all = [meridian_topology::SlotRange { first: Slot::default(), last: Slot::new(16383).unwrap() }];
    let mut engine = Engine::new(7);
    run(&mut engine, 1, 0, "SET a 1");
    let mut revision_after = |quarantined: &[u64]| {
        let quarantined = quarantined.iter().copied().map(meridian_topology::NodeId).collect();
        let verdict = meridian_engine::Verdict { quarantined, ..Default::default() }.encode();
        let record = meridian_command::wire::record(meridian_command::EngineCommand::Verdict, &[&verdict]);
        apply(&mut engine, &entry(NOW, 1, 0, &[record.to_vec()]));
        engine.copy_position(DatabaseId(1), 0, &all).unwrap().revision
    };
    let before = revision_after(&[]);
    assert_eq!(revision_after(&[]), before);
    assert_ne!(revision_after(&[2]), before);
}

/// A node that stayed on its runtime's thread would send no heartbeats meanwhile.
#[test]
fn an_entry_that_makes_a_walk_copy_large_strings_says_that_it_is_long() {
    thread_local!(static WARNINGS: Cell<usize> = const { Cell::new(0) });
    let mut engine = Engine::resident(7);
    for number in 0..21 {
        run(&mut engine, 0, 0, &format!("SETRANGE {number} 1000000 x"));
    }
    engine.on_long(|| WARNINGS.set(WARNINGS.get() + 1));
    run(&mut engine, 0, 0, "DEL 0 1 2 3 4 5 6 7 8 9");
    assert_eq!(WARNINGS.get(), 0, "without a walk");
    let _copying = engine.begin_copy(DatabaseId(0), 0, &slots(0..16384), 1).unwrap();
    run(&mut engine, 0, 0, "DEL 10");
    assert_eq!(WARNINGS.get(), 0, "a short copy");
    run(&mut engine, 0, 0, "DEL 11 12 13 14 15 16 17 18 19 20");
    assert_eq!(WARNINGS.get(), 1);
}
