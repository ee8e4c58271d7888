//! Keeps the source from taking writes after a cutover, and gives it back.
//!
//! A pause alone is not enough: it ends by itself, and the writes that have waited are then executed. Every method here can be
//! repeated, also after one that was interrupted.

mod acl;
mod lineage;
mod rights;
mod unfenced;
mod watch;

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    net::SocketAddr,
    time::Duration,
};

use meridian_client::{ServerAddress, info_field};
use serde::{Deserialize, Serialize};

use crate::{
    WayBackKind,
    error::{MigrateError, Result},
    folder::FolderState,
    source::{Source, SourceNode, StreamPoint, info_number, master_in, replicas_in},
};
pub(crate) use acl::{AclFreeze, RUNNER_USER, acl_users};
use lineage::Lineage;
pub(crate) use rights::WriteCommands;
pub(crate) use unfenced::UnfencedSource;
pub(crate) use watch::{Breach, BreachKind, FreezeWatch};

/// The way in which one cutover freezes the source and feeds it afterwards. It is in the migration's record, so it holds no
/// secret.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct CutoverPlan {
    #[serde(rename = "fence")]
    pub(crate) freeze: SourceFreeze,
    pub(crate) way_back: WayBackKind,
    /// The point at which a replica was demoted.
    pub(crate) origin: Option<StreamPoint>,
    /// The identity of a source that has a way back, but no fence.
    #[serde(default)]
    pub(crate) unfenced: UnfencedSource,
}

impl CutoverPlan {
    /// The source as the way back reads and writes it. Its clients reach no unrelated server that takes its place.
    pub(crate) fn way_back_source(&self, source: &Source, state: &FolderState) -> Result<Source> {
        let frozen = self.freeze.frozen_source(source, state)?;
        Ok(if self.freeze == SourceFreeze::Operator { self.unfenced.pin(frozen) } else { frozen })
    }
}

/// The means that keeps writes from the source.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SourceFreeze {
    Replica(ReplicaFreeze),
    Acl(AclFreeze),
    /// The operator has stopped the writers.
    Operator,
}

/// The source is a read-only replica of the runner.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ReplicaFreeze {
    pub(crate) server: ServerAddress,
    run_id: String,
    /// The runner's listener, and the address at which the source reaches it.
    pub(crate) listen: SocketAddr,
    pub(crate) master: ServerAddress,
    /// Whether the source allows CONFIG, so that it can get a password for its master.
    pub(crate) has_password: bool,
    /// Whether it had `replica-read-only no`.
    was_writable: bool,
    /// The server's own address, if `server` is that of a balancer or a proxy.
    #[serde(default)]
    own: Option<ServerAddress>,
    /// The runner's address before `master`.
    #[serde(default)]
    pub(crate) earlier_master: Option<ServerAddress>,
    /// Its replicas, each with the id of its process. That is empty for one that could not be checked, and is not watched.
    #[serde(default)]
    replicas: BTreeMap<String, String>,
    /// An operator has lifted the freeze, so not even a restart brings it back.
    #[serde(default)]
    pub(crate) is_lifted: bool,
    /// The commands of a master that its process had rejected before it got its current data.
    #[serde(default)]
    pub(crate) skipped: u64,
    /// The freeze is in its configuration file, so only an operator can have removed it.
    #[serde(default)]
    is_saved: bool,
    /// Its replication ids: its own, and those that the runner has given it.
    #[serde(default)]
    lineage: Lineage,
}

/// The most servers of a source that is no cluster.
const SERVERS_MAX: usize = 64;
pub(crate) const BEHIND_BALANCER: &str = "the source's URL leads to a balancer or a proxy, and the server's own address is not reachable: \
    if that drops a replica, a rollback needs `start` with another URL of the server";

/// How many commands of its masters a server's process has rejected.
pub(crate) fn skipped_commands(node: &mut SourceNode) -> Result<u64> {
    Ok(info_number(&node.info("stats")?, "unexpected_error_replies").unwrap_or(0))
}

impl ReplicaFreeze {
    /// Reads the state of a master. Also returns its `masterauth`, if it allows CONFIG.
    pub(crate) fn plan(
        source: &Source,
        node: &mut SourceNode,
        listen: SocketAddr,
        master: ServerAddress,
        warn: &mut dyn FnMut(String),
    ) -> Result<(ReplicaFreeze, Option<String>)> {
        let masterauth = node.setting("masterauth")?;
        let has_password = match &masterauth {
            Some(password) => node.try_call(&["CONFIG", "SET", "masterauth", password])?.is_ok(),
            None => false,
        };
        let was_writable = node.setting("replica-read-only")?.is_some_and(|value| value == "no");
        let own = source.own_address(node)?;
        if own.is_none() {
            warn(BEHIND_BALANCER.to_owned());
        }
        let mut freeze = ReplicaFreeze {
            server: node.address.clone(),
            run_id: node.run_id()?,
            listen,
            master,
            has_password,
            was_writable,
            own: own.filter(|own| *own != node.address),
            earlier_master: None,
            replicas: BTreeMap::new(),
            is_lifted: false,
            skipped: skipped_commands(node)?,
            is_saved: false,
            lineage: Lineage::default(),
        };
        freeze.lineage.learn(source, node)?;
        freeze.add_replicas(source, &node.info("replication")?, warn);
        Ok((freeze, masterauth))
    }

    /// Adds the new replicas in the text of INFO, and theirs.
    fn add_replicas(&mut self, source: &Source, info: &str, warn: &mut dyn FnMut(String)) {
        let mut found = replicas_in(info);
        while let Some(address) = found.pop()
            && self.replicas.len() < SERVERS_MAX
        {
            let Entry::Vacant(entry) = self.replicas.entry(address.to_string()) else { continue };
            let read =
                source.node(&address).and_then(|mut node| Ok((node.run_id()?, node.info("replication")?)));
            let (run_id, info) = read.unwrap_or_else(|error| {
                warn(format!("a replica cannot be watched, and takes writes if it is promoted: {error}"));
                Default::default()
            });
            entry.insert(run_id);
            found.extend(replicas_in(&info));
        }
    }

    /// Connects to the frozen process at any address that leads to it, or else to the process that has replaced it.
    pub(crate) fn connect(&self, source: &Source) -> Result<SourceNode> {
        let mut addresses: Vec<ServerAddress> =
            std::iter::once(&self.server).chain(&self.own).cloned().collect();
        let recorded = addresses.len();
        let others: Vec<_> =
            source.addresses().into_iter().filter(|other| !addresses.contains(other)).collect();
        addresses.extend(others);
        let mut successor = None;
        let mut failure = None;
        for (at, address) in addresses.iter().enumerate() {
            match source.node(address).and_then(|mut node| Ok((node.run_id()?, node))) {
                Ok((run_id, node)) if run_id == self.run_id => return Ok(node),
                // A balancer may lead to a replica that was promoted.
                Ok((run_id, node)) if at < recorded && !self.replicas.values().any(|id| *id == run_id) => {
                    successor = Some(node)
                }
                Ok(_) => {}
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        successor.ok_or_else(|| {
            failure.unwrap_or_else(|| MigrateError::server(&self.server, "it leads to another server now"))
        })
    }

    /// Whether the runner listens at this address, or has before.
    pub(crate) fn is_runner(&self, master: &ServerAddress) -> bool {
        self.master == *master || self.earlier_master.as_ref() == Some(master)
    }

    /// Why a master cannot become the runner's replica, if it cannot.
    pub(crate) fn obstacle(source: &Source, node: &mut SourceNode) -> Result<Option<&'static str>> {
        Ok(if source.is_cluster {
            Some("a node of a Redis Cluster cannot follow another server")
        } else if source.is_before_7() {
            Some("a Redis before 7.0 cannot read meridian's values")
        } else if node.setting("tls-replication")?.is_some_and(|value| value == "yes") {
            Some("it replicates with TLS")
        } else if node.may_have_compressed_bitmaps()? {
            Some("it compresses bitmaps, which are strings here, and would fail at their APPEND or SETRANGE")
        } else {
            // The port is invalid, so the command changes nothing even if it is allowed.
            let refusal = node.try_call(&["REPLICAOF", "meridian", "probe"])?.err().unwrap_or_default();
            let is_allowed = refusal.contains("master port") || refusal.contains("not an integer");
            (!is_allowed).then_some("it refuses REPLICAOF")
        })
    }

    fn impose(&self, node: &mut SourceNode) -> Result<()> {
        node.call(&["REPLICAOF", &self.master.host, &self.master.port.to_string()])?;
        let info = node.info("replication")?;
        if master_in(&info).is_none() || info_field(&info, "slave_read_only") != Some("1") {
            return Err(MigrateError::server(
                &self.server,
                "it takes writes as a replica: set replica-read-only to yes",
            ));
        }
        Ok(())
    }

    /// The replication id with which the frozen server will ask for a sync. A replica without data of a master would send
    /// none, so it is promoted and demoted in one transaction, which lets no write in.
    pub(crate) fn identify(&self, node: &mut SourceNode) -> Result<String> {
        if node.try_call(&["MULTI"])?.is_ok() {
            node.call(&["REPLICAOF", "NO", "ONE"])?;
            node.call(&["REPLICAOF", &self.master.host, &self.master.port.to_string()])?;
            node.call(&["EXEC"])?;
        }
        Ok(node.point()?.replication_id)
    }

    fn lift(&self, node: &mut SourceNode, state: &FolderState, lifting: Lifting) -> Result<()> {
        let master = master_in(&node.info("replication")?);
        // Before a cutover, the server may have become another's replica in a failover.
        if master.is_some_and(|master| master == self.master || lifting == Lifting::Rollback) {
            node.call(&["REPLICAOF", "NO", "ONE"])?;
        }
        if self.has_password {
            node.call(&["CONFIG", "SET", "masterauth", state.masterauth.as_deref().unwrap_or_default()])?;
        }
        if self.was_writable {
            node.call(&["CONFIG", "SET", "replica-read-only", "no"])?;
        }
        Ok(())
    }
}

/// The occasion on which a freeze is lifted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifting {
    /// It was prepared, but not imposed.
    Prepared,
    /// The cutover has failed after it may have been imposed.
    Imposed,
    Rollback,
}

/// Connections to the servers of a freeze. They are opened before the pause, so that it is short.
pub(crate) struct FrozenServers {
    freeze: SourceFreeze,
    /// Each with its index among the freeze's servers.
    nodes: Vec<(usize, SourceNode)>,
    /// The replicas that do not answer.
    unreachable: Vec<ServerAddress>,
}

impl SourceFreeze {
    /// Connects to all servers of the freeze.
    pub(crate) fn connect(&self, source: &Source) -> Result<FrozenServers> {
        let nodes = self.servers().into_iter().enumerate().map(|(at, (address, _))| match self {
            SourceFreeze::Replica(freeze) => Ok((at, freeze.connect(source)?)),
            _ => Ok((at, source.node(address)?)),
        });
        Ok(FrozenServers {
            freeze: self.clone(),
            nodes: nodes.collect::<Result<_>>()?,
            unreachable: Vec::new(),
        })
    }

    /// Connects to the servers that answer, which must include all current masters.
    pub(crate) fn connect_available(&self, source: &Source) -> Result<FrozenServers> {
        if let SourceFreeze::Replica(_) = self {
            return self.connect(source);
        }
        let mut servers = FrozenServers { freeze: self.clone(), nodes: Vec::new(), unreachable: Vec::new() };
        let mut failure = None;
        for (at, (address, _)) in self.servers().into_iter().enumerate() {
            match source.node(address) {
                Ok(node) => servers.nodes.push((at, node)),
                Err(error) => {
                    servers.unreachable.push(address.clone());
                    failure.get_or_insert(error);
                }
            }
        }
        let Some(failure) = failure else { return Ok(servers) };
        // A server may have several addresses.
        let reached = servers.each().map(SourceNode::run_id).collect::<Result<Vec<_>>>()?;
        if reached.is_empty() {
            return Err(failure);
        }
        for master in self.at_master(source)?.servers()? {
            if !reached.contains(&source.node(&master.address)?.run_id()?) {
                return Err(failure);
            }
        }
        Ok(servers)
    }

    /// As [`SourceFreeze::connect_available`], without the unrelated servers that have taken an address of the source.
    pub(crate) fn connect_own(&self, source: &Source) -> Result<FrozenServers> {
        let mut servers = self.connect_available(source)?;
        if let SourceFreeze::Acl(freeze) = self {
            servers.nodes.retain(|(at, _)| !freeze.nodes[*at].is_foreign);
        }
        Ok(servers)
    }

    fn at_master(&self, source: &Source) -> Result<Source> {
        source.at_master(self.addresses())
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = ServerAddress> {
        let own = if let SourceFreeze::Replica(freeze) = self { freeze.own.clone() } else { None };
        self.servers().into_iter().map(|(address, _)| address.clone()).chain(own)
    }

    pub(crate) fn run_ids(&self) -> Vec<String> {
        self.servers().into_iter().map(|(_, run_id)| run_id.to_owned()).collect()
    }

    /// The address of each server, and the id of its process when it was last seen.
    fn servers(&self) -> Vec<(&ServerAddress, &str)> {
        match self {
            SourceFreeze::Replica(freeze) => vec![(&freeze.server, &freeze.run_id)],
            SourceFreeze::Acl(freeze) => {
                freeze.nodes.iter().map(|node| (&node.address, &node.run_id[..])).collect()
            }
            SourceFreeze::Operator => Vec::new(),
        }
    }

    /// The source as the runner reads and writes it during the freeze.
    pub(crate) fn frozen_source(&self, source: &Source, state: &FolderState) -> Result<Source> {
        Ok(match self {
            SourceFreeze::Replica(freeze) => source.at(&freeze.connect(source)?.address),
            // A client that a master refuses would go on to a replica.
            SourceFreeze::Acl(_) => {
                self.at_master(source)?.only_master()?.with_user(RUNNER_USER, &state.password)
            }
            SourceFreeze::Operator => self.at_master(source)?,
        })
    }
}

impl FrozenServers {
    /// The freeze, with the knowledge of which servers have saved it.
    pub(crate) fn freeze(&self) -> SourceFreeze {
        self.freeze.clone()
    }

    fn each(&mut self) -> impl Iterator<Item = &mut SourceNode> {
        self.nodes.iter_mut().map(|(_, node)| node)
    }

    /// Makes the changes that no client notices: the credentials of the way back.
    pub(crate) fn prepare(&mut self, state: &FolderState) -> Result<()> {
        self.nodes.iter_mut().try_for_each(|(_, node)| prepare(&self.freeze, node, state))
    }

    /// Holds back writes for at most `time`. Returns whether every server does so.
    pub(crate) fn pause(&mut self, time: Duration) -> Result<bool> {
        let mut is_paused = !self.nodes.is_empty();
        let is_replica =
            |at: usize| matches!(&self.freeze, SourceFreeze::Acl(freeze) if freeze.nodes[at].is_replica);
        for (_, node) in self.nodes.iter_mut().filter(|(at, _)| !is_replica(*at)) {
            is_paused &= node.try_call(&["CLIENT", "PAUSE", &time.as_millis().to_string(), "WRITE"])?.is_ok();
        }
        Ok(is_paused)
    }

    /// Ends a pause. A server that refuses this has refused the pause too, or ends it by itself.
    pub(crate) fn unpause(&mut self) -> Result<()> {
        self.each().try_for_each(|node| node.try_call(&["CLIENT", "UNPAUSE"]).map(drop))
    }

    /// Makes every server refuse writes. Returns a warning if that will not outlast a restart.
    pub(crate) fn impose(&mut self) -> Result<Option<String>> {
        for (index, node) in &mut self.nodes {
            impose(&self.freeze, *index, node)?;
            if let SourceFreeze::Acl(freeze) = &self.freeze {
                freeze.nodes[*index].check_users(node)?;
            }
        }
        let unsaved = self.save()?;
        Ok(unsaved.map(|reason| format!("the source will take writes again if it restarts: {reason}")))
    }

    /// Makes every server take writes again, and removes the credentials of the way back. Returns a warning if that will not
    /// outlast a restart.
    pub(crate) fn lift(&mut self, state: &FolderState, lifting: Lifting) -> Result<Option<String>> {
        // This closes the connections of the way back, so no late write of it can replace a client's.
        self.remove_runner()?;
        let mut later = BTreeSet::new();
        match &self.freeze {
            SourceFreeze::Replica(freeze) => freeze.lift(&mut self.nodes[0].1, state, lifting)?,
            SourceFreeze::Acl(freeze) => {
                if lifting != Lifting::Prepared {
                    for (at, node) in &mut self.nodes {
                        later.extend(freeze.lift(*at, node)?);
                    }
                }
            }
            SourceFreeze::Operator => {}
        }
        self.unpause()?;
        let unsaved = if lifting == Lifting::Prepared { None } else { self.save()? };
        let mut warnings = Vec::new();
        if !later.is_empty() && lifting == Lifting::Rollback {
            let names = Vec::from_iter(later).join(", ");
            warnings
                .push(format!("check the rules of the users that were created after the cutover: {names}"));
        }
        if let (Some(address), SourceFreeze::Acl(freeze)) = (self.unreachable.first(), &self.freeze) {
            warnings.push(format!(
                "{address} does not answer, and may keep its fence; {}",
                freeze.instructions()
            ));
        } else if let Some(reason) =
            unsaved.filter(|reason| !NEVER_SAVED.iter().any(|text| reason.contains(text)))
        {
            warnings.push(format!("check the configuration of the source before it restarts: {reason}"));
        }
        Ok((!warnings.is_empty()).then(|| warnings.join("; ")))
    }

    /// Deletes the user with which the way back writes, if there is one.
    pub(crate) fn remove_runner(&mut self) -> Result<()> {
        if let SourceFreeze::Acl(_) = self.freeze {
            self.each().try_for_each(|node| node.call(&["ACL", "DELUSER", RUNNER_USER]).map(drop))?;
        }
        Ok(())
    }

    /// Writes each server's state to its files. Returns the first refusal.
    pub(crate) fn save(&mut self) -> Result<Option<String>> {
        let mut unsaved = None;
        for (at, node) in &mut self.nodes {
            let is_acl = matches!(self.freeze, SourceFreeze::Acl(_));
            let has_acl_file = is_acl && node.try_call(&["ACL", "SAVE"])?.is_ok();
            let refusal = if has_acl_file { None } else { node.try_call(&["CONFIG", "REWRITE"])?.err() };
            match &mut self.freeze {
                SourceFreeze::Replica(freeze) => freeze.is_saved = refusal.is_none(),
                SourceFreeze::Acl(freeze) => freeze.nodes[*at].is_saved = refusal.is_none(),
                SourceFreeze::Operator => {}
            }
            unsaved =
                unsaved.or(refusal.map(|refusal| format!("{}: CONFIG REWRITE: {refusal}", node.address)));
        }
        Ok(unsaved)
    }
}

/// Refusals of CONFIG REWRITE by a server that cannot have saved the freeze either.
const NEVER_SAVED: [&str; 3] = ["without a config file", "NOPERM", "unknown command"];

fn prepare(freeze: &SourceFreeze, node: &mut SourceNode, state: &FolderState) -> Result<()> {
    match freeze {
        SourceFreeze::Replica(freeze) => {
            if freeze.has_password {
                node.call(&["CONFIG", "SET", "masterauth", &state.password])?;
            }
            if freeze.was_writable {
                node.call(&["CONFIG", "SET", "replica-read-only", "yes"])?;
            }
            Ok(())
        }
        SourceFreeze::Acl(_) => acl::add_runner(node, &state.password),
        SourceFreeze::Operator => Ok(()),
    }
}

fn impose(freeze: &SourceFreeze, index: usize, node: &mut SourceNode) -> Result<()> {
    match freeze {
        SourceFreeze::Replica(freeze) => freeze.impose(node),
        SourceFreeze::Acl(freeze) => freeze.nodes[index].impose(node, &freeze.writes),
        SourceFreeze::Operator => Ok(()),
    }
}
