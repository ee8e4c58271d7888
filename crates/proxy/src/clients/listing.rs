//! Builds the reply of `CLIENT LIST` from the clients of all processes.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use meridian_command::ReplyError;
use meridian_rt::clock::Instant;
use tokio::time::timeout_at;

use super::{ClientKind, ClientRegistry, survey::Survey};
use crate::DatabaseState;

/// The request for [`lines`], optionally followed by the name of a [`ClientKind`].
pub(crate) const LIST_ALL: &[u8] = b"LIST-ALL";
/// The number of listings of one database that a process gathers at a time.
pub(super) const LISTINGS_MAX: usize = 4;
/// The maximum size of one process's part. 10,000 clients with short names need 4 MB.
const PART_BYTES_MAX: usize = 16 << 20;
/// The maximum size of a whole listing.
const LISTING_BYTES_MAX: usize = 64 << 20;
/// How long a process may take to send its part.
const PART_TIMEOUT: Duration = Duration::from_secs(2);
/// The part of a process whose lines exceed [`PART_BYTES_MAX`]. No line begins like this.
const OVERSIZED: Bytes = Bytes::from_static(b"!");

const TOO_LARGE: ReplyError =
    ReplyError::new("ERR the list of clients is too large, select some with TYPE or ID");
const BUSY: ReplyError = ReplyError::new("TIMEOUT Too many CLIENT LIST commands are in progress");

/// This process's part of a listing.
pub(crate) fn lines(registry: &ClientRegistry, kind: Option<ClientKind>) -> Bytes {
    let mut lines = Vec::new();
    let now = Instant::now();
    for client in
        registry.list().iter().filter(|client| kind.is_none_or(|kind| kind == ClientKind::of(client)))
    {
        client.describe(now, &mut lines);
        lines.push(b'\n');
        if lines.len() > PART_BYTES_MAX {
            return OVERSIZED;
        }
    }
    lines.into()
}

/// Lists the database's clients in all processes, ordered by id. `kind` is a valid name of a [`ClientKind`]. The
/// clients of a process that does not answer are left out, as its subscribers are by `PUBSUB NUMSUB`.
///
/// # Errors
/// Fails if the list is too large, or if other listings of the database hold it up beyond the command timeout.
pub(crate) async fn everywhere(db: Arc<DatabaseState>, kind: Option<Vec<u8>>) -> Result<Vec<u8>, ReplyError> {
    let turn = timeout_at(db.process.router.deadline(), db.remote_clients.listings.acquire()).await;
    let Ok(Ok(_turn)) = turn else { return Err(BUSY) };
    let request: Vec<&[u8]> = [LIST_ALL].into_iter().chain(kind.as_deref()).collect();
    let answers =
        Survey::start(&db, &request, PART_TIMEOUT).await.into_iter().flat_map(|survey| survey.answers);
    let answers =
        join_all(answers.map(|(process, answer)| async move { Some((process, answer.await?)) })).await;
    let own = (db.remote_clients.own_name(), lines(&db.clients, kind.as_deref().and_then(ClientKind::named)));
    let mut parts: Vec<_> = answers.into_iter().flatten().chain([own]).collect();
    parts.sort_by_key(|(process, _)| *process);
    let parts: Vec<Bytes> = parts.into_iter().map(|(_, part)| part).collect();
    if parts.contains(&OVERSIZED) || parts.iter().map(Bytes::len).sum::<usize>() > LISTING_BYTES_MAX {
        return Err(TOO_LARGE);
    }
    Ok(parts.concat())
}
