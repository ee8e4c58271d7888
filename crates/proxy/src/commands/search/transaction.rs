//! Search commands in `MULTI`. A query runs outside the log, so it shares the moment of its transaction only if both can be
//! [repeated](meridian_router::search::Attempts) until no change has come between them. A transaction that writes cannot.

use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc};

use futures_util::future::join_all;
use meridian_command::{
    Access, Args, Command, Group, Protocol, ProxyCommand, ReplyError, ReplyWriter, Route,
};
use meridian_router::search::{Attempts, Question};
use meridian_rt::clock::Instant;
use meridian_search::{Operation, Request, ShardReply};

use super::{SearchCall, no_such_index};
use crate::{
    DatabaseState,
    session::Session,
    transaction::{PreparedTransaction, QueuedCommand, TransactionContext},
};

/// So many queries of a transaction run side by side.
const CONCURRENT_MAX: usize = 16;

const BESIDE_WRITES: ReplyError = ReplyError::new(
    "ERR A transaction cannot have both search commands and writes or scripts: send them after EXEC, or in a pipeline \
     without MULTI",
);
const CURSOR_BESIDE_READS: ReplyError = ReplyError::new(
    "ERR A cursor has a moment for each page, so it cannot share a transaction with other reads",
);

/// The replies to queries, by their positions in the transaction.
pub(crate) type QueryReplies = BTreeMap<usize, Vec<u8>>;

/// Checks the commands of a transaction, before any has run.
///
/// # Errors
/// If it both reads an index and may write.
pub(crate) fn check(queued: &[QueuedCommand]) -> Result<(), ReplyError> {
    let specs = || queued.iter().map(|queued| queued.command.spec());
    let is_refused = specs().any(|spec| spec.group == Group::Search && spec.access != Access::Neither)
        && specs().any(|spec| spec.is_write() || spec.route == Route::Script);
    if is_refused { Err(BESIDE_WRITES) } else { Ok(()) }
}

/// The command, if it returns the contents of documents. `FT.INFO` and `FT._LIST` are reports, like `INFO`.
fn query_of(queued: &QueuedCommand) -> Option<ProxyCommand> {
    use ProxyCommand as C;
    match (queued.command, queued.denied) {
        (
            Command::Proxy(
                command @ (C::FtSearch | C::FtAggregate | C::FtHybrid | C::FtTagvals | C::FtCursorRead),
            ),
            None,
        ) => Some(command),
        _ => None,
    }
}

/// A queued query.
struct Query {
    position: usize,
    protocol: Protocol,
    args: Vec<Vec<u8>>,
    /// An error is its reply.
    call: Result<SearchCall, ReplyError>,
}

impl Query {
    async fn watch(&mut self, deadline: Instant) {
        let Ok(call) = &mut self.call else { return };
        let args: Vec<&[u8]> = self.args.iter().map(Vec::as_slice).collect();
        let begin = async {
            let question = question(call.command, &args)?;
            call.client().watch(question, deadline).await?.ok_or_else(|| no_such_index(args[0]))
        };
        match begin.await {
            Ok(watch) => call.watch = Some(watch),
            Err(error) => self.call = Err(error),
        }
    }

    /// `None` if its result may have changed since the watch began.
    async fn answer(&self) -> Option<Vec<u8>> {
        let args: Vec<&[u8]> = self.args.iter().map(Vec::as_slice).collect();
        let mut reply = Vec::new();
        let outcome = match &self.call {
            Ok(call) => call.answer(&args, &mut ReplyWriter::new(&mut reply, self.protocol)).await,
            Err(error) => Err(error.clone()),
        };
        match outcome {
            Ok(()) => {}
            Err(error) if error == ShardReply::CHANGED => return None,
            Err(error) => {
                reply.clear();
                error.write(&mut reply);
            }
        }
        Some(reply)
    }
}

fn question<'a>(command: ProxyCommand, args: &'a [&'a [u8]]) -> Result<Question<'a>, ReplyError> {
    let operation = match command {
        ProxyCommand::FtSearch => Operation::Search,
        ProxyCommand::FtAggregate => Operation::Aggregate,
        ProxyCommand::FtHybrid => Operation::Hybrid,
        ProxyCommand::FtTagvals => return Ok(Question::plain(Operation::TagValues, args)),
        _ => return Err(CURSOR_BESIDE_READS),
    };
    let request = Request::parse(operation, args)?;
    if request.cursor.is_some() {
        return Err(CURSOR_BESIDE_READS);
    }
    Ok(Question { scores_words: request.scores_words(), ..Question::plain(operation, args) })
}

/// The queries of a transaction, while they look for a moment that they share with its other reads.
pub(crate) struct TransactionQueries {
    db: Arc<DatabaseState>,
    queries: Vec<Query>,
    deadline: Instant,
    attempts: Attempts,
}

impl TransactionQueries {
    /// `None` if the transaction has no query, or reads nothing besides one.
    pub(crate) fn of(
        prepared: &PreparedTransaction,
        mut setting: TransactionContext,
        session: &mut Session,
        db: &Arc<DatabaseState>,
        deadline: Instant,
    ) -> Option<TransactionQueries> {
        let count = prepared.queued.iter().filter_map(query_of).count();
        if count == 0 || count == 1 && prepared.link.is_none() {
            return None;
        }
        let mut queries = Vec::with_capacity(count);
        for (position, queued) in prepared.queued.iter().enumerate() {
            let words = queued.words();
            if let Some(command) = query_of(queued) {
                let call = SearchCall::new(session, db, command, &Args::new(&words[queued.name..]));
                let args = queued.words[queued.name..].to_vec();
                queries.push(Query { position, protocol: setting.protocol, args, call });
            } else if let (Command::Proxy(command), None) = (queued.command, queued.denied) {
                setting.anticipate_local_command(command, &words);
            }
        }
        let attempts = Attempts::until(deadline);
        Some(TransactionQueries { db: Arc::clone(db), queries, deadline, attempts })
    }

    /// Begins an attempt. The transaction's other reads follow.
    pub(crate) async fn watch(mut self) -> TransactionQueries {
        for group in self.queries.chunks_mut(CONCURRENT_MAX) {
            let watches: Vec<_> = group.iter_mut().map(|query| query.watch(self.deadline)).collect();
            join_all(watches).await;
            tokio::task::yield_now().await;
        }
        self
    }

    /// Ends an attempt, and continues if another is due. An error is the reply to `EXEC`.
    pub(crate) async fn answer(
        mut self,
    ) -> ControlFlow<Result<QueryReplies, ReplyError>, TransactionQueries> {
        if let Some(outcome) = self.replies().await.transpose() {
            return ControlFlow::Break(outcome);
        }
        match self.attempts.repeat(&self.db.process.router, self.db.id).await {
            Ok(()) => ControlFlow::Continue(self),
            Err(error) => ControlFlow::Break(Err(error)),
        }
    }

    /// `None` after a change.
    async fn replies(&self) -> Result<Option<QueryReplies>, ReplyError> {
        let pool = &self.db.stats.pools.replies;
        let mut lease = pool.lease();
        let mut replies = QueryReplies::new();
        for group in self.queries.chunks(CONCURRENT_MAX) {
            let answers: Vec<_> = group.iter().map(Query::answer).collect();
            for (query, reply) in group.iter().zip(join_all(answers).await) {
                let Some(reply) = reply else { return Ok(None) };
                lease.set(lease.bytes() + reply.len());
                replies.insert(query.position, reply);
            }
            if lease.bytes() > pool.bound() || lease.overflows() {
                return Err(ReplyError::too_much_memory(pool.bound()));
            }
            tokio::task::yield_now().await;
        }
        Ok(Some(replies))
    }
}
