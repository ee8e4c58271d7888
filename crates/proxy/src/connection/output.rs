//! Orders and writes the output of one client: a queue of batches in command order, and a buffer of unsent bytes.
//!
//! The task that completes the oldest batch writes it to the socket at once. Only the bytes that the socket does not
//! accept are left for the connection's own task.

use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use meridian_rt::{clock::Instant, net::tls::ClientWriter};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{
    backlog::STALL_TIMEOUT, batch::ReadBatch, inherited::InheritedReplies, outbox::Post, window::WINDOW_BYTES,
};
use crate::{state::buffer_pool::BufferLease, stats::counters::DatabaseCounters, tracking::InFlightGuard};

/// A buffer larger than this is freed once it is empty.
const KEEP_BYTES: usize = 64 << 10;

/// A connection that buffers fewer bytes is never closed to relieve the buffers of its database.
pub(super) const NOTABLE_BYTES: usize = 64 << 10;

/// The output side of one client's connection.
#[derive(Debug)]
pub(crate) struct Output {
    state: Mutex<OutputState>,
    /// Wakes the connection's task to flush or to check the new state.
    changed: Notify,
    /// Batches that are not complete.
    unfinished: AtomicUsize,
    /// The bytes with which they count against the [window](super::window).
    in_window: AtomicUsize,
    /// Their posts that are not sent yet. An [outbox](super::outbox) runs while there are any.
    posts: AtomicUsize,
    /// Wakes the outbox when a shard has answered.
    answered: Notify,
    /// The connection is about to send a batch, and a batch in flight may repeat a script. Each side sets its own flag before it
    /// reads the other, so at most one goes ahead.
    is_sending: AtomicBool,
    is_repeating: AtomicBool,
    /// How often a command has timed out.
    timeouts: AtomicU64,
    /// Bytes not yet written to the socket.
    waiting: AtomicUsize,
    /// Bytes that count against the buffers of the database: unsent, held back, or kept for a caller.
    leased: AtomicUsize,
    /// Bytes of large replies that wait in their batches for earlier ones.
    parked: AtomicUsize,
    /// Average reply size in the most recently completed batch, in bytes.
    reply_bytes: AtomicUsize,
    last_taken: Arc<LastWrite>,
    broken: AtomicBool,
    /// See [`Output::has_timed_out`].
    timed_out: AtomicBool,
    /// When the client last made room for replies that were waiting for it.
    unblocked_at: Mutex<Option<Instant>>,
    /// See [`Output::set_idle`].
    is_idle: AtomicBool,
    /// Notified when all bytes are written or the socket has failed.
    drained: Notify,
}

/// The time of the last write to the socket. It is read without the output lock, because a client may be described
/// while its replies are being assembled, for example for the ACL log.
#[derive(Debug)]
struct LastWrite {
    created: Instant,
    /// Milliseconds since `created`, plus one; 0 if there has been no write.
    ms: AtomicU64,
}

impl LastWrite {
    fn note(&self) {
        let since = u64::try_from(self.created.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.ms.store(since.saturating_add(1), Ordering::Relaxed);
    }

    fn get(&self) -> Option<Instant> {
        let since = self.ms.load(Ordering::Relaxed).checked_sub(1)?;
        Some(self.created + Duration::from_millis(since))
    }
}

#[derive(Debug)]
struct OutputState {
    queue: VecDeque<Arc<ReadBatch>>,
    buffer: Vec<u8>,
    /// Push messages that are held back until the pending reply is written.
    held: Option<Vec<u8>>,
    /// Published messages that must follow the replies of the commands in flight that may have published them.
    behind_publishers: Vec<u8>,
    /// Bytes of `buffer` already written to the socket.
    written: usize,
    /// Total bytes written to the socket.
    taken: u64,
    last_taken: Arc<LastWrite>,
    /// `None` once the connection is closed.
    way: Option<OutputSink>,
    stats: Arc<DatabaseCounters>,
    lease: BufferLease,
}

/// Where replies go.
#[derive(Debug)]
enum OutputSink {
    Socket(ClientWriter),
    /// A socket whose first unsent bytes belong to other databases. As a variant, it costs other connections nothing.
    Inheriting(Box<(ClientWriter, InheritedReplies)>),
    /// Replies are buffered, up to `limit` bytes, until the caller takes them.
    Kept {
        replies: Vec<u8>,
        limit: usize,
    },
}

impl Output {
    /// Creates an output that writes to a socket.
    pub(crate) fn new(writer: ClientWriter, stats: Arc<DatabaseCounters>) -> Arc<Output> {
        Output::along(OutputSink::Socket(writer), stats)
    }

    /// Creates an output that buffers replies for [`Output::take`]. It breaks if more than `limit` bytes accumulate.
    pub(crate) fn kept(limit: usize, stats: Arc<DatabaseCounters>) -> Arc<Output> {
        Output::along(OutputSink::Kept { replies: Vec::new(), limit }, stats)
    }

    /// Charges further output to another database's statistics and buffers. Unsent bytes stay with their database.
    pub(super) fn counts_for(self: &Arc<Self>, stats: &Arc<DatabaseCounters>) {
        let mut state = self.state.lock();
        let unsent = state.buffer.len() - state.written;
        let before = std::mem::replace(&mut state.stats, Arc::clone(stats));
        state.lease = stats.pools.replies.lease();
        state.way = match state.way.take() {
            Some(OutputSink::Socket(writer)) if unsent > 0 => {
                tokio::spawn(close_if_stalled(Arc::downgrade(self), state.taken));
                Some(OutputSink::Inheriting(Box::new((writer, InheritedReplies::default()))))
            }
            way => way,
        };
        let fits = match &mut state.way {
            Some(OutputSink::Inheriting(sink)) => sink.1.push(before, unsent - sink.1.bytes()),
            _ => true,
        };
        self.account(&mut state);
        drop(state);
        if !fits {
            self.cut_off("it changes its database and does not read its replies");
        }
    }

    /// Closes a client that exceeds a limit of its output.
    #[cold]
    pub(super) fn cut_off(&self, reason: &'static str) {
        if !self.is_broken() {
            self.state.lock().stats.totals.output_limit_closed.fetch_add(1, Ordering::Relaxed);
            tracing::info!(reason, "closed");
            self.give_up();
        }
    }

    fn along(way: OutputSink, stats: Arc<DatabaseCounters>) -> Arc<Output> {
        let last_taken = Arc::new(LastWrite { created: Instant::now(), ms: AtomicU64::new(0) });
        let state = OutputState {
            queue: VecDeque::new(),
            buffer: Vec::new(),
            held: None,
            behind_publishers: Vec::new(),
            written: 0,
            taken: 0,
            last_taken: Arc::clone(&last_taken),
            way: Some(way),
            lease: stats.pools.replies.lease(),
            stats,
        };
        Arc::new(Output {
            state: Mutex::new(state),
            changed: Notify::new(),
            unfinished: AtomicUsize::new(0),
            is_sending: AtomicBool::new(false),
            is_repeating: AtomicBool::new(false),
            in_window: AtomicUsize::new(0),
            posts: AtomicUsize::new(0),
            answered: Notify::new(),
            timeouts: AtomicU64::new(0),
            waiting: AtomicUsize::new(0),
            leased: AtomicUsize::new(0),
            parked: AtomicUsize::new(0),
            reply_bytes: AtomicUsize::new(0),
            last_taken,
            broken: AtomicBool::new(false),
            timed_out: AtomicBool::new(false),
            unblocked_at: Mutex::new(None),
            is_idle: AtomicBool::new(false),
            drained: Notify::new(),
        })
    }

    /// How many batches still wait for replies.
    pub(crate) fn unfinished(&self) -> usize {
        self.unfinished.load(Ordering::SeqCst)
    }

    /// Whether the shards have answered all batches. Their messages may still await the numbers of receivers.
    pub(super) fn have_shards_answered(&self) -> bool {
        self.unfinished() == 0 || self.state.lock().queue.iter().all(|batch| batch.is_answered())
    }

    /// Keeps the batches in flight from repeating a script, until [`Output::end_sending`]. Returns whether one may have begun to.
    pub(super) fn begin_sending(&self) -> bool {
        self.is_sending.store(true, Ordering::SeqCst);
        self.is_repeating.swap(false, Ordering::SeqCst)
    }

    pub(super) fn end_sending(&self) {
        self.is_sending.store(false, Ordering::SeqCst);
    }

    /// Whether a batch may repeat a script, because it is the only one in flight. The next then waits for it.
    pub(super) fn may_repeat(&self) -> bool {
        self.is_repeating.store(true, Ordering::SeqCst);
        !self.is_sending.load(Ordering::SeqCst) && self.unfinished() == 1
    }

    /// Whether the unfinished batches leave room in the [window](super::window).
    pub(super) fn has_window(&self) -> bool {
        self.in_window.load(Ordering::SeqCst) < WINDOW_BYTES
    }

    /// Sets whether the connection's task waits only for input, so that a completed batch need not wake it.
    ///
    /// This flag and `unfinished` are sequentially consistent: either a task that stops being idle sees the batch as
    /// complete, or [`Output::batch_done`] sees that it has to wake the task.
    pub(super) fn set_idle(&self, is_idle: bool) {
        self.is_idle.store(is_idle, Ordering::SeqCst);
    }

    /// Whether a command has timed out, and commands that the client sent before it could know that may still be
    /// waiting. They are refused: with a timeout of their own, the end of a long pipeline could be applied minutes
    /// after its client has given up, and overwrite newer values.
    pub(super) fn has_timed_out(&self) -> bool {
        self.timed_out.load(Ordering::Acquire)
    }

    /// See [`Output::has_timed_out`].
    pub(super) fn set_timed_out(&self, has_timed_out: bool) {
        if has_timed_out {
            self.timeouts.fetch_add(1, Ordering::AcqRel);
        }
        self.timed_out.store(has_timed_out, Ordering::Release);
    }

    /// How often a command has timed out.
    pub(super) fn timeouts(&self) -> u64 {
        self.timeouts.load(Ordering::Acquire)
    }

    /// Counts the posts of a batch that is about to be queued. Returns whether the caller must start the outbox.
    pub(super) fn begin_posts(&self, count: usize) -> bool {
        self.posts.fetch_add(count, Ordering::SeqCst) == 0
    }

    /// Counts posts as sent. Returns whether the outbox must end.
    pub(super) fn end_posts(&self, count: usize) -> bool {
        self.posts.fetch_sub(count, Ordering::SeqCst) == count
    }

    /// Wakes the outbox, if it runs, because a shard has answered.
    #[inline]
    pub(super) fn note_answer(&self) {
        if self.posts.load(Ordering::SeqCst) > 0 {
            self.answered.notify_one();
        }
    }

    /// Waits until the commands before some posts are answered, and takes those posts.
    pub(super) async fn due_posts(&self) -> Vec<(Arc<ReadBatch>, Post)> {
        let mut due = Vec::new();
        loop {
            let _ = self.state.lock().queue.iter().all(|batch| batch.take_due_posts(&mut due));
            if !due.is_empty() {
                return due;
            }
            self.answered.notified().await;
        }
    }

    /// Records the end of a wait for the client to read. `taken` is [`Output::taken`] from before the wait.
    pub(super) fn note_waited(&self, taken: u64) {
        if self.taken() != taken && !self.is_broken() {
            *self.unblocked_at.lock() = Some(Instant::now());
        }
    }

    /// The time from which a command that was read at `read_at` counts. A client that keeps its commands waiting by
    /// reading slowly has not given up on them.
    pub(super) fn counts_from(&self, read_at: Instant) -> Instant {
        self.unblocked_at.lock().map_or(read_at, |unblocked_at| unblocked_at.max(read_at))
    }

    /// Bytes not yet written to the socket.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting.load(Ordering::Acquire)
    }

    /// How many bytes count against the buffers of the database.
    pub(super) fn leased_bytes(&self) -> usize {
        self.leased.load(Ordering::Relaxed)
    }

    /// Whether the replies that wait for earlier ones have reached the backpressure threshold.
    pub(super) fn is_behind(&self) -> bool {
        self.parked.load(Ordering::Relaxed) >= super::batch::AHEAD_BYTES
    }

    /// Bytes of large replies that wait in their batches for earlier ones.
    pub(super) fn parked(&self) -> &AtomicUsize {
        &self.parked
    }

    /// Total bytes written to the socket since the client connected.
    pub(crate) fn taken(&self) -> u64 {
        self.state.lock().taken
    }

    /// The time of the last write to the socket.
    pub(crate) fn last_taken(&self) -> Option<Instant> {
        self.last_taken.get()
    }

    /// The recent average size of a reply to this client, in bytes.
    pub(crate) fn reply_bytes(&self) -> usize {
        self.reply_bytes.load(Ordering::Relaxed)
    }

    /// Changes the limit for buffered replies.
    pub(super) fn keep_at_most(&self, bytes: usize) {
        if let Some(OutputSink::Kept { limit, .. }) = &mut self.state.lock().way {
            *limit = bytes;
        }
    }

    /// Takes the buffered replies.
    pub(crate) fn take(&self) -> Vec<u8> {
        let mut state = self.state.lock();
        let Some(OutputSink::Kept { replies, .. }) = &mut state.way else { return Vec::new() };
        let replies = std::mem::take(replies);
        self.account(&mut state);
        replies
    }

    /// Whether the socket has failed.
    pub(crate) fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Acquire)
    }

    /// Queues a batch that waits for replies.
    pub(crate) fn push(&self, batch: Arc<ReadBatch>) {
        self.unfinished.fetch_add(1, Ordering::SeqCst);
        self.in_window.fetch_add(batch.window_bytes, Ordering::AcqRel);
        self.state.lock().queue.push_back(batch);
    }

    /// Writes replies that are already available, and ends their client-side caching guard. No batch may be in flight.
    pub(crate) fn write(&self, mut flight: Option<InFlightGuard>, fill: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state.lock();
        debug_assert!(state.queue.is_empty(), "replies keep the order of their commands");
        fill(&mut state.buffer);
        if let Some(flight) = &mut flight {
            flight.finish_into(&mut state.buffer);
        }
        self.write_out(&mut state);
        drop(state);
        // Dropping the guard sends redirected invalidations to other clients, so it happens outside the lock.
        drop(flight);
    }

    /// Sends a published message. If a script or a PUBLISH is in flight, the message follows its reply, since that may have
    /// published it. Returns the number of unsent bytes.
    pub(crate) fn publish(&self, message: &[u8]) -> usize {
        let mut state = self.state.lock();
        let at_once = state.way.is_none() || state.held.is_some();
        if at_once || !state.queue.iter().any(|batch| batch.may_publish()) {
            drop(state);
            return self.send_message(message);
        }
        state.behind_publishers.extend_from_slice(message);
        self.account(&mut state);
        self.waiting_bytes() + state.behind_publishers.len()
    }

    /// Sends a push message at once, or after the pending reply if messages are held back. Returns the number of
    /// unsent bytes.
    pub(crate) fn send_message(&self, message: &[u8]) -> usize {
        let mut state = self.state.lock();
        if state.way.is_none() {
            return 0;
        }
        // No backpressure holds messages back, so one client alone could exceed any bound.
        if state.lease.bytes() / 2 > state.stats.pools.replies.bound() {
            drop(state);
            self.cut_off("its unread messages exceed the client buffers of its database");
            return 0;
        }
        let held = match &mut state.held {
            Some(held) => {
                held.extend_from_slice(message);
                let held = held.len();
                self.account(&mut state);
                held
            }
            None => {
                state.buffer.extend_from_slice(message);
                self.write_out(&mut state);
                0
            }
        };
        drop(state);
        let waiting = self.waiting_bytes() + held;
        if waiting > 0 {
            // Wake the connection's task, so that it checks the output limit.
            self.changed.notify_one();
        }
        waiting
    }

    /// Holds messages back until [`Output::release`].
    pub(crate) fn hold(&self) {
        self.state.lock().held.get_or_insert_default();
    }

    /// Sends the messages that were held back.
    pub(crate) fn release(&self) {
        let mut state = self.state.lock();
        let Some(held) = state.held.take().filter(|held| !held.is_empty()) else { return };
        state.buffer.extend_from_slice(&held);
        self.write_out(&mut state);
    }

    /// Called when a batch has received replies. Writes all replies that are ready, in order from the oldest batch.
    pub(crate) fn batch_done(&self) {
        let mut state = self.state.lock();
        let mut done = 0;
        let mut freed = 0;
        let mut landed = Vec::new();
        while state.queue.front().is_some_and(|batch| batch.is_complete()) {
            let Some(batch) = state.queue.pop_front() else { break };
            let before = state.buffer.len();
            batch.assemble(&mut state.buffer);
            let bytes = state.buffer.len() - before;
            self.reply_bytes.store(bytes / batch.commands().max(1), Ordering::Relaxed);
            if let Some(mut flight) = batch.take_flight() {
                flight.finish_into(&mut state.buffer);
                landed.push(flight);
            }
            if batch.may_publish() {
                let OutputState { buffer, behind_publishers, .. } = &mut *state;
                buffer.append(behind_publishers);
            }
            done += 1;
            freed += batch.window_bytes;
        }
        let OutputState { queue, buffer, .. } = &mut *state;
        let streamed = queue.front().is_some_and(|batch| batch.assemble_front(buffer));
        // A wait for the shards may be over, although the first batch is not.
        if done == 0 && !streamed && !queue.front().is_some_and(|batch| batch.is_answered()) {
            return;
        }
        self.write_out(&mut state);
        drop(state);
        // Dropping the guards sends redirected invalidations to other clients, so it happens outside the lock.
        drop(landed);
        self.in_window.fetch_sub(freed, Ordering::SeqCst);
        self.unfinished.fetch_sub(done, Ordering::SeqCst);
        if !self.is_idle.load(Ordering::SeqCst) || self.waiting_bytes() > 0 {
            self.changed.notify_one();
        }
    }

    /// Tries to write to the socket, unless earlier bytes are still unsent. Those must go first, and the connection's
    /// task flushes them.
    fn write_out(&self, state: &mut OutputState) {
        let untouched = self.waiting.load(Ordering::Acquire) == 0;
        if untouched {
            let mut cx = Context::from_waker(Waker::noop());
            // If the socket is not ready, the connection's task waits for it instead.
            if let Poll::Ready(Err(_)) = state.poll_flush(&mut cx) {
                self.broken.store(true, Ordering::Release);
            }
        }
        let waiting = self.account(state);
        let is_kept = matches!(state.way, Some(OutputSink::Kept { .. }));
        if waiting > 0 && untouched || is_kept || self.is_broken() {
            self.changed.notify_one();
        }
    }

    /// Updates the buffer accounting, and closes the client if its database's buffers overflow. Returns the number of
    /// unsent bytes.
    fn account(&self, state: &mut OutputState) -> usize {
        let unsent = state.buffer.len() - state.written;
        let own = match &state.way {
            Some(OutputSink::Kept { replies, .. }) => unsent + replies.len(),
            Some(OutputSink::Inheriting(sink)) => unsent - sink.1.bytes(),
            Some(OutputSink::Socket(_)) | None => unsent,
        };
        let held = state.held.as_ref().map_or(0, Vec::len) + state.behind_publishers.len();
        let before = state.lease.bytes();
        let bytes = own + held;
        state.lease.set(bytes);
        if bytes > before.max(NOTABLE_BYTES) && state.way.is_some() && state.lease.overflows() {
            state.stats.totals.output_limit_closed.fetch_add(1, Ordering::Relaxed);
            tracing::info!(bytes, "closed: the client buffers of its database are full");
            self.broken.store(true, Ordering::Release);
            state.way = None;
            self.changed.notify_one();
            self.drained.notify_waiters();
        }
        if state.way.is_none() {
            (state.buffer, state.written, state.held, state.behind_publishers) = Default::default();
            state.lease.set(0);
        }
        let waiting = state.buffer.len() - state.written;
        self.leased.store(state.lease.bytes(), Ordering::Relaxed);
        self.waiting.store(waiting, Ordering::Release);
        waiting
    }

    /// Writes until no unsent bytes remain.
    pub(crate) async fn flush(&self) -> io::Result<()> {
        std::future::poll_fn(|cx| {
            let mut state = self.state.lock();
            let polled = state.poll_flush(cx);
            self.account(&mut state);
            if let Poll::Ready(Err(_)) = &polled {
                self.broken.store(true, Ordering::Release);
            }
            if polled.is_ready() {
                self.drained.notify_waiters();
            }
            polled
        })
        .await
    }

    /// Waits until no unsent bytes remain or the socket has failed. Returns whether all bytes were written.
    pub(crate) async fn drained(&self) -> bool {
        loop {
            // Register before checking, so that a notification in between is not lost.
            let drained = self.drained.notified();
            if self.is_broken() || self.waiting_bytes() == 0 {
                return !self.is_broken();
            }
            drained.await;
        }
    }

    /// Discards all further output and releases the socket, even if replies are still in flight.
    pub(crate) fn give_up(&self) {
        self.broken.store(true, Ordering::Release);
        let mut state = self.state.lock();
        state.way = None;
        self.account(&mut state);
        drop(state);
        self.changed.notify_one();
        self.drained.notify_waiters();
    }

    /// Shuts down the write side of the socket.
    pub(crate) async fn shutdown(&self) {
        let closed = std::future::poll_fn(|cx| match &mut self.state.lock().way {
            Some(OutputSink::Socket(writer)) => writer.poll_shutdown(cx),
            Some(OutputSink::Inheriting(sink)) => sink.0.poll_shutdown(cx),
            Some(OutputSink::Kept { .. }) | None => Poll::Ready(Ok(())),
        })
        .await;
        if let Err(error) = closed {
            tracing::trace!(%error, "the client was gone before its connection was closed");
        }
    }

    /// Waits until a batch has been written or unsent bytes need flushing.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
}

/// Closes a connection that stops reading the replies of a database that it has left. That database no longer lists the
/// client, so its users could not free their buffers. `taken` is [`Output::taken`] at the start.
async fn close_if_stalled(output: Weak<Output>, mut taken: u64) {
    loop {
        tokio::time::sleep(STALL_TIMEOUT).await;
        let Some(output) = output.upgrade() else { return };
        if !matches!(output.state.lock().way, Some(OutputSink::Inheriting(_))) {
            return;
        }
        if std::mem::replace(&mut taken, output.taken()) == taken {
            return output.cut_off("it does not read the replies of a database that it has left");
        }
    }
}

impl OutputState {
    /// Writes some of the bytes that belong to earlier databases.
    #[cold]
    fn poll_write_inherited(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(OutputSink::Inheriting(sink)) = &mut self.way else { return Poll::Ready(Ok(())) };
        let (writer, inherited) = &mut **sink;
        let Poll::Ready(count) = writer.poll_write(cx, &self.buffer[self.written..][..inherited.bytes()])?
        else {
            self.drop_written();
            return Poll::Pending;
        };
        if count == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        inherited.written(count);
        self.written += count;
        self.taken += count as u64;
        self.last_taken.note();
        self.way = match self.way.take() {
            Some(OutputSink::Inheriting(sink)) if sink.1.bytes() == 0 => Some(OutputSink::Socket(sink.0)),
            way => way,
        };
        Poll::Ready(Ok(()))
    }

    /// Writes the unsent bytes. After an error they are discarded, since they can no longer be delivered.
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = self.poll_write_all(cx);
        if let Poll::Ready(Err(_)) = &polled {
            self.way = None;
            self.buffer = Vec::new();
            self.written = 0;
        }
        polled
    }

    fn poll_write_all(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.buffer.len() {
            let writer = match &mut self.way {
                Some(OutputSink::Socket(writer)) => writer,
                Some(OutputSink::Inheriting(_)) => {
                    ready!(self.poll_write_inherited(cx))?;
                    continue;
                }
                Some(OutputSink::Kept { replies, limit }) => {
                    if replies.len() + self.buffer.len()
                        > (*limit).min(self.stats.pools.replies.bound().saturating_mul(2))
                    {
                        return Poll::Ready(Err(io::ErrorKind::FileTooLarge.into()));
                    }
                    self.stats.totals.output_bytes.fetch_add(self.buffer.len() as u64, Ordering::Relaxed);
                    if replies.is_empty() {
                        std::mem::swap(replies, &mut self.buffer);
                    } else {
                        replies.append(&mut self.buffer);
                    }
                    return Poll::Ready(Ok(()));
                }
                None => return Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
            };
            match writer.poll_write(cx, &self.buffer[self.written..]) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(count)) => {
                    self.written += count;
                    self.taken += count as u64;
                    self.last_taken.note();
                    self.stats.totals.writes.fetch_add(1, Ordering::Relaxed);
                    self.stats.totals.output_bytes.fetch_add(count as u64, Ordering::Relaxed);
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => {
                    self.drop_written();
                    return Poll::Pending;
                }
            }
        }
        self.written = 0;
        if self.buffer.capacity() > KEEP_BYTES {
            self.buffer = Vec::new();
        } else {
            self.buffer.clear();
        }
        Poll::Ready(Ok(()))
    }

    /// Drops the written prefix of a buffer that is mostly written.
    fn drop_written(&mut self) {
        if self.written > KEEP_BYTES && self.written > self.buffer.len() / 2 {
            self.buffer.drain(..self.written);
            self.written = 0;
        }
    }
}
