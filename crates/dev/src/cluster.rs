//! Starts, runs and stops all machines of the cluster.

use meridian_node::CacheSize;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::future::{LocalBoxFuture, join_all};
use meridian_node::InitError;
use meridian_raft::Timing;
use meridian_rt::net::{Dialer, TcpListener};
use meridian_server::{ServerExit, defaults::DEFAULT_ADDRESS, serve::ListenAddresses, sockets, wan::Wan};
use meridian_telemetry::Telemetry;
use meridian_topology::ClusterMap;
use tokio_util::sync::CancellationToken;

use crate::{
    DataDirectory, DevError, DevOptions,
    machine::{DevMachine, MachineClients, MachineSetup},
    ports::PortAllocator,
    secret::secret,
    settle::settle,
};

/// How long the cluster may take to form.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of voters per shard.
const REPLICATION: u32 = 3;

/// The emulated machines that make up the cluster.
pub struct DevCluster {
    machines: Vec<DevMachine>,
}

impl DevCluster {
    /// Starts the nodes in order. The first bootstraps the cluster and the others join it, unless they are members
    /// already.
    pub fn start<'a>(
        options: &'a DevOptions,
        data: &'a DataDirectory,
        wan: Option<&'a Wan>,
        telemetry: &'a Arc<Telemetry>,
    ) -> LocalBoxFuture<'a, Result<DevCluster, DevError>> {
        Box::pin(async move {
            let mut listeners = Vec::new();
            for index in 0..options.nodes {
                listeners.push(listen(index == 0).await?);
            }
            let addresses = listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string()));
            let addresses: Vec<String> = addresses.collect::<std::io::Result<_>>().map_err(DevError::Io)?;
            let region = |index: usize| options.regions[index % options.regions.len()].as_str();
            let placed = addresses
                .iter()
                .enumerate()
                .map(|(index, address)| (address.clone(), region(index).to_owned()));
            let placed: BTreeMap<String, String> = placed.collect();
            let timing = wan.map_or_else(Timing::default, |wan| Timing::for_round_trip(wan.longest()));
            let mut cluster = DevCluster { machines: Vec::new() };
            for (index, listener) in listeners.into_iter().enumerate() {
                let own = addresses[index].clone();
                let others = addresses.iter().filter(|other| index > 0 && **other != own).cloned().collect();
                let machine = DevMachine::new(MachineSetup {
                    data: data.node(index as u64 + 1),
                    address: own,
                    region: region(index).to_owned(),
                    zone: zone(index / options.regions.len()),
                    join: others,
                    timing,
                    key_cache: match options.cache_bytes {
                        Some(bytes) => CacheSize::Bytes(bytes / options.nodes),
                        None => CacheSize::Automatic { nodes: options.nodes },
                    },
                    dialer: wan.map_or_else(Dialer::direct, |wan| wan.dialer(region(index), placed.clone())),
                    audit: data.audit.clone(),
                    telemetry: Arc::clone(telemetry),
                });
                if let Err(failure) = cluster.add(machine, listener, options.shards).await {
                    cluster.stop().await;
                    return Err(failure);
                }
            }
            Ok(cluster)
        })
    }

    async fn add(&mut self, machine: DevMachine, listener: TcpListener, shards: u32) -> Result<(), DevError> {
        let first = self.machines.is_empty();
        self.machines.push(machine);
        let last = self.machines.len() - 1;
        self.machines[last].start(listener).await?;
        let node = self.machines[last].node();
        if first {
            match node.init(shards, REPLICATION).await {
                Ok(_) | Err(InitError::Member(_)) => return Ok(()),
                Err(error) => return Err(DevError::Init(error)),
            }
        }
        let joined = tokio::time::timeout(BOOTSTRAP_TIMEOUT, node.member()).await;
        let member = joined.map_err(|_| DevError::JoinTimeout)?;
        match self.machines[0].node().member_now() {
            Some(founder) if founder.cluster != member.cluster => Err(DevError::OtherCluster(member.id)),
            _ => Ok(()),
        }
    }

    /// Waits until the cluster has formed or recovered, then starts the proxies. Every machine serves Redis Cluster
    /// clients, and the first of each region also serves plain Redis and HTTP clients.
    pub fn open<'a>(
        &'a mut self,
        options: &'a DevOptions,
        listen: Vec<SocketAddr>,
    ) -> LocalBoxFuture<'a, Result<Arc<ClusterMap>, DevError>> {
        Box::pin(async move {
            let members = join_all(self.machines.iter().map(|machine| machine.node().member())).await;
            let formed = tokio::time::timeout(BOOTSTRAP_TIMEOUT, settle(&members)).await;
            formed.map_err(|_| DevError::ReadyTimeout)?;
            let map = Arc::clone(&members[0].map().borrow());
            let shards = map.shards.len() - 1;
            if options.shards > 1 && shards != options.shards as usize {
                tracing::warn!(
                    "--shards {} has no effect: the existing cluster has {shards}; change that with `meridian db alter default --spread`",
                    options.shards
                );
            }
            let secret: Arc<str> = secret(options.data.as_deref()).into();
            let mut ports = PortAllocator::new(options, listen);
            let mut regions = BTreeSet::new();
            for machine in &mut self.machines {
                let is_first = regions.insert(machine.place.region.clone());
                let mut listen = if is_first { ports.next().await? } else { ListenAddresses::default() };
                listen.named = ports.named().await?;
                machine.clients = Some(MachineClients {
                    is_observed: is_first && regions.len() == 1,
                    listen,
                    secret: Arc::clone(&secret),
                    tokens: [None, None],
                });
                machine.serve().await?;
            }
            Ok(map)
        })
    }

    /// Runs until `stop` is cancelled or a machine cannot continue, then drains the clients.
    pub fn live<'a>(
        &'a mut self,
        data: &'a DataDirectory,
        stop: &'a CancellationToken,
    ) -> LocalBoxFuture<'a, Result<ServerExit, DevError>> {
        Box::pin(async move {
            let ending = stop.child_token();
            let lives = self.machines.iter_mut().map(|machine| async {
                let end = machine.live(&ending).await;
                // When one machine exits, all others stop too.
                ending.cancel();
                end
            });
            let ends = join_all(lives).await;
            join_all(self.machines.iter_mut().map(DevMachine::drain)).await;
            let ends = ends.into_iter().collect::<Result<Vec<ServerExit>, DevError>>()?;
            match ends.into_iter().find(|end| *end != ServerExit::Stop) {
                None => Ok(ServerExit::Stop),
                Some(end) if !data.is_temporary() => Ok(end),
                Some(_) => Err(DevError::Disk(data.path.clone())),
            }
        })
    }

    /// The machines, in the order of their nodes' ids.
    pub fn machines(&self) -> &[DevMachine] {
        &self.machines
    }

    /// Stops all nodes.
    pub fn stop(mut self) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            // All nodes stop together, so leadership transfers would be pointless.
            join_all(self.machines.iter_mut().map(DevMachine::halt)).await;
        })
    }
}

/// Binds a node's listener. The first node gets the default address of `meridian status`, if that port is free.
async fn listen(is_first: bool) -> Result<TcpListener, DevError> {
    if is_first && let Ok(listener) = TcpListener::bind(DEFAULT_ADDRESS).await {
        return Ok(listener);
    }
    Ok(sockets::listen(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).await?)
}

/// The name of a zone by its index: a, b, c, …
fn zone(number: usize) -> String {
    let letter = u8::try_from(number).ok().and_then(|number| b'a'.checked_add(number)).unwrap_or(b'z');
    char::from(letter).to_string()
}
