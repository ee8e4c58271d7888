//! The `FT.*` commands. Each runs after the client's earlier commands have their replies, and before its later ones.

pub(crate) mod cursors;

use std::{
    collections::BTreeSet,
    sync::{Arc, Once},
    time::Duration,
};

use futures_util::FutureExt;
use meridian_command::{Args, Command, ProxyCommand, ReplyError, ReplyWriter};
use meridian_router::{
    local::{ReadBound, ReadPoint},
    search::{Freshness, SearchClient, SearchParts},
};
use meridian_rt::{blocking, clock::Instant};
use meridian_search::{Budget, IndexInfo, Operation, Request, Value, WordCounts};
use meridian_topology::ShardId;

use super::{HandlerContext, HandlerOutcome};
use crate::{
    DatabaseState,
    connection::{note_seen, read_level},
    follower_read::level::{ReadRequirement, SharedPositions},
};

/// After a longer command, the other tasks of its thread get a turn.
const YIELD_AFTER: Duration = Duration::from_micros(100);
/// `FT.INFO` waits so long for the first build of an index, and then reports its progress.
const FIRST_BUILD_WAIT: Duration = Duration::from_secs(1);

/// A command with the state of its session.
struct SearchCall {
    db: Arc<DatabaseState>,
    command: ProxyCommand,
    permitted: Vec<Vec<u8>>,
    demand: ReadRequirement,
    seen: Option<SharedPositions>,
}

pub(super) fn execute(
    context: &mut HandlerContext<'_>,
    command: ProxyCommand,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    let HandlerContext { session, db, .. } = context;
    if args.iter().map(|word| word.len() + 1).sum::<usize>() > Request::BYTES_MAX {
        return Err(ReplyError::new("ERR The arguments of a search command can take at most 1 MB"));
    } else if command == ProxyCommand::FtCreate && session.db_index() != 0 {
        return Err(ReplyError::new("Cannot create index on db != 0"));
    } else if command.spec().is_write() && session.has_key() {
        return Err(ReplyError::new("ERR A change of an index cannot have an idempotency key"));
    }
    let words: Vec<&[u8]> = command.spec().name.split('|').map(str::as_bytes).chain(args.iter()).collect();
    let permitted =
        session.account().rules.permitted_prefixes(Command::Proxy(command), &words, words.len() - args.len());
    let mut demand = ReadRequirement::default();
    let level = read_level(session, db);
    demand.add(level);
    note_seen(session, db, &db.process.router.table(), level);
    let call =
        SearchCall { db: Arc::clone(db), command, permitted, demand, seen: session.reads().seen().cloned() };
    let args: Vec<Vec<u8>> = args.iter().map(<[u8]>::to_vec).collect();
    let protocol = reply.protocol();
    let mut answer = Box::pin(async move {
        let begun = Instant::now();
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let mut reply = Vec::with_capacity(256);
        if let Err(error) = call.answer(&args, &mut ReplyWriter::new(&mut reply, protocol)).await {
            reply.clear();
            error.write(&mut reply);
        }
        if begun.elapsed() > YIELD_AFTER {
            tokio::task::yield_now().await;
        }
        reply
    });
    // A leader in this process answers a small query at once, so a pipeline of them needs only one write.
    let ready = if command == ProxyCommand::FtSearch { answer.as_mut().now_or_never() } else { None };
    Ok(ready.map_or(HandlerOutcome::Async(answer), |ready| {
        reply.raw(&ready);
        HandlerOutcome::Done
    }))
}

impl Freshness for SearchCall {
    fn allows_follower(&self) -> bool {
        self.demand.allows_follower()
    }

    fn bound(&self, shard: ShardId, slot_version: u64) -> Option<ReadBound> {
        let seen = self.seen.as_ref().filter(|_| self.demand.allows_follower())?;
        let table = self.db.process.router.table();
        // The query may have been planned with an earlier table.
        let is_current = table.version_on(self.db.id, shard) == slot_version
            && seen.lock().accepts_routes(&self.db, &table);
        self.demand.of(shard, slot_version, seen).filter(|_| is_current)
    }

    fn note(&self, shard: ShardId, point: ReadPoint) {
        if let Some(mut seen) = self.seen.as_ref().map(|seen| seen.lock()) {
            seen.note_routes(self.db.process.router.newest_slot_version(self.db.id));
            if self.demand.covers_session() {
                let followed = seen.followed();
                seen.advance_to_leader(shard, point.index, followed);
            } else {
                seen.advance(shard, point.index);
            }
            seen.note_age(point.age);
        }
    }
}

impl SearchCall {
    fn client(&self) -> SearchClient<'_> {
        let freshness = self.seen.as_ref().map(|_| self as &dyn Freshness);
        SearchClient {
            router: &self.db.process.router,
            database: self.db.id,
            permitted: &self.permitted,
            freshness,
            word_counts: WordCounts::default(),
        }
    }

    async fn answer(&self, args: &[&[u8]], reply: &mut ReplyWriter<'_>) -> Result<(), ReplyError> {
        use ProxyCommand as C;
        match self.command {
            C::FtSearch => self.query(Operation::Search, args, reply).await?,
            C::FtAggregate => self.query(Operation::Aggregate, args, reply).await?,
            C::FtHybrid => self.query(Operation::Hybrid, args, reply).await?,
            C::FtInfo => self.info(args, reply).await?,
            C::FtCursorRead | C::FtCursorDel => cursors::execute(self, args, reply).await?,
            C::FtList => {
                let catalog = self.client().catalog().await?;
                let permitted = catalog.indexes().iter().filter(|index| index.is_within(&self.permitted));
                reply.set(permitted.clone().count());
                permitted.for_each(|index| reply.bulk(&index.name));
            }
            C::FtTagvals => {
                let values =
                    self.ask(Operation::TagValues, args).await?.values.into_iter().flat_map(Value::into_list);
                let tags: BTreeSet<_> = values.filter_map(|tag| tag.text()).collect();
                reply.set(tags.len());
                tags.iter().for_each(|tag| reply.bulk(tag));
            }
            command => self.client().change(command, args).await.map(|()| reply.ok())?,
        }
        Ok(())
    }

    async fn ask(&self, operation: Operation, args: &[&[u8]]) -> Result<SearchParts, ReplyError> {
        let client = self.client();
        let deadline = client.router.deadline();
        let mut sums = Vec::new();
        if operation != Operation::TagValues
            && client.router.table().owners(self.db.id).len() > 1
            && Request::parse(operation, args).is_ok_and(|request| request.scores_words())
            && let Some(counts) =
                client.ask(Operation::CountWords, &[args, &[&[operation as u8]]].concat(), deadline).await?
        {
            sums = WordCounts::sum(counts.values);
        }
        let parts =
            SearchClient { word_counts: WordCounts(&sums), ..client }.ask(operation, args, deadline).await?;
        parts.ok_or_else(|| ReplyError::from_bytes([args[0], b": no such index"].concat()))
    }

    async fn query(
        &self,
        operation: Operation,
        args: &[&[u8]],
        reply: &mut ReplyWriter<'_>,
    ) -> Result<(), ReplyError> {
        let begun = Instant::now();
        let SearchParts { values, bytes, limits, .. } = self.ask(operation, args).await?;
        let _lease = self.db.stats.pools.running.charge(bytes);
        // Steps can take a whole budget, however few the rows are.
        let _permit = if operation == Operation::Search { None } else { self.db.merges.acquire().await.ok() };
        let request = Request::parse(operation, args)?;
        let has_left = Once::new();
        let is_late = || {
            has_left.call_once(blocking::leave_worker);
            request.timeout.is_some_and(|timeout| begun.elapsed() > timeout)
        };
        let merged = request.merge(values, &Budget::new(limits, &is_late))?;
        match request.cursor {
            Some(options) => cursors::open(self, args[0], merged, options, reply)?,
            None => request.write(&merged, begun.elapsed(), reply),
        }
        Ok(())
    }

    async fn info(&self, args: &[&[u8]], reply: &mut ReplyWriter<'_>) -> Result<(), ReplyError> {
        let client = self.client();
        let deadline = client.router.deadline();
        let parts = match client
            .ask(Operation::Info, args, deadline.min(Instant::now() + FIRST_BUILD_WAIT))
            .await
        {
            Err(error) if matches!(error.code(), "LOADING" | "TRYAGAIN") || error == ReplyError::LOCKED => {
                client.ask(Operation::Status, args, deadline).await
            }
            parts => parts,
        };
        let parts = parts?.ok_or_else(|| {
            ReplyError::from_bytes([b"Unknown index name: ", args[0], b" not found"].concat())
        })?;
        IndexInfo::merge(parts.values)
            .ok_or(ReplyError::INTERNAL_MALFORMED)?
            .write(self.db.cursors.counts(args[0]), reply)
    }
}
