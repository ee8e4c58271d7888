//! Moves the halves of the slots between two shards, one step at a time, as their leaders do. Steps are repeated as after a
//! failover, moves are given up, and copies begin again. One replica of the source makes the copy, which the others must not
//! notice.

use meridian_command::EngineCommand;
use meridian_engine::{
    CopyPosition, ImportState, SlotAssignment, SlotCopyError, SlotMoveOrder, SlotMoveReply,
};
use meridian_topology::{DatabaseId, ShardId, SlotMap, SlotRange, all_slots, other_slots};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::log::{Log, make};

pub(super) const SHARDS: [ShardId; 2] = [ShardId(1), ShardId(2)];

pub(super) struct Mover {
    random: StdRng,
    /// The shard of each half, by its position.
    pub(super) owners: [usize; 2],
    version: u64,
    in_flight: Option<Move>,
    pub(super) finished: usize,
    pub(super) given_up: usize,
    /// How often too many changes were left to close the slots.
    pub(super) postponed: usize,
    /// How often a target has freed its chunks to begin again.
    pub(super) restarted: usize,
    /// A recovery has closed slots under a prepared transaction, whose commit then has no change records. No replay needs
    /// them: a recovery begins a new timeline, and its first backup waits for that commit.
    pub(super) needs_base: bool,
}

struct Move {
    from: usize,
    /// `None` for both.
    half: Option<usize>,
    stage: Stage,
    /// The source has closed the slots once.
    was_closed: bool,
}

#[derive(Clone)]
enum Stage {
    Expect,
    Lend,
    Copy,
    Close,
    Open(Vec<u8>),
    Drop,
    Refuse,
    Reopen,
    Free,
    Over,
}

pub(super) fn runs(half: Option<usize>) -> Vec<SlotRange> {
    vec![half.map_or_else(all_slots, |half| SlotMap::spread(&SHARDS).ranges()[half].0)]
}

fn order(log: &mut Log, order: &SlotMoveOrder<'_>) -> Vec<u8> {
    log.propose(&[make(EngineCommand::MoveSlots, &[&order.encode()])])
}

/// Proposes a step that cannot fail.
fn done(log: &mut Log, step: &SlotMoveOrder<'_>) {
    assert_eq!(String::from_utf8_lossy(&order(log, step)), "+OK\r\n", "{step:?}");
}

/// Takes the slots from a source as a recovery does. One entry does it all, because no entry may leave stray keys.
fn drop_by_recovery(source: &mut Log, version: u64, runs: Vec<SlotRange>) -> Stage {
    let assigned = SlotAssignment { runs: other_slots(&runs), version, settled: version };
    let orders = [SlotMoveOrder::Assign(assigned), SlotMoveOrder::Sweep { runs }];
    source.propose(&orders.map(|order| make(EngineCommand::MoveSlots, &[&order.encode()])));
    Stage::Free
}

impl Mover {
    pub(super) fn new(seed: u64) -> Mover {
        let random = StdRng::seed_from_u64(seed);
        Mover {
            random,
            owners: [0, 0],
            version: 1,
            in_flight: None,
            finished: 0,
            given_up: 0,
            postponed: 0,
            restarted: 0,
            needs_base: false,
        }
    }

    /// Takes the next step, or begins a move.
    pub(super) fn step(&mut self, logs: &mut [Log; 2]) {
        let mut current = self.in_flight.take().unwrap_or_else(|| self.begin());
        let from = current.from;
        let half = current.half;
        let version = self.version;
        let [source, target] = logs.get_disjoint_mut([from, 1 - from]).expect("two shards");
        let other_owner = half.map(|half| self.owners[1 - half]);
        let joins = other_owner == Some(1 - from);
        let keeps = other_owner == Some(from);
        let runs = runs(half);
        let gives_up = self.random.random_bool(0.05);
        let recovers = self.random.random_bool(0.3);
        current.stage = match current.stage.clone() {
            Stage::Copy if gives_up && recovers => {
                self.needs_base |= source.engine.has_prepared_writes(DatabaseId::DEFAULT);
                done(source, &SlotMoveOrder::Suspend { version, to: SHARDS[1 - from], runs });
                Stage::Refuse
            }
            Stage::Drop if keeps && recovers => drop_by_recovery(source, version, runs),
            Stage::Expect | Stage::Lend | Stage::Copy | Stage::Open(_) if gives_up => Stage::Refuse,
            Stage::Expect => {
                done(target, &SlotMoveOrder::Expect { version, from: SHARDS[from], runs, joins });
                Stage::Lend
            }
            Stage::Lend => {
                done(source, &SlotMoveOrder::TrackChanges { version, to: SHARDS[1 - from], runs, have: 0 });
                Stage::Copy
            }
            Stage::Copy => self.stream(source, target),
            Stage::Close => self.close(source),
            Stage::Open(rest) if !self.position(target).has_ended => self.end_copy(source, target, rest),
            // A transaction has locked the target, or a flush there has restarted the copy.
            Stage::Open(rest)
                if order(target, &SlotMoveOrder::Open { version, rest: &rest }) != b"+OK\r\n" =>
            {
                current.was_closed = true;
                Stage::Copy
            }
            Stage::Open(_) => {
                (0..2)
                    .filter(|at| half.is_none_or(|half| half == *at))
                    .for_each(|at| self.owners[at] = 1 - from);
                self.finished += 1;
                Stage::Drop
            }
            Stage::Drop => {
                done(source, &SlotMoveOrder::Drop { version, keeps });
                Stage::Free
            }
            Stage::Refuse => {
                done(target, &SlotMoveOrder::Refuse { version, from: SHARDS[from], runs, joins });
                self.given_up += 1;
                Stage::Reopen
            }
            Stage::Reopen => match SlotMoveReply::read(&order(source, &SlotMoveOrder::Reopen { version })) {
                SlotMoveReply::Done => Stage::Free,
                _ => Stage::Reopen,
            },
            Stage::Free | Stage::Over => {
                let freeing = [source, target].into_iter().find(|log| log.engine.freeing().next().is_some());
                freeing.map(|log| order(log, &SlotMoveOrder::Free)).map_or(Stage::Over, |_| Stage::Free)
            }
        };
        if matches!(current.stage, Stage::Drop | Stage::Free) {
            for log in logs.iter_mut() {
                log.slot_version = version;
            }
        }
        self.in_flight = Some(current).filter(|current| !matches!(current.stage, Stage::Over));
    }

    /// Whether the source may have closed slots that no shard has opened yet.
    pub(super) fn may_be_closed(&self) -> bool {
        self.in_flight.as_ref().is_some_and(|current| match current.stage {
            Stage::Open(_) | Stage::Refuse | Stage::Reopen => true,
            Stage::Copy | Stage::Close => current.was_closed,
            _ => false,
        })
    }

    fn begin(&mut self) -> Move {
        self.version += 1;
        let half = self.random.random_range(0..2);
        let is_whole = self.owners[0] == self.owners[1] && self.random.random();
        Move {
            from: self.owners[half],
            half: (!is_whole).then_some(half),
            stage: Stage::Expect,
            was_closed: false,
        }
    }

    fn position(&self, target: &Log) -> CopyPosition {
        match target.engine.arrival(DatabaseId::DEFAULT, self.version) {
            ImportState::Importing(position) => position,
            other => panic!("the slots are {other:?}"),
        }
    }

    fn end_copy(&mut self, source: &mut Log, target: &mut Log, rest: Vec<u8>) -> Stage {
        if matches!(self.stream(source, target), Stage::Refuse) { Stage::Refuse } else { Stage::Open(rest) }
    }

    /// Imports some chunks of the source's copy.
    fn stream(&mut self, source: &mut Log, target: &mut Log) -> Stage {
        let version = self.version;
        let copy = (DatabaseId::DEFAULT, version);
        if self.position(target).sequence > 0 && self.random.random_bool(0.03) {
            self.restarted += 1;
            order(target, &SlotMoveOrder::Free);
        }
        for _ in 0..self.random.random_range(1..6) {
            let position = self.position(target);
            let resumed =
                source.engine.resume_slot_copy(copy, position, position.sequence, self.random.random());
            let budget = 1 << self.random.random_range(8..20);
            match resumed.and_then(|()| source.engine.next_slot_chunk(copy, position.sequence, budget)) {
                Ok(Some((_, chunk))) => {
                    done(target, &SlotMoveOrder::Import { version, chunk: &chunk });
                    if self.random.random() {
                        assert!(
                            order(target, &SlotMoveOrder::Import { version, chunk: &chunk })
                                .starts_with(b"-")
                        );
                    }
                }
                Ok(None) => return if self.random.random_bool(0.4) { Stage::Close } else { Stage::Copy },
                Err(SlotCopyError::Lost) => drop(order(target, &SlotMoveOrder::Free)),
                Err(SlotCopyError::LostWhileClosed | SlotCopyError::Overrun) => return Stage::Refuse,
                Err(SlotCopyError::NotLent) => panic!("the slots are lent"),
            }
        }
        Stage::Copy
    }

    fn close(&mut self, source: &mut Log) -> Stage {
        let close = SlotMoveOrder::Close { version: self.version, have: u64::MAX };
        // About as many changes as may be left, in a value whose capacity depends on how it has grown.
        if self.random.random_bool(0.3) {
            source.grow_large_value(self.random.random_range(600_000..1_200_000));
        }
        match SlotMoveReply::read(&order(source, &close)) {
            SlotMoveReply::Rest(rest) => Stage::Open(rest.to_vec()),
            SlotMoveReply::Left(_) => {
                self.postponed += 1;
                Stage::Copy
            }
            // A command for all shards holds the slots, or a transaction is in the way.
            SlotMoveReply::Refused(_) => Stage::Copy,
            SlotMoveReply::Done => panic!("CLOSE answers the last changes"),
        }
    }
}
