//! Many databases in one shard.

use meridian_topology::DatabaseId;

use crate::support::{Engine, Restorer, apply, call, entry, rest_of_snapshot};

/// Sets keys in a database, and answers how many bytes each takes.
fn bytes_per_key(engine: &mut Engine, database: u32, keys: usize) -> f64 {
    for first in (0..keys).step_by(100) {
        let calls: Vec<Vec<u8>> = (first..first + 100)
            .map(|key| call(&[b"SET", format!("key:{key:012}").as_bytes(), &[b'v'; 64]]))
            .collect();
        apply(engine, &entry(1, first as u64, database, &calls));
    }
    let size = engine.database_size(DatabaseId(database));
    assert_eq!(size.keys, keys);
    size.bytes as f64 / keys as f64
}

#[test]
fn a_key_of_a_small_database_takes_hardly_more_memory_than_one_of_a_large_one() {
    let mut engine = Engine::new(7);
    let small = bytes_per_key(&mut engine, 1, 1000);
    let large = bytes_per_key(&mut engine, 2, 500_000);
    assert!(small <= 1.2 * large, "{small} and {large} bytes a key");
}

#[test]
fn storage_is_the_last_snapshot_and_the_log_behind_it() {
    let set = |engine: &mut Engine, database, value: &[u8]| {
        apply(engine, &entry(1, 0, database, &[call(&[b"SET", b"key", value])]));
    };
    let storage = |engine: &Engine| [1, 2].map(|database| engine.storage_bytes(DatabaseId(database)));
    let mut engine = Engine::new(7);
    (0..10).for_each(|_| set(&mut engine, 1, &[b'v'; 1000]));
    set(&mut engine, 2, b"v");
    let [one, two] = storage(&engine);
    assert!((10_000..11_000).contains(&one) && (10..100).contains(&two), "{one} and {two}");

    let mut chunks = Vec::new();
    let mut restorer = Restorer::new(7);
    engine.begin_snapshot();
    set(&mut engine, 1, &[b'v'; 500]);
    assert!(storage(&engine)[0] > one + 500, "the snapshot is not whole yet");
    rest_of_snapshot(&mut engine, 64, &mut chunks);
    let [one, two] = storage(&engine);
    assert!((1500..1700).contains(&one) && (10..100).contains(&two), "{one} and {two}");

    for chunk in chunks.iter() {
        restorer.feed(chunk).unwrap();
    }
    let mut restored = restorer.finish().unwrap();
    set(&mut restored, 1, &[b'v'; 500]);
    assert_eq!(storage(&restored), storage(&engine), "a replica that starts anew counts the same");
}
