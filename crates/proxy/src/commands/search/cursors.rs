//! Keeps the rows of `FT.AGGREGATE … WITHCURSOR`. A cursor's id is drawn like a client's, so any process can find its owner.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use meridian_command::{Protocol, ProxyCommand, ReplyError, ReplyWriter, number::parse_u64};
use meridian_router::pubsub::QueryOutcome;
use meridian_rt::clock::Instant;
use meridian_search::{CursorOptions, Merged, Row, write_rows};
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use super::SearchCall;
use crate::{DatabaseState, state::buffer_pool::BufferLease};

/// A request to another process: `CURSOR id count|DEL 2|3 prefix…`, where a count of 0 is the cursor's own. The answer is
/// the reply to the client.
pub(crate) const CURSOR: &[u8] = b"CURSOR";
/// The limit of a database's cursors in one process.
const CURSORS_MAX: usize = 1024;
/// A page ends with the row that exceeds this size.
const PAGE_BYTES: usize = 1 << 20;

#[derive(Debug)]
struct Cursor {
    index: Vec<u8>,
    /// The prefixes that its creator may read. Its reader must be permitted as much.
    permitted: Vec<Vec<u8>>,
    total: usize,
    rows: std::vec::IntoIter<Row>,
    options: CursorOptions,
    expires_at: Instant,
    _lease: BufferLease,
    _timer: AbortOnDropHandle<()>,
}

/// The cursors of a database in this process.
#[derive(Debug, Default)]
pub(crate) struct Cursors(Mutex<BTreeMap<u64, Cursor>>);

impl Cursors {
    /// The number of all, of those of an index, and their limit.
    pub(super) fn counts(&self, index: &[u8]) -> [usize; 3] {
        let cursors = self.0.lock();
        [cursors.len(), cursors.values().filter(|cursor| cursor.index == index).count(), CURSORS_MAX]
    }

    /// Answers a request, without its first word. `None` if there is no such cursor here for that user.
    pub(crate) fn answer(&self, request: &[&[u8]]) -> Option<Bytes> {
        let [id, count, protocol, permitted @ ..] = request else { return None };
        let id = parse_u64(id)?;
        let is_permitted = |own: &Vec<u8>| permitted.iter().any(|prefix| own.starts_with(prefix));
        self.0.lock().get(&id).filter(|cursor| cursor.permitted.iter().all(is_permitted))?;
        let mut bytes = Vec::new();
        let reply = &mut ReplyWriter::new(
            &mut bytes,
            if *protocol == b"3" { Protocol::Resp3 } else { Protocol::Resp2 },
        );
        match parse_u64(count) {
            Some(count) => self.write_page(id, count as usize, reply)?,
            None => self.remove(id).then(|| reply.ok())?,
        }
        Some(bytes.into())
    }

    fn remove(&self, id: u64) -> bool {
        self.0.lock().remove(&id).map(|cursor| meridian_rt::blocking::discard(cursor.rows)).is_some()
    }

    fn write_page(&self, id: u64, count: usize, reply: &mut ReplyWriter<'_>) -> Option<()> {
        let mut cursors = self.0.lock();
        let Cursor { total, rows, options, expires_at, .. } = cursors.get_mut(&id)?;
        *expires_at = Instant::now() + options.idle_max;
        let mut bytes = 0;
        let page = std::iter::from_fn(|| {
            (bytes < PAGE_BYTES).then(|| rows.next())?.inspect(|row| bytes += row.bytes())
        });
        let page: Vec<Row> = page.take(if count == 0 { options.count } else { count }).collect();
        let total = *total;
        let next = if rows.len() == 0 { cursors.remove(&id).map(|_| 0)? } else { id };
        drop(cursors);
        reply.array(2);
        write_rows(total, &page, reply);
        reply.unsigned(next);
        Some(())
    }
}

async fn expire(db: Arc<DatabaseState>, id: u64) {
    let expires_at = || db.cursors.0.lock().get(&id).map(|cursor| cursor.expires_at);
    while let Some(at) = expires_at().filter(|at| *at > Instant::now()) {
        tokio::time::sleep_until(at).await;
    }
    db.cursors.remove(id);
}

/// Writes the first page of a result, and keeps the rest.
pub(super) fn open(
    call: &SearchCall,
    index: &[u8],
    merged: Merged,
    options: CursorOptions,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), ReplyError> {
    let db = &call.db;
    let mut rows = merged.rows;
    rows.iter_mut().for_each(Row::detach);
    let lease = db.stats.pools.requests.reserve(index.len() + rows.iter().map(Row::bytes).sum::<usize>())?;
    let id = db.clients.draw_id();
    let mut cursors = db.cursors.0.lock();
    if cursors.len() >= CURSORS_MAX {
        return Err(ReplyError::new("ERR The database has too many open cursors"));
    }
    let cursor = Cursor {
        index: index.to_vec(),
        permitted: call.permitted.clone(),
        total: merged.total,
        rows: rows.into_iter(),
        options,
        expires_at: Instant::now() + options.idle_max,
        _lease: lease,
        _timer: AbortOnDropHandle::new(tokio::spawn(expire(Arc::clone(db), id))),
    };
    cursors.insert(id, cursor);
    drop(cursors);
    db.cursors.write_page(id, 0, reply).ok_or(ReplyError::new("Cursor not found"))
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
    let outcome = match call.db.cursors.answer(&request[1..]) {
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
    Ok(())
}
