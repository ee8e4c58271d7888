//! A node's part in the control plane: proposes commands, hears what nodes report, and while it leads, drives.

use std::{collections::BTreeMap, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use meridian_proto::{
    admin::{self, ClusterTime, NodeClocks, ReportRequest},
    convert,
    meta::{
        self, BeginMove, Command, DatabaseLoad, ForgetDatabase, GiveUpMove, GroupRecord, RaiseFormat,
        RecordGroups, RecordUsage, SetNodeState, TokenUse, command::Kind,
    },
};
use meridian_raft::{Group, ProposeError};
use meridian_rt::clock::{self, Instant};
use meridian_topology::{
    ChangeDatabaseError, ClusterMap, DATABASES, DatabaseId, Epoch, Format, NodeId, NodeState, Placement,
    ShardId, SlotRange, UserChange,
};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, oneshot, watch};

use crate::{
    clocks::{ClockReadings, ClusterClock},
    driver::{self, OverdueShards},
    liveness::{LIVENESS_TIMEOUT, Liveness, NodeHeartbeat, ObservedLiveness},
    loads::DatabaseLoads,
    machine::{Answer, Machine},
    plan::{self, Members, Stalls},
    state::{Applied, Refused, Usage, would_change},
};

/// Since this format nodes can be drained and taken out.
const FORMAT_OF_NODE_STATES: Format = Format(2);
/// How often a node reports if nothing changes.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// What a shard's leader is asked to do. Answers when it is done.
pub trait Leaders: Send + Sync + 'static {
    /// Makes exactly these nodes the members of the shard's group. `term` is that of the meta leader that asks.
    fn change_voters(&self, term: u64, leader: NodeId, shard: ShardId, members: &Members) -> Asked;
    /// Hands the leadership over.
    fn move_leader(&self, leader: NodeId, shard: ShardId, target: NodeId) -> Asked;
    /// Asks a node at the address that it advertises whether it is there. Says why not, if not.
    fn reach(&self, node: NodeId) -> Reached;
}

/// Whether a node was reached.
pub type Reached = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

/// What the group looks like afterwards, or why it could not be done.
pub type Asked = Pin<Box<dyn Future<Output = Result<GroupRecord, String>> + Send>>;

/// Why a command has no effect, or none that is known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Another node leads the meta group, perhaps this one.
    #[error("this node does not lead the meta group")]
    NotLeader(Option<NodeId>),
    /// The leader was lost while the command was under way.
    #[error("the command was lost from sight: it may or may not take effect")]
    Unknown,
    /// These nodes run a version that cannot read the command.
    #[error("earlier versions know nothing of this, and these nodes run one: {}", list(.0))]
    OlderNodes(Vec<NodeId>),
    /// A database would be put on a shard that cannot serve it.
    #[error("shard {0} has no quorum: `meridian status` names the remedy")]
    NoQuorum(ShardId),
    /// The state refused it.
    #[error(transparent)]
    Refused(#[from] Refused),
}

/// The first format whose programs read a change of databases.
fn needed_format(kind: &Kind) -> Format {
    match kind {
        Kind::ChangeAdministrators(_) => Format::ACCESS,
        Kind::AlterDatabase(_) | Kind::AbandonShards(_) | Kind::AcceptLoss(_) => Format::CONVERGENCE,
        Kind::SetPlacement(_) | Kind::SetDatabaseReads(_) => Format::REGIONS,
        Kind::CreateDatabase(create) if create.placement.is_some() || create.spread > 0 => Format::REGIONS,
        _ => DATABASES,
    }
}

fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

/// Handle to the meta group's replica on this node.
#[derive(Clone)]
pub struct Control {
    pub(crate) shared: Arc<ControlContext>,
}

pub(crate) struct ControlContext {
    pub(crate) machine: Arc<Machine>,
    pub(crate) group: Group,
    pub(crate) liveness: Mutex<Liveness>,
    pub(crate) liveness_changed: Notify,
    pub(crate) overdue: Mutex<OverdueShards>,
    clocks: Mutex<ClusterClock>,
    pub(crate) loads: Mutex<DatabaseLoads>,
    /// A shard that has had too much to do for so long gives a database away; `None`: never.
    pub(crate) rebalance_after: Option<Duration>,
}

impl Control {
    /// A handle to the replica. It drives only while [`Control::drive`] runs.
    ///
    /// Others take over what a node holds that was silent for `replace_after`; a shard that has had too much to do for
    /// `rebalance_after` gives a database away. `None`: never by themselves.
    pub fn new(
        machine: Arc<Machine>,
        group: Group,
        replace_after: Option<Duration>,
        rebalance_after: Option<Duration>,
    ) -> Control {
        let liveness = Mutex::new(Liveness::new(replace_after));
        let shared = ControlContext {
            machine,
            group,
            liveness,
            liveness_changed: Notify::new(),
            overdue: Mutex::default(),
            clocks: Mutex::default(),
            loads: Mutex::default(),
            rebalance_after,
        };
        Control { shared: Arc::new(shared) }
    }

    /// Drives whenever this replica leads. Does not end by itself.
    pub async fn drive(self, leaders: Arc<dyn Leaders>) {
        driver::run(&self.shared, leaders).await;
    }

    /// The meta group's replica.
    pub fn group(&self) -> &Group {
        &self.shared.group
    }

    /// The map as this replica knows it.
    pub fn map(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.shared.machine.map()
    }

    /// The state of this replica as a snapshot has it, and the index of its last entry. `None` right after a restore.
    pub fn encoded(&self) -> Option<(u64, Vec<u8>)> {
        self.shared.machine.encoded()
    }

    /// Executes a command.
    ///
    /// # Errors
    /// If it is refused, or this node does not lead the meta group.
    pub async fn propose(&self, kind: Kind) -> Result<Applied, Error> {
        self.shared.propose(kind).await
    }

    /// Takes a node's report. Answers what time it is, when what is new in the report is in the map. `own` is what this node
    /// would report of its clocks.
    ///
    /// # Errors
    /// As [`Control::propose`].
    pub async fn report(&self, own: NodeClocks, report: ReportRequest) -> Result<ClusterTime, Error> {
        let received = ClockReadings::read(own);
        let leadership = *self.shared.group.leadership().borrow();
        if !leadership.ready {
            return Err(Error::NotLeader(leadership.leader));
        }
        // A leader that is cut off from its followers must not keep the nodes from finding its successor.
        if !self.shared.group.can_propose() {
            return Err(Error::NotLeader(None));
        }
        let (node, nodes) = (NodeId(report.node), self.shared.machine.map().borrow().nodes.len());
        let is_overloaded = self.shared.loads.lock().note(&report, Instant::now());
        let verdict = self.shared.clocks.lock().note(leadership.term, nodes, node, report.clocks, received);
        let heartbeat = NodeHeartbeat {
            generation: report.generation,
            format: Format::from(report.format),
            stopping: report.draining && !report.disk_full && !verdict.wrong,
            disk_full: report.disk_full,
            wrong_clock: verdict.wrong,
            epoch: Epoch(report.epoch),
            open: report.open,
            forgetful: report.forgetful,
            stopped: report.stopped,
            logged_voters: report
                .logged_voters
                .into_iter()
                .map(|one| (ShardId(one.shard), one.voters.into_iter().map(NodeId).collect()))
                .collect(),
            stalled_moves: report
                .stalled_moves
                .into_iter()
                .map(|one| (DatabaseId(one.database), one.reason))
                .collect(),
        };
        let is_news = {
            let (mut liveness, now) = (self.shared.liveness.lock(), Instant::now());
            // Whoever has synced nothing says nothing of its disk.
            let sync = Duration::from_micros(report.sync_micros);
            let judged = !sync.is_zero() && liveness.note_sync(node, sync, now);
            liveness.note(node, heartbeat, now) || judged || is_overloaded
        };
        if is_news {
            self.shared.liveness_changed.notify_one();
        }
        self.shared.record(report.groups).await?;
        self.shared.account().await;
        Ok(self.shared.clocks.lock().answer(verdict, received, clock::steady_micros()))
    }

    /// Whether a node that reports cannot be called, and is to lead nothing.
    pub fn is_unreachable(&self, node: NodeId) -> bool {
        self.shared.liveness.lock().is_unreachable(node, Instant::now())
    }

    /// Makes, changes or drops a database. A retry with the same `request` id gets the first answer.
    ///
    /// # Errors
    /// As [`Control::propose`], and if a node could not read the command.
    pub async fn change_database(&self, kind: Kind, request: Bytes) -> Result<Applied, Error> {
        self.check_leads()?;
        if let Some(answer) = self.shared.machine.answered(&request) {
            return Ok(answer);
        }
        let map = Arc::clone(&self.shared.machine.map().borrow());
        let needed = needed_format(&kind);
        if map.format < needed && map.epoch > Epoch(0) {
            return Err(Error::OlderNodes(self.shared.liveness.lock().older(&map, needed)));
        }
        if let Kind::ChangeUsers(change) = &kind {
            let changes: Vec<UserChange> = change.changes.iter().cloned().map(Into::into).collect();
            map.check_users(DatabaseId(change.database), &changes).map_err(Refused::from)?;
        }
        self.check_placement(&kind, &map)?;
        self.shared.propose_once(self.with_founders(kind, &map), request).await
    }

    /// Refuses placements that the state accepts, because earlier versions did or because it knows nothing of silent nodes.
    fn check_placement(&self, kind: &Kind, map: &ClusterMap) -> Result<(), Error> {
        let placement = match kind {
            Kind::CreateDatabase(create) => &create.placement,
            Kind::SetPlacement(set)
            | Kind::AlterDatabase(meta::AlterDatabase { placement: Some(set), .. }) => &set.placement,
            _ => return Ok(()),
        };
        let placement = placement.clone().map(Placement::from).unwrap_or_default();
        placement.check_consistent().map_err(|error| Refused::Databases(error.into()))?;
        match kind {
            Kind::CreateDatabase(create) if create.spread == 0 => {
                map.shared_shard(&placement).map_or(Ok(()), |shard| self.check_quorum(map, shard))
            }
            _ => Ok(()),
        }
    }

    fn check_quorum(&self, map: &ClusterMap, shard: ShardId) -> Result<(), Error> {
        let seen = self.shared.liveness.lock().seen(map, Instant::now());
        let voters: Vec<NodeId> = map.shards.get(&shard).into_iter().flat_map(|info| info.voters()).collect();
        let silent = voters
            .iter()
            .filter(|node| {
                seen.get(node).is_none_or(|seen| seen.unreached || seen.silent_for >= LIVENESS_TIMEOUT)
            })
            .count();
        if silent > 0 && 2 * silent >= voters.len() { Err(Error::NoQuorum(shard)) } else { Ok(()) }
    }

    /// In format 4, names the nodes on which new shards of a database begin, if it needs any.
    fn with_founders(&self, kind: Kind, map: &ClusterMap) -> Kind {
        if map.format != Format::REGIONS {
            return kind;
        }
        let present = self.shared.liveness.lock().present(map, Instant::now());
        let founders = |placement: Option<&meta::Placement>, spread: u32| {
            let placement = placement.cloned().map(Into::into).unwrap_or_default();
            let founders =
                plan::with_view(map, &present.nodes, |view| plan::founders(view, &placement, spread.max(1)));
            founders.into_iter().map(|node| node.0).collect()
        };
        match kind {
            Kind::CreateDatabase(mut create) => {
                create.founders = founders(create.placement.as_ref(), create.spread);
                Kind::CreateDatabase(create)
            }
            Kind::SetPlacement(mut set) => {
                // If it has to leave a shard that it shares, it first goes to one beside it.
                let shard = map
                    .database_named(&set.name)
                    .and_then(|(_, database)| map.shards.get(database.slots.shards().first()?));
                let beside = shard.map(|info| meta::Placement::from(&info.placement));
                set.founders = founders(beside.as_ref(), 1);
                Kind::SetPlacement(set)
            }
            other => other,
        }
    }

    /// Has a database go to another shard, while it is used. Answers when that has begun; the map says when it is over.
    ///
    /// # Errors
    /// As [`Control::propose`], if the database cannot go there now, and if a node knows of no moves.
    pub async fn move_database(&self, name: &str, to: ShardId) -> Result<Applied, Error> {
        self.move_slots(name, to, &[]).await
    }

    /// The same for some slots of a database, all of one shard. None stands for all.
    ///
    /// # Errors
    /// The same.
    pub async fn move_slots(&self, name: &str, to: ShardId, runs: &[SlotRange]) -> Result<Applied, Error> {
        let database = self.movable(name)?;
        let map = Arc::clone(&self.shared.machine.map().borrow());
        if map.format < Format::CONSISTENCY {
            return Err(Error::OlderNodes(self.shared.liveness.lock().older(&map, Format::CONSISTENCY)));
        }
        self.check_quorum(&map, to)?;
        // The map says whose they are.
        let runs = convert::runs_of(runs, ShardId::META);
        self.propose(Kind::BeginMove(BeginMove { database, to: to.0, runs })).await
    }

    /// Has a database stay where it is, if it has not arrived elsewhere yet.
    ///
    /// # Errors
    /// As [`Control::move_database`], and if it is not on its way.
    pub async fn give_up_move(&self, name: &str) -> Result<Applied, Error> {
        let database = self.movable(name)?;
        self.propose(Kind::GiveUpMove(GiveUpMove { database })).await
    }

    /// The number of a database in a cluster whose nodes all know of moves.
    fn movable(&self, name: &str) -> Result<u32, Error> {
        self.check_leads()?;
        let map = Arc::clone(&self.shared.machine.map().borrow());
        if map.format < Format::REGIONS {
            return Err(Error::OlderNodes(self.shared.liveness.lock().older(&map, Format::REGIONS)));
        }
        let unknown = || Refused::Databases(ChangeDatabaseError::Unknown(name.to_owned()));
        Ok(map.database_named(name).ok_or_else(unknown)?.0.0)
    }

    /// What databases use, as was last heard; only those with limits if `limited`. Nothing where the meta group is not led.
    pub fn loads(&self, limited: bool) -> Vec<DatabaseLoad> {
        let map = Arc::clone(&self.shared.machine.map().borrow());
        let loads = self.shared.loads.lock();
        self.shared.machine.with_usage(|usage| loads.of(&map, usage, clock::wall_ms(), limited))
    }

    /// When users were last used. Nothing that is not recorded where the meta group is not led.
    pub fn uses(&self) -> Vec<TokenUse> {
        let mut uses = self.shared.machine.with_usage(|usage| usage.uses().clone());
        uses.add(self.shared.loads.lock().uses.list());
        uses.list()
    }

    /// Says what is wanted of nodes.
    ///
    /// # Errors
    /// As [`Control::propose`], and if a node could not read the command.
    pub async fn set_node_state(&self, nodes: &[NodeId], state: NodeState) -> Result<Applied, Error> {
        self.check_leads()?;
        let map = Arc::clone(&self.shared.machine.map().borrow());
        if map.format < FORMAT_OF_NODE_STATES && map.epoch > Epoch(0) {
            self.raise_format_without(nodes, &map).await?;
        }
        let nodes = nodes.iter().map(|node| node.0).collect();
        let state = meta::NodeState::from(state).into();
        self.propose(Kind::SetNodeState(SetNodeState { nodes, state })).await
    }

    /// A node that died before it was upgraded does not keep the others from taking it out.
    async fn raise_format_without(&self, nodes: &[NodeId], map: &ClusterMap) -> Result<(), Error> {
        let (common, older) = {
            let liveness = self.shared.liveness.lock();
            let mut rest = map.clone();
            rest.nodes
                .retain(|node, _| !nodes.contains(node) || liveness.is_reporting(*node, Instant::now()));
            (liveness.common_format(&rest), liveness.older(&rest, FORMAT_OF_NODE_STATES))
        };
        if !older.is_empty() {
            return Err(Error::OlderNodes(older));
        }
        let raise = RaiseFormat { format: common.0, epoch: map.epoch.0 };
        self.propose(Kind::RaiseFormat(raise)).await.map(|_| ())
    }

    /// How the nodes of the map look from here, where the meta group is led.
    ///
    /// # Errors
    /// If it is not led here.
    pub fn nodes(&self) -> Result<BTreeMap<NodeId, ObservedLiveness>, Error> {
        self.check_leads()?;
        let map = Arc::clone(&self.shared.machine.map().borrow());
        Ok(self.shared.liveness.lock().seen(&map, Instant::now()))
    }

    /// How this map differs from its desired state. `None` where the meta group is not led, or only since a moment.
    pub fn review(&self, map: &ClusterMap) -> Option<admin::Review> {
        self.check_leads().ok().filter(|()| self.shared.group.can_propose())?;
        let now = Instant::now();
        let present = {
            let liveness = self.shared.liveness.lock();
            liveness.has_judged(map, now).then(|| liveness.present(map, now))?
        };
        let stalls =
            Stalls { shards: self.shared.overdue.lock().stalled(now), moves: present.stalled_moves.clone() };
        Some(plan::review(&present.view(map, &BTreeMap::new()), &stalls).describe(map))
    }

    fn check_leads(&self) -> Result<(), Error> {
        let leadership = self.shared.group.leadership();
        let leadership = leadership.borrow();
        if leadership.ready { Ok(()) } else { Err(Error::NotLeader(leadership.leader)) }
    }
}

impl ControlContext {
    pub(crate) async fn propose(&self, kind: Kind) -> Result<Applied, Error> {
        self.propose_once(kind, Bytes::new()).await
    }

    /// The same with a request id, if it is not empty.
    async fn propose_once(&self, kind: Kind, request: Bytes) -> Result<Applied, Error> {
        let format = self.machine.map().borrow().format.0;
        let command = Command { time_ms: clock::wall_ms(), kind: Some(kind), format, request };
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result: Result<meridian_raft::Reply, ProposeError>| {
            // The proposer may have gone away.
            let _ = sender.send(result);
        });
        self.group.propose(command.encode_to_vec().into(), done);
        match receiver.await {
            Ok(Ok(reply)) => {
                let answer =
                    reply.downcast::<Answer>().expect("meta's state machine replies with its answer");
                Ok((*answer)?)
            }
            Ok(Err(ProposeError::NotLeader { leader })) => Err(Error::NotLeader(leader)),
            Ok(Err(ProposeError::Unknown)) | Err(_) => Err(Error::Unknown),
        }
    }

    /// Writes down what the users of databases have used, and forgets databases of which nothing is left.
    async fn account(&self) {
        let map = Arc::clone(&self.machine.map().borrow());
        if map.format < DATABASES {
            return;
        }
        let (processes, uses, gone) = {
            let mut loads = self.loads.lock();
            let due = |usage: &Usage| loads.due(usage, Instant::now(), clock::wall_ms());
            let processes = self.machine.with_usage(due);
            self.machine.with_usage(|usage| loads.uses.keep_news(usage.uses()));
            loads.uses.prune(&map);
            let is_due = map.format >= Format::ACCESS && loads.are_uses_due(Instant::now());
            (processes, if is_due { loads.uses.list() } else { Vec::new() }, loads.gone(&map))
        };
        let record = (!processes.is_empty() || !uses.is_empty())
            .then_some(Kind::RecordUsage(RecordUsage { processes, uses }));
        let forget = gone.into_iter().map(|id| Kind::ForgetDatabase(ForgetDatabase { database: id.0 }));
        for kind in record.into_iter().chain(forget) {
            // The next reports say the same again.
            if let Err(error) = self.propose(kind).await {
                tracing::debug!(%error, "what databases use was not written down");
            }
        }
    }

    /// Writes down what is new among the records.
    pub(crate) async fn record(&self, mut groups: Vec<GroupRecord>) -> Result<(), Error> {
        let map = Arc::clone(&self.machine.map().borrow());
        // What the map does not hold yet, nobody has to know of; nor what was said before a node was taken out.
        groups.retain(|group| {
            let mut members = group.voters.iter().chain(&group.learners);
            members.all(|node| map.nodes.contains_key(&NodeId(*node)))
                && map.shards.get(&ShardId(group.shard)).is_some_and(|info| would_change(info, group))
        });
        if groups.is_empty() {
            return Ok(());
        }
        self.propose(Kind::RecordGroups(RecordGroups { groups })).await.map(|_| ())
    }
}
