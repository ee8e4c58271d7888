//! Reads the keys and functions of a running server.

use bytes::Bytes;
use meridian_client::{RoutedRequest, ServerAddress, ServerClient, TimedReply, bytes_of, field_of};
use meridian_resp::Value;

use super::values::{ReadKey, ValueReader};
use crate::{DumpedKey, Inventory, SearchIndexes, TransferError};

/// The COUNT of each SCAN.
const SCAN_COUNT: usize = 200;
/// How often the scan of one node may begin again.
const RESTARTS_MAX: u32 = 10;

/// A server or a database whose keys can be read.
pub trait KeyServer {
    /// The replies to requests in the numbered database `db`, which may be executed in any order. Replies beyond
    /// `bytes_max` may be [dropped](TimedReply::is_dropped).
    ///
    /// # Errors
    /// If it stays unavailable, or gives an error that other requests would get too.
    fn run(
        &mut self,
        db: u64,
        requests: &[RoutedRequest],
        bytes_max: usize,
    ) -> Result<Vec<TimedReply>, TransferError>;

    /// How many of the first keys have about `bytes_max` together; at least one. A server that drops replies takes all.
    ///
    /// # Errors
    /// As [`KeyServer::run`].
    fn fitting(&mut self, db: u64, names: &[&[u8]], bytes_max: usize) -> Result<usize, TransferError>;
}

impl KeyServer for ServerClient {
    fn run(
        &mut self,
        db: u64,
        requests: &[RoutedRequest],
        bytes_max: usize,
    ) -> Result<Vec<TimedReply>, TransferError> {
        Ok(self.run_within(db, requests, bytes_max)?)
    }

    // Asking for the sizes would take a command for each key, which a service may bill.
    fn fitting(&mut self, _: u64, names: &[&[u8]], _: usize) -> Result<usize, TransferError> {
        Ok(names.len())
    }
}

/// A key whose value the server refuses to return.
pub(super) struct RefusedKey {
    pub(super) db: u64,
    pub(super) name: Vec<u8>,
    pub(super) reason: String,
}

pub(super) type Scanned = Result<DumpedKey, RefusedKey>;

/// A line of INFO about a numbered database.
pub struct KeyCount {
    pub db: u64,
    pub keys: u64,
    pub expiring: u64,
}

/// The numbered databases in the text of INFO.
pub fn key_counts(info: &str) -> impl Iterator<Item = KeyCount> {
    info.lines().filter_map(|line| {
        let (db, fields) = line.strip_prefix("db")?.split_once(':')?;
        let count = |name| fields.split(',').find_map(|field| field.strip_prefix(name)?.parse().ok());
        Some(KeyCount {
            db: db.parse().ok()?,
            keys: count("keys=")?,
            expiring: count("expires=").unwrap_or(0),
        })
    })
}

/// The commands in the text of `INFO commandstats`, each with the number of its calls. A subcommand is written as `client|id`.
pub fn command_calls(info: &str) -> impl Iterator<Item = (&str, u64)> {
    info.lines().filter_map(|line| {
        let (name, fields) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        Some((name, fields.split(',').next()?.parse().ok()?))
    })
}

/// The numbered databases and modules of a server.
///
/// # Errors
/// If it refuses INFO, without which neither its databases nor other nodes of its cluster are known.
pub fn contents(server: &mut ServerClient) -> Result<Inventory, TransferError> {
    if let Err(refusal) = &server.info {
        return Err(server.failed(format!(
            "{refusal}; the import needs INFO, SCAN, PTTL, DUMP, SELECT and FUNCTION LIST there"
        )));
    }
    let mut contents = Inventory::default();
    for node in server.masters() {
        let info = server.call(0, RoutedRequest::at(&node, &[b"INFO", b"keyspace"]))?;
        if let Value::Error(refusal) = info {
            return Err(server.failed(format!("INFO: {refusal}")));
        }
        for count in key_counts(info.as_str().unwrap_or_default()) {
            *contents.databases.entry(count.db).or_default() += count.keys;
        }
    }
    contents.indexes = SearchIndexes::read(server)?.unwrap_or_default();
    Ok(contents)
}

/// The source code of a node's libraries of functions, or its refusal.
pub fn libraries(
    server: &mut ServerClient,
    node: &ServerAddress,
) -> Result<Result<Vec<Bytes>, String>, TransferError> {
    let major =
        server.field("redis_version").and_then(|version| version.split('.').next()?.parse::<u32>().ok());
    if major.is_some_and(|major| major < 7) {
        return Ok(Ok(Vec::new()));
    }
    let reply = server.call(0, RoutedRequest::at(node, &[b"FUNCTION", b"LIST", b"WITHCODE"]))?;
    let code = |library| field_of(library, "library_code").and_then(bytes_of).map(Bytes::copy_from_slice);
    let all = reply.as_array().and_then(|libraries| libraries.iter().map(code).collect());
    Ok(all.ok_or_else(|| reply.as_str().unwrap_or("the reply to FUNCTION LIST is not understood").to_owned()))
}

/// Calls `each` for the keys of a numbered database on every master, possibly twice for some. Expiry times are shifted
/// by `clock_offset_ms` from this machine's clock.
///
/// # Errors
/// If a master refuses SCAN or stays unavailable; or the error of `each`.
pub(super) fn each_key(
    server: &mut ServerClient,
    db: u64,
    clock_offset_ms: i64,
    each: &mut dyn FnMut(Scanned) -> Result<(), TransferError>,
) -> Result<(), TransferError> {
    let mut reader = ValueReader::untried(clock_offset_ms, false);
    PageScan::new(server, db, SCAN_COUNT).run(server, |server, names| {
        let mut left = names.to_vec();
        while let Some(batch) = reader.take(server, db, &mut left)? {
            for ReadKey { name, key, .. } in batch {
                let refused = |refusal| RefusedKey {
                    db,
                    name: name.to_vec(),
                    reason: format!("the source refuses it: {refusal}"),
                };
                key.map_err(refused).transpose().map_or(Ok(()), &mut *each)?;
            }
        }
        Ok(())
    })
}

/// A scan of the keys of one numbered database on every master.
#[derive(Debug)]
pub struct PageScan {
    db: u64,
    count: String,
    /// The masters that are left. The last is being scanned.
    nodes: Vec<ServerAddress>,
    cursor: Vec<u8>,
    /// The client's count of broken connections at the last page.
    breaks: u64,
    restarts: u32,
}

impl PageScan {
    /// A scan with about `count` names in a page.
    pub fn new(server: &ServerClient, db: u64, count: usize) -> PageScan {
        let nodes = server.masters().into_iter().rev().collect();
        PageScan {
            db,
            count: count.to_string(),
            nodes,
            cursor: b"0".to_vec(),
            breaks: server.breaks,
            restarts: 0,
        }
    }

    /// Calls `each` for every page. Some names may come twice. After an error, another call with the same client continues
    /// at the page that has failed.
    ///
    /// # Errors
    /// If a master refuses SCAN or stays unavailable; or the error of `each`.
    pub fn run<E: From<TransferError>>(
        &mut self,
        server: &mut ServerClient,
        mut each: impl FnMut(&mut ServerClient, &[&[u8]]) -> Result<(), E>,
    ) -> Result<(), E> {
        while let Some(node) = self.nodes.last() {
            let request = RoutedRequest::at(node, &[b"SCAN", &self.cursor, b"COUNT", self.count.as_bytes()]);
            let page = server.call(self.db, request).map_err(TransferError::from)?;
            // A cursor of Redis means nothing after a restart or a failover.
            let has_broken = std::mem::replace(&mut self.breaks, server.breaks) != server.breaks;
            if has_broken && self.cursor != b"0" && !server.is_meridian() {
                self.restarts += 1;
                self.cursor = b"0".to_vec();
                if self.restarts > RESTARTS_MAX {
                    return Err(TransferError::server(node, "the connection keeps breaking").into());
                }
                continue;
            }
            let parsed = page.as_array().and_then(|page| {
                let names: Option<Vec<&[u8]>> = page.get(1)?.as_array()?.iter().map(bytes_of).collect();
                Some((bytes_of(page.first()?)?, names?))
            });
            let refusal = page.as_str().unwrap_or("the reply is not understood");
            let (next, names) =
                parsed.ok_or_else(|| TransferError::server(node, format!("SCAN: {refusal}")))?;
            each(server, &names)?;
            self.cursor = next.to_vec();
            if next == b"0" {
                self.nodes.pop();
                self.restarts = 0;
            }
        }
        Ok(())
    }
}

/// A key, `None` if it does not exist, or the refusal.
pub type Fetched = Result<Option<DumpedKey>, String>;
