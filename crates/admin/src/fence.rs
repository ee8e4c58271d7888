//! Closes a database to its clients for a restore, and opens it again.
//!
//! The new fence is committed to the cluster map, and the leader of each shard then writes it to its log. A shard
//! confirms the fence only for slots that it serves, and moving slots take their fence along. So once every slot is
//! confirmed, no shard serves one under an earlier fence.

use std::time::Duration;

use futures_util::future::join_all;
use meridian_proto::{
    admin::ShardFenceRequest,
    convert::{bytes_of_u128, runs_of},
};
use meridian_rt::{Backoff, Retry};
use meridian_topology::{
    ClusterMap, Database, DatabaseChange, DatabaseId, DatabaseMode, Fence, RestoreMark, ShardId,
};
use tonic::Status;

use crate::{
    AdminError, ClusterClient,
    leader::{self, Resend, RetryPolicy},
};

/// How long the shards may take to enforce a fence, including failovers and the cutover of a slot move.
const ENFORCE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one replica may take to answer.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));

/// A database that [`ClusterClient::close_database`] has closed. Dropping this does not open it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedDatabase {
    /// The name of the database.
    pub name: String,
    /// The id of the database.
    pub id: DatabaseId,
    /// The fencing token, for the router's `ShardCall::fenced`. The next change of the mode invalidates it.
    pub token: u64,
}

impl ClusterClient {
    /// Sets a database's mode to `loading`, and returns once all of its shards enforce that. The database may be
    /// closed already: the earlier token then passes on no shard any more.
    ///
    /// # Errors
    /// A refusal if there is no such database, the cluster's format is too old, or another request has changed the
    /// mode meanwhile. After [`AdminError::Unknown`], the database may be closed, or close later.
    #[meridian_rt::boxed]
    pub async fn close_database(&self, name: &str) -> Result<ClosedDatabase, AdminError> {
        self.set_mode(name, DatabaseMode::Loading).await
    }

    /// Sets a database's mode and its mark in the cluster map, without waiting for its shards, which may be lost.
    ///
    /// # Errors
    /// [`AdminError::Conflict`] if its fencing token is no longer `seen`; otherwise as [`ClusterClient::close_database`].
    #[meridian_rt::boxed]
    pub async fn set_in_map(
        &self,
        database: DatabaseId,
        seen: u64,
        mode: DatabaseMode,
        restore: Option<RestoreMark>,
    ) -> Result<Fence, AdminError> {
        let fence = Fence::new(mode, self.next_token(seen).await?);
        self.change_database(DatabaseChange::SetFence { database, seen, fence, restore }).await.map(|_| fence)
    }

    /// As [`ClusterClient::set_in_map`], for a restore into a database that stays open. It continues this [`Fence::run`], or
    /// begins one. Writes with the new token pass like those of clients, until the next change of the fence.
    ///
    /// # Errors
    /// As [`ClusterClient::set_in_map`].
    #[meridian_rt::boxed]
    pub async fn set_run_in_map(
        &self,
        database: DatabaseId,
        seen: u64,
        run: Option<u64>,
        restore: Option<RestoreMark>,
    ) -> Result<Fence, AdminError> {
        let token = self.next_token(seen).await?;
        let fence = Fence { run: run.unwrap_or(token), ..Fence::new(DatabaseMode::Open, token) };
        self.change_database(DatabaseChange::SetFence { database, seen, fence, restore }).await.map(|_| fence)
    }

    /// Opens a database after its restore, and returns once all of its shards serve clients.
    ///
    /// # Errors
    /// A refusal if the token is no longer valid, because the database was closed again or opened. After
    /// [`AdminError::Unknown`], the database may be open, or open later.
    #[meridian_rt::boxed]
    pub async fn open_database(
        &self,
        closed: &ClosedDatabase,
        restore: Option<RestoreMark>,
    ) -> Result<(), AdminError> {
        match self.replace_fence(closed, DatabaseMode::Open, restore).await {
            Err(AdminError::Conflict) => Err(superseded(&closed.name)),
            opened => opened.map(drop),
        }
    }

    /// Like [`ClusterClient::open_database`], but whichever restore has closed the database. That restore fails at its
    /// next write.
    ///
    /// # Errors
    /// As [`ClusterClient::close_database`].
    #[meridian_rt::boxed]
    pub async fn force_open_database(&self, name: &str) -> Result<(), AdminError> {
        self.set_mode(name, DatabaseMode::Open).await.map(drop)
    }

    async fn set_mode(&self, name: &str, mode: DatabaseMode) -> Result<ClosedDatabase, AdminError> {
        for _ in 0..DatabaseChange::ATTEMPTS {
            let listed = self.database(name).await?;
            let seen =
                ClosedDatabase { name: name.to_owned(), id: listed.id, token: listed.database.fence.token };
            match self.replace_fence(&seen, mode, None).await {
                Err(AdminError::Conflict) => {}
                replaced => return replaced.map(|token| ClosedDatabase { token, ..seen }),
            }
        }
        Err(AdminError::Conflict)
    }

    /// Replaces the fence that has the token of `seen`, waits until the shards enforce the new one, and returns its
    /// token.
    async fn replace_fence(
        &self,
        seen: &ClosedDatabase,
        mode: DatabaseMode,
        restore: Option<RestoreMark>,
    ) -> Result<u64, AdminError> {
        let fence = self.set_in_map(seen.id, seen.token, mode, restore).await?;
        self.await_fence(&seen.name, seen.id, fence).await.map(|()| fence.token)
    }

    /// A fencing token above `seen`.
    pub(crate) async fn next_token(&self, seen: u64) -> Result<u64, AdminError> {
        // A recovered meta group may have forgotten a fence that a shard enforces, but its epoch has jumped ahead.
        Ok(self.map().await?.epoch.0.max(seen).saturating_add(1))
    }

    /// Waits until the shards of a database enforce a fence that the cluster map has.
    ///
    /// # Errors
    /// A refusal if the database is gone, or a shard enforces a later fence; otherwise [`AdminError::Unknown`].
    #[meridian_rt::boxed]
    pub async fn await_fence(&self, name: &str, id: DatabaseId, fence: Fence) -> Result<(), AdminError> {
        let check = || self.check_enforced(name, id, fence.token);
        match Retry::within(POLL_BACKOFF, ENFORCE_TIMEOUT).run(check, |error| !error.is_refusal()).await {
            Err(error) if !error.is_refusal() => Err(AdminError::Unknown(format!(
                "the mode of the database \"{name}\" is {} now, but is not in effect everywhere yet: {error}",
                fence.mode
            ))),
            outcome => outcome,
        }
    }

    /// Checks that all slots are served under the fence with `token`. Only a refusal means that they never will be.
    async fn check_enforced(&self, name: &str, id: DatabaseId, token: u64) -> Result<(), AdminError> {
        let map = self.map().await?;
        let database = map.databases.get(&id).filter(|database| !database.dropped);
        let gone = || AdminError::NotFound(format!("there is no database \"{name}\""));
        let (database, shards) = database.map(|found| (found, found.slots.shards())).ok_or_else(gone)?;
        let tokens = join_all(shards.iter().map(|shard| self.enforced_token(&map, id, database, *shard)));
        for (shard, enforced) in shards.iter().zip(tokens.await) {
            let reason = match enforced {
                Ok(enforced) if enforced == token => continue,
                Ok(enforced) if enforced > token => return Err(superseded(name)),
                Ok(_) => "it has not logged the mode".to_owned(),
                Err(status) => status.message().to_owned(),
            };
            return Err(AdminError::Unknown(format!("shard {shard}: {reason}")));
        }
        Ok(())
    }

    /// The token of the fence that a shard's leader enforces on the slots that `map` assigns to the shard.
    async fn enforced_token(
        &self,
        map: &ClusterMap,
        id: DatabaseId,
        database: &Database,
        shard: ShardId,
    ) -> Result<u64, Status> {
        let runs = runs_of(&database.slots.runs_of(shard), shard);
        let request = &ShardFenceRequest {
            cluster: bytes_of_u128(map.cluster.0),
            database: id.0,
            shard: shard.0,
            runs,
        };
        let attempt = |node| self.send(map, node, REPLICA_TIMEOUT, request.clone());
        let candidates = || leader::candidates(map, shard, None);
        let (_, answer) = leader::call(RetryPolicy::new(Resend::Always), candidates, attempt).await?;
        Ok(answer.fence.unwrap_or_default().token)
    }
}

fn superseded(name: &str) -> AdminError {
    AdminError::Invalid(format!(
        "another restore or migration has taken over the database \"{name}\", or it was reopened"
    ))
}
