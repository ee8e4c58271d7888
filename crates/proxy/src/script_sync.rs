//! Copies a script to a shard that lacks it from a shard that has it.
//!
//! SCRIPT LOAD reaches all shards, but EVAL caches a script only on the shard that runs it. In Redis either makes the
//! script available to later calls. So before a call by SHA-1 goes to a shard that is not known to have the script,
//! this process checks that shard, then the others, and sends it the source. The result is cached, so a script costs
//! one check per shard and process.
//!
//! The script can still be missing, if it was flushed in the meantime and then run on another shard. In that case it
//! is copied again and the call is retried once, unless a later write has run.
//! This case is recognized by the shard's exact reply. A script that returns the same
//! error has a report before it, because it must not run twice.
//!
//! A database with a single shard needs none of this.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::join_all;
use meridian_command::{EngineCommand, ReplyError};
use meridian_resp::{Value, decode};
use meridian_router::{Link, Router, RoutingTable, ShardCall};
use meridian_topology::{DatabaseId, ShardId};
use parking_lot::Mutex;

use crate::BufferLease;

/// Maximum number of cached entries. When it is reached, the cache is cleared and the shards are checked again.
const PRESENCE_ENTRIES_MAX: usize = 100_000;
/// The memory of an entry, in bytes.
const PRESENCE_ENTRY_BYTES: usize = 112;

/// Caches which shards are known to have which scripts.
#[derive(Debug)]
pub(crate) struct ScriptPresence {
    known: Mutex<BTreeSet<(ShardId, Vec<u8>)>>,
    lease: Mutex<BufferLease>,
}

impl ScriptPresence {
    pub(crate) fn new(lease: BufferLease) -> ScriptPresence {
        ScriptPresence { known: Mutex::default(), lease: Mutex::new(lease) }
    }

    fn has(&self, shard: ShardId, sha: &[u8]) -> bool {
        self.known.lock().contains(&(shard, sha.to_ascii_lowercase()))
    }

    /// Forgets all, because scripts have been flushed or evicted.
    pub(crate) fn clear(&self) {
        let mut known = self.known.lock();
        known.clear();
        self.lease.lock().set(0);
    }

    fn note(&self, shard: ShardId, sha: &[u8]) {
        let mut known = self.known.lock();
        if known.len() >= PRESENCE_ENTRIES_MAX {
            known.clear();
        }
        known.insert((shard, sha.to_ascii_lowercase()));
        self.lease.lock().set(known.len() * PRESENCE_ENTRY_BYTES);
    }
}

/// A call of a script by its SHA-1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScriptCall<'a> {
    pub(crate) table: &'a RoutingTable,
    pub(crate) database: DatabaseId,
    /// The index of the link to the target shard.
    pub(crate) link: usize,
    pub(crate) sha: &'a [u8],
}

impl ScriptCall<'_> {
    /// Whether the script may have to be copied to the shard first.
    pub(crate) fn may_need_copy(&self, known: &ScriptPresence) -> bool {
        self.may_be_on_other_shards() && !known.has(self.table.link(self.link).shard(), self.sha)
    }

    /// Whether other shards may have the script. False if `sha` is not as long as a SHA-1.
    pub(crate) fn may_be_on_other_shards(&self) -> bool {
        self.sha.len() == 40 && self.table.owners(self.database).len() > 1
    }

    /// Ensures that the target shard has the script if any shard has it.
    ///
    /// # Errors
    /// Fails if a shard whose answer is needed does not reply.
    pub(crate) async fn sync_script(
        &self,
        router: &Router,
        known: &ScriptPresence,
    ) -> Result<(), ReplyError> {
        let here = self.table.link(self.link);
        if fetch_script(router, here, self.database, self.sha).await?.is_none() {
            let others = self.table.owners(self.database).filter(|link| *link != self.link);
            let asked =
                others.map(|link| fetch_script(router, self.table.link(link), self.database, self.sha));
            let mut found = None;
            let mut failed = None;
            for answer in join_all(asked).await {
                match answer {
                    Ok(Some(reported)) => found = Some(reported),
                    Ok(None) => {}
                    Err(error) => failed = Some(error),
                }
            }
            let Some((loaded, text)) = found else { return failed.map_or(Ok(()), Err) };
            let reported = [&b"0"[..], b"1"][usize::from(loaded)];
            let args = [reported, &text[..]].into_iter();
            let reply = call(router, here, self.database, EngineCommand::ScriptLearn, args).await?;
            if reply != b"+OK\r\n" {
                return Err(refusal_in(&reply));
            }
        }
        known.note(here.shard(), self.sha);
        Ok(())
    }
}

/// Fetches a script from a shard: whether it was loaded by SCRIPT LOAD, and its source. `None` if the shard lacks it.
///
/// # Errors
/// Fails if the shard does not answer, or its reply is malformed.
pub(crate) async fn fetch_script(
    router: &Router,
    link: &Link,
    database: DatabaseId,
    sha: &[u8],
) -> Result<Option<(bool, Bytes)>, ReplyError> {
    let call = ShardCall::of(database, EngineCommand::ScriptText, std::iter::once(sha)).logged(false);
    let reply = Bytes::copy_from_slice(router.execute(link, call).await?.first()?);
    match decode(&reply) {
        Ok(Some((Value::Array(parts), _))) => match <[Value; 2]>::try_from(parts) {
            Ok([Value::Integer(loaded), Value::Bulk(text)]) => Ok(Some((loaded != 0, text))),
            _ => Err(ReplyError::INTERNAL_MALFORMED),
        },
        Ok(Some((Value::Null, _))) => Ok(None),
        _ => Err(refusal_in(&reply)),
    }
}

/// The error for an unexpected reply. A shard's own error is passed on, because it tells the client whether to retry.
fn refusal_in(reply: &[u8]) -> ReplyError {
    ReplyError::from_reply(reply).unwrap_or(ReplyError::INTERNAL_MALFORMED)
}

/// Whether a reply says that the shard does not know the script.
pub(crate) fn is_missing(reply: &[u8]) -> bool {
    reply.strip_prefix(b"-").and_then(|line| line.strip_suffix(b"\r\n")) == Some(ReplyError::NO_SCRIPT.line())
}

/// Whether any of these concatenated replies may be the shard's `NOSCRIPT` error.
pub(crate) fn may_be_missing(replies: &[u8]) -> bool {
    let error = ReplyError::NO_SCRIPT;
    replies.windows(error.line().len()).any(|window| window == error.line())
}

/// Copies a script to the shard if another shard has it, then calls it. `record` is the encoded call, and `logged`
/// says whether it goes through the Raft log, so that every replica executes it.
pub(crate) async fn call_script(
    router: &Router,
    known: &ScriptPresence,
    client: u64,
    by_sha: ScriptCall<'_>,
    logged: bool,
    record: Vec<u8>,
) -> Vec<u8> {
    let answered = async {
        if by_sha.may_be_on_other_shards() {
            by_sha.sync_script(router, known).await?;
        }
        let link = by_sha.table.link(by_sha.link);
        let version = by_sha.table.version_on(by_sha.database, link.shard());
        let call =
            ShardCall::encoded(by_sha.database, logged, 1, record).for_client(client).planned_at(version);
        router.execute(link, call).await?.first().map(<[u8]>::to_vec)
    };
    answered.await.unwrap_or_else(|error| {
        let mut reply = Vec::new();
        error.write(&mut reply);
        reply
    })
}

/// Executes one command on one shard and returns its reply.
///
/// # Errors
/// Fails if the shard does not answer.
pub(crate) async fn call<'a>(
    router: &Router,
    link: &Link,
    database: DatabaseId,
    command: EngineCommand,
    args: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
) -> Result<Vec<u8>, ReplyError> {
    router.execute(link, ShardCall::of(database, command, args)).await?.first().map(<[u8]>::to_vec)
}
