//! Has a node list the backups and the archived flushes at a destination.
//!
//! The doc comments of the JSON types become descriptions in the OpenAPI document.

use std::time::Duration;

use meridian_proto::admin::{self, BrowseBackupsRequest, BrowseBackupsResponse};
use meridian_topology::NodeId;
use schemars::JsonSchema;
use serde::Serialize;

use crate::{AdminError, ClusterClient, client::ADMIN_CALL_TIMEOUT, jobs::without_credentials};

/// How long a node reads the destination before it gives up.
pub const BROWSE_TIMEOUT: Duration = Duration::from_secs(30);

/// What a listing covers.
#[derive(Debug)]
pub struct ListingScope {
    /// The default is the schedule's.
    pub destination: Option<String>,
    /// Only what concerns the database of this name.
    pub database: Option<String>,
}

/// A backup at the destination.
#[derive(Debug, Serialize, JsonSchema)]
pub struct StoredBackup {
    name: String,
    /// `complete`; `partial` if it lacks a database; `extra` if only some were due; `damaged`, `unreadable` or `incomplete`.
    state: String,
    /// Why it is damaged or unreadable.
    error: Option<String>,
    /// The schedule has made it.
    scheduled: bool,
    /// When it was begun, in RFC 3339.
    begun: Option<String>,
    databases: Vec<StoredCopy>,
}

/// The copy of one database in a backup.
#[derive(Debug, Serialize, JsonSchema)]
struct StoredCopy {
    name: String,
    /// The time of its snapshot, in RFC 3339.
    taken: String,
    keys: u64,
    bytes: u64,
    encrypted: bool,
    /// It has passed a restore test.
    tested: bool,
}

/// A flush, swap or drop in the archive.
#[derive(Debug, Serialize, JsonSchema)]
pub struct StoredFlush {
    /// The value for the field `before` of a restore.
    id: String,
    /// Milliseconds since 1970.
    time_ms: u64,
    database: String,
    /// `flushall`, `flushdb`, `swapdb`, `drop`, or `rewind` if a restore has emptied the database.
    kind: String,
    numbered_databases: Vec<u32>,
    /// The keys that it has deleted or exchanged, if they are known.
    keys: Option<u64>,
}

impl ClusterClient {
    /// The backups, newest first. The node `asked` is preferred for reading.
    ///
    /// # Errors
    /// [`AdminError::NotFound`] without a destination, or the node cannot read the destination.
    #[meridian_rt::boxed]
    pub async fn stored_backups(
        &self,
        asked: Option<NodeId>,
        scope: ListingScope,
    ) -> Result<Vec<StoredBackup>, AdminError> {
        let copy = |admin::StoredCopy { name, taken, keys, bytes, encrypted, tested }| StoredCopy {
            name,
            taken,
            keys,
            bytes,
            encrypted,
            tested,
        };
        let backup = |admin::StoredBackup { name, state, error, scheduled, begun, databases }| StoredBackup {
            name,
            state,
            error,
            scheduled,
            begun,
            databases: databases.into_iter().map(copy).collect(),
        };
        Ok(self.browse(asked, scope, None).await?.backups.into_iter().map(backup).collect())
    }

    /// The flushes, swaps and drops since a Unix time in milliseconds, newest first.
    ///
    /// # Errors
    /// As [`ClusterClient::stored_backups`].
    #[meridian_rt::boxed]
    pub async fn stored_flushes(
        &self,
        asked: Option<NodeId>,
        scope: ListingScope,
        since_ms: u64,
    ) -> Result<Vec<StoredFlush>, AdminError> {
        let flush = |admin::StoredFlush { id, time_ms, database, kind, numbered_databases, keys }| {
            StoredFlush { id, time_ms, database, kind, numbered_databases, keys }
        };
        Ok(self.browse(asked, scope, Some(since_ms)).await?.flushes.into_iter().map(flush).collect())
    }

    async fn browse(
        &self,
        asked: Option<NodeId>,
        scope: ListingScope,
        flushes_since_ms: Option<u64>,
    ) -> Result<BrowseBackupsResponse, AdminError> {
        let named = scope.destination.map(without_credentials).transpose()?;
        let request = BrowseBackupsRequest {
            cluster: self.cluster_id(),
            database: scope.database,
            flushes_since_ms,
            destination: named.clone(),
        };
        let listed: BrowseBackupsResponse =
            self.node_client(asked)?.call(BROWSE_TIMEOUT + ADMIN_CALL_TIMEOUT, request).await?;
        if named.is_some_and(|named| named != listed.destination) {
            return Err(AdminError::invalid(
                "until it is upgraded, the node lists only the schedule's destination",
            ));
        }
        Ok(listed)
    }
}
