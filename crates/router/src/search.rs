//! Asks the search indexes of all shards of a database, and changes their catalog.
//!
//! The shard of slot 0 decides on the catalog, and the others have copies. Every answer names its catalog, and counts only if
//! all name the same. A caller that finds a difference repairs it, so one that dies halfway through a change leaves no harm.

mod cut;
mod moment;
mod pause;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::try_join_all;
use meridian_command::{
    EngineCommand, ProxyCommand, ReplyError,
    search::{Catalog, CatalogStamp, DocumentType, IndexDefinition},
    wire::Replies,
};
use meridian_rt::{Backoff, Retry, blocking, clock::Instant};
use meridian_search::{
    IndexPoint, Operation, Part, QueryOptions, Request, Schema, ShardReply, ShardRequest, Stage, Value,
    WordCounts, edit,
};
use meridian_topology::{DatabaseId, ShardId, Slot};

use crate::{
    Link, Router, RoutingTable, ShardCall,
    local::{ReadBound, ReadPoint},
};
use cut::FailedCuts;
pub use moment::{Attempts, Watch};
pub(crate) use pause::Pauses;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(20));
/// A longer reply is not decoded on a runtime's thread.
const QUICK_REPLY_BYTES: usize = 256 << 10;
/// A shard gets this share of the time that is left, so that its refusal arrives before the link gives up.
const TIME_SHARE: f64 = 0.9;
/// A query that has spent its time on a failover or on locks still gets this long to run.
pub const TIME_MIN: Duration = Duration::from_secs(1);
const CONTENDED: ReplyError =
    ReplyError::new("TRYAGAIN The indexes or the slots of the database keep changing");
const DROPPED_MEANWHILE: ReplyError =
    ReplyError::new("ERR Another client has dropped the index after some of its documents were deleted");

/// A client's demands on the freshness of its reads.
pub trait Freshness: Sync {
    /// Whether its level is below `linearizable`.
    fn allows_follower(&self) -> bool;

    /// The bound for a follower of a shard whose slots have this version; `None` if only the leader may answer.
    fn bound(&self, shard: ShardId, slot_version: u64) -> Option<ReadBound>;

    /// Notes the state from which a shard has answered.
    fn note(&self, shard: ShardId, point: ReadPoint);
}

/// The indexes of a database, as one user may use them.
#[derive(Clone, Copy)]
pub struct SearchClient<'a> {
    pub router: &'a Arc<Router>,
    pub database: DatabaseId,
    /// The user may access all keys under these prefixes.
    pub permitted: &'a [Vec<u8>],
    /// Without it, the leaders answer.
    pub freshness: Option<&'a dyn Freshness>,
}

/// An operation for all shards.
#[derive(Clone, Copy, Debug)]
pub struct Question<'a> {
    pub operation: Operation,
    pub args: &'a [&'a [u8]],
    /// Its result [depends on the words](Request::scores_words) of all shards.
    pub scores_words: bool,
    pub stage: Stage,
    /// With it, the query fails with [`ShardReply::CHANGED`] unless its result has been the same since then.
    pub since: Option<&'a Watch>,
}

impl<'a> Question<'a> {
    /// An operation that has no query.
    pub fn plain(operation: Operation, args: &'a [&'a [u8]]) -> Question<'a> {
        Question { operation, args, scores_words: false, stage: Stage::Whole, since: None }
    }
}

/// One request to each shard of a routing table.
#[derive(Clone, Copy)]
struct Round<'a> {
    question: Question<'a>,
    table: &'a RoutingTable,
    deadline: Instant,
    may_follow: bool,
    word_counts: WordCounts<'a>,
    /// The [watch](QueryOptions::watch) for the shard at each position.
    watch: &'a (dyn Fn(usize) -> u64 + Sync),
}

impl<'a> Round<'a> {
    fn of_leaders(question: Question<'a>, table: &'a RoutingTable, deadline: Instant) -> Round<'a> {
        Round {
            question,
            table,
            deadline,
            may_follow: false,
            word_counts: WordCounts::default(),
            watch: &|_| 0,
        }
    }
}

/// The parts of a result, one from each shard.
#[derive(Debug, Default)]
pub struct SearchParts {
    pub values: Vec<Value>,
    /// Their size in memory.
    pub bytes: usize,
    /// The bytes that merging may take.
    pub bytes_max: usize,
    /// The shards of the values.
    shards: Vec<Asked>,
}

/// A shard, as of an answer.
#[derive(Debug)]
struct Asked {
    link: Arc<Link>,
    slot_version: u64,
    stamp: CatalogStamp,
    point: IndexPoint,
}

/// Takes the failure of a call whose slots have moved for `fallback`. The routing table then has their new place.
fn unless_moved<T>(outcome: Result<T, ReplyError>, fallback: T) -> Result<T, ReplyError> {
    outcome.or_else(|error| if error == ReplyError::TRANSACTION_MOVED { Ok(fallback) } else { Err(error) })
}

impl SearchClient<'_> {
    /// Parses and runs a query on this thread, if the database has one shard, which this process leads, and that is quick.
    /// Otherwise the query must be [asked](SearchClient::ask).
    pub fn search_here<'r>(&self, args: &'r [&'r [u8]]) -> Option<(Request<'r>, Part)> {
        let table = self.router.table();
        let mut owners = table.owners(self.database);
        let (Some(only), None, None) = (owners.next(), owners.next(), self.freshness) else { return None };
        let shard = table.link(only).shard();
        let replica = self.router.replica_here(shard)?;
        let request = Request::parse(Operation::Search, args).ok()?;
        let permitted: Vec<&[u8]> = self.permitted.iter().map(Vec::as_slice).collect();
        let asked = ShardRequest {
            operation: Operation::Search,
            permitted: &permitted,
            args,
            word_counts: WordCounts::default(),
            options: QueryOptions { time_max: TIME_MIN, watch: 0, stage: Stage::Whole },
        };
        let part = replica.search(self.database, table.version_on(self.database, shard), asked, &request)?;
        Some((request, part))
    }

    /// Runs an operation on all shards. `None` if there is no such index.
    ///
    /// # Errors
    /// If a shard refuses it or does not answer, or its index is not ready at `deadline`.
    #[meridian_rt::boxed]
    pub async fn ask(
        &self,
        question: &Question<'_>,
        deadline: Instant,
    ) -> Result<Option<SearchParts>, ReplyError> {
        let mut retry = Retry::until(BACKOFF, deadline);
        let mut may_follow = true;
        let mut failed_cuts = FailedCuts::default();
        // While one shard is not ready, the others need not repeat the query.
        let mut is_loading = false;
        loop {
            let table = self.router.table();
            let asked =
                if is_loading { Question::plain(Operation::Info, &question.args[..1]) } else { *question };
            let round = Round {
                may_follow: std::mem::take(&mut may_follow),
                ..Round::of_leaders(asked, &table, deadline)
            };
            let answers = unless_moved(self.ask_all(round, &mut failed_cuts).await, Vec::new())?;
            let later = answers.iter().find_map(|(_, reply)| {
                if let ShardReply::Later(error) = reply { Some(error.clone()) } else { None }
            });
            let was_loading = std::mem::replace(
                &mut is_loading,
                later.as_ref().is_some_and(|error| error.code() == "LOADING")
                    && question.operation != Operation::Status,
            );
            if !was_loading
                && later.is_none()
                && let [(first, _), others @ ..] = &answers[..]
            {
                if others.iter().all(|(other, _)| other.stamp == first.stamp) {
                    return SearchParts::of(answers);
                }
                self.copy_catalog().await?;
            }
            if retry.wait().await.is_err() {
                return Err(later.unwrap_or(CONTENDED));
            }
        }
    }

    /// Notes the present state of all leaders in the [freshness](SearchClient::freshness), after a read by other means.
    ///
    /// # Errors
    /// If a shard does not answer.
    pub async fn note_leaders(&self, index: &[u8]) -> Result<(), ReplyError> {
        let mut retry = Retry::until(BACKOFF, self.router.deadline());
        while self.freshness.is_some()
            && self.ask_leaders(Operation::Version, &[index], usize::MAX).await?.is_empty()
        {
            retry.wait().await.map_err(|_| CONTENDED)?;
        }
        Ok(())
    }

    /// The answers of the first `count` leaders; none if the slots have moved.
    async fn ask_leaders(
        &self,
        operation: Operation,
        args: &[&[u8]],
        count: usize,
    ) -> Result<Vec<(Asked, ShardReply)>, ReplyError> {
        let table = self.router.table();
        let round = Round::of_leaders(Question::plain(operation, args), &table, self.router.deadline());
        unless_moved(self.ask_once(round, count).await, Vec::new())
    }

    /// The answers of the first `count` shards. That of slot 0 is the first.
    async fn ask_once(&self, round: Round<'_>, count: usize) -> Result<Vec<(Asked, ShardReply)>, ReplyError> {
        let Round { question: Question { operation, args, stage, .. }, table, word_counts, .. } = round;
        let permitted: Vec<&[u8]> = self.permitted.iter().map(Vec::as_slice).collect();
        let time_max =
            round.deadline.saturating_duration_since(Instant::now()).mul_f64(TIME_SHARE).max(TIME_MIN);
        let first = table.owner(self.database, Slot::default()).ok_or(ReplyError::NO_MAP)?;
        let links = std::iter::once(first).chain(table.owners(self.database).filter(|link| *link != first));
        let mut asked = Vec::new();
        for (at, link) in links.take(count).enumerate() {
            let options = QueryOptions { time_max, watch: (round.watch)(at), stage };
            let record =
                ShardRequest { operation, permitted: &permitted, args, word_counts, options }.record();
            let link = Arc::clone(table.link(link));
            asked.push(self.ask_shard(
                table.version_on(self.database, link.shard()),
                link,
                record,
                round.may_follow,
            ));
        }
        try_join_all(asked).await
    }

    async fn ask_shard(
        &self,
        slot_version: u64,
        link: Arc<Link>,
        record: Bytes,
        may_follow: bool,
    ) -> Result<(Asked, ShardReply), ReplyError> {
        let mut followed = None;
        if may_follow
            && let Some(bound) =
                self.freshness.and_then(|freshness| freshness.bound(link.shard(), slot_version))
        {
            followed =
                Box::pin(self.router.read_nearest_replica(&link, self.database, bound, 1, record.clone()))
                    .await;
        }
        let (replies, point) = match followed {
            Some(followed) => followed,
            None => {
                let call = ShardCall::encoded(self.database, false, 1, record.to_vec())
                    .planned_at(slot_version)
                    .in_own_lane();
                (self.router.execute(&link, call).await?.0, ReadPoint::default())
            }
        };
        if let Some(freshness) = self.freshness {
            freshness.note(
                link.shard(),
                if point.index == 0 { ReadPoint { index: link.index(), ..point } } else { point },
            );
        }
        if replies.len() > QUICK_REPLY_BYTES {
            blocking::leave_worker();
        }
        let (stamp, point, reply) = ShardReply::decode(Replies::new(&replies).next().unwrap_or_default())?;
        Ok((Asked { link, slot_version, stamp, point }, reply))
    }

    /// Logs a command that applies only if the shard still has the catalog of its answer. Returns whether it has applied.
    async fn order(&self, shard: &Asked, command: EngineCommand, args: &[&[u8]]) -> Result<bool, ReplyError> {
        let call = ShardCall::of(self.database, command, [&[&shard.stamp[..]], args].concat().into_iter());
        let replies =
            self.router.execute(&shard.link, call.planned_at(shard.slot_version).in_own_lane()).await;
        let applied = replies.and_then(|replies| match replies.first()? {
            [b'-', line @ ..] => Err(ReplyError::from_bytes(line.to_vec())),
            reply => Ok(reply == b":1\r\n"),
        });
        if let Some(freshness) = self.freshness
            && applied.is_ok()
        {
            freshness
                .note(shard.link.shard(), ReadPoint { index: shard.link.index(), ..ReadPoint::default() });
        }
        unless_moved(applied, false)
    }

    /// Gives the other shards the catalog of the deciding one.
    #[meridian_rt::boxed]
    async fn copy_catalog(&self) -> Result<(), ReplyError> {
        let answers = self.ask_leaders(Operation::Catalog, &[], usize::MAX).await?;
        // The original is read last, so that it is no older than the copies that it replaces.
        let (first, catalog) = self.read_catalog(&[]).await?;
        let encoded = catalog.encode();
        let args = [&encoded[..]];
        let mut copies = Vec::new();
        for (other, _) in answers.iter().skip(1).filter(|(other, _)| other.stamp != first.stamp) {
            copies.push(self.order(other, EngineCommand::CopyCatalog, &args));
        }
        try_join_all(copies).await.map(drop)
    }

    /// The catalog, with the indexes that the user may not access.
    ///
    /// # Errors
    /// If the shard of slot 0 does not answer.
    pub async fn catalog(&self) -> Result<Catalog, ReplyError> {
        Ok(self.read_catalog(&[]).await?.1)
    }

    /// Reads the catalog at the deciding shard, which also checks the JSON `paths`.
    #[meridian_rt::boxed]
    async fn read_catalog(&self, paths: &[&[u8]]) -> Result<(Asked, Catalog), ReplyError> {
        let mut retry = Retry::until(BACKOFF, self.router.deadline());
        loop {
            let error = match self.ask_leaders(Operation::Catalog, paths, 1).await?.pop() {
                Some((shard, ShardReply::Done(Value::Text(encoded), _))) => {
                    return Ok((shard, Catalog::decode(&encoded).ok_or(ReplyError::INTERNAL_MALFORMED)?));
                }
                Some((_, ShardReply::Refused(error))) => return Err(error),
                Some((_, ShardReply::Later(error))) => error,
                _ => CONTENDED,
            };
            if retry.wait().await.is_err() {
                return Err(error);
            }
        }
    }

    /// Executes a command that changes the catalog.
    ///
    /// # Errors
    /// Its reply.
    #[meridian_rt::boxed]
    pub async fn change(&self, command: ProxyCommand, args: &[&[u8]]) -> Result<(), ReplyError> {
        let mut emptied = None;
        let mut retry = Retry::until(BACKOFF, self.router.deadline());
        loop {
            let error = match self.try_change(command, args, &mut emptied).await {
                Ok(true) => break,
                Ok(false) if retry.wait().await.is_ok() => continue,
                Ok(false) => CONTENDED,
                Err(error) => error,
            };
            return Err(if let Some(index) = emptied {
                ReplyError::from_text(format!(
                    "TIMEOUT Some documents of the index {} are deleted, so drop it again: {}",
                    index.name.escape_ascii(),
                    error.text()
                ))
            } else {
                error
            });
        }
        if self.router.table().owners(self.database).len() > 1
            && let Err(error) = self.copy_catalog().await
        {
            tracing::warn!(database = self.database.0, error = %error.text(), "a shard gets the search catalog only with the next query");
        }
        Ok(())
    }

    /// Returns false after a conflict. `emptied` is the index whose documents a drop has begun to delete.
    async fn try_change(
        &self,
        command: ProxyCommand,
        args: &[&[u8]],
        emptied: &mut Option<IndexDefinition>,
    ) -> Result<bool, ReplyError> {
        let (shard, before) = self.read_catalog(&[]).await?;
        // An alias or a name may have been given to another index, whose documents must stay.
        let begun = emptied.clone();
        let mut args = args.to_vec();
        if let Some(begun) = &begun {
            let is_same = |index: &&IndexDefinition| {
                (&index.name, &index.prefixes, index.document_type)
                    == (&begun.name, &begun.prefixes, begun.document_type)
            };
            if before.find(&begun.name).filter(is_same).is_none() {
                *emptied = None;
                return Err(DROPPED_MEANWHILE);
            }
            args[0] = &begun.name;
        }
        let named = args.first().and_then(|name| before.find(name)).cloned();
        let after = edit::apply(before, command, &args, self.permitted, self.router.table().format())?;
        match (command, &args[..]) {
            (ProxyCommand::FtCreate | ProxyCommand::FtAlter, [name, ..]) => {
                if let Some(index) =
                    after.find(name).filter(|index| index.document_type == DocumentType::Json)
                {
                    let columns = Schema::of(index)?.columns();
                    let paths: Vec<&[u8]> = columns.iter().map(|column| &column.path[..]).collect();
                    self.read_catalog(&paths).await?;
                }
            }
            // The definition goes last, so that a retry completes the command.
            (ProxyCommand::FtDropindex, [_, [_, ..]])
                if let Some(index) = &named
                    && !self.unlink_documents(index, shard.stamp, emptied).await? =>
            {
                return Ok(false);
            }
            _ => {}
        }
        self.order(&shard, EngineCommand::SetCatalog, &[&after.encode()]).await
    }

    /// Deletes the documents of an index in batches. Returns false if the catalog or the slots change meanwhile.
    async fn unlink_documents(
        &self,
        index: &IndexDefinition,
        stamp: CatalogStamp,
        emptied: &mut Option<IndexDefinition>,
    ) -> Result<bool, ReplyError> {
        let name = &index.name[..];
        let leaders = SearchClient { freshness: None, ..*self };
        let mut has_more = true;
        while std::mem::take(&mut has_more) {
            let parts =
                leaders.ask(&Question::plain(Operation::Keys, &[name]), self.router.deadline()).await?;
            let Some(parts) = parts.filter(|parts| parts.shards[0].stamp == stamp) else { return Ok(false) };
            for (shard, value) in parts.shards.iter().zip(parts.values) {
                let mut keys = value.into_list();
                has_more |= keys.pop() != Some(Value::Null);
                let keys: Vec<Bytes> = keys.iter().filter_map(Value::text).collect();
                let args: Vec<&[u8]> = std::iter::once(name).chain(keys.iter().map(|key| &key[..])).collect();
                if !keys.is_empty() && !self.order(shard, EngineCommand::UnlinkDocuments, &args).await? {
                    return Ok(false);
                }
                if !keys.is_empty() {
                    emptied.get_or_insert_with(|| index.clone());
                }
            }
        }
        Ok(true)
    }
}

impl SearchParts {
    fn of(answers: Vec<(Asked, ShardReply)>) -> Result<Option<SearchParts>, ReplyError> {
        let mut parts = SearchParts::default();
        for (shard, reply) in answers {
            match reply {
                ShardReply::Done(value, (_, bytes_max)) => {
                    parts.bytes += value.bytes();
                    if parts.bytes > bytes_max {
                        return Err(ReplyError::too_much_memory(bytes_max));
                    }
                    parts.values.push(value);
                    parts.bytes_max = bytes_max;
                }
                ShardReply::NoIndex => return Ok(None),
                ShardReply::Refused(error) | ShardReply::Later(error) => return Err(error),
            }
            parts.shards.push(shard);
        }
        Ok(Some(parts))
    }
}
