//! Serves a client that speaks RESP over a socket.

use std::{
    cell::RefCell,
    future::poll_fn,
    io,
    pin::{Pin, pin},
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::BufMut;
use futures_util::FutureExt;
use meridian_command::ReplyError;
use meridian_resp::{Progress, RequestLimits, RequestParser};
use meridian_rt::net::{
    proxy_header,
    tls::{Accepted, ApplicationProtocol, ClientReader},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, ReadBuf},
    sync::watch,
    time::{Instant, timeout_at},
};
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::{
    Connection, Output, READ_BYTES, READ_BYTES_MAX,
    requests::{InputFill, Requests},
};
use crate::{
    DatabaseState, Listener,
    acceptor::LATE_PROXY_HEADER,
    admission::gate,
    clients::Registration,
    cluster::{
        departure::{self, MaintenanceSubscription},
        sentinel::{events, role},
    },
    commands,
    session::Session,
    without_proxy_header,
};

/// An input buffer larger than this is freed once it is empty, since most clients are idle most of the time.
const IDLE_BUFFER_BYTES: usize = 1 << 10;
/// The error for a plaintext client on a TLS-only port.
const USE_TLS: &[u8] = b"-ERR this port speaks TLS only: connect with rediss:// or redis-cli --tls\r\n";

thread_local! {
    /// A per-thread read buffer, so that idle clients need no input buffer of their own.
    static ARRIVING: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into());
}

/// Reads from the socket and appends to `input`. Returns the number of bytes read.
async fn read(reader: &mut ClientReader, input: &mut Vec<u8>, wanted: usize) -> io::Result<usize> {
    if !input.is_empty() || wanted > READ_BYTES {
        if input.capacity() - input.len() < READ_BYTES {
            input.reserve(wanted.clamp(READ_BYTES, READ_BYTES_MAX));
        }
        // A buffer that a large value has grown would take more commands than can run within one deadline.
        return reader.read_buf(&mut input.limit(wanted.max(READ_BYTES))).await;
    }
    poll_fn(|cx| {
        ARRIVING.with_borrow_mut(|arriving| {
            let mut arrived = ReadBuf::new(arriving);
            ready!(Pin::new(&mut *reader).poll_read(cx, &mut arrived))?;
            input.extend_from_slice(arrived.filled());
            Poll::Ready(Ok(arrived.filled().len()))
        })
    })
    .await
}

/// Sleeps before a throttled connection checks for buffer space again.
async fn pause() {
    tokio::time::sleep(Duration::from_millis(10)).await;
}

/// Waits for the next leader change, or until `deadline`. Once leaders are no longer watched, none changes.
pub(super) async fn next_change(leaders: &mut watch::Receiver<()>, deadline: Option<Instant>) {
    let changed = async {
        if leaders.changed().await.is_err() {
            std::future::pending().await
        }
    };
    match deadline {
        // Boxed, because few connections need the timer.
        Some(deadline) => Box::pin(timeout_at(deadline, changed)).await.unwrap_or(()),
        None => changed.await,
    }
}

/// Whether a leader change may concern the session's client.
#[inline]
fn follows_leaders(session: &mut Session) -> bool {
    session.listener().is_cluster() && session.maintenance() != MaintenanceSubscription::Off
        || session.role.is_some()
        || session.subscriptions_by_leader().is_some()
}

/// Updates a session after leaders may have changed, and returns the messages for its client.
fn leader_messages(
    session: &mut Session,
    db: &DatabaseState,
    unsubscribe_at: &mut Option<Instant>,
) -> Vec<u8> {
    if !session.listener().is_cluster() {
        return events::announce(session, db);
    }
    departure::follow_leaders(session, db);
    if departure::defers_unsubscribe(session, db, unsubscribe_at) {
        return Vec::new();
    }
    commands::unsubscribe_moved(session, db)
}

/// Encodes an error line as a reply.
pub(crate) fn error_line(line: &[u8]) -> Vec<u8> {
    [b"-", line, b"\r\n"].concat()
}

/// Serves the client until it disconnects, is killed, or is drained. `leaders` signals leader changes.
pub(crate) async fn run(
    accepted: Accepted,
    registration: Registration,
    listener: Arc<Listener>,
    leaders: watch::Receiver<()>,
    db: Arc<DatabaseState>,
) {
    let client = Arc::clone(registration.client());
    let open = async {
        without_proxy_header(accepted, error_line).await?.open(ApplicationProtocol::Redis, USE_TLS).await
    };
    let opened = tokio::select! {
        biased;
        opened = open => opened,
        () = client.killed() => None,
        () = db.process.drain.cancelled() => None,
    };
    let Some(stream) = opened else { return };
    let (reader, writer) = stream.into_split();
    let output = Output::new(writer, Arc::clone(&db.stats));
    let mut connection = Connection::new(registration, output, db);
    connection.session.set_listener(listener);
    connection.leaders = Some(leaders.clone());
    let mut socket = SocketInput {
        reader,
        parser: RequestParser::new(),
        input: Vec::new(),
        is_before_first_command: true,
        before: None,
        leaders,
        unsubscribe_at: None,
        drain: Box::pin(connection.db.process.drain.clone().cancelled_owned()),
        has_read_backlog: false,
        freezes: connection.db.process.router.long_freezes(),
    };
    {
        let mut serving = pin!(connection.serve(&mut socket));
        tokio::select! {
            biased;
            () = client.killed() => {}
            () = poll_fn(|context| poll_connection(serving.as_mut(), context)) => {}
        }
    }
    connection.close();
}

/// Profiles and `cargo xtask instructions` find a connection's work by this name. An `async fn` may be inlined away.
#[inline(never)]
fn poll_connection(serving: Pin<&mut impl Future<Output = ()>>, context: &mut Context<'_>) -> Poll<()> {
    serving.poll(context)
}

/// The input side of a client's socket.
struct SocketInput {
    reader: ClientReader,
    parser: RequestParser,
    input: Vec<u8>,
    is_before_first_command: bool,
    /// The parser state saved by `mark`.
    before: Option<Box<RequestParser>>,
    leaders: watch::Receiver<()>,
    /// The deadline of [`departure::defers_unsubscribe`].
    unsubscribe_at: Option<Instant>,
    /// Completes when the process drains its clients. It is kept, so that a read need not register with the token again.
    drain: Pin<Box<WaitForCancellationFutureOwned>>,
    /// [`SocketInput::read_backlog`] has emptied the socket, so any further input is new.
    has_read_backlog: bool,
    /// The number of long freezes of this process from which the socket holds no input.
    freezes: u64,
}

impl SocketInput {
    /// Reads the input that has already arrived, and returns the number of bytes. `None` if there are [`READ_BYTES`] or
    /// more: the receive window may then have been closed, and there is no telling where the client's old commands end.
    fn read_backlog(&mut self) -> Option<usize> {
        let mut total = 0;
        // Unconstrained, or a used-up task budget would look like an empty socket.
        while let Some(length @ 1..) = tokio::task::unconstrained(self.more()).now_or_never() {
            total += length;
            if total >= READ_BYTES {
                return None;
            }
        }
        self.has_read_backlog = total > 0;
        Some(total)
    }
}

impl Requests for SocketInput {
    fn advance(&mut self, limits: &RequestLimits) -> Result<bool, ReplyError> {
        if self.is_before_first_command && proxy_header::is_header(&self.input) {
            return Err(LATE_PROXY_HEADER);
        }
        let is_command =
            self.parser.parse(&self.input, limits).map_err(|error| error.reply())? == Progress::Command;
        self.is_before_first_command &= !is_command;
        Ok(is_command)
    }

    fn words(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.parser.args(&self.input)
    }

    /// Rejects HTTP requests, and commands that exceed the request size limit.
    #[inline]
    fn is_turned_away(&self, words: &[&[u8]], limit: u64, session: &Session, db: &DatabaseState) -> bool {
        if gate::is_http(words) {
            tracing::info!(client = session.id(), "closed: the client sent HTTP to a Redis port");
            return true;
        }
        if self.input.len() as u64 <= limit
            || words.iter().map(|word| word.len() as u64).sum::<u64>() <= limit
        {
            return false;
        }
        db.stats.totals.query_limit_closed.fetch_add(1, Ordering::Relaxed);
        tracing::info!(client = session.id(), "closed: the client exceeded the query buffer limit");
        true
    }

    fn mark(&mut self) {
        self.before = Some(Box::new(self.parser.clone()));
    }

    fn back(&mut self) {
        if let Some(before) = self.before.take() {
            self.parser = *before;
        }
    }

    fn forget(&mut self) {
        let consumed = self.parser.take_consumed();
        self.input.drain(..consumed);
        if self.input.capacity() > IDLE_BUFFER_BYTES {
            if self.input.is_empty() {
                self.input = Vec::new();
            } else if consumed > 4 * READ_BYTES.max(self.input.len()) {
                // Only the length is charged, so one more byte must not keep the buffer of a large request.
                self.input.shrink_to(READ_BYTES);
            }
        }
    }

    fn position(&self) -> usize {
        self.parser.clone().take_consumed()
    }

    fn buffered(&self) -> InputFill {
        InputFill { bytes: self.input.len(), free: self.input.capacity() - self.input.len() }
    }

    async fn more(&mut self) -> usize {
        // A read error counts as the end of input.
        read(&mut self.reader, &mut self.input, READ_BYTES).await.unwrap_or(0)
    }

    fn is_stream(&self) -> bool {
        true
    }
}

impl Connection {
    async fn serve(&mut self, socket: &mut SocketInput) {
        loop {
            let open = self.execute_all(socket).await && !self.exceeds_request_limit(socket);
            self.report_buffers(socket);
            if self.slice.was_long() {
                tokio::task::yield_now().await;
            }
            if !open || !self.read(socket).await {
                self.finish().await;
                return;
            }
        }
    }

    /// Whether an incomplete command already exceeds the request size limit or the database's request buffers.
    fn exceeds_request_limit(&mut self, socket: &SocketInput) -> bool {
        let exceeded = !self.charge_input(socket.input.len())
            || socket.input.len() as u64 > self.settings.request_limit();
        if exceeded {
            self.db.stats.totals.query_limit_closed.fetch_add(1, Ordering::Relaxed);
            tracing::info!(client = self.session.id(), "closed: the client exceeded the query buffer limit");
        }
        exceeded
    }

    /// Waits for more input while flushing the output. Returns whether there is more.
    async fn read(&mut self, socket: &mut SocketInput) -> bool {
        if std::mem::take(&mut socket.has_read_backlog) {
            self.output.set_timed_out(false);
        }
        let mut was_reading = false;
        loop {
            self.output.set_idle(false);
            let is_misdirected = self.session.refused_writes == role::RefusedWrites::Lasting;
            if self.output.is_broken() || self.exceeds_limit() || is_misdirected {
                return false;
            }
            let output = &self.output;
            if self.session.maintenance() == MaintenanceSubscription::Due
                && let Some(push) = Box::pin(departure::notify(&mut self.session, &self.db)).await
            {
                output.send_message(&push);
            }
            let is_slowed = self.is_slowed(socket);
            let router = &self.db.process.router;
            let reads = output.has_window() && !is_slowed;
            if reads
                && (output.has_timed_out() || socket.freezes != router.long_freezes())
                && let Some(is_open) = self.take_old_input(socket, was_reading)
            {
                return is_open;
            }
            let output = &self.output;
            was_reading = reads;
            output.set_idle(reads);
            let SocketInput { reader, parser, input, leaders, unsubscribe_at, drain, .. } = socket;
            let awaits_shutdown = self.session.maintenance().awaits_shutdown();
            let follows_leaders = follows_leaders(&mut self.session);
            let wanted = parser.wanted(input);
            tokio::select! {
                biased;
                () = self.db.process.departure.announced(), if awaits_shutdown => {
                    self.session.set_maintenance(MaintenanceSubscription::Due);
                }
                () = next_change(leaders, *unsubscribe_at), if follows_leaders => {
                    if role::has_changed(&self.session, &self.db) {
                        return false;
                    }
                    let messages = leader_messages(&mut self.session, &self.db, unsubscribe_at);
                    if !messages.is_empty() {
                        output.send_message(&messages);
                    }
                }
                read = read(reader, input, wanted), if reads => match read {
                    Ok(length) if length > 0 => {
                        self.note_awaited(socket, length);
                        if self.backlog.allows(self.output.waiting_bytes()) {
                            return true;
                        }
                        tokio::select! {
                            biased;
                            () = self.wait_for_reader() => return true,
                            () = &mut socket.drain => return false,
                        }
                    }
                    _ => return false,
                },
                _ = output.flush(), if output.waiting_bytes() > 0 => {}
                () = output.changed() => {}
                () = pause(), if is_slowed => {}
                () = &mut *drain => return false,
            }
        }
    }

    /// Whether the database's throttle holds the client back. One with little traffic is served even then.
    #[inline]
    fn is_slowed(&self, socket: &SocketInput) -> bool {
        let is_busy = self.output.unfinished() > 0 || socket.input.len() >= READ_BYTES;
        is_busy && self.db.stats.pools.running.is_crowded(0)
    }

    /// Records input that the connection has waited for.
    #[inline]
    fn note_awaited(&mut self, socket: &mut SocketInput, length: usize) {
        self.output.set_idle(false);
        self.output.set_timed_out(false);
        let now = self.received(length);
        self.arrivals.restart(now);
        let freezes = self.db.process.router.long_freezes();
        // Input that does not date from the freeze has found the socket empty.
        if socket.freezes != freezes && self.deadline() > now {
            socket.freezes = freezes;
        }
    }

    /// Takes the input that has waited in the socket through a timeout or a long freeze, like [`Connection::take_backlog`].
    #[cold]
    fn take_old_input(&mut self, socket: &mut SocketInput, was_reading: bool) -> Option<bool> {
        let router = &self.db.process.router;
        let freezes = router.long_freezes();
        let was_frozen = std::mem::replace(&mut socket.freezes, freezes) != freezes;
        let expired = if was_frozen { Instant::now().checked_sub(router.timeout()) } else { None };
        if (was_frozen || !was_reading)
            && let Some(is_open) = self.take_backlog(socket)
        {
            for expired in expired.into_iter() {
                self.arrivals.restart(expired);
            }
            return Some(is_open);
        }
        self.output.set_timed_out(false);
        None
    }

    /// After a timeout, reads the input that has waited in the socket, so that it is refused like the input that was read
    /// before. Returns whether the connection stays open, or `None` if there is no such input.
    fn take_backlog(&mut self, socket: &mut SocketInput) -> Option<bool> {
        let Some(length) = socket.read_backlog() else {
            tracing::info!(client = self.session.id(), "closed: a long pipeline has timed out");
            return Some(false);
        };
        (length > 0).then(|| {
            let now = self.received(length);
            self.arrivals.restart(now);
            true
        })
    }

    /// Waits for the in-flight replies and sends them. The client may already be gone.
    async fn finish(&mut self) {
        self.output.set_idle(false);
        self.settle().await;
        if self.output.flush().await.is_ok() {
            self.output.shutdown().await;
        }
    }
}
