//! CLIENT KILL, in the old address form and with filters. It reaches the clients that CLIENT LIST shows to the caller.

use std::sync::Arc;

use futures_util::{
    FutureExt,
    future::{join, join_all},
};
use meridian_command::{Args, ReplyError, ReplyWriter, number::parse_i64};

use super::{HandlerContext, HandlerOutcome, client::unknown_kind};
use crate::{
    DatabaseState,
    auth::users::Users,
    clients::{
        ClientFilter, ClientFlags, ClientKind, ClientRegistry, ConnectedClient, UnblockMode,
        survey::{Survey, UNCONFIRMED, spans_processes},
    },
};

/// The request to kill the clients that match the filters after it.
pub(super) const KILL_ALL: &[u8] = b"KILL-ALL";
/// The maximum size of the filters, which may be sent to all processes.
const FILTER_BYTES_MAX: usize = 16 << 10;

/// A CLIENT KILL in progress.
#[derive(Debug, Default)]
pub(super) struct PendingKill {
    killed: i64,
    /// The calling client is among the killed ones. It gets the reply first.
    is_own: bool,
    /// Clients whose possibly blocking command must be cancelled before they are killed.
    waiting: Vec<Arc<ConnectedClient>>,
}

impl PendingKill {
    /// Starts killing the matching clients of this process; `own` is the id of the calling client.
    pub(super) fn begin(registry: &ClientRegistry, filter: &ClientFilter, own: u64) -> PendingKill {
        let mut killing = PendingKill::default();
        for client in registry.list().into_iter().filter(|client| filter.matches(client)) {
            killing.killed += 1;
            if client.id == own {
                client.set(ClientFlags::CLOSE_AFTER_REPLY, true);
                killing.is_own = true;
            } else if client.may_wait() {
                killing.waiting.push(client);
            } else {
                client.kill();
            }
        }
        killing
    }

    /// Unblocks and kills the remaining clients, then returns the total number killed.
    pub(super) async fn finish(self) -> i64 {
        join_all(self.waiting.iter().map(|client| client.unblock(UnblockMode::Kill))).await;
        self.waiting.iter().for_each(|client| client.kill());
        self.killed
    }
}

pub(super) fn kill(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    let by_address = args.len() == 1;
    let own = context.session.id();
    let (filter, options) = match args.as_slice() {
        [address] => (
            ClientFilter { address: Some(address.to_vec()), ..ClientFilter::default() },
            &[b"ADDR", *address][..],
        ),
        options => (parse(&context.db.users, own, options)?, options),
    };
    let is_for_all = filter.id.is_none() && spans_processes(context.session);
    if options.iter().map(|word| word.len()).sum::<usize>() > FILTER_BYTES_MAX {
        return Err(ReplyError::new("ERR the filters of CLIENT KILL are too long"));
    }
    let killing = PendingKill::begin(&context.db.clients, &filter, own);
    let remote_id = filter.id.filter(|id| killing.killed == 0 && !context.db.clients.has_given_out(*id));
    let answer = move |killed: i64, reply: &mut ReplyWriter<'_>| match (by_address, killed) {
        (false, _) => reply.integer(killed),
        (true, 0) => reply.error(&ReplyError::NO_SUCH_CLIENT),
        (true, _) => reply.ok(),
    };
    let killed = if is_for_all {
        let options = options.iter().map(|word| word.to_vec()).collect();
        kill_everywhere(Arc::clone(context.db), killing, options, filter.address.is_some()).boxed()
    } else if let Some(id) = remote_id {
        let question: Vec<&[u8]> = [&b"KILL"[..]].into_iter().chain(args.iter()).collect();
        let killed = context.db.remote_clients.inquire(id, &question);
        killed.map(|killed| Ok(killed?.and_then(|killed| parse_i64(&killed)).unwrap_or(0))).boxed()
    } else if killing.waiting.is_empty() {
        answer(killing.killed, reply);
        return Ok(if killing.is_own { HandlerOutcome::Close } else { HandlerOutcome::Done });
    } else {
        killing.finish().map(Ok).boxed()
    };
    let protocol = reply.protocol();
    Ok(HandlerOutcome::Async(Box::pin(async move {
        let killed = killed.await;
        let mut bytes = Vec::new();
        let mut reply = ReplyWriter::new(&mut bytes, protocol);
        match killed {
            Ok(killed) => answer(killed, &mut reply),
            Err(error) => reply.error(&error),
        }
        bytes
    })))
}

/// Finishes a kill here, and repeats it in all other processes. Returns the total number killed.
///
/// # Errors
/// Fails with `TIMEOUT` if a process does not answer, unless the filters name an address and its client was found.
async fn kill_everywhere(
    db: Arc<DatabaseState>,
    here: PendingKill,
    options: Vec<Vec<u8>>,
    names_address: bool,
) -> Result<i64, ReplyError> {
    let request: Vec<&[u8]> = [KILL_ALL].into_iter().chain(options.iter().map(Vec::as_slice)).collect();
    let (here, (elsewhere, is_confirmed)) = join(here.finish(), Survey::change(&db, &request)).await;
    let killed = here + elsewhere.iter().filter_map(|killed| parse_i64(killed)).sum::<i64>();
    if is_confirmed || names_address && killed > 0 { Ok(killed) } else { Err(UNCONFIRMED) }
}

/// Parses the filters of CLIENT KILL; `own` is the id of the calling client.
pub(super) fn parse(users: &Users, own: u64, options: &[&[u8]]) -> Result<ClientFilter, ReplyError> {
    let mut filter = ClientFilter { except: Some(own), ..ClientFilter::default() };
    let (pairs, rest) = options.as_chunks::<2>();
    for [option, value] in pairs {
        match option.to_ascii_lowercase().as_slice() {
            b"id" => {
                let id = parse_i64(value).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0);
                filter.id = Some(id.ok_or(ReplyError::CLIENT_ID)?);
            }
            b"maxage" => {
                let age = parse_i64(value)
                    .ok_or(ReplyError::new("ERR maxage is not an integer or out of range"))?;
                let age = u64::try_from(age).ok().filter(|age| *age > 0);
                filter.least_age = Some(age.ok_or(ReplyError::new("ERR maxage should be greater than 0"))?);
            }
            b"type" => filter.kind = Some(ClientKind::named(value).ok_or_else(|| unknown_kind(value))?),
            b"addr" => filter.address = Some(value.to_vec()),
            b"laddr" => filter.local_address = Some(value.to_vec()),
            b"user" if users.load().get(value).is_some() => filter.user = Some(value.to_vec()),
            b"user" => {
                return Err(ReplyError::from_bytes([b"ERR No such user '", *value, b"'"].concat()));
            }
            b"skipme" if value.eq_ignore_ascii_case(b"yes") => filter.except = Some(own),
            b"skipme" if value.eq_ignore_ascii_case(b"no") => filter.except = None,
            _ => return Err(ReplyError::SYNTAX),
        }
    }
    if rest.is_empty() { Ok(filter) } else { Err(ReplyError::SYNTAX) }
}
