//! Keeps the results of `FT.AGGREGATE … WITHCURSOR`. A cursor's id is drawn like a client's, so any process can find its owner.
//!
//! A cursor over documents keeps their keys, and runs its query again for each page of them. Any other keeps its rows.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use meridian_command::{
    Protocol, ProxyCommand, ReplyError, ReplyWriter, number::parse_u64, search::IndexDefinition,
};
use meridian_router::{
    pubsub::QueryOutcome,
    search::{Question, SearchClient},
};
use meridian_rt::{blocking, clock::Instant};
use meridian_search::{CursorOptions, KeyList, Merged, Operation, Request, Row, Stage, write_rows};
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use super::SearchCall;
use crate::{DatabaseState, state::buffer_pool::BufferLease};

/// A request to another process: `CURSOR id count|DEL 2|3 prefix… user`, where a count of 0 is the cursor's own. The answer is
/// the reply to the client.
pub(crate) const CURSOR: &[u8] = b"CURSOR";
/// Precedes the user's name.
const USER: &[u8] = b"\0user\0";
/// The limit of a database's cursors in one process.
const CURSORS_MAX: usize = 1024;
/// A page ends with the row that exceeds this size.
const PAGE_BYTES: usize = 1 << 20;
/// A longer page is written off the runtime's threads.
const QUICK_ROWS_MAX: usize = 250;
/// The most keys that are loaded at a time, and the bytes of their names.
const LOADED_MAX: (usize, usize) = (10_000, 512 << 10);

/// The part of a result that a cursor has yet to return.
#[derive(Debug)]
pub(super) struct Rest {
    pub(super) total: usize,
    pub(super) rows: VecDeque<Row>,
    /// Those of the later rows. A cursor with keys keeps no rows between its pages.
    pub(super) keys: KeyList,
}

impl From<Merged> for Rest {
    fn from(Merged { total, mut rows }: Merged) -> Rest {
        rows.iter_mut().for_each(Row::detach);
        Rest { total, rows: rows.into(), keys: KeyList::default() }
    }
}

#[derive(Debug)]
struct Cursor {
    /// The arguments of its query, from the index on.
    args: Vec<Vec<u8>>,
    /// The definition of the index that has found its keys.
    index: Option<IndexDefinition>,
    /// So many rows probably fit into a page.
    rows_max: AtomicUsize,
    user: Vec<u8>,
    /// The prefixes that its user could read. The user must still be permitted as much.
    permitted: Vec<Vec<u8>>,
    options: CursorOptions,
    expires_at: Mutex<Instant>,
    rest: tokio::sync::Mutex<(Rest, BufferLease)>,
    _timer: AbortOnDropHandle<()>,
}

impl Cursor {
    /// Loads the rows of up to `count` next keys. Those that no longer match have none. If the rows exceed a page, it takes no
    /// key, and the next call loads fewer.
    async fn load(&self, db: &DatabaseState, rest: &mut Rest, count: usize) -> Result<Vec<Row>, ReplyError> {
        let mut bytes = 0;
        let keys = rest.keys.iter().take(count.min(self.rows_max.load(Relaxed))).take_while(|key| {
            bytes += key.len();
            bytes - key.len() < LOADED_MAX.1
        });
        let keys: Vec<&[u8]> = keys.collect();
        let count = keys.len();
        let counted = count.to_string();
        let own = self.args.iter().map(Vec::as_slice);
        let args: Vec<&[u8]> = own.chain([b"INKEYS", counted.as_bytes()]).chain(keys).collect();
        let request = Request::parse(Operation::Aggregate, &args)?.at(Stage::Page);
        let scores_words = request.scores_words();
        let question = Question {
            operation: Operation::Aggregate,
            args: &args,
            scores_words,
            stage: Stage::Page,
            since: None,
        };
        let client = SearchClient {
            router: &db.process.router,
            database: db.id,
            permitted: &self.permitted,
            freshness: None,
        };
        let rows = super::run(db, client, question, &request).await?.rows;
        let is_same = |(now, then): (&IndexDefinition, &IndexDefinition)| {
            now.name == then.name && now.arguments.starts_with(&then.arguments)
        };
        if !client.catalog().await?.find(args[0]).zip(self.index.as_ref()).is_some_and(is_same) {
            return Err(ReplyError::new("ERR The index of the cursor was replaced: repeat the query"));
        }
        let bytes: usize = rows.iter().map(Row::bytes).sum();
        if !rows.is_empty() {
            let fitting = PAGE_BYTES / 4 * 3 * rows.len() / bytes.max(1);
            self.rows_max.store(fitting.clamp(1, LOADED_MAX.0), Relaxed);
        }
        if bytes > PAGE_BYTES && rows.len() > 1 {
            return Ok(Vec::new());
        }
        rest.keys.skip(count);
        Ok(rows)
    }

    /// Writes the next page, with `id` unless it is the last. Returns whether it is.
    async fn write_page(
        &self,
        db: &DatabaseState,
        id: u64,
        count: usize,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<bool, ReplyError> {
        let (rest, lease) = &mut *self.rest.lock().await;
        *self.expires_at.lock() = Instant::now() + self.options.idle_max;
        let count = if count == 0 { self.options.count } else { count };
        let deadline = db.process.router.deadline();
        let mut bytes = 0;
        let kept = std::iter::from_fn(|| {
            (bytes < PAGE_BYTES).then(|| rest.rows.pop_front())?.inspect(|row| bytes += row.bytes())
        });
        let mut page: Vec<Row> = kept.take(count).collect();
        lease.set(lease.bytes().saturating_sub(bytes));
        // Some clients take an empty page for the last.
        while page.is_empty() && !rest.keys.is_empty() && Instant::now() < deadline {
            page = self.load(db, rest, count).await?;
        }
        *self.expires_at.lock() = Instant::now() + self.options.idle_max;
        let is_last = rest.rows.is_empty() && rest.keys.is_empty();
        if page.len() > QUICK_ROWS_MAX {
            blocking::leave_worker();
        }
        reply.array(2);
        write_rows(rest.total, &page, reply);
        reply.unsigned(if is_last { 0 } else { id });
        Ok(is_last)
    }
}

/// The cursors of a database in this process.
#[derive(Debug, Default)]
pub(crate) struct Cursors(Mutex<BTreeMap<u64, Arc<Cursor>>>);

impl Cursors {
    /// The number of all, of those of an index, and their limit.
    pub(super) fn counts(&self, index: &[u8]) -> [usize; 3] {
        let cursors = self.0.lock();
        [cursors.len(), cursors.values().filter(|cursor| cursor.args[0] == index).count(), CURSORS_MAX]
    }

    fn remove(&self, id: u64) -> bool {
        self.0.lock().remove(&id).map(blocking::discard).is_some()
    }
}

/// Answers a request, without its first word. `None` if there is no such cursor here for that user.
pub(crate) async fn answer(db: &DatabaseState, request: &[&[u8]]) -> Option<Bytes> {
    let [id, count, protocol, permitted @ ..] = request else { return None };
    let id = parse_u64(id)?;
    let cursor = db.cursors.0.lock().get(&id).cloned()?;
    let is_own =
        permitted.last().and_then(|word| word.strip_prefix(USER)).is_none_or(|user| user == cursor.user);
    if !is_own || !cursor.permitted.iter().all(|own| permitted.iter().any(|prefix| own.starts_with(prefix))) {
        return None;
    }
    let mut bytes = Vec::new();
    let reply =
        &mut ReplyWriter::new(&mut bytes, if *protocol == b"3" { Protocol::Resp3 } else { Protocol::Resp2 });
    match parse_u64(count) {
        Some(count) => match cursor.write_page(db, id, count as usize, reply).await {
            Ok(true) => _ = db.cursors.remove(id),
            Ok(false) => {}
            Err(error) => reply.error(&error),
        },
        None => db.cursors.remove(id).then(|| reply.ok())?,
    }
    Some(bytes.into())
}

async fn expire(db: Arc<DatabaseState>, id: u64) {
    let expires_at = || db.cursors.0.lock().get(&id).map(|cursor| *cursor.expires_at.lock());
    while let Some(at) = expires_at().filter(|at| *at > Instant::now()) {
        tokio::time::sleep_until(at).await;
    }
    db.cursors.remove(id);
}

/// Writes the first page of the result of a query with these arguments, and keeps the rest.
pub(super) async fn open(
    call: &SearchCall,
    args: &[&[u8]],
    rest: Rest,
    options: CursorOptions,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), ReplyError> {
    let db = &call.db;
    let loads = !rest.keys.is_empty();
    let index = if loads { call.client().catalog().await?.find(args[0]).cloned() } else { None };
    // An alias may move to another index.
    let args = &[&[index.as_ref().map_or(args[0], |index| &index.name)], &args[1..]].concat();
    let bytes =
        args.iter().map(|word| size_of::<Vec<u8>>() + word.len()).chain(rest.rows.iter().map(Row::bytes));
    let lease = db.stats.pools.requests.reserve(rest.keys.bytes() + bytes.sum::<usize>())?;
    let id = db.clients.draw_id();
    let cursor = {
        let mut cursors = db.cursors.0.lock();
        if cursors.len() >= CURSORS_MAX {
            return Err(ReplyError::new("ERR The database has too many open cursors"));
        }
        let cursor = Cursor {
            args: args.iter().map(|word| word.to_vec()).collect(),
            index: index.clone(),
            rows_max: LOADED_MAX.0.into(),
            user: call.account.name.clone(),
            permitted: call.permitted.clone(),
            options,
            expires_at: Mutex::new(Instant::now() + options.idle_max),
            rest: tokio::sync::Mutex::new((rest, lease)),
            _timer: AbortOnDropHandle::new(tokio::spawn(expire(Arc::clone(db), id))),
        };
        Arc::clone(cursors.entry(id).or_insert(Arc::new(cursor)))
    };
    let is_last = cursor.write_page(db, id, 0, reply).await;
    if is_last != Ok(false) {
        db.cursors.remove(id);
    }
    is_last?;
    if loads { call.client().note_leaders(args[0]).await } else { Ok(()) }
}

/// `FT.CURSOR READ|DEL index id [COUNT count]`.
pub(super) async fn execute(
    call: &SearchCall,
    args: &[&[u8]],
    reply: &mut ReplyWriter<'_>,
) -> Result<(), ReplyError> {
    let id = parse_u64(args[1]).ok_or(ReplyError::new("Bad cursor ID"))?;
    let (count, missing): (&[u8], _) = match args[2..] {
        _ if call.command == ProxyCommand::FtCursorDel => (b"DEL", "Cursor does not exist"),
        [] => (b"0", "Cursor not found"),
        [word, count] if word.eq_ignore_ascii_case(b"COUNT") && parse_u64(count).is_some() => {
            (count, "Cursor not found")
        }
        _ => return Err(ReplyError::SYNTAX),
    };
    let mut request =
        vec![CURSOR, args[1], count, if reply.protocol() == Protocol::Resp3 { b"3" } else { b"2" }];
    request.extend(call.permitted.iter().map(Vec::as_slice));
    let user = [USER, &call.account.name].concat();
    request.push(&user);
    let outcome = match answer(&call.db, &request[1..]).await {
        Some(answer) => QueryOutcome::Given(answer),
        None => call.db.remote_clients.ask(id, &request).await,
    };
    match outcome {
        QueryOutcome::Given(answer) => reply.raw(&answer),
        QueryOutcome::NoSuchClient | QueryOutcome::NoSuchProcess => return Err(ReplyError::new(missing)),
        QueryOutcome::Unknown => {
            return Err(ReplyError::new(
                "ERR The process of the cursor does not answer, and a page may be lost: repeat the query",
            ));
        }
    }
    // The page may be newer than anything else that the client has read.
    call.client().note_leaders(args[0]).await
}
