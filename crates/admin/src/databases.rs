//! Creates, alters and lists databases.

use std::time::Duration;

use meridian_proto::{
    admin::{
        ChangeDatabaseRequest, ListDatabasesRequest, ListDatabasesResponse, ListNodesRequest,
        blocker::Subject,
    },
    convert::bytes_of_u128,
};
use meridian_rt::{Retry, random};
use meridian_topology::{
    Database, DatabaseChange, DatabasePage, Limits, ListedDatabase, ShardId, UserChange,
};

use crate::{
    AdminError, ClusterClient,
    client::{ADMIN_CALL_TIMEOUT, SEED_TIMEOUT},
    node_client::ELECTION_BACKOFF,
    propagation::PROPAGATION_TIMEOUT,
    spec::{DatabasePatch, DatabaseSpec},
};

/// How long a client with seeds waits for all processes to confirm a change: as long as their lease on the map.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a change is retried.
const CHANGE_RETRY_DEADLINE: Duration = Duration::from_secs(8);

/// The result of [`ClusterClient::alter_database`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AlterOutcome {
    /// The database had these settings already, so nothing was sent.
    Unchanged,
    /// The change is committed.
    Changed {
        /// The processes that have not confirmed it.
        unconfirmed: Vec<String>,
    },
}

/// The most databases that one call lists.
const DATABASES_PER_CALL: u32 = 5000;

/// A page of the databases.
#[derive(Debug, Default)]
pub struct ListedPage {
    /// The databases of the page.
    pub databases: Vec<ListedDatabase>,
    /// The number of databases that match the search, on all pages.
    pub total: usize,
    /// Whether more follow the last one.
    pub has_more: bool,
}

impl ClusterClient {
    /// Creates a database with the settings of the patch and its first users. Returns the processes that have not
    /// confirmed the change.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] for a wrong name or setting, [`AdminError::Exists`], or as [`ClusterClient::change_database`].
    #[meridian_rt::boxed]
    pub async fn create_database(
        &self,
        name: &str,
        patch: &DatabasePatch,
        users: Vec<UserChange>,
    ) -> Result<Vec<String>, AdminError> {
        DatabaseSpec::default().apply(patch)?;
        Database::check_name(name).map_err(AdminError::invalid)?;
        let spec = DatabaseSpec::for_new(&*self.map().await?, patch)?;
        self.change_database(spec.creation(name, users)).await
    }

    /// Applies a patch to a database, and sends only the differences. After a concurrent change, the patch is applied
    /// again on top of it.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] for a wrong setting, [`AdminError::NotFound`], or as [`ClusterClient::change_database`].
    #[meridian_rt::boxed]
    pub async fn alter_database(
        &self,
        name: &str,
        patch: &DatabasePatch,
    ) -> Result<AlterOutcome, AdminError> {
        for _ in 0..DatabaseChange::ATTEMPTS {
            let listed = self.database(name).await?;
            let database = &listed.database;
            let Some(change) = patch.alteration(listed.id, database)? else {
                return Ok(AlterOutcome::Unchanged);
            };
            if !database.limits.evicts() && patch.limits.eviction.as_deref().is_some_and(Limits::is_policy) {
                self.admit_eviction(database, listed.size.value().map(|size| size.memory_bytes)).await?;
            }
            match self.change_database(change).await {
                Err(AdminError::Conflict) => {}
                changed => return changed.map(|unconfirmed| AlterOutcome::Changed { unconfirmed }),
            }
        }
        Err(AdminError::Conflict)
    }

    /// One database, with its usage.
    ///
    /// # Errors
    /// [`AdminError::NotFound`], or the meta leader is unavailable.
    #[meridian_rt::boxed]
    pub async fn database(&self, name: &str) -> Result<ListedDatabase, AdminError> {
        let listed = self.list_databases(Some(name)).await?;
        let found = listed.into_iter().find(|listed| listed.database.name == name);
        found.ok_or_else(|| AdminError::no_database(name))
    }

    /// Makes a change, and waits until every reachable process knows of it. Returns the names of the other processes.
    ///
    /// An attempt with an unknown outcome is retried under the same request id.
    ///
    /// # Errors
    /// A [refusal](AdminError::is_refusal), or the cluster is unavailable. Only after [`AdminError::Unknown`] may the change still take
    /// effect.
    #[meridian_rt::boxed]
    pub async fn change_database(&self, change: DatabaseChange) -> Result<Vec<String>, AdminError> {
        self.commit_change(change, true).await
    }

    /// Like [`ClusterClient::change_database`], but waits for other processes only if `confirms`.
    pub(crate) async fn commit_change(
        &self,
        change: DatabaseChange,
        confirms: bool,
    ) -> Result<Vec<String>, AdminError> {
        // The map is fetched before the change, which may revoke the credential of this client.
        let mut map =
            self.map_from(|seed| async move { Ok(seed.leader_members(SEED_TIMEOUT).await?.map) }).await?;
        map.format.require_format(change.format())?;
        let request = ChangeDatabaseRequest {
            cluster: self.cluster_id(),
            change: Some(change.into()),
            request: bytes_of_u128(random::next_u128()),
            attempt: self.attempt.map(Into::into),
            authors: self.authors.clone(),
        };
        let answer = self
            .call_any_node(Some(Retry::within(ELECTION_BACKOFF, CHANGE_RETRY_DEADLINE)), &request)
            .await?;
        if answer.conflict {
            return Err(AdminError::Conflict);
        }
        if let Some(mut maps) = self.maps().cloned() {
            // The change is committed even if this process gets the map late.
            let arrived = async { maps.wait_for(|map| map.epoch.0 >= answer.epoch).await.is_ok() };
            let _ = tokio::time::timeout(ADMIN_CALL_TIMEOUT, arrived).await;
            map = self.followed_map().unwrap_or(map);
        }
        let timeout = if self.follows_map() { PROPAGATION_TIMEOUT } else { CONFIRM_TIMEOUT };
        Ok(if confirms { self.unconfirmed(&map, answer.epoch, timeout).await } else { Vec::new() })
    }

    /// All databases, with their usage. With a name only that one.
    ///
    /// # Errors
    /// If the meta leader is unavailable.
    #[meridian_rt::boxed]
    pub async fn list_databases(&self, name: Option<&str>) -> Result<Vec<ListedDatabase>, AdminError> {
        if let Some(name) = name {
            let request =
                ListDatabasesRequest { name: name.to_owned(), limit: 1, ..ListDatabasesRequest::default() };
            return self.list(request).await?.try_into().map_err(AdminError::malformed);
        }
        Ok(self.page_of_databases(&DatabasePage::default()).await?.databases)
    }

    /// A page of the databases, with their usage. A long one is fetched in parts.
    ///
    /// # Errors
    /// If the meta leader is unavailable.
    #[meridian_rt::boxed]
    pub async fn page_of_databases(&self, page: &DatabasePage) -> Result<ListedPage, AdminError> {
        let mut listed = ListedPage::default();
        let wanted = if page.limit == 0 { u32::MAX } else { page.limit };
        loop {
            let after = listed.databases.last().map_or(&page.after, |last| &last.database.name).clone();
            let limit = wanted.saturating_sub(listed.databases.len() as u32).min(DATABASES_PER_CALL);
            let answer = self
                .list(ListDatabasesRequest {
                    search: page.search.clone(),
                    after,
                    limit,
                    ..Default::default()
                })
                .await?;
            let total = answer.total.unwrap_or_default();
            let has_more = answer.has_more;
            let mut part: Vec<ListedDatabase> = answer.try_into().map_err(AdminError::malformed)?;
            let is_done = !has_more || part.is_empty() || limit < DATABASES_PER_CALL;
            listed.databases.append(&mut part);
            (listed.total, listed.has_more) = (total as usize, has_more);
            if is_done || listed.databases.len() >= wanted as usize {
                if page.limit == 0 {
                    listed.databases.sort_by_key(|one| one.id);
                }
                return Ok(listed);
            }
        }
    }

    async fn list(&self, request: ListDatabasesRequest) -> Result<ListDatabasesResponse, AdminError> {
        let request = ListDatabasesRequest { cluster: self.cluster_id(), ..request };
        self.query_through_election(&request).await
    }

    /// The shards that no node can serve, according to the meta leader.
    ///
    /// # Errors
    /// If the meta leader is unavailable.
    #[meridian_rt::boxed]
    pub async fn shards_down(&self) -> Result<Vec<ShardId>, AdminError> {
        let request = ListNodesRequest { cluster: self.cluster_id(), omits_databases: true };
        let blockers = self.query(None, &request).await?.review.unwrap_or_default().blockers;
        let down = blockers.into_iter().filter_map(|blocker| match blocker.subject {
            Some(Subject::Shard(shard)) if blocker.shard_is_down => Some(ShardId(shard)),
            _ => None,
        });
        Ok(down.collect())
    }
}
