//! The copy of moving slots: large keys go in pieces, changes stay small, and a lost copy is noticed.

use super::*;

const MEMBERS: usize = 40_000;

/// A database with a collection of each kind that is too large for one piece.
fn with_large_keys() -> Engine {
    let mut engine = Engine::new(SEED);
    for first in (0..MEMBERS).step_by(1000) {
        let list =
            |element: fn(usize) -> String| (first..first + 1000).map(element).collect::<Vec<_>>().join(" ");
        say(&mut engine, 1, &format!("ZADD board {}", list(|n| format!("{n} player:{n:013}"))));
        say(&mut engine, 1, &format!("HSET hash {}", list(|n| format!("field:{n:013} {n}"))));
        say(&mut engine, 1, &format!("SADD set {}", list(|n| format!("member:{n:013}"))));
        say(&mut engine, 1, &format!("RPUSH queue {}", list(|n| format!("job:{n:020}"))));
        let add = |n| call(&words(&format!("XADD stream {n}-1 job {n:020}")));
        apply(&mut engine, &entry(1, 5, SHOP, &(first + 1..=first + 1000).map(add).collect::<Vec<_>>()));
    }
    assert_eq!(say(&mut engine, 1, "XLEN stream"), format!(":{MEMBERS}\r\n"));
    say(&mut engine, 1, "XGROUP CREATE stream workers 0");
    engine
}

#[test]
fn large_keys_move_in_pieces_while_they_are_written_and_are_sent_once() {
    let mut stays = with_large_keys();
    let mut shards = Shards::new(with_large_keys());
    shards.begin(1);
    let mut chunks = Vec::new();
    for round in 0..200_u64 {
        for line in [
            format!("ZINCRBY board 1 player:{:013}", round * 199),
            "ZPOPMAX board".to_owned(),
            format!("HINCRBY hash field:{:013} 1", round * 199),
            format!("SREM set member:{:013}", round * 199),
            "LPOP queue".to_owned(),
            format!("RPUSH queue late:{round}"),
            "XREADGROUP GROUP workers me COUNT 2 STREAMS stream >".to_owned(),
            format!("XACK stream workers {}-1", round + 1),
            format!("PEXPIRE board {}", 100_000 + round),
        ] {
            assert_eq!(say(&mut shards.from, round + 2, &line), say(&mut stays, round + 2, &line));
        }
        chunks.extend(shards.pull(256 << 10).unwrap().map(|chunk| chunk.len()));
        shards.copy(round + 2, 256 << 10);
    }
    assert!(chunks.iter().all(|bytes| *bytes < 1_100_000), "{chunks:?}");
    assert!(chunks.iter().sum::<usize>() < 8_000_000 && chunks.last() < Some(&1000), "{chunks:?}");
    shards.finish(300, 1000);
    for line in [
        "ZRANGE board 0 -1 WITHSCORES",
        "PEXPIRETIME board",
        "HLEN hash",
        "HGET hash field:0000000000199",
        "SORT set ALPHA",
        "LRANGE queue 0 -1",
        "XPENDING stream workers - + 1000",
        "XINFO CONSUMERS stream workers",
        "XRANGE stream - +",
    ] {
        assert!(say(&mut shards.to, 300, line) == say(&mut stays, 300, line), "{line}");
    }
}

#[test]
fn a_large_key_that_is_replaced_faster_than_it_is_sent_follows_the_cutover() {
    let mut shards = Shards::new(with_large_keys());
    shards.begin(1);
    let is_drained = (0..100).any(|_| {
        for line in ["RENAME board next", "ZINCRBY next 1 champion", "RENAME next board"] {
            say(&mut shards.from, 1, line);
        }
        (0..3).any(|_| shards.copy(1, 256 << 10))
    });
    assert!(is_drained);
    say(&mut shards.from, 1, "ZINCRBY board 1 champion");
    let wanted = say(&mut shards.from, 1, "ZRANGE board 0 -1 WITHSCORES");
    shards.finish(1, 256 << 10);
    assert!(say(&mut shards.to, 1, "ZRANGE board 0 -1 WITHSCORES") == wanted);
    assert_eq!(say(&mut shards.to, 1, "EXISTS next"), ":0\r\n");
}

#[test]
fn a_key_whose_life_is_extended_does_not_expire_on_the_target() {
    let mut shards = Shards::new(Engine::new(SEED));
    say(&mut shards.from, 1000, "RPUSH session a");
    say(&mut shards.from, 1000, "PEXPIRE session 50");
    shards.begin(1000);
    while !shards.copy(1000, 100) {}
    say(&mut shards.from, 1040, "PEXPIRE session 5000");
    apply(&mut shards.to, &entry(2000, 1, 0, &[]));
    shards.finish(2000, 100);
    assert_eq!(say(&mut shards.to, 2000, "LLEN session"), ":1\r\n");
}

#[test]
fn the_slots_do_not_open_without_the_last_changes() {
    let mut shards = Shards::new(Engine::new(SEED));
    shards.begin(1);
    while !shards.copy(1, 100) {}
    say(&mut shards.from, 1, "SET late 1");
    let Said::Rest(rest) = shards.close(1) else { panic!("not closed") };
    assert_eq!(order(&mut shards.to, 1, &SlotMoveOrder::Open { version: 2, rest: &rest }), Said::Refused);
    shards.finish(1, 100);
    assert_eq!(say(&mut shards.to, 1, "GET late"), "$1\r\n1\r\n");
}

#[test]
fn another_replica_of_the_source_begins_again_but_not_for_much_data_after_the_cutover() {
    let mut shards = Shards::new(Engine::new(SEED));
    run(&mut shards.from, 1, 1, 0, &[b"SET", b"large", &vec![b'x'; 9 << 20]]).unwrap();
    say(&mut shards.from, 1, "SET deleted 1");
    shards.begin(1);
    while !shards.copy(1, 100) {}
    say(&mut shards.from, 1, "DEL deleted");
    shards.from = restored(&mut shards.from);
    assert_eq!(shards.pull(100), Err(SlotCopyError::Lost));
    while !shards.copy(1, 100) {}
    assert_eq!(shards.to.key_counts().0, 1);
    assert!(matches!(shards.close(1), Said::Rest(_)));
    shards.from = restored(&mut shards.from);
    assert_eq!(shards.pull(100), Err(SlotCopyError::LostWhileClosed));
}

#[test]
fn both_ends_know_the_bytes_of_the_moving_slots() {
    let mut shards = Shards { runs: half(), ..Shards::new(Engine::new(SEED)) };
    (0..2000).for_each(|n| drop(say(&mut shards.from, 1, &format!("SET key:{n} {}", "x".repeat(1000)))));
    let sizes = shards.from.slot_sizes(DatabaseId(SHOP));
    let total = shards.from.database_size(DatabaseId(SHOP)).bytes as u64;
    assert!(total.abs_diff(sizes.iter().sum()) < 300);
    shards.begin(1);
    while !shards.copy(1, 100_000) {}
    for engine in [&shards.from, &shards.to] {
        let [moving] = engine.moving_bytes().collect::<Vec<_>>()[..] else { panic!("one move") };
        assert!(moving.bytes.abs_diff(total / 2) < total / 20, "{moving:?} of {total}");
    }
    shards.finish(1, 100_000);
    assert_eq!(shards.from.moving_bytes().chain(shards.to.moving_bytes()).count(), 0);
}
