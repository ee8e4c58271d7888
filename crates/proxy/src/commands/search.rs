//! The `FT.*` commands. Each runs after the client's earlier commands have their replies, and before its later ones.

pub(crate) mod cursors;
pub(crate) mod transaction;

use std::{
    collections::BTreeSet,
    sync::{Arc, Once},
    time::Duration,
};

use futures_util::FutureExt;
use meridian_command::{Args, Command, ProxyCommand, ReplyError, ReplyWriter};
use meridian_router::{
    local::{ReadBound, ReadPoint},
    search::{Freshness, Question, SearchClient, SearchParts, TIME_MIN, Watch},
};
use meridian_rt::{blocking, clock::Instant};
use meridian_search::{Budget, IndexInfo, Merged, Operation, Request, Stage, Value};
use meridian_topology::ShardId;

use super::{HandlerContext, HandlerOutcome};
use crate::{
    DatabaseState,
    auth::users::UserAccount,
    connection::{note_seen, read_level},
    follower_read::level::{ReadRequirement, SharedPositions},
    session::Session,
};

/// After a longer command, the other tasks of its thread get a turn.
const YIELD_AFTER: Duration = Duration::from_micros(100);
/// A merge that takes longer leaves its thread's other tasks to another.
const LEAVE_AFTER: Duration = Duration::from_micros(500);
/// A query with longer arguments is not run without a future.
const QUICK_BYTES_MAX: usize = 32 << 10;
/// Sorting more keys of a cursor takes over a millisecond.
const QUICK_KEYS_MAX: usize = 10_000;
/// `FT.INFO` waits so long for the first build of an index, and then reports its progress.
const FIRST_BUILD_WAIT: Duration = Duration::from_secs(1);

/// A command with the state of its session.
struct SearchCall {
    db: Arc<DatabaseState>,
    command: ProxyCommand,
    account: Arc<UserAccount>,
    permitted: Vec<Vec<u8>>,
    demand: ReadRequirement,
    seen: Option<SharedPositions>,
    /// That of a query in a [`transaction`].
    watch: Option<Watch>,
}

/// The size of a command's arguments.
fn bytes_of(args: &Args<'_>) -> usize {
    args.iter().map(|word| word.len() + 1).sum()
}

pub(super) fn execute(
    context: &mut HandlerContext<'_>,
    command: ProxyCommand,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    let call = SearchCall::new(context.session, context.db, command, args)?;
    if command == ProxyCommand::FtSearch
        && bytes_of(args) <= QUICK_BYTES_MAX
        && let Some((request, part)) = call.client().search_here(args.as_slice())
    {
        request.write(&request.finish(part, &Budget::new(usize::MAX, &|| false))?, Duration::ZERO, reply);
        return Ok(HandlerOutcome::Done);
    }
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
    // Leaders in this process answer a small query at once, so a pipeline of them needs only one write.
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
        if !self.demand.allows_follower() {
            return None;
        }
        let seen = self.seen.as_ref()?;
        let table = self.db.process.router.table();
        // The query may have been planned with an earlier table.
        let is_current = table.version_on(self.db.id, shard) == slot_version
            && seen.lock().accepts_routes(&self.db, &table);
        if is_current { self.demand.of(shard, slot_version, seen) } else { None }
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

async fn ask(client: SearchClient<'_>, question: Question<'_>) -> Result<SearchParts, ReplyError> {
    let parts = client.ask(&question, client.router.deadline()).await?;
    parts.ok_or_else(|| no_such_index(question.args[0]))
}

fn no_such_index(name: &[u8]) -> ReplyError {
    ReplyError::from_bytes([name, b": no such index"].concat())
}

/// Asks all shards for their parts of a request, and merges them.
async fn run(
    db: &DatabaseState,
    client: SearchClient<'_>,
    question: Question<'_>,
    request: &Request<'_>,
) -> Result<Merged, ReplyError> {
    let begun = Instant::now();
    let deadline = client.router.deadline();
    let SearchParts { values, bytes, bytes_max, .. } = ask(client, question).await?;
    let _lease = db.stats.pools.running.charge(bytes);
    // Steps can take the whole time, however few the rows are.
    let _permit = if question.operation == Operation::Search { None } else { db.merges.acquire().await.ok() };
    let leaves_at = Instant::now() + LEAVE_AFTER;
    let deadline = deadline.max(Instant::now() + TIME_MIN);
    let has_left = Once::new();
    let is_late = || {
        let now = Instant::now();
        if now > leaves_at {
            has_left.call_once(blocking::leave_worker);
            blocking::share_core(now);
        }
        now > deadline || request.timeout.is_some_and(|timeout| now - begun > timeout)
    };
    Ok(request.merge(values, &Budget::new(bytes_max, &is_late))?)
}

impl SearchCall {
    fn new(
        session: &mut Session,
        db: &Arc<DatabaseState>,
        command: ProxyCommand,
        args: &Args<'_>,
    ) -> Result<SearchCall, ReplyError> {
        if bytes_of(args) > Request::BYTES_MAX {
            return Err(ReplyError::new("ERR The arguments of a search command can take at most 1 MB"));
        } else if command == ProxyCommand::FtCreate && session.db_index() != 0 {
            return Err(ReplyError::new("Cannot create index on db != 0"));
        } else if command.spec().is_write() && session.has_key() {
            return Err(ReplyError::new("ERR A change of an index cannot have an idempotency key"));
        }
        let words: Vec<&[u8]> =
            command.spec().name.split('|').map(str::as_bytes).chain(args.iter()).collect();
        let account = Arc::clone(session.account());
        let permitted =
            account.rules.permitted_prefixes(Command::Proxy(command), &words, words.len() - args.len());
        let mut demand = ReadRequirement::default();
        let level = read_level(session, db);
        demand.add(level);
        note_seen(session, db, &db.process.router.table(), level);
        let seen = session.reads().seen().cloned();
        Ok(SearchCall { db: Arc::clone(db), command, account, permitted, demand, seen, watch: None })
    }

    fn client(&self) -> SearchClient<'_> {
        let freshness = self.seen.as_ref().map(|_| self as &dyn Freshness);
        SearchClient {
            router: &self.db.process.router,
            database: self.db.id,
            permitted: &self.permitted,
            freshness,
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
                let question =
                    Question { since: self.watch.as_ref(), ..Question::plain(Operation::TagValues, args) };
                let parts = ask(self.client(), question).await?;
                let values = parts.values.into_iter().flat_map(Value::into_list);
                let tags: BTreeSet<_> = values.filter_map(|tag| tag.text()).collect();
                reply.set(tags.len());
                for tag in tags.iter() {
                    reply.bulk(tag);
                }
            }
            command => self.client().change(command, args).await.map(|()| reply.ok())?,
        }
        Ok(())
    }

    async fn query(
        &self,
        operation: Operation,
        args: &[&[u8]],
        reply: &mut ReplyWriter<'_>,
    ) -> Result<(), ReplyError> {
        let begun = Instant::now();
        let request = Request::parse(operation, args)?;
        let has_stages = request.has_stages();
        let stage = if has_stages { Stage::Keys } else { Stage::Whole };
        let request = request.at(stage);
        let question = Question {
            operation,
            args,
            scores_words: request.scores_words(),
            stage,
            since: self.watch.as_ref(),
        };
        let merged = run(&self.db, self.client(), question, &request).await?;
        match request.cursor {
            Some(options) if has_stages => {
                if merged.total > QUICK_KEYS_MAX {
                    blocking::leave_worker();
                }
                let keys = request.keys_of(&merged);
                let rest = cursors::Rest { total: merged.total, rows: Default::default(), keys };
                drop(merged);
                cursors::open(self, args, rest, options, reply).await?;
            }
            Some(options) => cursors::open(self, args, merged.into(), options, reply).await?,
            None => request.write(&merged, begun.elapsed(), reply),
        }
        Ok(())
    }

    async fn info(&self, args: &[&[u8]], reply: &mut ReplyWriter<'_>) -> Result<(), ReplyError> {
        let client = self.client();
        let deadline = client.router.deadline();
        let parts = match client
            .ask(&Question::plain(Operation::Info, args), deadline.min(Instant::now() + FIRST_BUILD_WAIT))
            .await
        {
            Err(error) if matches!(error.code(), "LOADING" | "TRYAGAIN") || error == ReplyError::LOCKED => {
                client.ask(&Question::plain(Operation::Status, args), deadline).await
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
