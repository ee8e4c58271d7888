//! Merging the records of several shards for a Redis.

use meridian_engine::{FeedMerger, FeedPosition, FeedWait};

use super::*;

/// A merger with the commands that it has emitted, without SELECT.
struct Merged {
    merger: FeedMerger,
    lines: Vec<String>,
}

impl Merged {
    fn new(bases: &[ReplayBase]) -> Merged {
        Merged {
            merger: FeedMerger::new(FeedPosition::new(1, bases).unwrap(), Dialect::Redis),
            lines: Vec::new(),
        }
    }

    /// Merges the next batch of a shard, if the merger needs one. Returns whether there was one.
    fn step(&mut self, number: usize, shard: &Shard) -> Result<bool, FeedError> {
        let needed = self.merger.needs().find(|(id, _)| *id == SHARDS[number]);
        let Some(batch) =
            needed.and_then(|(_, after)| shard.batches.iter().find(|batch| batch.index() > after))
        else {
            return Ok(false);
        };
        self.merger.add(SHARDS[number], vec![batch.clone()], batch.index());
        self.merger.merge(|words| self.lines.push(words.join(&b' ').escape_ascii().to_string()))?;
        self.lines.retain(|line| !line.starts_with("SELECT"));
        Ok(true)
    }

    /// Continues from the encoded position, if there is one.
    fn restart(&mut self) {
        if let Some(position) = self.merger.position() {
            self.merger = FeedMerger::new(FeedPosition::decode(&position.encode()).unwrap(), Dialect::Redis);
        }
    }

    fn of_key(&self, key: &str) -> String {
        let lines =
            self.lines.iter().filter(|line| *line == "FLUSHALL" || line.split(' ').nth(1) == Some(key));
        lines.cloned().collect::<Vec<_>>().join(";")
    }
}

/// Moves the slots of the key `a`.
fn move_slots(shards: &mut [Shard; 2], from: usize, version: u64) {
    let [source, target] = shards.get_disjoint_mut([from, 1 - from]).unwrap();
    let runs = vec![halves()[1]];
    let joins = from == 1;
    target.order(&SlotMoveOrder::Expect { version, from: SHARDS[from], runs: runs.clone(), joins });
    source.order(&SlotMoveOrder::TrackChanges { version, to: SHARDS[1 - from], runs, have: 0 });
    let closed = source.order(&SlotMoveOrder::Close { version, have: u64::MAX });
    target.import(source, version);
    let SlotMoveReply::Rest(rest) = SlotMoveReply::read(&closed) else { panic!("not closed") };
    target.order(&SlotMoveOrder::Open { version, rest });
    source.order(&SlotMoveOrder::Drop { version, keeps: !joins });
    source.order(&SlotMoveOrder::Free);
}

proptest! {
    #[test]
    fn each_key_keeps_its_order_through_slot_moves_flushes_and_restarts(
        steps in proptest::collection::vec((0_usize..2, any::<bool>()), 0..40),
    ) {
        let mut shards = [Shard::new(), Shard::new()];
        shards[0].run("SET a 1;SET b 1");
        move_slots(&mut shards, 0, 2);
        shards[0].run("SET b 2;FLUSHALL;SET b 3");
        shards[1].run("SET a 2");
        shards[1].run("FLUSHALL;SET a 3");
        move_slots(&mut shards, 1, 3);
        shards[0].run("SET a 4;FLUSHALL;SET b 4");
        let mut merged = Merged::new(&[base(0, all_slots())]);
        for (number, restarts) in steps.into_iter().chain([(0, false), (1, false)].repeat(12)) {
            if merged.merger.wait() == Some(FeedWait::Opening { version: 2, version_min: 1 }) && number == 1 {
                merged.merger.follow(SHARDS[1], 0);
            }
            merged.step(number, &shards[number]).unwrap();
            if restarts {
                merged.restart();
            }
        }
        prop_assert_eq!(merged.of_key("a"), "SET a 1;SET a 2;FLUSHALL;SET a 3;SET a 4;FLUSHALL");
        prop_assert_eq!(merged.of_key("b"), "SET b 1;SET b 2;FLUSHALL;SET b 3;FLUSHALL;SET b 4");
        prop_assert!(merged.merger.wait().is_none() && !merged.merger.follows(SHARDS[1]));
        let left = ReplayBase { index: shards[1].engine.index(), slot_version: 2, ..base(1, halves()[1]) };
        prop_assert!(merged.merger.position().unwrap().has_passed(&left));
        let ahead = ReplayBase { index: u64::MAX, slot_version: 3, ..base(0, all_slots()) };
        prop_assert!(!merged.merger.position().unwrap().has_passed(&ahead));
    }
}

#[test]
fn a_flush_waits_for_all_shards_and_different_ones_are_an_error() {
    let mut shards = [Shard::new(), Shard::new()];
    shards[0].run("SET b 1;FLUSHDB");
    shards[1].run("SWAPDB 0 1");
    let mut merged = Merged::new(&[base(0, halves()[0]), base(1, halves()[1])]);
    assert_eq!(merged.step(0, &shards[0]), Ok(true));
    assert_eq!((merged.merger.wait(), merged.merger.position()), (Some(FeedWait::AllShards), None));
    assert_eq!(merged.step(1, &shards[1]), Err(FeedError::SomeSlots));
    assert_eq!(merged.lines, ["SET b 1"]);
}

#[test]
fn a_position_that_is_cut_off_or_of_another_version_is_refused() {
    let bytes = FeedPosition::new(300, &[base(0, halves()[0]), base(1, halves()[1])]).unwrap().encode();
    assert_eq!(FeedPosition::decode(&[&[3], &bytes[1..]].concat()), Err(CorruptChanges::Version(3)));
    assert!((0..bytes.len() - 4).all(|length| FeedPosition::decode(&bytes[..length]).is_err()));
}

/// Prepares commands, and returns the shard's vote.
fn prepare(shard: &mut Shard, number: u64, lines: &str) -> wire::PreparePoint {
    let head = wire::PrepareHead {
        id: id(number),
        kind: wire::PrepareKind::Commands,
        patience_ms: 1,
        epoch: 1,
        shards: SHARDS.into(),
    };
    let (_, reply) = shard
        .execute(&[internal(EngineCommand::TxPrepare, &[b"", &calls(lines).concat(), &head.encode(), b""])]);
    let Some(wire::ParticipantReply::Prepared(point, _)) = wire::ParticipantReply::decode(&reply) else {
        panic!("{reply:?}")
    };
    point
}

fn id(number: u64) -> wire::TransactionId {
    wire::TransactionId { age_ms: 1000, number, expires_ms: 9000 }
}

proptest! {
    #[test]
    fn transactions_that_commit_in_opposite_orders_each_become_one_group(
        steps in proptest::collection::vec((0_usize..2, any::<bool>()), 0..20),
    ) {
        let mut shards = [Shard::new(), Shard::new()];
        shards[0].run("SET b 0");
        shards[1].run("SET a 0");
        let commits = [(1, ["SET b 1", "SET a 1"]), (2, ["SET {b}2 2", "SET {a}2 2"])].map(|(number, lines)| {
            let decision = wire::Decision::of([0, 1].map(|at| (SHARDS[at], prepare(&mut shards[at], number, lines[at]))));
            internal(EngineCommand::TxOrder, &[&wire::TransactionOrder::Commit(id(number), decision).encode()])
        });
        shards[0].execute(&[commits[0].clone(), call(&words("SET b 3")), commits[1].clone()]);
        for record in [&commits[1], &call(&words("SET {a}2 4")), &commits[0]] {
            shards[1].execute(std::slice::from_ref(record));
        }
        let mut merged = Merged::new(&[base(0, halves()[0]), base(1, halves()[1])]);
        for (number, restarts) in steps.into_iter().chain([(0, false), (1, false)].repeat(8)) {
            merged.step(number, &shards[number]).unwrap();
            if restarts {
                merged.restart();
            }
        }
        let all = merged.lines.join(";");
        prop_assert!(all.contains("MULTI;SET b 1;SET a 1;EXEC") && all.contains("MULTI;SET {b}2 2;SET {a}2 2;EXEC"), "{}", all);
        prop_assert_eq!(merged.of_key("b"), "SET b 0;SET b 1;SET b 3");
        prop_assert_eq!(merged.of_key("a"), "SET a 0;SET a 1");
        prop_assert_eq!(merged.of_key("{a}2"), "SET {a}2 2;SET {a}2 4");
    }
}

#[test]
fn a_shard_that_gets_slots_again_repeats_no_transaction() {
    let mut shards = [Shard::new(), Shard::new()];
    shards[0].run("SET a 0");
    move_slots(&mut shards, 0, 2);
    let lines = ["SET b 1", "SET a 1"];
    let decision = wire::Decision::of([0, 1].map(|at| (SHARDS[at], prepare(&mut shards[at], 1, lines[at]))));
    let commit = wire::TransactionOrder::Commit(id(1), decision).encode();
    for shard in &mut shards {
        shard.execute(&[internal(EngineCommand::TxOrder, &[&commit])]);
        shard.execute(&[internal(
            EngineCommand::TxOrder,
            &[&wire::TransactionOrder::Forget(vec![id(1)]).encode()],
        )]);
    }
    move_slots(&mut shards, 1, 3);
    shards[0].run("SET a 2");
    move_slots(&mut shards, 0, 4);
    shards[1].run("SET a 3");
    let mut merged = Merged::new(&[base(0, all_slots())]);
    for number in [0, 1].repeat(30) {
        if matches!(merged.merger.wait(), Some(FeedWait::Opening { version: 2 | 4, .. })) {
            merged.merger.follow(SHARDS[1], 0);
        }
        merged.step(number, &shards[number]).unwrap();
    }
    assert_eq!(merged.of_key("a"), "SET a 0;SET a 1;SET a 2;SET a 3");
}
