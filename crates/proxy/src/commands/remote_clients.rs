//! Handles requests from other processes about this process's clients: CLIENT commands, statistics, invalidation
//! messages redirected to a client, and the request of a node that is shutting down.
//!
//! A request is a list of words. An empty answer means that there is no such client, that this process does not serve
//! the database, or that the request is malformed.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{BoxFuture, ready},
};
use meridian_command::number::parse_i64;
use meridian_router::pubsub::QueryHandler;
use meridian_topology::DatabaseId;
use tokio::task::yield_now;

use super::{
    client::line,
    kill::{KILL_ALL, PendingKill, parse},
    search::cursors::{self, CURSOR},
};
use crate::{
    DatabaseState,
    clients::{
        ClientKind, OF_DATABASE, UnblockMode,
        listing::{LIST_ALL, lines},
        words_of,
    },
    cluster::departure::{REPLICA_READERS, replica_readers, stopping::STOPPING},
    stats::{
        client_stats::ClientStats,
        gathering::{RESET_STATS, STATS, reset_here},
    },
};

const YES: Bytes = Bytes::from_static(b"1");

impl QueryHandler for DatabaseState {
    fn answer(&self, question: Bytes) -> BoxFuture<'static, Bytes> {
        let words = words_of(&question);
        let words: Vec<&[u8]> = words.iter().map(|word| &word[..]).collect();
        if let [word, number, question @ ..] = &words[..]
            && *word == OF_DATABASE
        {
            let number = parse_i64(number).and_then(|number| u32::try_from(number).ok());
            let database = number.and_then(|number| self.process.databases.get(DatabaseId(number)));
            return database.map_or_else(|| answer(None), |database| database.answer_words(question));
        }
        self.answer_words(&words)
    }
}

impl DatabaseState {
    /// Answers outside the task that received the request, which also delivers the messages of all databases.
    fn aside<F>(&self, work: impl FnOnce(Arc<DatabaseState>) -> F) -> BoxFuture<'static, Bytes>
    where
        F: Future<Output = Bytes> + Send + 'static,
    {
        let Some(work) = self.process.databases.get(self.id).map(work) else { return answer(None) };
        yield_now().then(|()| work).boxed()
    }

    fn answer_words(&self, words: &[&[u8]]) -> BoxFuture<'static, Bytes> {
        let client = |id: &[u8]| parse_i64(id).and_then(|id| self.clients.get(u64::try_from(id).ok()?));
        match words {
            [b"LIST", id] => answer(client(id).map(|client| line(&client).into())),
            [LIST_ALL, kind @ ..] => {
                let kind = kind.first().and_then(|kind| ClientKind::named(kind));
                self.aside(move |db| async move { lines(&db.clients, kind) })
            }
            [CURSOR, request @ ..] => {
                let request: Vec<Vec<u8>> = request.iter().map(|word| word.to_vec()).collect();
                self.aside(|db| async move {
                    let request: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
                    answer(cursors::answer(&db, &request).await).await
                })
            }
            [STATS] => self.aside(|db| async move { ClientStats::of(&db).encode() }),
            [RESET_STATS] => self.aside(|db| async move {
                reset_here(&db).await;
                YES
            }),
            [request @ (b"KILL" | KILL_ALL), options @ ..] => match parse(&self.users, 0, options) {
                Ok(filter)
                    if *request == KILL_ALL || filter.id.is_some_and(|id| self.clients.get(id).is_some()) =>
                {
                    let killing = PendingKill::begin(&self.clients, &filter, 0);
                    killing.finish().map(|killed| killed.to_string().into()).boxed()
                }
                Ok(_) => answer(None),
                Err(error) => {
                    // The requesting process has already parsed these filters, so they name a user that is not known
                    // here yet.
                    tracing::debug!(error = %error.text(), "refused a CLIENT KILL from another process");
                    answer(None)
                }
            },
            [b"UNBLOCK", id, how] => {
                let how = if *how == b"ERROR" { UnblockMode::Error } else { UnblockMode::TimeOut };
                let Some(client) = client(id) else { return answer(None) };
                client.unblock(how).map(|ended| u8::from(ended).to_string().into()).boxed()
            }
            [b"INVALIDATE", id, keys @ ..] => {
                let keys = keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
                answer(
                    client(id).and_then(|client| {
                        self.tracking.deliver_redirected(&client, Some(keys)).then_some(YES)
                    }),
                )
            }
            [b"INVALIDATE-ALL", id] => answer(
                client(id).and_then(|client| self.tracking.deliver_redirected(&client, None).then_some(YES)),
            ),
            [REPLICA_READERS] => answer(Some(replica_readers(self))),
            [STOPPING, node_id] => {
                self.process.departure.stopping.note(node_id);
                answer(Some(YES))
            }
            _ => {
                tracing::debug!("malformed client request from another process");
                answer(None)
            }
        }
    }
}

fn answer(answer: Option<Bytes>) -> BoxFuture<'static, Bytes> {
    ready(answer.unwrap_or_default()).boxed()
}
