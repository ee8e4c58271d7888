//! Simulates power failures under a database with the durability `memory`, beside one with `disk`.
//!
//! In each round, clients push unique numbers to a list in both while [`faults`] strike, and a feed follows the cache. The reply to
//! a push is its position, so the final list tells which acknowledged writes are lost.

mod faults;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    sync::Arc,
    time::Duration,
};

use bytes::Buf;
use futures_util::future::join_all;
use meridian_command::EngineCommand;
use meridian_feed::{Dialect, Feed, FeedHead};
use meridian_resp::{Value, decode};
use meridian_rt::clock::wall_ms;
use meridian_topology::{ClusterMap, DatabaseChange, DatabaseId, Durability, Placement, ShardId};
use tokio::time::timeout;

use super::{HOUR_MS, MOVED, Plan, Run, SETTLE_TIMEOUT, faults::pause};
use crate::{
    control::{scenario::Scenario, writer::call},
    draw::Draw,
    invariants::Violation,
};

/// Seeds from this one on stand for these scenarios.
pub const FIRST_SEED: u64 = 2_750_000;
/// From this seed on, each [`SWEEP_STEPS`] seeds share one round, and cut the power at its consecutive ticks.
pub const FIRST_SWEEP_SEED: u64 = 2_900_000;
/// More ticks than a write takes from its proposal to its last sync.
const SWEEP_STEPS: u64 = 25;

/// The first database that a cluster creates.
const CACHE: DatabaseId = DatabaseId(1);
const ROUNDS: u64 = 4;
/// A shard's time may differ from that of the clients by this much, and a reply takes this long.
const SLACK_MS: u64 = 50;

pub(in crate::control) fn scenario(seed: u64) -> Scenario {
    let sweep_step = seed.checked_sub(FIRST_SWEEP_SEED).map(|number| number % SWEEP_STEPS);
    let seed = seed - sweep_step.unwrap_or(0);
    let plan = Plan {
        sweep_step: sweep_step.map(|step| step as u32),
        spool_bytes: None,
        outage_ms: None,
        skew_ms: 0,
        archive_interval: Duration::from_secs(2),
        ..Plan::draw(seed, &mut Draw::new(seed, 1))
    };
    Scenario { shards: 1, ..plan.on_nodes(seed, if seed % 4 == 3 { 5 } else { 3 }) }
}

/// An acknowledged push.
#[derive(Clone, Copy, Debug)]
struct Push {
    database: DatabaseId,
    number: u64,
    /// From 1.
    position: usize,
    acknowledged_ms: u64,
    /// A read after it has found a shorter list.
    was_missed: bool,
}

struct Round<'r> {
    run: &'r Run,
    key: String,
    /// Its faults are those of [`faults::leave_a_bare_majority`].
    leaves_a_bare_majority: bool,
    is_over: Cell<bool>,
    numbers: Cell<u64>,
    pushes: RefCell<Vec<Push>>,
    /// When the cache was first seen to guarantee `disk`.
    durable_since_ms: Cell<Option<u64>>,
}

/// The operator's part in a run.
pub(super) async fn work(run: &Run) -> Result<(), Violation> {
    let Scenario { seed, nodes, .. } = run.world.scenario;
    let draw = &mut Draw::new(seed, 60);
    let voters = *draw.pick(&[1, 3, nodes, nodes, nodes, nodes]) as u32;
    let placement = Placement { voters, durability: Durability::Memory, ..Placement::default() };
    run.until_formed().await?;
    run.create(MOVED, 1).await?;
    if seed.is_multiple_of(3) {
        run.schedule(HOUR_MS).await?;
    }
    let mut lost = 0;
    let has_all_voters = u64::from(voters) == nodes;
    let rounds = if run.shared.plan.sweep_step.is_some() { 1 } else { ROUNDS + u64::from(has_all_voters) };
    for number in 0..rounds {
        let spread = run.router.map().databases[&CACHE].spread;
        run.change(place(placement.clone(), spread)).await?;
        until_settled(run, Some(&placement)).await?;
        let round = Round {
            run,
            key: format!("list:{number}"),
            leaves_a_bare_majority: number == ROUNDS,
            is_over: Cell::default(),
            numbers: Cell::default(),
            pushes: RefCell::default(),
            durable_since_ms: Cell::default(),
        };
        lost += Box::pin(round.play(Draw::new(seed, 61 + number), &placement)).await?;
    }
    *run.world.summary.lock() = Some(format!("{voters} voters, {lost} lost writes"));
    Ok(())
}

fn place(placement: Placement, spread: u32) -> DatabaseChange {
    DatabaseChange::SetPlacement { name: MOVED.to_owned(), placement, spread }
}

/// Waits until the cache is at rest, and all its replicas have one state without amnesia.
async fn until_settled(run: &Run, wanted: Option<&Placement>) -> Result<(), Violation> {
    let is_settled = |map: &ClusterMap| {
        let cache = &map.databases[&CACHE];
        let members = run.world.members.lock();
        let is_led = |shard: &ShardId| {
            let term = map.shards[shard].leader_term;
            members.values().any(|member| member.leading().borrow().get(shard) == Some(&term))
        };
        let is_equal = |shard: ShardId| {
            let info = &map.shards[&shard];
            let replicas: Vec<_> = members.values().filter_map(|member| member.shards.get(shard)).collect();
            let counts = [replicas.len(), info.replicas.len(), info.voters().count()];
            counts == [cache.placement.voters as usize; 3]
                && info.durability.is_confirmed()
                && replicas
                    .iter()
                    .all(|one| !one.group().has_amnesia() && one.digest() == replicas[0].digest())
        };
        members.len() as u64 == run.world.scenario.nodes
            && wanted.is_none_or(|wanted| *wanted == cache.placement)
            && cache.moving.is_none()
            && cache.slots.shards().len() == cache.spread as usize
            && cache.uses().all(is_equal)
            // A shard that the cache has left reports its loss too, at its next election.
            && map.shards.keys().filter(|shard| **shard != ShardId::META).all(is_led)
    };
    run.until("equal replicas of the cache", is_settled).await
}

fn number_in(value: &Value) -> u64 {
    value.as_str().and_then(|text| text.parse().ok()).expect("clients push numbers")
}

impl Round<'_> {
    /// Returns the number of lost writes.
    async fn play(&self, mut draw: Draw, placement: &Placement) -> Result<usize, Violation> {
        let run = self.run;
        let before = run.router.map();
        let head = self.feed_head().await?;
        let mut feed =
            Feed::resume(Arc::clone(&run.router), CACHE, head.position(), Dialect::Redis, SETTLE_TIMEOUT);
        let mut fed = Some(Vec::new());
        let mut own_draw = || Draw::new(draw.next_u64(), 0);
        let clients = join_all([CACHE, CACHE, DatabaseId::DEFAULT].map(|id| self.push(id, own_draw())));
        let alteration = self.alter(own_draw(), placement);
        let storm = async {
            let crashes = if self.leaves_a_bare_majority {
                let meanwhile = draw.percent(40).then(|| self.raise_durability(placement));
                Box::pin(faults::leave_a_bare_majority(run, &mut draw, meanwhile, || self.last_write_ms()))
                    .await
            } else {
                let (crashes, altered) = tokio::join!(faults::strike(run, &mut draw), alteration);
                altered.map(|()| crashes)
            };
            // The new history outgrows the lost one, which an index alone then cannot tell from it.
            self.command(CACHE, EngineCommand::Llen, &[]).await;
            pause(&mut draw, 0, 400).await;
            self.is_over.set(true);
            crashes
        };
        let load = async { tokio::join!(storm, clients).0 };
        let crashes = tokio::select! {
            crashes = Box::pin(load) => crashes?,
            () = async { follow(&mut feed, &mut fed, None).await; std::future::pending().await } => unreachable!(),
        };
        until_settled(run, None).await?;
        let [cache, durable] = [self.list(CACHE).await?, self.list(DatabaseId::DEFAULT).await?];
        let head = self.feed_head().await?;
        let is_followed = timeout(SETTLE_TIMEOUT, follow(&mut feed, &mut fed, Some(&head))).await.is_ok();
        if !is_followed || fed.as_ref().is_some_and(|fed| *fed != cache) {
            return Err(Violation::new("a feed has one history, or ends", format!("{fed:?}, not {cache:?}")));
        }
        let map = run.router.map();
        let has_reported = |shard: &ShardId| {
            map.shards[shard].durability.loss
                != before.shards.get(shard).map(|info| info.durability.loss).unwrap_or_default()
        };
        let is_reported = map.shards.keys().any(has_reported);
        let may_lose = 2 * (&crashes.hosts | &crashes.cut_off).len() > placement.voters as usize;
        if is_reported && !may_lose {
            let rule = "no loss is reported while a majority keeps running and connected";
            return Err(Violation::new(rule, format!("{crashes:?}")));
        }
        if self.has_missed_the_change() && map.databases[&CACHE].uses().any(|shard| has_reported(&shard)) {
            return Err(Violation::new("the durability disk reports no loss", format!("{crashes:?}")));
        }
        self.judge(&cache, &durable, &crashes, is_reported)
    }

    /// When the cache last acknowledged a push; 0 if never.
    fn last_write_ms(&self) -> u64 {
        let pushes = self.pushes.borrow();
        pushes.iter().rfind(|push| push.database == CACHE).map_or(0, |push| push.acknowledged_ms)
    }

    /// Whether the cache has got the durability `disk` while its only crashed voter was away.
    fn has_missed_the_change(&self) -> bool {
        self.leaves_a_bare_majority && self.durable_since_ms.get().is_some()
    }

    fn judge(
        &self,
        cache: &[u64],
        durable: &[u64],
        crashes: &faults::Crashes,
        is_reported: bool,
    ) -> Result<usize, Violation> {
        let mut lost = 0;
        for push in self.pushes.borrow().iter() {
            let list = if push.database == CACHE { cache } else { durable };
            let is_kept = list.get(push.position - 1) == Some(&push.number);
            let window_ms = Durability::LOSS_WINDOW.as_millis() as u64;
            let is_recent = |crash_ms: &u64| {
                (crash_ms - window_ms..crash_ms + 2 * SLACK_MS).contains(&push.acknowledged_ms)
            };
            let is_before_disk = self.durable_since_ms.get().is_none_or(|since_ms| {
                push.acknowledged_ms < since_ms
                    && crashes.times_ms.first() < Some(&since_ms)
                    && !self.has_missed_the_change()
            });
            let rules = [
                ("reads are linearizable", !is_kept || !push.was_missed),
                ("a prefix of the history survives", is_kept || !list.contains(&push.number)),
                ("the durability disk loses nothing", is_kept || push.database == CACHE && is_before_disk),
                ("no loss goes unreported", is_kept || is_reported),
                (
                    "only the last writes before a crash are lost",
                    is_kept || crashes.times_ms.iter().any(is_recent),
                ),
            ];
            if let Some((rule, _)) = rules.into_iter().find(|(_, holds)| !holds) {
                return Err(Violation::new(rule, format!("{push:?} to {}, {crashes:?}", self.key)));
            }
            lost += usize::from(!is_kept);
        }
        Ok(lost)
    }

    async fn feed_head(&self) -> Result<FeedHead, Violation> {
        let head = FeedHead::find(&self.run.router, CACHE, SETTLE_TIMEOUT).await;
        head.map_err(|error| Violation::new("progress without faults", error.to_string()))
    }

    async fn command(&self, database: DatabaseId, command: EngineCommand, args: &[&[u8]]) -> Option<Value> {
        let args = [&[self.key.as_bytes()], args].concat();
        let (_, reply) = call(&self.run.router, database, command, &args).await?;
        Some(decode(&reply).ok()??.0)
    }

    async fn list(&self, database: DatabaseId) -> Result<Vec<u64>, Violation> {
        let reply = self.command(database, EngineCommand::Lrange, &[b"0", b"-1"]).await;
        let list = reply.as_ref().and_then(Value::as_array).map(|list| list.iter().map(number_in).collect());
        list.filter(|list: &Vec<u64>| BTreeSet::from_iter(list).len() == list.len())
            .ok_or_else(|| Violation::new("a write is applied once", format!("{}: {reply:?}", self.key)))
    }

    async fn push(&self, database: DatabaseId, mut draw: Draw) {
        while !self.is_over.get() {
            let number = self.numbers.replace(self.numbers.get() + 1);
            let reply = self.command(database, EngineCommand::Rpush, &[number.to_string().as_bytes()]).await;
            if let Some(Value::Integer(position)) = reply {
                let acknowledged_ms = wall_ms();
                let read = if draw.percent(20) {
                    self.command(database, EngineCommand::Llen, &[]).await
                } else {
                    None
                };
                let was_missed = matches!(read, Some(Value::Integer(length)) if length < position);
                let push =
                    Push { database, number, position: position as usize, acknowledged_ms, was_missed };
                self.run.world.note(format!("{push:?}"));
                self.pushes.borrow_mut().push(push);
            }
            pause(&mut draw, 0, if database == CACHE { 10 } else { 150 }).await;
        }
    }

    /// Sometimes reshards the cache, or raises its durability, among the faults.
    async fn alter(&self, mut draw: Draw, placement: &Placement) -> Result<(), Violation> {
        let spread = self.run.router.map().databases[&CACHE].spread;
        match draw.between(0, 5) {
            0 | 1 => self.run.change(place(placement.clone(), 3 - spread)).await,
            2 => self.raise_durability(placement).await,
            _ => Ok(()),
        }
    }

    /// Changes the cache to `disk`, and waits until that is guaranteed.
    async fn raise_durability(&self, placement: &Placement) -> Result<(), Violation> {
        let spread = self.run.router.map().databases[&CACHE].spread;
        self.run
            .change(place(Placement { durability: Durability::Disk, ..placement.clone() }, spread))
            .await?;
        let is_durable =
            |map: &ClusterMap| map.guaranteed_durability(&map.databases[&CACHE]) == Durability::Disk;
        self.run.until("the durability disk", is_durable).await?;
        self.durable_since_ms.set(Some(wall_ms()));
        Ok(())
    }
}

/// Collects the pushed numbers up to `head`. A gap replaces them with `None`.
async fn follow(feed: &mut Feed, fed: &mut Option<Vec<u64>>, head: Option<&FeedHead>) {
    while let Some(numbers) = fed.as_mut()
        && head.is_none_or(|head| !head.is_reached_at(feed.position()))
    {
        let Ok(mut commands) = feed.next().await else { return *fed = None };
        while let Some((command, length)) = decode(&commands).expect("a feed is RESP") {
            commands.advance(length);
            if let Some([name, _, pushed @ ..]) = command.as_array()
                && name.as_str() == Some("RPUSH")
            {
                numbers.extend(pushed.iter().map(number_in));
            }
        }
    }
}
