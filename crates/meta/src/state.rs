//! The meta group's replicated state: the cluster map, id counters, join tokens, usage and recent request ids.
//!
//! Pure: the next state depends only on the previous state and the command, which carries the time. A command that
//! changes the map raises the epoch by one, or by more in a recovery. A rejected command leaves the state unchanged.

mod access;
mod authors;
mod auto_spread;
mod databases;
mod durability;
mod events;
mod history;
mod journal;
mod legacy;
mod losses;
mod nodes;
mod reconcile;
mod recovery;
mod requests;
mod scaling;
mod usage;

use std::collections::BTreeMap;

use meridian_proto::{
    convert::{self, bytes_of_u128, range_of, u128_of_bytes},
    meta::{self, command::Kind},
};
use meridian_topology::{
    AdministratorError, Author, AuthorError, BackupChangeError, ChangeDatabaseError, ChangeUsersError,
    ClusterId, ClusterMap, Database, DatabaseId, EndpointError, Epoch, Feature, Format, JobAttempt, JobError,
    Month, MuteChange, MuteError, NODES_MAX, NodeId, NodeInfo, NodeState, ReplicaRole, SLOT_COUNT, ShardId,
    ShardInfo, SlotMap, SlotMoveError, SlotRange,
};
use prost::Message;

pub(crate) use auto_spread::{is_settled, may_reshard};
pub(crate) use history::hour_of;
pub use journal::Journal;
pub use recovery::adoption;
use requests::RecentRequests;
pub use scaling::ScalingLog;
pub(crate) use scaling::is_at_rest;
pub(crate) use usage::{SILENT_COUNTERS_MAX, UsageByProcess, UserLastUse};
pub use usage::{UsageCounters, UsageLedger};

/// The version of the snapshots that this build writes, and the newest that it reads.
const SNAPSHOT_VERSION: u32 = 6;

/// The state that results from applying the meta log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaState {
    map: ClusterMap,
    next_node: u64,
    next_shard: u32,
    next_database: u32,
    tokens: BTreeMap<u128, NodeId>,
    time_ms: u64,
    usage: UsageLedger,
    requests: RecentRequests,
    journal: Journal,
    decisions: ScalingLog,
}

/// The result of an accepted command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppliedMetaCommand {
    /// The epoch after the command.
    pub epoch: Epoch,
    /// Whether the command changed the map.
    pub changed: bool,
    /// The node that the command added or announced, if any.
    pub node: Option<NodeId>,
}

/// Why a command was rejected. The state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandRejection {
    /// The cluster is already initialised.
    #[error("the cluster is already initialised")]
    AlreadyInitialised,
    /// The cluster is not initialised yet.
    #[error("the cluster is not initialised")]
    NotInitialised,
    /// The command names a node that is not in the map.
    #[error("the cluster has no node {0}")]
    UnknownNode(NodeId),
    /// The command names a shard that is not in the map.
    #[error("the cluster has no shard {0}")]
    UnknownShard(ShardId),
    /// The node's version cannot read the format that the cluster writes.
    #[error(
        "the cluster writes format {cluster}, but version {version} of this node reads at most format {node}: start it with a \
         later version"
    )]
    OlderFormat {
        /// The cluster's format.
        cluster: Format,
        /// The newest format that the node can read.
        node: Format,
        /// The node's software version.
        version: String,
    },
    /// The command names a node that was permanently removed.
    #[error("node {0} was permanently removed from the cluster")]
    Removed(NodeId),
    /// The cluster has [`NODES_MAX`] active nodes.
    #[error(
        "the cluster has {NODES_MAX} active nodes, which is its limit: drain or remove one before another joins"
    )]
    TooManyNodes,
    /// A node that still has replicas cannot be removed.
    #[error("node {0} still has replicas")]
    HoldsReplicas(NodeId),
    /// No active node would remain to hold the data.
    #[error("no node would be left to hold the data")]
    NoActiveNodeLeft,
    /// The cluster is at the shard limit for its number of nodes.
    #[error(
        "the cluster has {there} shards, and its nodes allow at most {most}: add nodes, or use the placement of an existing \
         database without --spread"
    )]
    TooManyShards {
        /// The current number of data shards.
        there: usize,
        /// The limit.
        most: usize,
    },
    /// The database is on several shared shards, so its placement cannot change without affecting other databases.
    #[error(
        "the database \"{0}\" is on several shards that other databases share: use --spread to set its number of dedicated \
         shards"
    )]
    SharesShard(String),
    /// Only a shard that has permanently lost its quorum can be abandoned.
    #[error("shard {0} cannot be abandoned unless a majority of its voters is declared lost")]
    NotLost(ShardId),
    /// The command was based on an earlier epoch of the map.
    #[error("the cluster map was changed concurrently")]
    MapChanged,
    /// The change of users is invalid.
    #[error(transparent)]
    Users(#[from] ChangeUsersError),
    /// The change of a database is invalid.
    #[error(transparent)]
    Databases(#[from] ChangeDatabaseError),
    /// The change of administrators is invalid.
    #[error(transparent)]
    Administrators(#[from] AdministratorError),
    /// An author of the command may not make it.
    #[error(transparent)]
    Author(#[from] AuthorError),
    /// The change of the backup schedule or its jobs is invalid.
    #[error(transparent)]
    Backups(#[from] BackupChangeError),
    /// The change of a job is invalid, or its worker may no longer change the map.
    #[error(transparent)]
    Job(#[from] JobError),
    /// The change of endpoints is invalid.
    #[error(transparent)]
    Endpoints(#[from] EndpointError),
    /// The change of a mute is invalid.
    #[error(transparent)]
    Mute(#[from] MuteError),
    /// The change of a setting is invalid.
    #[error(transparent)]
    Setting(#[from] meridian_topology::InvalidSetting),
    /// The slot move is invalid.
    #[error(transparent)]
    SlotMove(#[from] SlotMoveError),
    /// A field of the command is missing or invalid.
    #[error("{0}")]
    Invalid(&'static str),
}

impl Default for MetaState {
    fn default() -> Self {
        MetaState {
            map: ClusterMap::default(),
            next_node: 1,
            next_shard: 1,
            next_database: 1,
            tokens: BTreeMap::new(),
            time_ms: 0,
            usage: UsageLedger::default(),
            requests: RecentRequests::default(),
            journal: Journal::default(),
            decisions: ScalingLog::default(),
        }
    }
}

impl MetaState {
    /// The map. Its epoch is 0 before the cluster is initialised.
    pub fn map(&self) -> &ClusterMap {
        &self.map
    }

    /// The recorded usage of databases.
    pub fn usage(&self) -> &UsageLedger {
        &self.usage
    }

    /// The events and the recorded findings.
    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    /// The latest scaling decisions.
    pub fn decisions(&self) -> &ScalingLog {
        &self.decisions
    }

    /// The answer to an earlier command with this request id.
    pub(crate) fn answered(&self, request: &[u8]) -> Option<AppliedMetaCommand> {
        let epoch = self.requests.epoch_of(u128_of_bytes(request)?)?;
        Some(AppliedMetaCommand { epoch, changed: false, node: None })
    }

    /// Whether the rules of [`Feature::Convergence`] hold.
    fn converges(&self) -> bool {
        self.map.format.has(Feature::Convergence)
    }

    /// Applies a command.
    ///
    /// # Errors
    /// If the command is rejected; the state is then unchanged.
    pub fn apply(&mut self, command: meta::Command) -> Result<AppliedMetaCommand, CommandRejection> {
        if let Some(answer) = self.answered(&command.request) {
            return Ok(answer);
        }
        let authors =
            if self.map.format.has(Feature::Authors) { self.authorize(&command)? } else { Vec::new() };
        self.apply_authorized(command, &authors)
    }

    fn apply_authorized(
        &mut self,
        command: meta::Command,
        authors: &[Author],
    ) -> Result<AppliedMetaCommand, CommandRejection> {
        let mut kind = command.kind.ok_or(CommandRejection::Invalid("the command has no kind"))?;
        let initialises = matches!(kind, Kind::Initialise(_));
        if !initialises && self.map.epoch == Epoch(0) {
            return Err(CommandRejection::NotInitialised);
        }
        if let Kind::AdoptMap(map) = kind {
            return self.adopt_map(map);
        }
        let attempt = command.job.map(JobAttempt::from);
        attempt.into_iter().try_for_each(|attempt| self.map.check_attempt(attempt))?;
        let before = self.map.clone();
        let time_ms = self.time_ms.max(command.time_ms);
        self.fit_to_format(&mut kind, time_ms);
        let dependents = if authors.is_empty() { Vec::new() } else { authors::dependents(&kind) };
        let node = match kind {
            Kind::Initialise(command) => Some(self.initialise(command)?),
            Kind::AddNode(command) => Some(self.add_node(command)?),
            Kind::AnnounceNode(command) => Some(self.announce_node(command)?),
            // Backups use the command's own time: `time_ms` never recovers from a leader whose clock was ahead.
            Kind::ChangeBackups(change) => {
                let invalid = |_| CommandRejection::Invalid("the change of the backup schedule is invalid");
                self.map.backups.change(change.try_into().map_err(invalid)?, command.time_ms)?;
                None
            }
            Kind::ChangeJob(change) => {
                let invalid = |_| CommandRejection::Invalid("the change of the job is invalid");
                self.map.change_job(change.try_into().map_err(invalid)?, command.time_ms)?;
                None
            }
            Kind::ChangeUsers(change) => {
                self.change_users(change, authors)?;
                None
            }
            Kind::CreateDatabase(create) => {
                self.create_database(
                    create,
                    self.new_uid(&command.request, command.time_ms),
                    command.time_ms,
                )?;
                None
            }
            Kind::ChangeLiveMigration(change) => {
                self.change_live_migration(change, command.time_ms)?;
                None
            }
            kind => {
                self.change_map(kind, time_ms, command.time_ms)?;
                None
            }
        };
        self.time_ms = time_ms;
        if let Some(attempt) = attempt {
            self.map.note_change_by(attempt);
            self.follow_authors_of(attempt.job);
        }
        self.map.dependents.extend(dependents.into_iter().map(|dependent| (dependent, authors.to_vec())));
        self.map.end_dependents(command.time_ms);
        // A recovery may take back log entries, so that the position of a feed would name other ones.
        let ended_ms = if self.declares_loss(&before) { u64::MAX } else { time_ms };
        self.map.end_recordings(ended_ms);
        let changed = self.map != before;
        if changed {
            self.follow_change(&before, command.time_ms);
        }
        if let Some(request) = u128_of_bytes(&command.request)
            && self.map.format.has(Feature::RequestIds)
        {
            self.requests.add(request, self.map.epoch);
        }
        Ok(AppliedMetaCommand { epoch: self.map.epoch, changed, node })
    }

    /// Gives a changed map its epoch, and updates all that follows from the change.
    fn follow_change(&mut self, before: &ClusterMap, proposed_ms: u64) {
        self.map.note_revocations(before, proposed_ms);
        self.reconcile(before);
        self.follow_scaling(before, proposed_ms);
        self.map.epoch = self.next_epoch(before);
        self.follow_durability(before, proposed_ms);
        self.map.update_backup_records(before, proposed_ms);
        self.note_new_replicas(before);
        self.journal.note_changes(before, &self.map, proposed_ms);
    }

    /// Applies a command that returns no node id. `time_ms` never decreases, while `proposed_ms` is the command's own time.
    fn change_map(&mut self, kind: Kind, time_ms: u64, proposed_ms: u64) -> Result<(), CommandRejection> {
        match kind {
            Kind::Initialise(_)
            | Kind::AddNode(_)
            | Kind::AnnounceNode(_)
            | Kind::AdoptMap(_)
            | Kind::CreateDatabase(_)
            | Kind::ChangeBackups(_)
            | Kind::ChangeJob(_)
            | Kind::ChangeUsers(_)
            | Kind::ChangeLiveMigration(_) => {}
            Kind::PlaceReplicas(command) => self.place_replicas(&command)?,
            Kind::RecordGroups(command) => self.record_groups(&command)?,
            Kind::RaiseFormat(command) => self.raise_format(command)?,
            Kind::SetNodeState(command) => self.set_node_state(&command)?,
            Kind::RemoveNode(command) => self.remove_node(NodeId(command.node))?,
            Kind::SetDatabaseLimits(command) => self.set_limits(command)?,
            Kind::SetDatabaseReads(command) => {
                let reads = command.reads.map(Into::into).unwrap_or_default();
                self.map.set_reads(&command.name, reads)?;
            }
            Kind::SetPlacement(command) => self.set_placement(command)?,
            Kind::DropDatabase(command) => _ = self.map.drop_database(&command.name)?,
            Kind::ForgetDatabase(command) => self.forget_database(DatabaseId(command.database)),
            Kind::BeginMove(command) => {
                let runs: Option<Vec<SlotRange>> = command.runs.into_iter().map(range_of).collect();
                let runs = runs.ok_or(CommandRejection::Invalid("a slot range is invalid"))?;
                self.map.begin_slot_move(DatabaseId(command.database), ShardId(command.to), &runs)?;
            }
            Kind::EndMove(command) => self.end_slot_move(&command),
            Kind::AddShard(command) => self.add_shard(&command)?,
            Kind::RemoveShards(command) => {
                self.remove_shards(command.shards.into_iter().map(ShardId).collect())
            }
            Kind::GiveUpMove(command) => self.give_up(DatabaseId(command.database))?,
            Kind::RecordDatabase(command) => {
                self.map.record(DatabaseId(command.database), command.seconds, time_ms)?;
            }
            Kind::FoundShards(command) => self.found_shards(&command)?,
            Kind::AlterDatabase(command) => self.alter_database(command)?,
            Kind::AbandonShards(command) => self.abandon_shards(&command)?,
            Kind::SetFence(command) => self.set_fence(command)?,
            Kind::EndRestore(command) => self.map.end_restore(command.request),
            Kind::AcceptLoss(command) => self.accept_loss(&command.name, time_ms)?,
            Kind::RecordUsage(command) => self.usage.record(command, &self.map, time_ms),
            Kind::SetPrices(set) => self.map.set_prices(set.prices.map(Into::into), Month::at(proposed_ms)),
            Kind::SetClusterName(command) => self.set_name(command.name)?,
            Kind::SetSetting(meta::SetSetting { name, value }) => self.map.settings.change(name, value)?,
            Kind::SetMute(meta::SetMute { check, database, seconds, reason }) => {
                self.map.change_mute(MuteChange { check, database, seconds, reason }, proposed_ms)?;
            }
            Kind::RecordFindings(command) => self.journal.record_findings(&command, self.map.format),
            Kind::SetScaling(command) => self.set_scaling(command.mode().into(), proposed_ms),
            Kind::RecordWeights(command) => self.record_weights(command),
            Kind::DecideScaling(decision) => self.decide(decision, proposed_ms)?,
            Kind::CancelScaling(command) => self.cancel_scaling(command, proposed_ms)?,
            Kind::SetEndpoints(command) => {
                let (region, endpoints) =
                    command.parsed().map_err(|_| CommandRejection::Invalid("an endpoint is invalid"))?;
                self.map.set_endpoints(region, endpoints)?;
            }
            Kind::ChangeAdministrators(command) => {
                let change =
                    command.change.ok_or(CommandRejection::Invalid("the command changes nothing"))?;
                self.map.administrators.change(change.into())?;
            }
        }
        Ok(())
    }

    fn set_fence(&mut self, command: meta::SetFence) -> Result<(), CommandRejection> {
        let fence = command.fence.and_then(|fence| fence.try_into().ok());
        let fence = fence.ok_or(CommandRejection::Invalid("the mode is invalid"))?;
        let restore =
            if self.map.format.has(Feature::RestoreMarks) { command.restore.map(Into::into) } else { None };
        self.map.set_fence(DatabaseId(command.database), command.seen, fence, restore)?;
        Ok(())
    }

    fn set_name(&mut self, name: String) -> Result<(), CommandRejection> {
        if !meridian_topology::is_label(&name) {
            return Err(CommandRejection::Invalid(
                "a cluster's name has at most 63 characters, and no control characters",
            ));
        }
        self.map.name = name;
        Ok(())
    }

    /// Sets `placed_at` on shards that gained a replica, whether it was placed or a late report brought back a removed
    /// one.
    fn note_new_replicas(&mut self, before: &ClusterMap) {
        for (id, shard) in &mut self.map.shards {
            let known = |node| before.shards.get(id).is_some_and(|shard| shard.replicas.contains_key(node));
            if !shard.replicas.keys().all(known) {
                shard.placed_at = self.map.epoch;
            }
        }
    }

    fn initialise(&mut self, command: meta::Initialise) -> Result<NodeId, CommandRejection> {
        if self.map.epoch != Epoch(0) {
            return Err(CommandRejection::AlreadyInitialised);
        }
        if command.shards == 0 || command.shards > u32::from(SLOT_COUNT) {
            return Err(CommandRejection::Invalid("a cluster has 1 to 16384 shards"));
        }
        if command.replication == 0 {
            return Err(CommandRejection::Invalid("a shard has at least one replica"));
        }
        let cluster =
            u128_of_bytes(&command.cluster).ok_or(CommandRejection::Invalid("a cluster id has 16 bytes"))?;
        let seed =
            u128_of_bytes(&command.hash_seed).ok_or(CommandRejection::Invalid("a hash seed has 16 bytes"))?;
        let mode = command.scaling().into();
        let node = self.register_node(command.node, &command.token)?;
        self.map.format = Format::from(command.format);
        self.map.protected = command.protected;
        if self.map.format.has(Feature::Scaling) {
            self.map.scaling.mode = mode;
        }
        let alone = ShardInfo { replicas: [(node, ReplicaRole::Voter)].into(), ..ShardInfo::default() };
        let shards: Vec<ShardId> =
            (0..command.shards).map(|offset| ShardId(self.next_shard + offset)).collect();
        self.next_shard += command.shards;
        let slots = SlotMap::spread(&shards);
        self.map.cluster = ClusterId(cluster);
        self.map.hash_seed = seed;
        self.map.replication = command.replication;
        self.map.shards.insert(ShardId::META, alone.clone());
        self.map.expected_nodes = command.nodes;
        let first = if command.nodes > 0 { ShardInfo::default() } else { alone };
        self.map.shards.extend(shards.into_iter().map(|shard| (shard, first.clone())));
        let database = Database::new("default", slots);
        self.map.databases.insert(DatabaseId::DEFAULT, database.into());
        Ok(node)
    }

    fn add_node(&mut self, command: meta::AddNode) -> Result<NodeId, CommandRejection> {
        let token = token(&command.token)?;
        match self.tokens.get(&token) {
            // A retry after a lost response. The node's address may have changed meanwhile.
            Some(known) => {
                let known = *known;
                let node = command.node.map(|node| meta::Node { id: known.0, ..node });
                self.announce_node(meta::AnnounceNode { node })
            }
            None => self.register_node(command.node, &command.token),
        }
    }

    fn register_node(
        &mut self,
        node: Option<meta::Node>,
        token_bytes: &[u8],
    ) -> Result<NodeId, CommandRejection> {
        let token = token(token_bytes)?;
        let mut node = NodeInfo::from(node.ok_or(CommandRejection::Invalid("the command names no node"))?);
        self.check_format(&node)?;
        let active = self.map.nodes.keys().filter(|node| self.map.is_active(**node));
        if self.map.format.has(Feature::Scaling) && active.count() >= NODES_MAX {
            return Err(CommandRejection::TooManyNodes);
        }
        let id = NodeId(self.next_node);
        node.id = id;
        node.state = NodeState::Active;
        self.next_node += 1;
        self.tokens.insert(token, id);
        self.map.nodes.insert(id, node);
        Ok(id)
    }

    fn announce_node(&mut self, command: meta::AnnounceNode) -> Result<NodeId, CommandRejection> {
        let mut node =
            NodeInfo::from(command.node.ok_or(CommandRejection::Invalid("the command names no node"))?);
        let id = node.id;
        let known = self.map.nodes.get(&id).ok_or(CommandRejection::UnknownNode(id))?;
        if node.generation < known.generation {
            return Ok(id);
        }
        node.state = known.state;
        if node.generation == known.generation {
            // Keep the stored format: a replica restored from a first-format snapshot lacks it, and would see a change
            // where the other replicas see none.
            node.format = known.format;
        }
        self.check_format(&node)?;
        self.map.nodes.insert(id, node);
        Ok(id)
    }

    fn check_format(&self, node: &NodeInfo) -> Result<(), CommandRejection> {
        if node.format.includes(self.map.format) {
            return Ok(());
        }
        let version = node.version.clone();
        Err(CommandRejection::OlderFormat { cluster: self.map.format, node: node.format, version })
    }

    fn raise_format(&mut self, command: meta::RaiseFormat) -> Result<(), CommandRejection> {
        if Epoch(command.epoch) != self.map.epoch {
            return Err(CommandRejection::MapChanged);
        }
        let had_transactions = self.map.format.has(Feature::Transactions);
        self.map.format = self.map.format.raised_to(Format::from(command.format));
        if !had_transactions && self.map.format.has(Feature::Transactions) {
            self.keep_spread_databases_refusing();
        }
        for node in self.map.nodes.values_mut() {
            // The map lacks a node's format if an earlier version led the meta group when the node announced itself.
            node.format = node.format.raised_to(self.map.format);
        }
        Ok(())
    }

    fn place_replicas(&mut self, command: &meta::PlaceReplicas) -> Result<(), CommandRejection> {
        for placing in &command.placings {
            self.check(placing.shard, &placing.nodes)?;
        }
        for placing in &command.placings {
            if let Some(shard) = self.map.shards.get_mut(&ShardId(placing.shard)) {
                for node in &placing.nodes {
                    let role = shard.role_of_placed();
                    shard.replicas.entry(NodeId(*node)).or_insert(role);
                }
            }
        }
        Ok(())
    }

    /// Sets the initial voters, once per shard: every map in which it has replicas but no leader yet names the same
    /// voters.
    fn found_shards(&mut self, command: &meta::FoundShards) -> Result<(), CommandRejection> {
        for placing in &command.placings {
            self.check(placing.shard, &placing.nodes)?;
        }
        for placing in &command.placings {
            let shard = self.map.shards.get_mut(&ShardId(placing.shard));
            if let Some(shard) = shard.filter(|shard| shard.replicas.is_empty() && !shard.abandoned) {
                shard.replicas =
                    placing.nodes.iter().map(|node| (NodeId(*node), ReplicaRole::Voter)).collect();
                self.map.expected_nodes = 0;
            }
        }
        Ok(())
    }

    fn record_groups(&mut self, command: &meta::RecordGroups) -> Result<(), CommandRejection> {
        for group in &command.groups {
            self.check(group.shard, &group.voters)?;
            self.check(group.shard, &group.learners)?;
            self.check(group.shard, &[group.leader])?;
        }
        for group in &command.groups {
            if let Some(shard) = self.map.shards.get_mut(&ShardId(group.shard)) {
                record(shard, group);
            }
        }
        Ok(())
    }

    fn check(&self, shard: u32, nodes: &[u64]) -> Result<(), CommandRejection> {
        let shard = ShardId(shard);
        if !self.map.shards.contains_key(&shard) {
            return Err(CommandRejection::UnknownShard(shard));
        }
        let unknown = nodes.iter().find(|node| !self.map.nodes.contains_key(&NodeId(**node)));
        unknown.map_or(Ok(()), |node| Err(CommandRejection::UnknownNode(NodeId(*node))))
    }

    /// Encodes the state as a snapshot.
    pub fn encode(&self) -> Vec<u8> {
        let token =
            |(token, node): (&u128, &NodeId)| meta::NodeToken { token: bytes_of_u128(*token), node: node.0 };
        let snapshot = meta::Snapshot {
            version: SNAPSHOT_VERSION,
            map: Some((&self.map).into()),
            next_node: self.next_node,
            next_shard: self.next_shard,
            tokens: self.tokens.iter().map(token).collect(),
            time_ms: self.time_ms,
            next_database: self.next_database,
            usage: Some((&self.usage).into()),
            requests: self.requests.encode(),
            journal: self.journal.encode(),
            decisions: self.decisions.encode(),
        };
        snapshot.encode_to_vec()
    }

    /// Decodes a snapshot that [`MetaState::encode`] wrote.
    ///
    /// # Errors
    /// If the bytes are not a valid snapshot, or have an unsupported version.
    pub fn decode(bytes: &[u8]) -> Result<MetaState, DecodeError> {
        let snapshot = meta::Snapshot::decode(bytes)?;
        if !(1..=SNAPSHOT_VERSION).contains(&snapshot.version) {
            return Err(DecodeError::Version(snapshot.version));
        }
        let map = snapshot.map.ok_or(DecodeError::NoMap)?.try_into()?;
        let mut tokens = BTreeMap::new();
        for entry in snapshot.tokens {
            tokens.insert(u128_of_bytes(&entry.token).ok_or(DecodeError::Token)?, NodeId(entry.node));
        }
        Ok(MetaState {
            map,
            next_node: snapshot.next_node,
            next_shard: snapshot.next_shard,
            next_database: snapshot.next_database.max(1),
            tokens,
            time_ms: snapshot.time_ms,
            usage: snapshot.usage.map(UsageLedger::from).unwrap_or_default(),
            requests: RecentRequests::decode(&snapshot.requests).ok_or(DecodeError::Token)?,
            journal: snapshot.journal.map(Journal::from).unwrap_or_default(),
            decisions: snapshot.decisions.into(),
        })
    }
}

/// Applies a leader's report on its group, unless the map has a later term or the shard is abandoned.
fn record(shard: &mut ShardInfo, group: &meta::GroupRecord) {
    durability::record(&mut shard.durability, group);
    if group.term < shard.leader_term || shard.abandoned {
        return;
    }
    shard.leader_hint = Some(NodeId(group.leader));
    shard.leader_term = group.term;
    if let Some(former) = group.former_leader {
        shard.former_leader = (former != 0).then_some(NodeId(former));
    }
    if group.only {
        let stays = |node: &NodeId| group.voters.contains(&node.0) || group.learners.contains(&node.0);
        shard.replicas.retain(|node, _| stays(node));
    }
    // A placed replica that has not joined the group yet keeps the role of a placed one.
    let placed = shard.role_of_placed();
    shard.replicas.values_mut().for_each(|role| *role = placed);
    shard.replicas.extend(group.learners.iter().map(|node| (NodeId(*node), ReplicaRole::Learner)));
    shard.replicas.extend(group.voters.iter().map(|node| (NodeId(*node), ReplicaRole::Voter)));
}

/// Whether a leader's report on its group would change the map.
pub(crate) fn would_change(shard: &ShardInfo, group: &meta::GroupRecord) -> bool {
    let mut after = shard.clone();
    record(&mut after, group);
    after != *shard
}

fn token(bytes: &[u8]) -> Result<u128, CommandRejection> {
    u128_of_bytes(bytes).ok_or(CommandRejection::Invalid("a token has 16 bytes"))
}

/// Why a snapshot of the state cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not a valid protobuf message.
    #[error("the snapshot of the cluster map is unreadable: {0}")]
    Message(#[from] prost::DecodeError),
    /// A field is invalid.
    #[error("the snapshot of the cluster map is unreadable: {0}")]
    Field(#[from] convert::InvalidField),
    /// The snapshot version is unsupported.
    #[error(
        "the snapshot of the cluster map has format {0}, this program reads those up to {SNAPSHOT_VERSION}"
    )]
    Version(u32),
    /// The map is missing.
    #[error("the snapshot of the cluster map holds no map")]
    NoMap,
    /// A token or a request id has the wrong length.
    #[error("the snapshot of the cluster map holds an invalid token")]
    Token,
}

#[cfg(test)]
mod tests;
