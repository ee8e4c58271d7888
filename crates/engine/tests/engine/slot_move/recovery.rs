//! A recovered shard takes its slots from the map, and keeps its other keys until they are saved.

use meridian_engine::{Effect, Evictor, SlotAssignment};

use super::*;
use crate::support::set;

#[test]
fn a_recovered_shard_serves_the_slots_of_the_map_after_any_step_of_a_move() {
    let halves = [FROM, TO].map(|shard| SlotMap::spread(&[FROM, TO]).runs_of(shard));
    for steps in 0..=4 {
        let mut shards = Shards { runs: halves[1].clone(), ..Shards::new(Engine::new(SEED)) };
        say(&mut shards.from, 1, "MSET b stays a moves");
        for step in 0..steps {
            match step {
                0 => shards.begin(1),
                1 => while !shards.copy(1, 1000) {},
                2 => drop(shards.close(1)),
                _ => shards.finish(1, 1000),
            }
        }
        for (engine, runs) in [&mut shards.from, &mut shards.to].into_iter().zip(&halves) {
            let assigned = SlotAssignment { runs: runs.clone(), version: 2, settled: 2 };
            assert_eq!(engine.is_behind(DatabaseId(SHOP), &assigned), steps < 4);
            assert_eq!(order(engine, 1, &SlotMoveOrder::Assign(assigned.clone())), Said::Done);
            assert!(!engine.is_behind(DatabaseId(SHOP), &assigned));
            for key in [b"a", b"b"] {
                assert_eq!(run(engine, 1, 2, 0, &[b"GET", key]).is_ok(), have_slot(runs, slot_of(key)));
            }
        }
        assert_eq!(shards.from.strays().count(), usize::from(steps < 4), "no key is deleted");
    }
}

#[test]
fn a_recovered_source_waits_for_the_decision_of_its_target() {
    let engine = &mut Engine::new(SEED);
    say(engine, 1, "SET a 1");
    assert_eq!(
        order(engine, 1, &SlotMoveOrder::Suspend { version: 2, to: TO, runs: vec![all_slots()] }),
        Said::Done
    );
    assert_eq!(run(engine, 1, 1, 0, &words("INCR a")), Err(SlotOwner { shard: TO, version: 2 }));
    assert_eq!(order(engine, 1, &SlotMoveOrder::Reopen { version: 2 }), Said::Done);
    assert_eq!(say(engine, 1, "INCR a"), ":2\r\n");
}

#[test]
fn a_recovery_ends_the_blocked_commands_of_the_slots_that_it_takes_away() {
    let [kept, lost] = [FROM, TO].map(|shard| SlotMap::spread(&[FROM, TO]).runs_of(shard));
    for (step, last) in [
        (SlotMoveOrder::Assign(SlotAssignment { runs: kept, version: 2, settled: 2 }), Waiting::Still),
        (SlotMoveOrder::Suspend { version: 2, to: TO, runs: lost }, Waiting::Still),
        (SlotMoveOrder::Suspend { version: 2, to: TO, runs: vec![all_slots()] }, Waiting::Unknown),
    ] {
        let engine = &mut Engine::new(SEED);
        for (session, command) in [(1, "BLPOP a 0"), (2, "BLMOVE b a LEFT LEFT 0"), (3, "BLPOP {b}2 0")] {
            let mut builder = Builder::new(Header { time_ms: 1, seed: 5 });
            let database = DatabaseId(SHOP);
            let head =
                SectionHead { database, session, first_sequence: 1, count: 1, ..SectionHead::default() };
            builder.section(head, &call(&words(command)));
            apply(engine, &builder.finish());
            assert_eq!(engine.waiting(session, 1), Waiting::Still);
        }
        assert_eq!(order(engine, 1, &step), Said::Done);
        let waiting = [1, 2, 3].map(|session| engine.waiting(session, 1));
        assert_eq!(waiting, [Waiting::Unknown, Waiting::Unknown, last], "{step:?}");
    }
}

#[test]
fn stray_keys_are_invisible_and_are_not_evicted() {
    let engine = &mut Engine::new(SEED);
    say(engine, 1, "MSET b served a stray");
    keep_first_half(engine);
    assert_eq!(say(engine, 1, "DBSIZE"), ":1\r\n");
    assert_eq!(say(engine, 1, "KEYS *"), "*1\r\n$1\r\nb\r\n");
    for key in [b"a", b"b"] {
        apply(engine, &entry(1, 1, SHOP, &[internal(EngineCommand::Evict, &[key])]));
    }
    assert_eq!(say(engine, 1, "RANDOMKEY"), "$-1\r\n");
    assert!(engine.has_strays());
}

#[test]
fn stray_keys_outlast_the_move_of_the_last_slots() {
    let runs = SlotMap::spread(&[FROM, TO]).runs_of(FROM);
    let engine = &mut Engine::new(SEED);
    say(engine, 1, "MSET b served a stray");
    for step in [
        SlotMoveOrder::Assign(SlotAssignment { runs: runs.clone(), version: 2, settled: 2 }),
        SlotMoveOrder::Suspend { version: 3, to: TO, runs },
        SlotMoveOrder::Drop { version: 3, keeps: false },
        SlotMoveOrder::Free,
    ] {
        assert_eq!(order(engine, 1, &step), Said::Done);
        assert!(engine.has_strays(), "{step:?}");
    }
    assert_eq!((engine.strays().count(), engine.key_counts().0), (1, 1));
}

/// Takes the slot of the key `a` away, and leaves that of `b`.
fn keep_first_half(engine: &mut Engine) {
    let runs = SlotMap::spread(&[FROM, TO]).runs_of(FROM);
    let assign = SlotMoveOrder::Assign(SlotAssignment { runs, version: 2, settled: 2 });
    assert_eq!(order(engine, 1, &assign), Said::Done);
}

#[test]
fn stray_keys_count_as_held_but_not_in_statistics_or_searches() {
    let engine = &mut Engine::new(SEED);
    say(engine, 1, "MSET b served a stray");
    keep_first_half(engine);
    assert_eq!(engine.database_size(DatabaseId(SHOP)).keys, 2, "a removed replica saves them");
    let stats = engine.stats();
    assert_eq!(stats.others.iter().map(|database| database.keys).sum::<usize>(), 1);
    assert_eq!(stats.keyspaces.iter().map(|keyspace| keyspace.keys).sum::<usize>(), 1);
    assert_eq!(*engine.documents(DatabaseId(SHOP)).hidden(), half());
}

#[test]
fn stray_keys_expire_without_an_event() {
    let engine = &mut Engine::new(SEED);
    let events = internal(EngineCommand::Setting, &[b"notify-keyspace-events", b"KEA"]);
    apply(engine, &entry(1, 1, SHOP, &[events]));
    say(engine, 1, "SET a stray PX 10");
    say(engine, 1, "SET b served PX 10");
    keep_first_half(engine);
    let effects = apply(engine, &entry(10_000, 1, SHOP, &[])).effects;
    let expired = effects.iter().filter(|effect| matches!(effect, Effect::Event { name: "expired", .. }));
    assert_eq!((expired.count(), engine.key_counts().0), (1, 0), "{effects:?}");
}

#[test]
fn no_policy_chooses_a_stray_key_for_eviction() {
    for policy in ["allkeys-lru", "allkeys-random", "volatile-lfu", "volatile-ttl"] {
        let engine = &mut Engine::new(SEED);
        set(engine, "maxmemory-policy", policy);
        say(engine, 1, "SET a stray EX 10");
        say(engine, 1, "SET b served EX 20");
        keep_first_half(engine);
        let mut evictor = Evictor::new(1);
        let victims = (0..20).flat_map(|_| engine.victims(&mut evictor, 1, usize::MAX, 2));
        assert_eq!(victims.map(|victim| victim.key.to_vec()).collect::<Vec<_>>(), [b"b"], "{policy}");
    }
}
