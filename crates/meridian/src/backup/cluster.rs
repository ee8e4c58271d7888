//! Connects `backup` and `export` to a cluster through their own router, which finds the leader of each shard.

use std::iter::once;

use meridian_admin::{NodeClient, convergence::ChangeScope};
use meridian_backup::BackupCluster;
use meridian_node::MapWatcher;
use meridian_router::{Router, RouterOptions};
use meridian_server::backup_worker::COMMAND_TIMEOUT;
use meridian_topology::{AdminRole, ListedDatabase};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::{
    cluster::{
        target::{ClusterTarget, RPC_TIMEOUT},
        wait::until_converged,
    },
    failure::Failure,
};

/// The router and administration clients for one cluster. The router tracks the cluster map until this is dropped.
pub(crate) struct ClusterConnection {
    pub(crate) cluster: BackupCluster,
    /// The client for the node through which the cluster was found.
    pub(crate) node: NodeClient,
    /// The last result of [`ClusterConnection::live_node`].
    last_live: Mutex<NodeClient>,
    _watcher: MapWatcher,
}

impl ClusterConnection {
    /// Connects to the cluster through one of the target's nodes.
    ///
    /// # Errors
    /// Fails if the node does not answer, the cluster is not initialized yet, or the credential lacks `role`.
    pub(crate) async fn open(target: &ClusterTarget, role: AdminRole) -> Result<ClusterConnection, Failure> {
        let checked = target.run(async |node| {
            // Unlike the watcher, these calls report why a cluster is unreachable, or too old.
            node.leader_members(RPC_TIMEOUT).await?;
            node.require(role, RPC_TIMEOUT).await?;
            node.status(RPC_TIMEOUT).await?;
            Ok(node.clone())
        });
        let node = Box::pin(checked).await?;
        let dialer = node.pool().dialer().clone();
        let seeds = vec![node.address().to_owned()];
        let watcher = MapWatcher::in_memory(seeds, dialer.clone());
        let timed_out =
            |_| Failure::running(format!("{} did not send the cluster map in time", node.address()));
        timeout(RPC_TIMEOUT, watcher.ready()).await.map_err(timed_out)?;
        let router =
            Router::new(RouterOptions { map: watcher.map(), local: None, dialer, deadline: COMMAND_TIMEOUT });
        let cluster = BackupCluster { admin: router.admin(), router };
        Ok(ClusterConnection { cluster, last_live: node.clone().into(), node, _watcher: watcher })
    }

    /// A node that answers: the same as before, or else another one of the map. If none does, the calls of the result
    /// say why.
    pub(crate) async fn live_node(&self) -> NodeClient {
        let last = self.last_live.lock().clone();
        let map = self.cluster.router.map();
        let others = map.nodes.values().filter(|node| node.address != last.address());
        for node in once(last.clone()).chain(others.filter_map(|node| last.to(&node.address).ok())) {
            if node.status(RPC_TIMEOUT).await.is_ok() {
                *self.last_live.lock() = node.clone();
                return node;
            }
        }
        last
    }

    /// Waits until no shard of the named databases is down. With `for_restore`, abandoned shards are ignored, because
    /// a restore replaces them.
    ///
    /// # Errors
    /// Fails with the shard's blocker if a shard stays down.
    pub(crate) async fn wait_serving(&self, names: &[&str], for_restore: bool) -> Result<(), Failure> {
        // The wait fetches the whole map, which would be done for each new database of a large cluster.
        let known = self.cluster.router.map();
        if for_restore && names.iter().all(|name| known.database_named(name).is_none()) {
            return Ok(());
        }
        let node = self.live_node().await;
        let serving = until_converged(&node, "nothing was copied:", None, |map, review| {
            let shards = names
                .iter()
                .filter_map(|name| map.database_named(name))
                .flat_map(|(_, one)| one.slots.shards());
            let scope = ChangeScope {
                shards: shards.filter(|shard| !for_restore || !map.is_abandoned(*shard)).collect(),
                database: None,
            };
            let is_down = scope.blockers(review).any(|blocker| blocker.shard_is_down);
            Ok(if is_down { (scope, false) } else { (ChangeScope::default(), true) })
        });
        serving.await.map(drop)
    }

    /// Lists all databases with their usage.
    ///
    /// # Errors
    /// Fails if the meta leader is unavailable.
    pub(crate) async fn databases(&self) -> Result<Vec<ListedDatabase>, Failure> {
        self.cluster.admin.list_databases(None).await.map_err(Failure::running)
    }
}
