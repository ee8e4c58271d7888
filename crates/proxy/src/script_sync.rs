//! Scripts that one shard knows and another does not.
//!
//! SCRIPT LOAD tells all shards, but EVAL only the one that runs it; in Redis either makes a script known for good. So a
//! call by SHA-1 that goes to a shard of which this process does not know that it has the script first asks it, and then
//! the others, and tells it the text. Of what is known to be there nothing is asked: a script costs one question per shard
//! and process. Such a call can still find its script gone, where it was flushed meanwhile and run elsewhere again:
//! then the shard is told, and called once more. It is known by the shard's own words: a script may answer `NOSCRIPT` itself,
//! and must not run twice.
//!
//! Where a database has one shard there is nobody to ask.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::join_all;
use meridian_command::{EngineCommand, ReplyError};
use meridian_resp::{Value, decode};
use meridian_router::{Link, Router, ShardCall, Table};
use meridian_topology::{DatabaseId, ShardId};
use parking_lot::Mutex;

/// So many are known at most; then all are forgotten, and asked for anew.
const PRESENCE_ENTRIES_MAX: usize = 100_000;

/// Which shards were found to know which scripts.
#[derive(Debug, Default)]
pub(crate) struct ScriptPresence {
    known: Mutex<BTreeSet<(ShardId, Vec<u8>)>>,
}

impl ScriptPresence {
    fn has(&self, shard: ShardId, sha: &[u8]) -> bool {
        self.known.lock().contains(&(shard, sha.to_ascii_lowercase()))
    }

    fn note(&self, shard: ShardId, sha: &[u8]) {
        let mut known = self.known.lock();
        if known.len() >= PRESENCE_ENTRIES_MAX {
            known.clear();
        }
        known.insert((shard, sha.to_ascii_lowercase()));
    }
}

/// A call of a script by its SHA-1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScriptCall<'a> {
    pub(crate) table: &'a Table,
    pub(crate) database: DatabaseId,
    /// The link that it goes to.
    pub(crate) link: usize,
    pub(crate) sha: &'a [u8],
}

impl ScriptCall<'_> {
    /// Whether the shard may have to be told the script first.
    pub(crate) fn is_in_doubt(&self, known: &ScriptPresence) -> bool {
        self.has_others() && !known.has(self.table.link(self.link).shard(), self.sha)
    }

    /// Whether there are other shards that may know it. What is no SHA-1 is known to nobody.
    pub(crate) fn has_others(&self) -> bool {
        self.sha.len() == 40 && self.table.owners(self.database).len() > 1
    }

    /// Sees to it that the shard knows the script if any shard does.
    ///
    /// # Errors
    /// If one of the shards that had to be asked does not answer.
    pub(crate) async fn sync_script(
        &self,
        router: &Router,
        known: &ScriptPresence,
    ) -> Result<(), ReplyError> {
        let here = self.table.link(self.link);
        if text_at(router, here, self.database, self.sha).await?.is_none() {
            let others = self.table.owners(self.database).filter(|link| *link != self.link);
            let asked = others.map(|link| text_at(router, self.table.link(link), self.database, self.sha));
            let (mut found, mut failed) = (None, None);
            for answer in join_all(asked).await {
                match answer {
                    Ok(Some(told)) => found = Some(told),
                    Ok(None) => {}
                    Err(error) => failed = Some(error),
                }
            }
            let Some((loaded, text)) = found else { return failed.map_or(Ok(()), Err) };
            let told = [&b"0"[..], b"1"][usize::from(loaded)];
            let args = [told, &text[..]].into_iter();
            let reply = call(router, here, self.database, EngineCommand::ScriptLearn, args).await?;
            if reply != b"+OK\r\n" {
                return Err(ReplyError::INTERNAL_MALFORMED);
            }
        }
        known.note(here.shard(), self.sha);
        Ok(())
    }
}

/// Whether a shard has been told a script by SCRIPT LOAD, and its text.
///
/// # Errors
/// If it does not answer.
pub(crate) async fn text_at(
    router: &Router,
    link: &Link,
    database: DatabaseId,
    sha: &[u8],
) -> Result<Option<(bool, Bytes)>, ReplyError> {
    let reply = call(router, link, database, EngineCommand::ScriptText, std::iter::once(sha)).await?;
    match decode(&Bytes::from(reply)) {
        Ok(Some((Value::Array(parts), _))) => match <[Value; 2]>::try_from(parts) {
            Ok([Value::Integer(loaded), Value::Bulk(text)]) => Ok(Some((loaded != 0, text))),
            _ => Err(ReplyError::INTERNAL_MALFORMED),
        },
        Ok(Some((Value::Null, _))) => Ok(None),
        _ => Err(ReplyError::INTERNAL_MALFORMED),
    }
}

/// Whether a reply says that the shard does not know the script.
pub(crate) fn is_missing(reply: &[u8]) -> bool {
    reply.strip_prefix(b"-").and_then(|line| line.strip_suffix(b"\r\n")) == Some(ReplyError::NO_SCRIPT.line())
}

/// Whether one of several replies may say so.
pub(crate) fn may_be_missing(replies: &[u8]) -> bool {
    let error = ReplyError::NO_SCRIPT;
    replies.windows(error.line().len()).any(|window| window == error.line())
}

/// Tells a shard a script, if others know it, and calls it: `record` is the whole call, and `logged` whether every replica
/// executes it.
pub(crate) async fn call_script(
    router: &Router,
    known: &ScriptPresence,
    client: u64,
    by_sha: ScriptCall<'_>,
    logged: bool,
    record: Vec<u8>,
) -> Vec<u8> {
    let answered = async {
        by_sha.sync_script(router, known).await?;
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

/// Calls a command of one shard.
///
/// # Errors
/// If the shard does not answer.
pub(crate) async fn call<'a>(
    router: &Router,
    link: &Link,
    database: DatabaseId,
    command: EngineCommand,
    args: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
) -> Result<Vec<u8>, ReplyError> {
    router.execute(link, ShardCall::of(database, command, args)).await?.first().map(<[u8]>::to_vec)
}
