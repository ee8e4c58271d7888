//! The cursors of slot copies and of index builds find their rows read before they take the engine.

use std::{collections::BTreeSet, mem};

use meridian_command::{EngineCommand, wire};
use meridian_engine::{CopyPosition, Fetch, ScanCursor, SlotMoveOrder};
use meridian_topology::{RowKey, ShardId, Slot, SlotRange};

use super::{DATABASE, Pair};

const KEYS: usize = 20_000;

/// Cold keys, some of which are in pieces.
fn filled() -> Pair {
    let mut pair = Pair::new();
    pair.fill(KEYS, |n| format!("SET key{n} {}", "v".repeat(if n % 500 == 0 { 100_000 } else { 200 })));
    pair.drop_keys();
    pair
}

fn take_read(pair: &Pair) -> BTreeSet<RowKey> {
    mem::take(&mut pair.read.lock().unwrap())
}

/// The rows that a fetch reads.
fn run(pair: &Pair, fetch: Option<Fetch>) -> BTreeSet<RowKey> {
    take_read(pair);
    if let Some(fetch) = fetch {
        pair.spilled.lend(fetch.run(usize::MAX, usize::MAX));
    }
    take_read(pair)
}

#[test]
fn a_slot_copy_reads_few_rows_that_were_not_read_ahead() {
    const BUDGET: usize = 256 << 10;
    let mut pair = filled();
    let runs = vec![SlotRange { first: Slot::new(4000).unwrap(), last: Slot::new(12_191).unwrap() }];
    let track = SlotMoveOrder::TrackChanges { version: 2, to: ShardId(2), runs, have: 0 };
    pair.apply(&[wire::record(EngineCommand::MoveSlots, &[&track.encode()]).to_vec()]);
    pair.spilled.resume_slot_copy((DATABASE, 2), CopyPosition::default(), 0, 1 << 32).unwrap();
    let mut after = 0;
    let [mut fetched, mut used, mut missed] = [0; 3];
    loop {
        let ahead = run(&pair, pair.spilled.plan_fetch_for_slot_copy(DATABASE, BUDGET));
        let Some((number, _)) = pair.spilled.next_slot_chunk((DATABASE, 2), after, BUDGET).unwrap() else {
            break;
        };
        let read = take_read(&pair);
        after = number;
        fetched += ahead.len();
        used += read.len();
        missed += read.difference(&ahead).count();
    }
    assert!(used > KEYS / 3 && missed < used / 10 && fetched < 2 * used, "{fetched} {used} {missed}");
}

#[test]
fn a_scan_of_documents_reads_few_rows_that_were_not_read_ahead() {
    const COUNT: usize = 500;
    let pair = filled();
    let mut cursor = Some(ScanCursor::default());
    let [mut fetched, mut used, mut missed] = [0; 3];
    while let Some(from) = cursor {
        let ahead = run(&pair, pair.spilled.plan_fetch_for_scan(DATABASE, from, COUNT));
        let mut passed = 0;
        cursor = pair.spilled.documents(DATABASE).scan(from, |_| {
            passed += 1;
            passed < COUNT
        });
        let read = take_read(&pair);
        fetched += ahead.len();
        used += read.len();
        missed += read.difference(&ahead).count();
    }
    assert!(used >= KEYS && missed < used / 50 && fetched < 2 * used, "{fetched} {used} {missed}");
}
