//! Exports, scans and lists of a spilled replica: they read the tree, and bring nothing into memory.

use std::{collections::BTreeSet, sync::atomic::AtomicUsize};

use meridian_command::Protocol;
use meridian_engine::{CorruptSnapshot, ExportHandle, RdbFile, RdbItem};
use meridian_topology::Slot;

use super::*;
use crate::support::call_in;

/// By numbered database and name.
type Payloads = BTreeMap<(u64, Vec<u8>), Vec<u8>>;

/// The keys of an export, with `between` called after each of its steps.
fn exported(
    pair: &mut Pair,
    (is_spilled, export): (bool, &ExportHandle),
    mut between: impl FnMut(&mut Pair),
) -> Result<Payloads, CorruptSnapshot> {
    let slots: BTreeSet<Slot> = Slot::all().collect();
    let mut file = b"REDIS0012".to_vec();
    while let Some(mut chunk) =
        if is_spilled { &mut pair.spilled } else { &mut pair.plain }.copied(export, 300).unwrap()
    {
        while let Some(items) = chunk.next_items(&slots) {
            file.extend(items?.0);
            between(pair);
        }
    }
    file.extend([255, 0, 0, 0, 0, 0, 0, 0, 0]);
    let mut file = RdbFile::open(&file[..]).unwrap();
    let mut db_index = 0;
    let mut keys = BTreeMap::new();
    while let Some(item) = file.next_item().unwrap() {
        match item {
            RdbItem::Database(number) => db_index = number,
            RdbItem::Key { key, payload, .. } => assert_eq!(keys.insert((db_index, key), payload), None),
            other => panic!("{other:?}"),
        }
    }
    Ok(keys)
}

struct Dice(u64);

impl Dice {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = SipHasher13::new().hash(&self.0.to_le_bytes());
        self.0 % end
    }
}

fn change(pair: &mut Pair, random: &mut Dice, checkpoint: &mut Option<Checkpoint>) {
    let key = format!("{{{}}}{}", random.below(5), random.below(20));
    let line = match random.below(200) {
        0 => "FLUSHDB".to_owned(),
        1..3 => "SWAPDB 0 1".to_owned(),
        3..6 => format!("SET {key} {}", format!("{:020}", random.below(1 << 60)).repeat(5000)),
        6..30 => {
            return match checkpoint.take() {
                Some(begun) => pair.finish(begun),
                None => *checkpoint = Some(pair.begin()),
            };
        }
        30..70 => format!("DEL {key}"),
        number => format!("SET {key} {number}"),
    };
    pair.apply(&[call_in(random.below(2) as u8, Protocol::Resp2, &words(&line))]);
}

#[test]
fn an_export_is_the_state_at_its_beginning_through_writes_flushes_swaps_and_checkpoints() {
    for seed in 0..60 {
        let mut pair = Pair::new();
        let mut random = Dice(seed);
        let mut checkpoint = None;
        for _ in 0..seed * 5 {
            change(&mut pair, &mut random, &mut checkpoint);
        }
        let [spilled, plain] =
            [&mut pair.spilled, &mut pair.plain].map(|engine| engine.begin_export(DATABASE, 1).unwrap());
        let wanted = exported(&mut pair, (false, &plain), |_| {}).unwrap();
        let between = |pair: &mut Pair| (0..5).for_each(|_| change(pair, &mut random, &mut checkpoint));
        assert!(exported(&mut pair, (true, &spilled), between).unwrap() == wanted, "seed {seed}");
    }
}

#[test]
fn an_export_retains_nothing_of_cold_keys_and_can_be_made_to_release_an_older_view() {
    let mut pair = Pair::new();
    let overwrite = |pair: &mut Pair, value: &str| {
        pair.fill(300, |n| format!("SET key{n} {}", value.repeat(100)));
        pair.drop_keys();
    };
    overwrite(&mut pair, "a");
    let [limited, stalled] = [1, 2].map(|number| pair.spilled.begin_export(DATABASE, number).unwrap());
    pair.spilled.limit_copy(&limited, 1000);
    assert!(pair.spilled.end_readings().is_empty(), "the current view takes no more disk");
    overwrite(&mut pair, "b");
    let keys = exported(&mut pair, (true, &limited), |_| {}).unwrap();
    assert!(keys.len() == 300 && keys.values().all(|payload| payload.contains(&b'a')));
    assert_eq!(pair.spilled.cache_use().resident, 0);
    let ended = exported(&mut pair, (true, &stalled), |pair| drop(pair.spilled.end_readings()));
    assert_eq!(ended, Err(CorruptSnapshot::Incomplete));
}

/// Counts the bytes that are read.
#[derive(Debug)]
struct Counted(Arc<dyn Rows>, Arc<AtomicUsize>);

impl Rows for Counted {
    fn get(&self, key: &RowKey) -> io::Result<Option<Vec<u8>>> {
        let value = self.0.get(key)?;
        self.1.fetch_add(value.as_ref().map_or(0, Vec::len), Ordering::Relaxed);
        Ok(value)
    }

    fn range(&self, first: &RowKey, range: RowRange) -> RowIter {
        self.0.range(first, range)
    }

    fn report(&self, error: &io::Error) {
        panic!("{error}");
    }
}

#[test]
fn the_names_and_sizes_of_large_cold_values_are_known_without_reading_them() {
    let mut pair = Pair::new();
    let numbers = (0..150_000).map(|n| n.to_string()).collect::<Vec<_>>();
    pair.run(&format!("SET text {} EX 100", numbers.concat()));
    pair.run(&format!("RPUSH list {}", numbers.join(" ")));
    pair.run(&format!("SET gone {}", numbers.concat()));
    pair.drop_keys();
    pair.run("SET gone small");
    let mut checkpoint = pair.begin();
    pair.walk(&mut checkpoint);
    let read = Arc::new(AtomicUsize::new(0));
    let view = Counted(pair.commit(checkpoint.last_rows().unwrap()), Arc::clone(&read));
    pair.spilled.finish_checkpoint(checkpoint, Arc::new(view));
    pair.spilled.trim_cache(0, usize::MAX, pair.now_ms);
    assert!(pair.run("SCAN 0 TYPE list").contains("list") && pair.run("KEYS t*").contains("text"));
    assert!(read.load(Ordering::Relaxed) <= 4 * (64 << 10), "{read:?}");

    let mut sizes = Vec::new();
    pair.spilled.stored_sizes().unwrap().read(|one| sizes.push(one));
    assert!(sizes.iter().all(|one| pair.spilled.resized(one, 0).as_ref() == Some(one)));
    let sizes: BTreeSet<_> =
        sizes.iter().map(|one| (&one.key[..], one.type_name, one.elements > 100_000)).collect();
    assert_eq!(sizes, [(&b"list"[..], "list", true), (b"text", "string", false)].into());
}
