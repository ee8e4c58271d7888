//! The memory limits of a spilled replica: the limit on opened values, and eviction from the key cache.

use meridian_command::wire::deferred;
use meridian_engine::{
    CacheTerms,
    entry::{Builder, Header, SectionHead},
};

use super::*;

const VALUE_BYTES: usize = 10_000;
const LIMIT: usize = 100_000;

/// With 100 cold strings, and a limit that ten of them exceed.
fn limited() -> Pair {
    let mut pair = Pair::new();
    pair.fill(100, |n| format!("SET key{n} {}", "x".repeat(VALUE_BYTES)));
    pair.fill(100, |n| format!("RPUSH numbers {n}"));
    pair.set("maxmemory", &(8 * LIMIT).to_string());
    pair.set("maxdata", "1gb");
    pair.drop_keys();
    pair
}

fn keys(count: usize) -> String {
    (0..count).map(|n| format!("key{n}")).collect::<Vec<_>>().join(" ")
}

fn script(pair: &mut Pair, text: &str) -> String {
    only_reply(&pair.apply(&[call(&[b"EVAL", b"0-16383", text.as_bytes(), b"0"])]))
}

#[test]
fn without_maxdata_the_limit_comes_from_the_entry_and_ends_with_it() {
    let mut pair = limited();
    pair.set("maxdata", "0");
    let exists = call(&words(&format!("EXISTS {}", keys(100))));
    // A replica's own limit does not reach the log.
    pair.spilled.limit_opened_by_reads(Some(1));
    for (limit, wanted) in [(Some(LIMIT), "for the values that it opens"), (None, ":100")] {
        let mut entry = Builder::new(Header { time_ms: START_MS, seed: 1 });
        entry.limit_opened(limit);
        entry.section(SectionHead { count: 1, ..SectionHead::default() }, &exists);
        let index = pair.plain.index() + 1;
        let entry = entry.finish();
        for engine in [&mut pair.spilled, &mut pair.plain] {
            assert!(only_reply(&engine.apply(index, &entry).unwrap()).contains(wanted));
        }
    }
}

#[test]
fn no_value_grows_beyond_what_a_node_can_load_and_a_large_one_can_be_replaced() {
    let mut pair = limited();
    let element = "x".repeat(LIMIT);
    for line in [format!("RPUSH done {element}"), format!("SADD all {element}"), "SADD day 1".to_owned()] {
        pair.run(&line);
    }
    assert!(pair.run("SETRANGE text 30000000 x").starts_with(':'));
    let refused = [
        "BLMOVE numbers done LEFT RIGHT 1",
        "BRPOPLPUSH numbers done 1",
        "SUNIONSTORE all all day",
        "SETRANGE text 34000000 x",
        "SETBIT text 272000000 1",
        "BITFIELD text SET u8 272000000 1",
    ];
    for line in refused.map(str::to_owned).into_iter().chain([format!("APPEND text {}", "x".repeat(4 << 20))])
    {
        assert!(pair.run(&line).starts_with("-OOM"), "{line:.40}");
    }
    assert_eq!(pair.run("SUNIONSTORE all day"), ":1\r\n");
    assert_eq!(pair.run(&format!(r#"JSON.SET page $ {{"text":"{element}"}}"#)), "+OK\r\n");
    assert!(pair.run("JSON.SET page $.more 1").starts_with("-OOM"));
    assert_eq!(pair.run("JSON.SET page $ {}"), "+OK\r\n");
}

#[test]
fn watches_and_the_targets_of_moves_load_no_more_than_the_limit() {
    let mut pair = limited();
    let moments =
        (0..100).map(|n| wire::record(EngineCommand::WatchMoment, &[format!("key{n}").as_bytes()]).to_vec());
    pair.apply(&moments.collect::<Vec<_>>());
    assert!(pair.spilled.cache_use().resident < VALUE_BYTES);
    let moves = "redis.call('SELECT', 1) for n = 0, 99 do redis.call('SET', 'key' .. n, 1) redis.call('MOVE', 'key' .. n, 0) end";
    assert!(script(&mut pair, moves).contains("for the values that it opens"));
}

#[test]
fn keys_that_are_read_once_displace_no_hot_set_that_takes_most_of_the_cache() {
    let mut pair = Pair::new();
    let [hot, scanned] = [1, 2].map(DatabaseId);
    for (database, count) in [(hot, 800), (scanned, 20_000)] {
        let sets: Vec<_> =
            (0..count).map(|n| call(&words(&format!("SET key{n} {}", "x".repeat(1000))))).collect();
        pair.spilled.apply(pair.spilled.index() + 1, &entry(START_MS, 1, database.0, &sets)).unwrap();
    }
    pair.drop_keys();
    let mut misses = 0;
    for second in 0..40 {
        let now_ms = START_MS + 1000 * (second as u64 + 1);
        let mut read = |database, first: usize, count: usize| {
            let before = pair.spilled.disk_reads();
            for first in (first..first + count).step_by(50) {
                let gets: Vec<u8> =
                    (first..first + 50).flat_map(|n| call(&words(&format!("GET key{n}")))).collect();
                pair.spilled.read(database, now_ms, &gets, &mut Vec::new()).unwrap();
                pair.spilled.trim_cache(1_100_000, usize::MAX, now_ms);
            }
            pair.spilled.disk_reads() - before
        };
        misses += read(hot, 0, 800);
        if second > 0 {
            read(scanned, second * 500, 500);
        }
    }
    assert_eq!(misses, 800);
}

#[test]
fn no_command_loads_more_cold_values_than_its_limit() {
    let mut pair = limited();
    let refusal = format!("the limit of {LIMIT} bytes for the values that it opens");
    let refused: [&dyn Fn(&mut Pair) -> String; 5] = [
        &|pair| pair.run(&format!("EXISTS {}", keys(100))),
        &|pair| pair.run(&format!("MSET {}", keys(100))),
        &|pair| pair.run("SORT numbers BY key* ALPHA"),
        &|pair| script(pair, "for n = 0, 99 do redis.call('STRLEN', 'key' .. n) end"),
        &|pair| {
            let touch = call(&words(&format!("TOUCH {}", keys(100))));
            let mut reply = Vec::new();
            pair.spilled.read(DATABASE, START_MS, &touch, &mut reply).unwrap();
            String::from_utf8_lossy(&reply).into_owned()
        },
    ];
    for run in refused {
        let reply = run(&mut pair);
        assert!(reply.contains(&refusal), "{reply}");
        assert!(pair.spilled.cache_use().resident < LIMIT + 4 * VALUE_BYTES);
        pair.drop_keys();
    }
    assert_eq!(pair.run("DBSIZE"), ":101\r\n");
    assert_eq!(pair.run(&format!("EXISTS {0} {0} {0}", keys(10))), ":30\r\n");
    assert_eq!(script(&mut pair, "for n = 0, 9999 do redis.call('STRLEN', 'key1') end return 1"), ":1\r\n");
    assert_eq!(pair.run(&format!("DEL {}", keys(50))), ":50\r\n");
    pair.set("maxdata", "0");
    assert_eq!(pair.run(&format!("EXISTS {}", keys(100))), ":50\r\n");
    pair.assert_equal();
}

#[test]
fn a_pipeline_is_deferred_when_its_commands_together_have_opened_the_limit() {
    let mut pair = limited();
    let mut executed = |key_of: fn(usize) -> usize, lane: u32| {
        let commands: Vec<u8> =
            (0..100).flat_map(|n| call(&words(&format!("APPEND key{} y", key_of(n))))).collect();
        let mut builder = Builder::new(Header { time_ms: START_MS, seed: 1 });
        let head = SectionHead {
            session: lane.into(),
            lane,
            first_sequence: 1,
            count: 100,
            ..SectionHead::default()
        };
        builder.section(head, &commands);
        let entry = builder.finish();
        let index = pair.plain.index() + 1;
        let [spilled, plain] =
            [&mut pair.spilled, &mut pair.plain].map(|engine| engine.apply(index, &entry).unwrap());
        assert_eq!(spilled.sections, plain.sections);
        let [meridian_engine::SectionResult::Done(replies)] = &plain.sections[..] else {
            panic!("{plain:?}")
        };
        let mut deferral = Vec::new();
        deferred::put(&mut deferral, 1);
        wire::Replies::new(replies).filter(|reply| *reply != &deferral[4..]).count()
    };
    assert_eq!(executed(|_| 0, 1), 100);
    assert_eq!(executed(|n| n, 2), 11);
}

#[test]
fn a_collection_stops_growing_at_the_limit_and_stays_usable() {
    let text = "x".repeat(VALUE_BYTES);
    let kinds: [(&dyn Fn(usize) -> String, &str); 5] = [
        (&|_| format!("RPUSH large {text}"), "LMOVE large other LEFT LEFT"),
        (&|n| format!("HSET large {n} {text}"), "HDEL large 0"),
        (&|n| format!("ZADD large 1 {n}{text}"), "ZPOPMIN large"),
        (&|_| format!("XADD large * field {text}"), "XTRIM large MAXLEN 5"),
        (
            &|n| {
                if n == 0 {
                    format!("JSON.SET large $ [\"{text}\"]")
                } else {
                    format!("JSON.ARRAPPEND large $ \"{text}\"")
                }
            },
            "JSON.ARRPOP large",
        ),
    ];
    for (add, remove) in kinds {
        let mut pair = limited();
        for n in 0..10 {
            assert!(!pair.run(&add(n)).starts_with('-'), "{remove}");
            pair.drop_keys();
        }
        let reply = pair.run(&add(10));
        assert!(reply.starts_with("-OOM the key has reached the limit of 100000 bytes"), "{remove}: {reply}");
        assert!(!pair.run(remove).starts_with('-'), "{remove}");
        assert!(!pair.run(&add(10)).starts_with('-'), "{remove}");
        pair.assert_equal();
    }
}

#[test]
fn a_worker_pops_from_the_first_of_several_full_queues() {
    let mut pair = limited();
    pair.fill(30, |n| format!("RPUSH queue{} {}", n % 3, "x".repeat(VALUE_BYTES)));
    pair.drop_keys();
    assert!(pair.run("BRPOP none queue0 queue1 queue2 1").starts_with("*2\r\n$6\r\nqueue0"));
    assert!(pair.spilled.cache_use().dirty < LIMIT);
    pair.assert_equal();
}

#[test]
fn a_part_of_a_transaction_over_shards_is_refused_before_it_has_loaded_its_keys() {
    let mut pair = limited();
    let id = TransactionId { age_ms: START_MS, number: 1, expires_ms: START_MS + 60_000 };
    let shards = vec![ShardId(1), ShardId(2)];
    let head = PrepareHead { id, kind: PrepareKind::Commands, patience_ms: 300, epoch: 1, shards };
    let del = call(&words(&format!("DEL {}", keys(100))));
    pair.apply(&[wire::record(EngineCommand::TxPrepare, &[&[], &del, &head.encode(), &[]]).to_vec()]);
    assert!(!pair.spilled.has_prepared_writes(DATABASE));
    assert!(pair.spilled.cache_use().resident < LIMIT + 4 * VALUE_BYTES);
    assert_eq!(pair.run("DBSIZE"), ":101\r\n");
}

#[test]
fn watches_flushes_and_expiry_keep_few_cold_values() {
    let mut pair = limited();
    let names = keys(100);
    pair.apply(&[wire::record(EngineCommand::WatchKeys, &words(&names)).to_vec()]);
    assert_eq!(pair.spilled.cache_use().resident, 0);
    pair.run("SWAPDB 0 1");
    pair.run("SWAPDB 0 1");
    assert_eq!(pair.spilled.cache_use().resident, 0);
    for n in 0..100 {
        pair.run(&format!("PEXPIRE key{n} 5"));
    }
    pair.drop_keys();
    pair.now_ms += 1000;
    pair.apply(&[]);
    assert_eq!(pair.spilled.key_counts(), (91, 90));
}

#[test]
fn a_tenant_that_scans_displaces_its_own_keys_and_stale_ones_but_no_hot_ones() {
    let mut pair = Pair::new();
    let [hot, idle, scanned] = [1, 2, 3].map(DatabaseId);
    let commands = |count: usize, line: &dyn Fn(usize) -> String| -> Vec<Vec<u8>> {
        (0..count).map(|n| call(&words(&line(n)))).collect()
    };
    for (database, count) in [(hot, 500), (idle, 500), (scanned, 20_000)] {
        let sets = commands(count, &|n| format!("SET key{n} {}", "x".repeat(100)));
        pair.spilled.apply(pair.spilled.index() + 1, &entry(START_MS, 1, database.0, &sets)).unwrap();
    }
    let mut checkpoint = pair.begin();
    pair.walk(&mut checkpoint);
    let view = pair.commit(checkpoint.last_rows().unwrap());
    pair.spilled.finish_checkpoint(checkpoint, view);
    let now_ms = START_MS + 100_000;
    let gets = |count| commands(count, &|n| format!("GET key{n}")).concat();
    pair.spilled.read(hot, now_ms - 5000, &gets(500), &mut Vec::new()).unwrap();
    pair.spilled.read(scanned, now_ms, &gets(20_000), &mut Vec::new()).unwrap();
    let all = pair.spilled.cache_use().resident;
    let trim = |pair: &mut Pair, keeps_recent| {
        pair.spilled.set_cache_terms(CacheTerms { keeps_recent, has_room_to_return: true });
        for _ in 0..10 {
            pair.spilled.trim_cache(all / 10, usize::MAX, now_ms);
        }
        [(hot, 500), (idle, 500), (scanned, 20_000)]
            .map(|(id, count)| pair.spilled.plan_fetch(id, &gets(count)).is_some())
    };
    assert_eq!(trim(&mut pair, true), [false, true, false]);
    assert_eq!(trim(&mut pair, false), [false, true, true]);
    assert!(pair.spilled.cache_use().resident <= all / 10);
}

#[test]
fn a_database_that_gets_a_policy_stays_on_disk_until_it_fits() {
    let mut pair = limited();
    let allow = |pair: &mut Pair, has_room_to_return| {
        pair.spilled.set_cache_terms(CacheTerms { keeps_recent: false, has_room_to_return });
        pair.spilled.trim_cache(0, usize::MAX, START_MS);
        pair.spilled.cache_use()
    };
    allow(&mut pair, false);
    pair.set("maxmemory-policy", "allkeys-lru");
    assert_eq!((pair.run("STRLEN key1"), pair.spilled.spillable_bytes()), (format!(":{VALUE_BYTES}\r\n"), 0));
    assert_eq!(allow(&mut pair, false).resident, 0);
    assert_eq!(allow(&mut pair, true).cold, 0);
    pair.assert_equal();
}

#[test]
fn the_digests_of_ranges_add_up_to_that_of_all_slots() {
    let mut pair = limited();
    let mut digest_of = |first: u16, last: u16| {
        let [first, last] = [first, last].map(|number| meridian_topology::Slot::new(number).unwrap());
        let slots = meridian_topology::SlotRange { first, last };
        let (copying, mut digest) = pair.spilled.begin_digest(1, slots, Default::default()).unwrap();
        // Neither the keys in the range nor the others show this change.
        let appends: Vec<_> = (0..100).map(|n| call(&words(&format!("APPEND key{n} y")))).collect();
        let resets: Vec<_> =
            (0..100).map(|n| call(&words(&format!("SET key{n} {}", "x".repeat(VALUE_BYTES))))).collect();
        pair.apply(&appends);
        while let Some(mut chunk) = pair.spilled.copied(&copying, 4096).unwrap() {
            while digest.add_next(&mut chunk).unwrap().is_some() {}
        }
        pair.spilled.end_copy(1);
        pair.apply(&resets);
        digest.sums.retain(|part, _| matches!(part, meridian_engine::DigestPart::Slots { .. }));
        digest
    };
    let whole = digest_of(0, 16_383);
    let mut merged = digest_of(0, 5000);
    assert!(merged.sums.len() < whole.sums.len() / 2);
    merged.merge(digest_of(5001, 16_383));
    assert_eq!(merged.sums, whole.sums);
}
