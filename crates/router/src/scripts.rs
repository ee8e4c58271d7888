//! Copies a script to a shard that lacks it, before a call by its SHA-1 goes there.
//!
//! SCRIPT LOAD reaches all shards, but EVAL caches a script only on the shard that runs it. In Redis either makes the script
//! available to later calls. A process remembers where it has found a script, so that costs one check per shard. A call that
//! cannot be repeated after a `NOSCRIPT` is checked every time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_command::{
    EngineCommand, ReplyError,
    wire::{self, Record, Records},
};
use meridian_resp::{Value, decode};
use meridian_topology::{DatabaseId, ShardId};
use parking_lot::Mutex;

use crate::{Link, Router, RoutingTable, ShardCall};

/// When this many places are remembered, all are forgotten and checked again.
const PLACES_MAX: usize = 100_000;
/// The most scripts that one call copies at a time.
const COPIES_AT_ONCE: usize = 16;
/// The most scripts of a `SCRIPT EXISTS` in a transaction that are looked up on other shards. Each costs a read there.
const ASKED_MAX: usize = 64;

/// A SHA-1 in lower-case hexadecimal digits.
type Sha = [u8; 40];

/// The shards on which this process has found each script of a database.
#[derive(Debug, Default)]
pub(crate) struct ScriptPresence(Mutex<BTreeSet<(DatabaseId, ShardId, Sha)>>);

/// A script in a shard's cache.
#[derive(Clone, Debug)]
pub struct CachedScript {
    /// SCRIPT LOAD has cached it, so it is never evicted.
    is_loaded: bool,
    pub text: Bytes,
}

/// The scripts that a record looks up.
fn shas_of(record: &Record<'_>) -> Vec<Sha> {
    let is_transaction = wire::without_key(record.clone()).head.command == EngineCommand::ExecuteAll;
    let mut shas = Vec::new();
    for call in record.inner() {
        let count = match call.head.command {
            EngineCommand::Evalsha | EngineCommand::EvalshaRo => 1,
            EngineCommand::ScriptExists if is_transaction => ASKED_MAX,
            _ => 0,
        };
        let named =
            call.args().from(call.added()).iter().take(count).filter_map(|sha| Sha::try_from(sha).ok());
        shas.extend(named.map(|sha| sha.map(|digit| digit.to_ascii_lowercase())));
    }
    shas
}

/// The scripts that the EVALs among the records send.
fn texts_in(calls: &[(usize, &[u8])]) -> BTreeMap<Vec<u8>, Bytes> {
    let records = calls.iter().flat_map(|(_, records)| Records::new(records).flatten());
    let evals = records
        .flat_map(|record| record.inner().collect::<Vec<_>>())
        .filter(|call| matches!(call.head.command, EngineCommand::Eval | EngineCommand::EvalRo));
    evals
        .filter_map(|call| call.args().get(1).map(Bytes::copy_from_slice))
        .map(|text| (sha1_smol::Sha1::from(&text).digest().to_string().into_bytes(), text))
        .collect()
}

impl Router {
    /// The scripts that must be checked before the records go to their links.
    fn doubtful_scripts(
        &self,
        table: &RoutingTable,
        database: DatabaseId,
        calls: &[(usize, &[u8])],
    ) -> BTreeSet<(usize, Sha)> {
        use EngineCommand as C;
        let may_look_up =
            |command| matches!(command, C::Evalsha | C::EvalshaRo | C::ExecuteAll | C::ExecuteOnce);
        let mut doubtful = BTreeSet::new();
        if table.owners(database).len() < 2 {
            return doubtful;
        }
        for (link, records) in calls.iter().filter(|(_, records)| wire::commands(records).any(may_look_up)) {
            let shard = table.link(*link).shard();
            for record in Records::new(records).flatten().filter(|record| may_look_up(record.head.command)) {
                let is_repeatable = !record.head.command.spec().is_internal();
                let is_known =
                    |sha: &Sha| is_repeatable && self.scripts.0.lock().contains(&(database, shard, *sha));
                doubtful.extend(
                    shas_of(&record).into_iter().filter(|sha| !is_known(sha)).map(|sha| (*link, sha)),
                );
            }
        }
        doubtful
    }

    /// Whether [`Router::provide_scripts`] has anything to do.
    pub fn may_lack_scripts(
        &self,
        table: &RoutingTable,
        database: DatabaseId,
        calls: &[(usize, &[u8])],
    ) -> bool {
        !self.doubtful_scripts(table, database, calls).is_empty()
    }

    /// Gives each link's shard the scripts that its records call, if another shard has them or one of the records sends them.
    ///
    /// # Errors
    /// Fails, with none of the records applied, if a shard whose answer is needed does not give it.
    pub async fn provide_scripts(
        &self,
        table: &RoutingTable,
        database: DatabaseId,
        calls: &[(usize, &[u8])],
    ) -> Result<(), ReplyError> {
        let doubtful = self.doubtful_scripts(table, database, calls);
        if doubtful.is_empty() {
            return Ok(());
        }
        let sent = texts_in(calls);
        let copies: Vec<_> = doubtful
            .into_iter()
            .map(|(link, sha)| self.provide_script(table, database, link, sha, sent.get(&sha[..])))
            .collect();
        let copied =
            Box::pin(stream::iter(copies).buffer_unordered(COPIES_AT_ONCE).try_collect::<()>()).await;
        copied.map_err(|error| if error.is_outcome_unknown() { crate::DEADLINE_PASSED } else { error })
    }

    async fn provide_script(
        &self,
        table: &RoutingTable,
        database: DatabaseId,
        link: usize,
        sha: Sha,
        sent: Option<&Bytes>,
    ) -> Result<(), ReplyError> {
        let target = table.link(link);
        if self.cached_script(target, database, &sha).await?.is_none() {
            let found = match sent {
                Some(text) => Some(CachedScript { is_loaded: false, text: text.clone() }),
                None => self.find_script(table, database, &sha).await?,
            };
            let Some(CachedScript { is_loaded, text }) = found else { return Ok(()) };
            let args = [if is_loaded { &b"1"[..] } else { b"0" }, &text];
            let call = ShardCall::of(database, EngineCommand::ScriptLearn, args.into_iter());
            if let Some(error) = ReplyError::from_reply(self.execute(target, call).await?.first()?) {
                // The EVAL of an invalid script gets that error itself.
                return if sent.is_some() { Ok(()) } else { Err(error) };
            }
        }
        let mut places = self.scripts.0.lock();
        if places.len() >= PLACES_MAX {
            places.clear();
        }
        places.insert((database, target.shard(), sha));
        Ok(())
    }

    /// Forgets where the scripts of a database are, because some were flushed or evicted.
    pub fn forget_scripts(&self, database: DatabaseId) {
        let own = (database, ShardId(0), [0; 40])..=(database, ShardId(u32::MAX), [u8::MAX; 40]);
        self.scripts.0.lock().extract_if(own, |_| true).for_each(drop);
    }

    /// A script from any shard of a database.
    ///
    /// # Errors
    /// Fails if a shard does not answer, and no other has the script.
    pub async fn find_script(
        &self,
        table: &RoutingTable,
        database: DatabaseId,
        sha: &[u8],
    ) -> Result<Option<CachedScript>, ReplyError> {
        let ask = |link| self.cached_script(table.link(link), database, sha);
        let mut answers: stream::FuturesUnordered<_> = table.owners(database).map(ask).collect();
        let mut outcome = Ok(None);
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(Some(script)) => return Ok(Some(script)),
                Ok(None) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    async fn cached_script(
        &self,
        link: &Link,
        database: DatabaseId,
        sha: &[u8],
    ) -> Result<Option<CachedScript>, ReplyError> {
        let call = ShardCall::of(database, EngineCommand::ScriptText, std::iter::once(sha)).logged(false);
        let reply = Bytes::copy_from_slice(self.execute(link, call).await?.first()?);
        match decode(&reply) {
            Ok(Some((Value::Array(parts), _))) => match <[Value; 2]>::try_from(parts) {
                Ok([Value::Integer(loaded), Value::Bulk(text)]) => {
                    Ok(Some(CachedScript { is_loaded: loaded != 0, text }))
                }
                _ => Err(ReplyError::INTERNAL_MALFORMED),
            },
            Ok(Some((Value::Null, _))) => Ok(None),
            // A shard's own error tells the client whether to retry.
            _ => Err(ReplyError::from_reply(&reply).unwrap_or(ReplyError::INTERNAL_MALFORMED)),
        }
    }
}
