//! Reads the keys and functions of a running server.

use bytes::Bytes;
use meridian_client::{RoutedRequest, ServerAddress, ServerClient, TimedReply, bytes_of, field_of};
use meridian_resp::Value;

use crate::{DumpedKey, Inventory, TransferError};

/// The COUNT of each SCAN.
const SCAN_COUNT: usize = 200;
/// How often the scan of one node may begin again.
const RESTARTS_MAX: u32 = 10;

/// A server or a database whose keys can be read.
pub trait KeyServer {
    /// The replies to requests in the numbered database `db`, which may be executed in any order.
    ///
    /// # Errors
    /// If it stays unavailable, or gives an error that other requests would get too.
    fn run(&mut self, db: u64, requests: &[RoutedRequest]) -> Result<Vec<TimedReply>, TransferError>;
}

impl KeyServer for ServerClient {
    fn run(&mut self, db: u64, requests: &[RoutedRequest]) -> Result<Vec<TimedReply>, TransferError> {
        Ok(ServerClient::run(self, db, requests)?)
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
    if server.info.as_ref().is_ok_and(|info| info.contains("module:name=search")) {
        let indexes = server.call(0, RoutedRequest::at(&server.entry, &[b"FT._LIST"]))?;
        contents.modules.extend(
            indexes.as_array().is_none_or(|indexes| !indexes.is_empty()).then(|| "search".to_owned()),
        );
    }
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
    each_page(server, db, SCAN_COUNT, |server, names| {
        for (name, key) in names.iter().zip(fetch(server, db, names, clock_offset_ms)?) {
            match key {
                Ok(Some(key)) => each(Ok(key))?,
                Ok(None) => {}
                Err(refusal) => each(Err(RefusedKey {
                    db,
                    name: name.to_vec(),
                    reason: format!("the source refuses it: {refusal}"),
                }))?,
            }
        }
        Ok(())
    })
}

/// Calls `each` with about `count` names at a time, for the keys of a numbered database on every master. Some names may
/// come twice.
///
/// # Errors
/// If a master refuses SCAN or stays unavailable; or the error of `each`.
pub fn each_page<E: From<TransferError>>(
    server: &mut ServerClient,
    db: u64,
    count: usize,
    mut each: impl FnMut(&mut ServerClient, &[&[u8]]) -> Result<(), E>,
) -> Result<(), E> {
    let count = count.to_string();
    for node in server.masters() {
        let mut cursor = b"0".to_vec();
        let mut breaks = server.breaks;
        let mut restarts = 0;
        loop {
            let page = server
                .call(db, RoutedRequest::at(&node, &[b"SCAN", &cursor, b"COUNT", count.as_bytes()]))
                .map_err(TransferError::from)?;
            // A cursor of Redis means nothing after a restart or a failover.
            if std::mem::replace(&mut breaks, server.breaks) != server.breaks
                && cursor != b"0"
                && !server.is_meridian()
            {
                restarts += 1;
                if restarts > RESTARTS_MAX {
                    return Err(server.failed::<TransferError>("the connection keeps breaking").into());
                }
                cursor = b"0".to_vec();
                continue;
            }
            let parsed = page.as_array().and_then(|page| {
                let names: Option<Vec<&[u8]>> = page.get(1)?.as_array()?.iter().map(bytes_of).collect();
                Some((bytes_of(page.first()?)?, names?))
            });
            let refused = || {
                TransferError::server(
                    &node,
                    format!("SCAN: {}", page.as_str().unwrap_or("the reply is not understood")),
                )
            };
            let (next, names) = parsed.ok_or_else(refused)?;
            each(server, &names)?;
            if next == b"0" {
                break;
            }
            cursor = next.to_vec();
        }
    }
    Ok(())
}

/// A key, `None` if it does not exist, or the refusal.
pub type Fetched = Result<Option<DumpedKey>, String>;

/// The values and expiry times of keys.
pub(super) fn fetch(
    server: &mut ServerClient,
    db: u64,
    names: &[&[u8]],
    clock_offset_ms: i64,
) -> Result<Vec<Fetched>, TransferError> {
    // PEXPIRETIME is exact; PTTL is older, and is off by the time that its reply takes.
    if let (None, Some(name)) = (server.has_pexpiretime, names.first()) {
        server.has_pexpiretime =
            Some(server.call(db, RoutedRequest::keyed(&[b"PEXPIRETIME", name]))?.as_integer().is_some());
    }
    let is_absolute = server.has_pexpiretime == Some(true);
    dumps(server, db, names, is_absolute, clock_offset_ms)
}

/// As [`fetch`], with PEXPIRETIME if `is_absolute`, and otherwise with PTTL.
pub(super) fn dumps(
    server: &mut dyn KeyServer,
    db: u64,
    names: &[&[u8]],
    is_absolute: bool,
    clock_offset_ms: i64,
) -> Result<Vec<Fetched>, TransferError> {
    let expiry: &[u8] = if is_absolute { b"PEXPIRETIME" } else { b"PTTL" };
    // The expiry times are requested first, because their replies would be read late behind large values.
    let requests = [expiry, b"DUMP"]
        .into_iter()
        .flat_map(|command| names.iter().map(move |name| RoutedRequest::keyed(&[command, name])));
    let replies = server.run(db, &requests.collect::<Vec<_>>())?;
    let (times, dumps) = replies.split_at(names.len());
    let keys = names.iter().zip(times.iter().zip(dumps)).map(|(name, (time, dump))| {
        match (&time.value, &dump.value) {
            (Value::Error(refusal), _) | (_, Value::Error(refusal)) => Err(refusal.clone()),
            (Value::Integer(-2), _) | (_, Value::Null) => Ok(None),
            (Value::Integer(left), Value::Bulk(payload)) => {
                let base = if is_absolute { 0 } else { time.at_ms.saturating_add_signed(clock_offset_ms) };
                let expires_at = u64::try_from(*left).ok().map(|left| base.saturating_add(left));
                Ok(Some(DumpedKey { db, name: name.to_vec(), payload: payload.to_vec(), expires_at }))
            }
            _ => Err("the reply to PTTL or DUMP is not understood".to_owned()),
        }
    });
    Ok(keys.collect())
}
