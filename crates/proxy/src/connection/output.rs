//! What goes out to one client: batches in the order in which their commands came, and the bytes not yet on the socket.
//!
//! Whoever completes the batch at the front writes it to the socket at once, from the task the replies arrived at. Only
//! what the socket does not take waits for the connection's own task.

use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use meridian_rt::{clock::Instant, net::tls::Writer};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::batch::Batch;
use crate::{state::buffer_pool::BufferLease, stats::counters::Stats, tracking::InFlightGuard};

/// A buffer larger than this is given back once it is empty.
const KEEP_BYTES: usize = 64 << 10;
/// What a reply may weigh before there has been one.
const REPLY_BYTES_UNKNOWN: usize = 32 << 10;

/// A connection that holds fewer bytes is never closed for the sake of the others of its database.
pub(super) const NOTABLE_BYTES: usize = 64 << 10;

/// The way out to one client.
#[derive(Debug)]
pub(crate) struct Output {
    state: Mutex<OutputState>,
    /// The connection's task should flush, or look at what has changed.
    changed: Notify,
    /// Batches that are not complete.
    unfinished: AtomicUsize,
    /// Bytes that the socket has not taken.
    waiting: AtomicUsize,
    /// Bytes that count against the buffers of the database: those that wait, are held back, or are kept.
    leased: AtomicUsize,
    /// Bytes of large replies that wait in their batches for earlier ones.
    parked: AtomicUsize,
    /// Bytes of a reply in the newest batch that went through here, on average.
    reply_bytes: AtomicUsize,
    last_taken: Arc<LastWrite>,
    broken: AtomicBool,
    /// The socket has taken everything, or has failed.
    drained: Notify,
}

/// When the socket has last taken something. It is read without the lock: a client is described while its replies are put
/// together, as for the log of refused calls.
#[derive(Debug)]
struct LastWrite {
    created: Instant,
    /// Milliseconds from then on, and one more; 0 if it never was.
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
    queue: VecDeque<Arc<Batch>>,
    buffer: Vec<u8>,
    /// Messages that come behind the reply under way.
    held: Option<Vec<u8>>,
    /// Published messages that come behind the replies of the scripts under way.
    behind_scripts: Vec<u8>,
    /// How much of the buffer is on the socket.
    written: usize,
    /// How many bytes the socket has taken in all.
    taken: u64,
    last_taken: Arc<LastWrite>,
    /// Gone once the connection is over.
    way: Option<OutputSink>,
    stats: Arc<Stats>,
    lease: BufferLease,
}

/// Where replies go.
#[derive(Debug)]
enum OutputSink {
    Socket(Writer),
    /// They are kept until somebody takes them, up to so many bytes.
    Kept {
        replies: Vec<u8>,
        limit: usize,
    },
}

impl Output {
    /// Replies go to a socket.
    pub(crate) fn new(writer: Writer, stats: Arc<Stats>) -> Arc<Output> {
        Output::along(OutputSink::Socket(writer), stats)
    }

    /// Replies are kept for [`Output::take`]. If more than `limit` bytes of them wait, it is broken.
    pub(super) fn kept(limit: usize, stats: Arc<Stats>) -> Arc<Output> {
        Output::along(OutputSink::Kept { replies: Vec::new(), limit }, stats)
    }

    /// What goes out from now on is counted there.
    pub(super) fn counts_for(&self, stats: &Arc<Stats>) {
        let mut state = self.state.lock();
        (state.stats, state.lease) = (Arc::clone(stats), stats.pools.replies.lease());
        self.account(&mut state);
    }

    fn along(way: OutputSink, stats: Arc<Stats>) -> Arc<Output> {
        let last_taken = Arc::new(LastWrite { created: Instant::now(), ms: AtomicU64::new(0) });
        let state = OutputState {
            queue: VecDeque::new(),
            buffer: Vec::new(),
            held: None,
            behind_scripts: Vec::new(),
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
            waiting: AtomicUsize::new(0),
            leased: AtomicUsize::new(0),
            parked: AtomicUsize::new(0),
            reply_bytes: AtomicUsize::new(REPLY_BYTES_UNKNOWN),
            last_taken,
            broken: AtomicBool::new(false),
            drained: Notify::new(),
        })
    }

    /// How many batches still wait for replies.
    pub(crate) fn unfinished(&self) -> usize {
        self.unfinished.load(Ordering::Acquire)
    }

    /// How many bytes the socket has not taken.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting.load(Ordering::Acquire)
    }

    /// How many bytes count against the buffers of the database.
    pub(super) fn leased_bytes(&self) -> usize {
        self.leased.load(Ordering::Relaxed)
    }

    /// Whether many replies wait for earlier ones.
    pub(super) fn is_behind(&self) -> bool {
        self.parked.load(Ordering::Relaxed) >= super::batch::AHEAD_BYTES
    }

    /// Bytes of large replies that wait in their batches for earlier ones.
    pub(super) fn parked(&self) -> &AtomicUsize {
        &self.parked
    }

    /// How many bytes the socket has taken since the client came.
    pub(crate) fn taken(&self) -> u64 {
        self.state.lock().taken
    }

    /// When the socket has last taken something.
    pub(crate) fn last_taken(&self) -> Option<Instant> {
        self.last_taken.get()
    }

    /// How heavy replies to this client are.
    pub(crate) fn reply_bytes(&self) -> usize {
        self.reply_bytes.load(Ordering::Relaxed)
    }

    /// From now on so many bytes are kept at most.
    pub(super) fn keep_at_most(&self, bytes: usize) {
        if let Some(OutputSink::Kept { limit, .. }) = &mut self.state.lock().way {
            *limit = bytes;
        }
    }

    /// Takes what was kept.
    pub(super) fn take(&self) -> Vec<u8> {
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
    pub(crate) fn push(&self, batch: Arc<Batch>) {
        self.unfinished.fetch_add(1, Ordering::AcqRel);
        self.state.lock().queue.push_back(batch);
    }

    /// Writes replies that are there already, and with them their flight lands. Only when nothing is unfinished.
    pub(crate) fn write(&self, mut flight: Option<InFlightGuard>, fill: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state.lock();
        debug_assert!(state.queue.is_empty(), "replies keep the order of their commands");
        fill(&mut state.buffer);
        if let Some(flight) = &mut flight {
            flight.touch_down(&mut state.buffer);
        }
        self.write_out(&mut state);
        drop(state);
        // Tells others for whom the client has its messages redirected.
        drop(flight);
    }

    /// Sends a published message, behind the reply of a script under way: the script may have published it. Answers how many bytes
    /// wait.
    pub(crate) fn publish(&self, message: &[u8]) -> usize {
        let mut state = self.state.lock();
        let at_once = state.way.is_none() || state.held.is_some();
        if at_once || !state.queue.iter().any(|batch| batch.calls_scripts()) {
            drop(state);
            return self.send_message(message);
        }
        state.behind_scripts.extend_from_slice(message);
        self.account(&mut state);
        self.waiting_bytes() + state.behind_scripts.len()
    }

    /// Sends a message that is no reply, at once or behind the reply under way. Answers how many bytes wait.
    pub(crate) fn send_message(&self, message: &[u8]) -> usize {
        let mut state = self.state.lock();
        if state.way.is_none() {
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
            // For the connection's task to see how much it is.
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

    /// A batch has got replies: writes all that are in order, from the front on.
    pub(crate) fn batch_done(&self) {
        let mut state = self.state.lock();
        let mut done = 0;
        let mut landed = Vec::new();
        while state.queue.front().is_some_and(|batch| batch.is_complete()) {
            let Some(batch) = state.queue.pop_front() else { break };
            let before = state.buffer.len();
            batch.assemble(&mut state.buffer);
            let bytes = state.buffer.len() - before;
            self.reply_bytes.store(bytes / batch.commands().max(1), Ordering::Relaxed);
            if let Some(mut flight) = batch.take_flight() {
                flight.touch_down(&mut state.buffer);
                landed.push(flight);
            }
            if batch.calls_scripts() {
                let OutputState { buffer, behind_scripts, .. } = &mut *state;
                buffer.append(behind_scripts);
            }
            done += 1;
        }
        let OutputState { queue, buffer, .. } = &mut *state;
        let streamed = queue.front().is_some_and(|batch| batch.assemble_front(buffer));
        if done == 0 && !streamed {
            return;
        }
        self.write_out(&mut state);
        drop(state);
        // Tells others for whom the client has its messages redirected.
        drop(landed);
        self.unfinished.fetch_sub(done, Ordering::AcqRel);
        self.changed.notify_one();
    }

    /// Tries the socket, unless bytes wait already: those have to go first, and the connection's task sees to them.
    fn write_out(&self, state: &mut OutputState) {
        let untouched = self.waiting.load(Ordering::Acquire) == 0;
        if untouched {
            let mut cx = Context::from_waker(Waker::noop());
            // Not ready means that the connection's task waits for the socket instead.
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

    /// Counts the bytes that are held, and drops the client if its database holds far too many. Returns those that wait.
    fn account(&self, state: &mut OutputState) -> usize {
        let kept = if let Some(OutputSink::Kept { replies, .. }) = &state.way { replies.len() } else { 0 };
        let held = state.held.as_ref().map_or(0, Vec::len) + state.behind_scripts.len();
        let (before, bytes) = (state.lease.bytes(), state.buffer.len() - state.written + kept + held);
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
            (state.buffer, state.written, state.held, state.behind_scripts) = Default::default();
            state.lease.set(0);
        }
        let waiting = state.buffer.len() - state.written;
        self.leased.store(state.lease.bytes(), Ordering::Relaxed);
        self.waiting.store(waiting, Ordering::Release);
        waiting
    }

    /// Writes until the socket has everything.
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

    /// Returns when nothing waits for the socket any more, or it has failed. Whether it has taken everything.
    pub(crate) async fn drained(&self) -> bool {
        loop {
            // Told too if that comes before it is waited for.
            let drained = self.drained.notified();
            if self.is_broken() || self.waiting_bytes() == 0 {
                return !self.is_broken();
            }
            drained.await;
        }
    }

    /// Nothing more will be sent, and the socket is let go although replies may still be under way.
    pub(crate) fn give_up(&self) {
        self.broken.store(true, Ordering::Release);
        let mut state = self.state.lock();
        state.way = None;
        self.account(&mut state);
        drop(state);
        self.changed.notify_one();
        self.drained.notify_waiters();
    }

    /// Tells the peer that nothing more comes.
    pub(crate) async fn shutdown(&self) {
        let closed = std::future::poll_fn(|cx| match &mut self.state.lock().way {
            Some(OutputSink::Socket(writer)) => writer.poll_shutdown(cx),
            Some(OutputSink::Kept { .. }) | None => Poll::Ready(Ok(())),
        })
        .await;
        if let Err(error) = closed {
            tracing::trace!(%error, "the client was gone before its connection was closed");
        }
    }

    /// Returns when a batch has been written or bytes have begun to wait.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
}

impl OutputState {
    /// Writes what waits. After an error nothing does: nobody will take it any more.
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

    /// Gives back the front of a buffer that is mostly written.
    fn drop_written(&mut self) {
        if self.written > KEEP_BYTES && self.written > self.buffer.len() / 2 {
            self.buffer.drain(..self.written);
            self.written = 0;
        }
    }
}
