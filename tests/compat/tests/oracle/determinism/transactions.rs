//! Prepares transactions on the two shards, and ends them some entries later, as a coordinator and the resolvers do. Other
//! commands meet their locks meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use meridian_command::{
    EngineCommand, Protocol, Route,
    wire::{
        self, Decision, KeySelection, ParticipantReply, PrepareHead, PrepareKind, PreparePoint,
        ProgramResult, ProgramWrites, RunHead, TransactionId, TransactionOrder,
    },
};
use meridian_topology::{DatabaseId, have_slot, slot_of};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    log::{Log, make, record, texts},
    slot_move::{SHARDS, runs},
};
use crate::random::KEYS;

/// A key in each half of the slots.
const JOINT_KEYS: [&str; 2] = ["{b}joint", "{a}joint"];
/// Uses an undeclared key, random numbers and the time, and publishes.
const PREPARED_SCRIPT: &str = "redis.call('sadd', KEYS[1] .. 's', math.random(9), redis.call('time')[2]) \
    redis.call('publish', 'c', 'm') redis.call('pexpire', KEYS[1] .. 's', 50) return redis.call('spop', KEYS[1] .. 's')";
/// Programs that combine the halves.
const COMBINING: [&[&str]; 3] = [
    &["COPY", "{b}joint", "{a}copy", "REPLACE"],
    &[
        "EVAL",
        "redis.call('sadd', '{a}s', 'x', 'y') redis.call('rename', '{a}s', '{b}s') return redis.call('spop', '{b}s')",
        "0",
    ],
    &[
        "EVAL",
        "redis.call('publish', 'c', 'm') return redis.call('set', '{b}published', redis.call('time')[1], 'px', 50)",
        "0",
    ],
];

pub(super) struct Coordinator {
    random: StdRng,
    id: TransactionId,
    /// The shards that have been asked to prepare and have had no order since, by position, with their votes.
    asked: Vec<(usize, Option<PreparePoint>)>,
    /// Set once the first shard has committed.
    decision: Option<Decision>,
    /// The shards that have committed.
    committed: Vec<usize>,
    pub(super) seen: BTreeMap<&'static str, usize>,
}

fn order(log: &mut Log, order: &TransactionOrder) -> Vec<u8> {
    log.propose(&[make(EngineCommand::TxOrder, &[&order.encode()])])
}

/// The reply to a read that only the leader runs.
fn read(log: &Log, command: EngineCommand, args: &[&[u8]]) -> Vec<u8> {
    let mut replies = Vec::new();
    let read = log.engine.read(DatabaseId::DEFAULT, 0, &make(command, args).1, &mut replies);
    read.map_or_else(|_| Vec::new(), |()| replies.split_off(4))
}

impl Coordinator {
    pub(super) fn new(seed: u64) -> Coordinator {
        let events = ["commits", "commits on both shards", "aborts", "TX-PUT", "TX-ANSWER", "TX-PUBLISH"];
        Coordinator {
            random: StdRng::seed_from_u64(seed),
            id: TransactionId { age_ms: 0, number: 0, expires_ms: 0 },
            asked: Vec::new(),
            decision: None,
            committed: Vec::new(),
            seen: events.map(|event| (event, 0)).into(),
        }
    }

    /// Begins a transaction, or ends it on one more shard.
    pub(super) fn step(&mut self, logs: &mut [Log; 2], owners: [usize; 2]) {
        if !self.asked.is_empty() {
            return self.end_one(logs);
        }
        if !self.committed.is_empty() || self.random.random_bool(0.5) {
            // Slots move only between transactions.
            return self.forget(logs);
        }
        self.decision = None;
        self.id = TransactionId { age_ms: logs[0].time_ms, number: self.id.number + 1, expires_ms: 0 };
        // The clocks of the two logs may be too far apart for any expiry, so the one that lags catches up.
        let now_ms = logs[0].time_ms.max(logs[1].time_ms);
        for log in logs.iter_mut() {
            log.time_ms = now_ms;
        }
        self.id.expires_ms = now_ms + 60_000;
        if owners[0] == owners[1] {
            let point = self.prepare_program(&mut logs[owners[0]]);
            return self.asked.push((owners[0], point));
        }
        if self.random.random_bool(0.1) {
            return self.commit_alone(&mut logs[owners[0]], owners[0]);
        }
        if self.random.random_bool(0.05) {
            // A pause ends with an abort, like an attempt that lacks a vote.
            let all = make(EngineCommand::Dbsize, &[]).1;
            self.prepare(&mut logs[owners[0]], PrepareKind::WritePause, &all, &[]);
            return self.asked.push((owners[0], None));
        }
        for (half, shard) in owners.into_iter().enumerate() {
            let append = record(0, Protocol::Resp2, &texts(&["APPEND", JOINT_KEYS[half], "x"]));
            let others: Vec<_> =
                (0..self.random.random_range(0..3)).map(|_| logs[shard].any_record()).collect();
            let kind = [PrepareKind::Commands, PrepareKind::Batch, PrepareKind::LongBatch]
                [self.random.random_range(0..3)];
            let script = texts(&["EVAL", PREPARED_SCRIPT, "1", JOINT_KEYS[half]]);
            let script = if self.random.random() { record(0, Protocol::Resp2, &script) } else { None };
            let records = append.into_iter().chain(script).chain(others);
            let records =
                records.filter(|(command, _)| kind.is_batch() || command.spec().route != Route::Script);
            let mut put_under_key = |mut record: Vec<u8>| {
                if kind.is_batch() && self.random.random_bool(0.3) {
                    let key = self.random.random_range(0..20_u8);
                    wire::put_under_key(&mut record, 0, &[key], 300);
                }
                record
            };
            let records: Vec<u8> = records.flat_map(|(_, record)| put_under_key(record)).collect();
            let point = self.prepare(&mut logs[shard], kind, &records, &[]);
            for (event, is_there) in [
                ("prepared scripts", wire::has_script(&records)),
                ("prepared idempotency keys", wire::has_idempotency_key(&records)),
            ] {
                *self.seen.entry(event).or_default() += usize::from(is_there && point.is_some());
            }
            self.asked.push((shard, point));
            if self.id.number.is_multiple_of(8) {
                logs[shard].propose_in_lane(
                    1,
                    &[make(EngineCommand::Xread, &[b"STREAMS", JOINT_KEYS[half].as_bytes(), b"$"])],
                );
            }
        }
    }

    /// Ends the current transaction.
    pub(super) fn finish(&mut self, logs: &mut [Log; 2]) {
        while !self.asked.is_empty() {
            self.end_one(logs);
        }
        self.forget(logs);
    }

    fn prepare(
        &self,
        log: &mut Log,
        kind: PrepareKind,
        records: &[u8],
        terms: &[u8],
    ) -> Option<PreparePoint> {
        let head = PrepareHead { id: self.id, kind, patience_ms: 300, epoch: 1, shards: SHARDS.into() };
        let reply = log.propose(&[make(EngineCommand::TxPrepare, &[&[], records, &head.encode(), terms])]);
        let Some(ParticipantReply::Prepared(point, _)) = ParticipantReply::decode(&reply) else {
            return None;
        };
        Some(point)
    }

    /// Prepares a transaction that has one participant, which commits it at once.
    fn commit_alone(&self, log: &mut Log, shard: usize) {
        let kind = PrepareKind::Commands;
        let head = PrepareHead { id: self.id, kind, patience_ms: 300, epoch: 1, shards: vec![SHARDS[shard]] };
        let (_, records) = log.any_record();
        log.propose(&[make(EngineCommand::TxPrepare, &[&[], &records, &head.encode(), &[]])]);
        assert!(!log.engine.has_prepared_writes(DatabaseId::DEFAULT));
    }

    /// Runs a program on a shard that has all slots as if each half had a shard, and prepares the writes of one half.
    fn prepare_program(&mut self, log: &mut Log) -> Option<PreparePoint> {
        let combining = COMBINING.get(self.random.random_range(0..2 * COMBINING.len()));
        let mut call = combining
            .and_then(|call| record(0, Protocol::Resp2, &texts(call)))
            .unwrap_or_else(|| log.any_record())
            .1;
        if self.random.random_bool(0.3) {
            wire::put_under_key(&mut call, 0, KEYS[self.random.random_range(0..KEYS.len())].as_bytes(), 300);
        }
        if self.id.number.is_multiple_of(2) {
            // The next prepare replaces these locks.
            self.prepare(
                log,
                PrepareKind::ExclusiveLocks,
                &make(EngineCommand::Touch, &[b"{a}joint"]).1,
                &[],
            )?;
        }
        let time_ms = self
            .prepare(log, PrepareKind::ExclusiveLocks, &make(EngineCommand::Dbsize, &[]).1, &[])?
            .stamp_ms;
        let slots = [0, 1].map(|half| (runs(Some(half))[0].last.number().into(), SHARDS[half])).into();
        let head = RunHead {
            id: self.id,
            time_ms,
            fill: 0,
            is_batch: false,
            is_long: false,
            frames_replies: false,
            scans_ranges: false,
            host: SHARDS[0],
            slots,
        };
        let writes = self.run(log, &head, &call)?;
        let ProgramWrites { records, terms, .. } =
            writes.get(self.random.random_range(0..writes.len().max(1)))?;
        let inner: BTreeSet<_> = wire::commands(records).map(|command| command.spec().name).collect();
        self.seen.iter_mut().for_each(|(name, count)| *count += usize::from(inner.contains(name)));
        self.id = self.id.successor();
        self.prepare(log, PrepareKind::UnderLocks, records, terms)
    }

    fn run(&self, log: &Log, head: &RunHead, call: &[u8]) -> Option<Vec<ProgramWrites>> {
        let mut selection = KeySelection { is_whole: true, ..KeySelection::default() };
        // A script may draw its keys at random.
        for _ in 0..10 {
            let mut foreign = selection.clone();
            foreign.keys.retain(|key| have_slot(&runs(Some(1)), slot_of(key)));
            let fetched = read(log, EngineCommand::TxFetch, &[&head.encode(), &foreign.encode()]);
            let ParticipantReply::Data(fetched) = ParticipantReply::decode(&fetched)? else { return None };
            let reply =
                read(log, EngineCommand::TxRun, &[&head.encode(), &selection.encode(), fetched, call]);
            match ParticipantReply::decode(&reply)? {
                ParticipantReply::Data(result) => return Some(ProgramResult::decode(result)?.writes),
                ParticipantReply::Missing(missing) => selection.extend(KeySelection::decode(missing)?),
                other => panic!("{other:?}"),
            }
        }
        None
    }

    fn end_one(&mut self, logs: &mut [Log; 2]) {
        if self.decision.is_none() {
            let points: Option<Vec<_>> =
                self.asked.iter().map(|(shard, point)| Some((SHARDS[*shard], (*point)?))).collect();
            self.decision = points.map(Decision::of);
        }
        let (shard, _) = self.asked[0];
        let log = &mut logs[shard];
        if self.random.random_bool(0.3) {
            order(log, &TransactionOrder::Status(self.id));
            order(log, &TransactionOrder::ListPrepared);
        }
        let Some(decision) = self.decision.clone() else {
            for (shard, _) in self.asked.drain(..) {
                order(&mut logs[shard], &TransactionOrder::Abort(self.id));
            }
            return *self.seen.entry("aborts").or_default() += 1;
        };
        *self
            .seen
            .entry(if decision.writers.len() > 1 { "commits on both shards" } else { "commits" })
            .or_default() += 1;
        let reply = order(log, &TransactionOrder::Commit(self.id, decision));
        assert_eq!(
            ParticipantReply::decode(&reply),
            Some(ParticipantReply::Done),
            "{}",
            reply.escape_ascii()
        );
        self.committed.push(self.asked.remove(0).0);
    }

    fn forget(&mut self, logs: &mut [Log; 2]) {
        for shard in self.committed.drain(..) {
            order(&mut logs[shard], &TransactionOrder::Forget(vec![self.id]));
        }
    }
}
