//! Serves the spool of a way back to a demoted Redis, as its master.
//!
//! The Redis first asks with its own replication id, which holds for exactly the offset of its demotion. `+CONTINUE` gives it
//! the spool's id, so that no other history of the old id can pass for this one.

use std::{
    convert::Infallible,
    io,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use bytes::{Buf, BytesMut};
use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, pending},
    stream::FuturesUnordered,
};
use meridian_command::ReplyError;
use meridian_resp::{Progress, RequestLimits, RequestParser};
use meridian_rt::{Backoff, Retry, net::sha256};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::watch,
    time::timeout,
};

use super::{KEEP, MasterOptions, WayBack, WayBackError, first_state};
use crate::spool::Cursor;
use meridian_feed::{
    Acks, FullSync, LinkError, ReplicaConfig, ReplicaSink, ReplicationPoint,
    link::{LINK_TIMEOUT, loaded, send, timed_out},
};

/// How long a connection may take to reach PSYNC.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The most connections that have not reached PSYNC.
const HANDSHAKES_MAX: usize = 16;
/// The pause after a failure to accept, such as a lack of descriptors.
const ACCEPT_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(100));
const REQUEST_LIMITS: RequestLimits =
    RequestLimits { bulk: 4 << 10, args: 32, line: 4 << 10, authenticated: true };

/// The sending half of a replica's connection.
struct Sink(OwnedWriteHalf);

impl ReplicaSink for Sink {
    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes).await
    }
}

/// The receiving half of a replica's connection.
struct Requests {
    socket: OwnedReadHalf,
    parser: RequestParser,
    input: BytesMut,
}

impl Requests {
    async fn next(&mut self) -> io::Result<Vec<Vec<u8>>> {
        loop {
            if self.parser.parse(&self.input, &REQUEST_LIMITS).map_err(io::Error::other)? == Progress::Command
            {
                return Ok(self.parser.args(&self.input).map(<[u8]>::to_vec).collect());
            }
            self.input.advance(self.parser.take_consumed());
            self.input.reserve(REQUEST_LIMITS.bulk);
            if self.socket.read_buf(&mut self.input).await? == 0 {
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "the replica has closed the connection",
                ));
            }
        }
    }
}

/// A connection that has sent PSYNC, with the password if there is one.
struct Replica {
    requests: Requests,
    sink: OwnedWriteHalf,
    config: ReplicaConfig,
    point: Option<ReplicationPoint>,
}

async fn handshake(socket: TcpStream, password: Option<&str>) -> io::Result<Replica> {
    socket.set_nodelay(true)?;
    let (socket, mut sink) = socket.into_split();
    let mut requests = Requests { socket, parser: RequestParser::new(), input: BytesMut::new() };
    let mut config = ReplicaConfig::default();
    let mut is_admitted = password.is_none();
    loop {
        let words = requests.next().await?;
        let args: Vec<&[u8]> = words[1..].iter().map(Vec::as_slice).collect();
        let outcome = match words[0].to_ascii_uppercase().as_slice() {
            b"AUTH" => {
                // Comparing hashes does not leak the password through timing.
                let sent = sha256(args.last().copied().unwrap_or_default());
                if password.is_some_and(|password| sha256(password.as_bytes()) != sent) {
                    sink.write_all(b"-WRONGPASS invalid username-password pair or user is disabled.\r\n")
                        .await?;
                    return Err(io::Error::other("its password is wrong"));
                }
                is_admitted = true;
                Ok("+OK\r\n")
            }
            _ if !is_admitted => Err(ReplyError::NO_AUTH),
            b"PING" => Ok("+PONG\r\n"),
            b"REPLCONF" => config.apply(&args).map(|_| "+OK\r\n"),
            b"PSYNC" => match ReplicationPoint::of_psync(&args) {
                Ok(point) => return Ok(Replica { requests, sink, config, point }),
                Err(error) => Err(error),
            },
            _ => Err(ReplyError::new("ERR this is the way back of a migration, which only answers PSYNC")),
        };
        let mut reply = Vec::new();
        match outcome {
            Ok(text) => reply.extend(text.as_bytes()),
            Err(error) => error.write(&mut reply),
        }
        sink.write_all(&reply).await?;
    }
}

/// The way in which a link begins.
enum Start<'a> {
    /// At this offset of the spool.
    Continue(u64),
    /// With the permission that it uses up.
    Full(Box<FullSync>, &'a AtomicBool),
}

/// Why a link has ended.
enum LinkFailure {
    /// The replica may connect again.
    Link(LinkError),
    Spool(WayBackError),
}

impl From<io::Error> for LinkFailure {
    fn from(error: io::Error) -> LinkFailure {
        LinkFailure::Link(error.into())
    }
}

/// Serves one replica at a time. A new connection replaces the old one, whose end the replica may have noticed first.
struct Master<'a> {
    way: &'a WayBack,
    options: &'a MasterOptions,
    filling: BoxFuture<'a, Result<Infallible, WayBackError>>,
    link: BoxFuture<'a, Result<Infallible, LinkFailure>>,
    /// The spool is no longer filled, so only a full sync helps.
    has_gap: bool,
    /// The permission for a full sync, until one is completed.
    allows_full_sync: &'a AtomicBool,
    has_begun_full_sync: bool,
}

pub(super) async fn serve(
    way: &WayBack,
    listener: &TcpListener,
    options: &MasterOptions,
) -> Result<Infallible, WayBackError> {
    let allows_full_sync = &AtomicBool::new(options.allows_full_sync);
    let mut master = Master {
        way,
        options,
        filling: way.fill_spool(true).boxed(),
        link: pending().boxed(),
        has_gap: false,
        allows_full_sync,
        has_begun_full_sync: false,
    };
    let mut handshakes = FuturesUnordered::new();
    let mut retry = Retry::forever(ACCEPT_BACKOFF);
    loop {
        let problem = tokio::select! {
            Err(failure) = &mut master.filling => match failure {
                WayBackError::Gap(reason) if allows_full_sync.load(Relaxed) => {
                    master.stop();
                    Some(reason)
                }
                failure => return Err(failure),
            },
            Err(failure) = &mut master.link => {
                master.link = pending().boxed();
                match failure {
                    LinkFailure::Link(error) => Some(error.to_string()),
                    LinkFailure::Spool(failure) => return Err(failure),
                }
            }
            accepted = listener.accept(), if handshakes.len() < HANDSHAKES_MAX => match accepted {
                Ok((socket, _)) => {
                    handshakes.push(timeout(HANDSHAKE_TIMEOUT, handshake(socket, options.password.as_deref())));
                    None
                }
                Err(error) => {
                    retry.wait().await;
                    Some(format!("a connection cannot be accepted: {error}"))
                }
            },
            Some(shaken) = handshakes.next() => match shaken.unwrap_or_else(|_| Err(timed_out("send PSYNC"))) {
                Ok(replica) => master.admit(replica).await?,
                Err(error) => Some(format!("a replica has not reached PSYNC: {error}")),
            },
        };
        if problem.is_some() {
            way.update(|progress| {
                progress.link_problem = if !progress.is_connected { problem } else { None }
            });
        }
    }
}

impl Master<'_> {
    fn stop(&mut self) {
        (self.filling, self.link, self.has_gap) = (pending().boxed(), pending().boxed(), true);
    }

    /// Answers a replica's PSYNC. Returns the reason if it is refused.
    async fn admit(&mut self, mut replica: Replica) -> Result<Option<String>, WayBackError> {
        let way = self.way;
        let MasterOptions { origin, password, replica_id, .. } = self.options;
        let allows_full_sync = self.allows_full_sync;
        let state = way.state();
        let base = if state.is_from_full_sync { 0 } else { origin.offset };
        let known = replica.point.as_ref().filter(|point| point.id == state.id || point.id == origin.id);
        let is_of_spool =
            |point: &&ReplicationPoint| point.id == state.id || *point == origin && !state.is_from_full_sync;
        let offset = known.filter(is_of_spool).and_then(|point| point.offset.checked_sub(base));
        let is_named = replica.point.as_ref().is_some_and(|point| Some(&point.id) == replica_id.as_ref());
        let is_trusted = known.is_some() || is_named || password.is_some();
        let reason = match offset.filter(|offset| (state.start..=state.end).contains(offset) && !self.has_gap)
        {
            Some(offset) => {
                // The link may have broken before the replica has acknowledged its snapshot.
                allows_full_sync.fetch_and(!self.has_begun_full_sync, Relaxed);
                self.link = follow(way, replica, base, Start::Continue(offset)).boxed();
                return Ok(None);
            }
            None if allows_full_sync.load(Relaxed) && is_trusted && replica.config.takes_mark => {
                self.stop();
                match begin_full_sync(way).await {
                    Ok(snapshot) => {
                        (self.filling, self.has_gap) = (way.fill_spool(true).boxed(), false);
                        self.has_begun_full_sync = true;
                        self.link = follow(way, replica, 0, Start::Full(snapshot.into(), allows_full_sync)).boxed();
                        return Ok(None);
                    }
                    Err(WayBackError::Unavailable(reason)) => reason,
                    Err(failure) => return Err(failure),
                }
            }
            None => match known {
                Some(point) => {
                    let first = base + state.start;
                    let last = base + state.end;
                    return Err(WayBackError::Gap(format!(
                        "the replica is at offset {} of {}, but the spool has {first} to {last} of {}",
                        point.offset, point.id, state.id
                    )));
                }
                None => "a replica asks for a full sync, which is not allowed: `meridian migrate start --resync` replaces its data".to_owned(),
            },
        };
        // After any other error, a Redis would try SYNC.
        let sent = timeout(
            HANDSHAKE_TIMEOUT,
            replica.sink.write_all(format!("-NOMASTERLINK {reason}\r\n").as_bytes()),
        )
        .await;
        tracing::debug!(reason, is_told = matches!(sent, Ok(Ok(()))), "a replica was refused");
        Ok(Some(reason))
    }
}

/// Replaces the spool with one that begins at a new snapshot.
async fn begin_full_sync(way: &WayBack) -> Result<FullSync, WayBackError> {
    let shared = &way.0;
    let (snapshot, position) =
        FullSync::begin(&shared.router, shared.database, shared.options.dialect, KEEP).await?;
    let state = first_state(position, true);
    let replacement = state.clone();
    way.with_spool(|spool| spool.replace(replacement)).await?;
    way.update(|progress| progress.state = state);
    Ok(snapshot)
}

/// Runs the link of a replica. `base` is its offset at the beginning of the spool.
async fn follow(
    way: &WayBack,
    replica: Replica,
    base: u64,
    start: Start<'_>,
) -> Result<Infallible, LinkFailure> {
    let Replica { mut requests, sink, mut config, .. } = replica;
    let mut sink = Sink(sink);
    let (acknowledge, acks) = watch::channel(None);
    let read = async {
        loop {
            let words = requests.next().await?;
            let args: Vec<&[u8]> = words[1..].iter().map(Vec::as_slice).collect();
            if let (true, Ok(Some(offset))) =
                (words[0].eq_ignore_ascii_case(b"REPLCONF"), config.apply(&args))
            {
                acknowledge.send_replace(Some(offset.saturating_sub(base)));
            }
        }
    };
    tokio::select! {
        failure = read => failure,
        failure = write(way, &mut sink, acks, start) => failure,
    }
}

async fn write(
    way: &WayBack,
    sink: &mut Sink,
    mut acks: Acks,
    start: Start<'_>,
) -> Result<Infallible, LinkFailure> {
    let id = way.state().id;
    let offset = match start {
        Start::Continue(offset) => {
            send(sink, format!("+CONTINUE {id}\r\n").as_bytes()).await?;
            offset
        }
        Start::Full(snapshot, is_allowed) => {
            send(sink, format!("+FULLRESYNC {id} 0\r\n{}", snapshot.head()).as_bytes()).await?;
            snapshot.send(sink).await.map_err(LinkFailure::Link)?;
            loaded(&mut acks).await?;
            is_allowed.store(false, Relaxed);
            0
        }
    };
    let _connected = way.connected(offset);
    let confirm = async {
        while timeout(LINK_TIMEOUT, acks.changed()).await.is_ok_and(|changed| changed.is_ok()) {
            let acknowledged = acks.borrow_and_update().unwrap_or(0);
            way.update(|progress| progress.state.confirmed = acknowledged.clamp(offset, progress.state.end));
        }
        Err(timed_out("acknowledge").into())
    };
    let stream = async {
        let mut cursor = Cursor::at(offset);
        loop {
            let wanted = cursor.offset();
            let (start, commands) = way.read_spool(&mut cursor).await.map_err(LinkFailure::Spool)?;
            send(sink, &commands[(wanted - start) as usize..]).await?;
        }
    };
    tokio::select! {
        failure = confirm => failure,
        failure = stream => failure,
    }
}
