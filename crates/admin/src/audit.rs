//! Merges the latest records of the audit logs of all nodes.
//!
//! The doc comments of the JSON types become descriptions in the OpenAPI document.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use meridian_proto::{admin::ReadAuditRequest, convert::bytes_of_u128};
use meridian_topology::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{AdminError, ClusterClient, time::parse_time};

/// How long a node may take to search its log.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The records that a reader wants.
#[derive(Clone, Debug)]
pub struct AuditQuery {
    /// The most records.
    pub limit: u32,
    /// Only those before the `time` of a record.
    pub before: Option<String>,
    /// Only those of this node.
    pub node: Option<u64>,
    /// Only those of this database.
    pub database: Option<String>,
    /// Only those of this user.
    pub user: Option<String>,
}

/// A command in the audit log of a node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct AuditRecord {
    /// The node whose log has the record.
    #[serde(default)]
    node: u64,
    /// Its number in that log.
    number: u64,
    /// By the node's clock, in RFC 3339.
    time: String,
    /// Empty if the client has not identified itself.
    user: String,
    /// The client's address.
    from: String,
    /// `redis`, `http`, `grpc` or `signal`.
    via: String,
    database: Option<String>,
    command: String,
    /// The users, settings or nodes that the command concerns.
    #[serde(default)]
    names: Vec<String>,
    allowed: bool,
    /// `accepted` before the command runs, and then `ok` or `failed`; or `denied`.
    result: String,
    error: Option<String>,
    /// The command has failed, but may have been applied.
    #[serde(default)]
    uncertain: bool,
    /// Its place in the hash chain.
    hash: String,
}

/// The latest records of the audit logs.
#[derive(Debug, Serialize, JsonSchema)]
pub struct AuditRecords {
    /// Newest first.
    records: Vec<AuditRecord>,
    /// The nodes whose logs could not be read, each with the reason.
    missing: Vec<String>,
}

impl ClusterClient {
    /// The latest records of all nodes.
    ///
    /// # Errors
    /// If no seed answers, or a node sends a malformed record.
    #[meridian_rt::boxed]
    pub async fn audit_records(&self, query: AuditQuery) -> Result<AuditRecords, AdminError> {
        let map = self.any_members().await?;
        let AuditQuery { limit, before, node: only, database, user } = query;
        if let Some(node) = only.filter(|node| !map.nodes.contains_key(&NodeId(*node))) {
            return Err(AdminError::NotFound(format!("there is no node {node}")));
        }
        // The records are compared with it as text, so it must have their form.
        if let Some(before) = &before {
            parse_time(before)?;
            if !before.ends_with('Z') || !before.contains('T') {
                return Err(AdminError::invalid("write `before` as in the records: 2026-12-25T09:00:00Z"));
            }
        }
        let request =
            ReadAuditRequest { cluster: bytes_of_u128(map.cluster.0), limit, before, database, user };
        let calls = map.nodes.values().filter(|node| only.is_none_or(|only| only == node.id.0)).map(|node| {
            let answer = self.call_node(node, READ_TIMEOUT, request.clone());
            async { (node.id, answer.await) }
        });
        let mut all = AuditRecords { records: Vec::new(), missing: Vec::new() };
        for (node, answer) in join_all(calls.collect::<Vec<_>>()).await {
            match answer {
                Ok(answer) => {
                    for line in answer.records {
                        let record: AuditRecord =
                            serde_json::from_str(&line).map_err(AdminError::malformed)?;
                        all.records.push(AuditRecord { node: node.0, ..record });
                    }
                }
                Err(error) => all.missing.push(format!("node {node}: {error}")),
            }
        }
        // The nodes of `meridian dev` share one log.
        let mut seen = BTreeSet::new();
        all.records.retain(|record| seen.insert(record.hash.clone()));
        all.records.sort_by(|one, other| other.time.cmp(&one.time));
        all.records.truncate(limit as usize);
        Ok(all)
    }
}
