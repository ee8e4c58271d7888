//! The cluster as this command uses it: with a router of its own, which finds the leaders of all shards.

use std::{sync::Arc, time::Duration};

use meridian_node::MapWatcher;
use meridian_router::{Router, RouterOptions};
use meridian_rt::disk::RealDisk;
use meridian_topology::{AdminRole, ListedDatabase};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::{
    admin::{Admin, Target},
    converge::{self, Scope},
    failure::Failure,
};

/// How long the cluster may take to answer.
const ANSWER: Duration = Duration::from_secs(10);
/// How long writes may take. They are sent again until then if a shard changes its leader.
const COMMAND: Duration = Duration::from_secs(60);

/// See the module.
pub(crate) struct Cluster {
    pub(crate) router: Arc<Router>,
    /// As `meridian status` shows it.
    pub(crate) id: String,
    admin: Admin,
    /// Follows the map until it is dropped, which it keeps in the folder.
    _follower: MapWatcher,
    _folder: TempDir,
}

impl Cluster {
    /// Finds the cluster.
    ///
    /// # Errors
    /// If nobody answers, there is no cluster yet, or the credential lacks `role`.
    pub(crate) async fn reach(target: &Target, role: AdminRole) -> Result<Cluster, Failure> {
        let admin = target.admin()?;
        // Says why, if there is no answer.
        let (map, _) = admin.nodes(ANSWER).await?;
        admin.require(role, ANSWER).await?;
        let folder =
            tempfile::tempdir().map_err(|error| Failure::running(format!("temporary folder: {error}")))?;
        let dialer = admin.dialer().clone();
        let seeds = vec![target.address.clone()];
        let follower = MapWatcher::start(Arc::new(RealDisk), folder.path(), seeds, dialer.clone()).await;
        let follower = follower.map_err(Failure::running)?;
        let silent = |_| Failure::running(format!("{} does not tell of the cluster", target.address));
        timeout(ANSWER, follower.ready()).await.map_err(silent)?;
        let options = RouterOptions { map: follower.map(), local: None, dialer, deadline: COMMAND };
        let (router, id) = (Router::new(options), map.cluster.to_string());
        Ok(Cluster { router, id, admin, _follower: follower, _folder: folder })
    }

    /// Waits while a shard of these databases is down. Abandoned shards count unless they are to be `restored`.
    ///
    /// # Errors
    /// The blocker of such a shard, if it lasts.
    pub(crate) async fn wait_serving(&self, names: &[&String], restored: bool) -> Result<(), Failure> {
        let serving = converge::wait(&self.admin, ("nothing was copied:", None), |map, review| {
            let shards = names
                .iter()
                .filter_map(|name| map.database_named(name))
                .flat_map(|(_, one)| one.slots.shards());
            let scope = Scope {
                shards: shards.filter(|shard| !restored || !map.is_abandoned(*shard)).collect(),
                database: None,
            };
            let is_down = scope.blockers(review).any(|blocker| blocker.shard_is_down);
            Ok(if is_down { (scope, false) } else { (Scope::default(), true) })
        });
        serving.await.map(drop)
    }

    /// All databases, with what they use.
    ///
    /// # Errors
    /// If nobody answers.
    pub(crate) async fn databases(&self) -> Result<Vec<ListedDatabase>, Failure> {
        self.router.list_databases(None).await.map_err(Failure::running)
    }
}

/// Those that were asked for by their names, or all.
///
/// # Errors
/// If there is none of a name.
pub(crate) fn chosen<T>(
    all: Vec<T>,
    names: &[String],
    name_of: impl Fn(&T) -> &str,
) -> Result<Vec<T>, Failure> {
    if let Some(missing) = names.iter().find(|name| !all.iter().any(|one| name_of(one) == *name)) {
        let there: Vec<&str> = all.iter().map(&name_of).collect();
        return Err(Failure::usage(format!("there is no database \"{missing}\", only {}", there.join(", "))));
    }
    let is_wanted = |one: &T| names.is_empty() || names.iter().any(|name| name == name_of(one));
    Ok(all.into_iter().filter(is_wanted).collect())
}
