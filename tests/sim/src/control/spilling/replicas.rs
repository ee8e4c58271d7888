//! Looks at the replicas of a run, and steers them: leaders, checkpoints, restarts and partitions.

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use meridian_command::{EngineCommand, wire};
use meridian_engine::Engine;
use meridian_node::Shard;
use meridian_raft::GroupStatus;
use meridian_rt::simulation::Step;
use meridian_topology::{NodeId, ShardId, SlotRange};
use tokio::time::{Instant, sleep};

use super::{DATABASE, HOSTS, ROOMY, Run, SPILLING, Schedule, check, gates::Hold};
use crate::{
    control::{TICK, regions::run_on, scenario::Action},
    invariants::Violation,
};

pub(super) const TREES: &str = "/data/trees";
pub(super) const SNAPSHOTS: &str = "/data/snapshots";
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether the name of a file ends like this.
pub(super) fn ends_with(path: &Path, ending: &str) -> bool {
    path.to_string_lossy().ends_with(ending)
}

impl Run {
    /// Polls in every tick from the next one on.
    pub(super) async fn until(
        &self,
        what: &'static str,
        mut holds: impl FnMut() -> bool,
    ) -> Result<(), Violation> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < deadline {
            sleep(TICK).await;
            self.check_voters()?;
            if holds() {
                self.world.note(what);
                return Ok(());
            }
        }
        let states = HOSTS.map(|host| {
            let state =
                (self.inspect(host, |engine| (engine.key_counts(), engine.cache_use())), self.status(host));
            format!("\nhost {host}: {state:?}")
        });
        Err(Violation::new(what, format!("not within {WAIT_TIMEOUT:?}{}", states.concat())))
    }

    /// A replica that has lost its state leaves the group and is rebuilt, which no comparison would show afterwards.
    fn check_voters(&self) -> Result<(), Violation> {
        let may_lose_one = Schedule::of(self.world.scenario.seed) == Schedule::DamagedRow;
        match self.status(ROOMY).filter(|status| status.voters.len() < HOSTS.len() && !may_lose_one) {
            Some(status) => Err(Violation::new("only damage costs a replica", format!("{status:?}"))),
            None => Ok(()),
        }
    }

    /// Repeats a request until it succeeds.
    pub(super) async fn repeat(
        &self,
        what: &'static str,
        succeeds: impl AsyncFn() -> Result<bool, Violation>,
    ) -> Result<(), Violation> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !succeeds().await? {
            check(what, Instant::now() < deadline, format!("not within {WAIT_TIMEOUT:?}"))?;
            sleep(20 * TICK).await;
        }
        Ok(())
    }

    pub(super) fn hold(&self, host: NodeId, step: Step) -> Hold {
        self.world.gates.hold(host, self.shard, step)
    }

    pub(super) fn replica(&self, host: NodeId, shard: ShardId) -> Option<Arc<Shard>> {
        self.world.members.lock().get(&host)?.shards.get(shard)
    }

    /// The status of a host's replica of the first shard, if that is open.
    pub(super) fn status(&self, host: NodeId) -> Option<GroupStatus> {
        Some(self.replica(host, self.shard)?.group().status())
    }

    /// Looks at the engine of a host's replica of the first shard, if that is open.
    pub(super) fn inspect<R>(&self, host: NodeId, look: impl FnOnce(&Engine) -> R) -> Option<R> {
        self.replica(host, self.shard)?.try_with_engine(look)
    }

    /// The index of the last entry that any replica has applied. It covers all acknowledged writes.
    pub(super) fn index(&self) -> u64 {
        HOSTS.into_iter().filter_map(|host| self.inspect(host, Engine::index)).max().unwrap_or(0)
    }

    pub(super) fn has_applied(&self, host: NodeId, index: u64) -> bool {
        self.inspect(host, Engine::index) >= Some(index)
    }

    /// The index of a replica's newest snapshot; 0 without one.
    pub(super) fn snapshot_index(&self, host: NodeId) -> u64 {
        self.status(host).map_or(0, |status| status.snapshot)
    }

    /// Whether a lookup of a key of the first numbered database would read the host's tree.
    pub(super) fn is_cold(&self, host: NodeId, key: &str) -> bool {
        let get = wire::record(EngineCommand::Get, &[key.as_bytes()]);
        self.inspect(host, |engine| engine.plan_fetch(self.database, &get).is_some()) == Some(true)
    }

    /// The names of a host's files in a folder that end like this.
    pub(super) fn files(&self, host: NodeId, folder: &str, ending: &str) -> Vec<String> {
        let names = self.world.disk(host).mount().list(Path::new(folder)).unwrap_or_default();
        names.into_iter().filter(|name| name.ends_with(ending)).collect()
    }

    /// Whether a replica has a checkpoint with the entry `index`. Asks for one otherwise.
    pub(super) fn seek_checkpoint(&self, host: NodeId, index: u64) -> bool {
        let Some(replica) = self.replica(host, self.shard) else { return false };
        if !self.has_applied(host, index) || self.inspect(host, Engine::is_spilled) != Some(true) {
            return false;
        }
        let has_it = self.snapshot_index(host) >= index;
        if !has_it {
            replica.group().trigger_snapshot();
        }
        has_it
    }

    /// Waits until both spilling replicas have all acknowledged writes in their trees, and cold keys.
    pub(super) async fn spill(&self) -> Result<(), Violation> {
        let index = self.index();
        let has_spilled = |host| {
            self.seek_checkpoint(host, index)
                && self.inspect(host, |engine| engine.cache_use().cold) > Some(0)
        };
        self.until("two replicas keep keys on disk", || SPILLING.map(has_spilled) == [true; 2]).await
    }

    /// Makes a host lead a shard. It hands the other shards over first, or the planner would take one from it.
    pub(super) async fn lead(&self, shard: ShardId, host: NodeId) -> Result<(), Violation> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < deadline {
            let map = self.router.map();
            let leaders: Vec<_> =
                map.shards.keys().filter_map(|shard| Some((*shard, self.leader(*shard)?))).collect();
            let idle = HOSTS.into_iter().find(|other| {
                self.replica(*other, shard).is_some() && leaders.iter().all(|(_, leader)| leader != other)
            });
            let rival = leaders.iter().find(|(other, leader)| *other != shard && *leader == host);
            match (rival.zip(idle), self.leader(shard)) {
                (Some(((other, _), idle)), _) => self.transfer(*other, host, idle).await?,
                (None, Some(leader)) if leader == host => return Ok(()),
                (None, Some(leader)) => self.transfer(shard, leader, host).await?,
                (None, None) => sleep(TICK).await,
            }
        }
        Err(Violation::new(
            "a chosen host leads",
            format!("host {host}, shard {shard}: {:?}", self.status(host)),
        ))
    }

    /// The host that leads a data shard. It goes by terms, because a lease cannot be read with another host's clock.
    pub(super) fn leader(&self, shard: ShardId) -> Option<NodeId> {
        let terms = HOSTS.into_iter().filter_map(|host| {
            let leadership = *self.replica(host, shard)?.group().leadership().borrow();
            let is_own = leadership.leader == Some(self.world.members.lock().get(&host)?.id);
            Some((leadership.term, (is_own && leadership.ready).then_some(host)))
        });
        terms.max()?.1
    }

    /// Attempts a transfer of leadership.
    async fn transfer(&self, shard: ShardId, from: NodeId, to: NodeId) -> Result<(), Violation> {
        let target = self.world.members.lock().get(&to).map(|member| member.id);
        let Some((replica, target)) = self.replica(from, shard).zip(target) else {
            sleep(TICK).await;
            return Ok(());
        };
        let outcome =
            run_on(&self.world, from, async move { Ok(replica.group().transfer(target).await) }).await?;
        self.world.note(format!("shard {shard} from host {from} to {to}: {outcome:?}"));
        Ok(())
    }

    pub(super) async fn cut_power(&self, host: NodeId) -> Result<(), Violation> {
        self.world.request(Action::CutPower(host));
        self.until("a host is down", || !self.world.members.lock().contains_key(&host)).await
    }

    /// Starts a host that is down, and waits until it has all acknowledged writes.
    pub(super) async fn start(&self, host: NodeId) -> Result<(), Violation> {
        self.world.request(Action::Start(host));
        let index = self.index();
        self.until("a host has caught up", || self.has_applied(host, index)).await
    }

    pub(super) async fn restart(&self, host: NodeId) -> Result<(), Violation> {
        self.cut_power(host).await?;
        self.start(host).await
    }

    /// Cuts or mends both links of a host.
    pub(super) fn links(&self, host: NodeId, action: fn(NodeId, NodeId) -> Action) {
        for other in HOSTS.into_iter().filter(|other| *other != host) {
            self.world.request(action(host, other));
        }
    }

    /// Purges all acknowledged writes from the logs of all hosts but `absent`, which then needs a snapshot.
    pub(super) async fn purge_logs(&self, absent: Option<NodeId>) -> Result<(), Violation> {
        let index = self.index();
        let is_purged = |host: NodeId, may_ask: bool| {
            let Some(replica) = self.replica(host, self.shard) else { return false };
            let is_purged = replica.group().status().purged >= index;
            if !is_purged && may_ask && self.has_applied(host, index) {
                replica.group().shorten_log();
            }
            is_purged
        };
        let mut ticks = 0_u32;
        self.until("the logs are purged", || {
            // A request is lost beside a running snapshot, and each other one writes a snapshot.
            let may_ask = ticks.is_multiple_of(6);
            ticks += 1;
            HOSTS.map(|host| Some(host) == absent || is_purged(host, may_ask)) == [true; 3]
        })
        .await
    }

    /// The other shard of a cluster that has two.
    pub(super) fn second_shard(&self) -> ShardId {
        let map = self.router.map();
        *map.shards.keys().find(|shard| ![ShardId::META, self.shard].contains(shard)).expect("there are two")
    }

    /// Begins to move slots to the second shard.
    pub(super) async fn begin_move(&self, slots: SlotRange) -> Result<(), Violation> {
        let to = self.second_shard();
        let members = self.world.members.lock().clone();
        let leader =
            members.into_iter().find(|(_, member)| member.leading().borrow().contains_key(&ShardId::META));
        let (host, member) = leader.ok_or_else(|| Violation::new("a slot move begins", "no meta leader"))?;
        let order = async move { Ok(member.move_slots(DATABASE, to, &[slots]).await) };
        let begun = run_on(&self.world, host, order).await?;
        check("a slot move begins", begun.is_ok(), format!("{begun:?}"))
    }

    pub(super) async fn until_moved(&self, slots: SlotRange) -> Result<(), Violation> {
        self.until("a slot move ends", || {
            let map = self.router.map();
            let database = &map.databases[&self.database];
            database.moving.is_none() && database.slots.shard_of(slots.first) == Some(self.second_shard())
        })
        .await
    }

    /// Checks that all replicas of the database's shards reach one index with one digest, and that one host has never spilled.
    pub(super) async fn compare_replicas(&self) -> Result<(), Violation> {
        for shard in self.router.map().databases[&self.database].slots.shards() {
            let replicas = || HOSTS.map(|host| self.replica(host, shard));
            self.until("replicas reach one index", || {
                let indexes = replicas().map(|replica| Some(replica?.group().status().applied));
                let of_engines = replicas().map(|replica| replica?.try_with_engine(Engine::index));
                let agree = |all: [Option<u64>; 3]| all.iter().all(|one| one.is_some() && *one == all[0]);
                self.leader(shard).is_some() && agree(indexes) && agree(of_engines)
            })
            .await?;
            let digests = replicas().map(|replica| replica.map(|replica| replica.digest()));
            let is_equal = BTreeSet::from(digests).len() == 1;
            check("equal entries, equal states", is_equal, format!("shard {shard}: {digests:x?}"))?;
            for member in self.world.members.lock().values() {
                let status = member.checker.status(shard);
                let is_equal =
                    status.as_ref().is_none_or(|one| one.mismatches == 0 && one.diverged.is_empty());
                check("the consistency check finds replicas equal", is_equal, format!("{status:?}"))?;
            }
        }
        let trees = self.files(ROOMY, TREES, "");
        check("one host never spills", trees.is_empty(), format!("{trees:?}"))
    }
}
