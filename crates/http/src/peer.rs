//! One connection of a client, and when it is to end.

use std::{
    net::SocketAddr,
    sync::{Arc, Weak, atomic::AtomicBool},
    time::Duration,
};

use meridian_proxy::{Caller, DatabaseState};
use meridian_rt::clock::Instant;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// A connection without a request for so long is closed: longer than load balancers keep theirs, so that it is they who
/// close them, and not while a request is on its way.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a new connection may take to send the head of a request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a body may make no progress, in either direction.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// One connection of a client. Its requests use the same [`Caller`] one after the other; with HTTP/2 there may be several
/// at a time.
pub(crate) struct HttpConnection {
    pub(crate) db: Arc<DatabaseState>,
    pub(crate) address: SocketAddr,
    pub(crate) local: SocketAddr,
    /// Those that serve no request.
    #[expect(
        clippy::vec_box,
        reason = "a connection that only listens to events keeps the list, and nothing in it"
    )]
    pub(crate) idle: Mutex<Vec<Box<Caller>>>,
    requests: Mutex<RequestActivity>,
    /// Cancelled when the connection is to be closed, after the requests that are under way: at the end of the server too.
    pub(crate) leaves: CancellationToken,
    /// Cancelled when it is to be closed at once.
    pub(crate) is_cut: CancellationToken,
    /// The answer at hand is an event stream over HTTP/1.
    pub(crate) streams_events: AtomicBool,
    /// For every long reply that is being sent, when its client last took a piece.
    sending: Mutex<Vec<Weak<Mutex<Instant>>>>,
}

/// A long reply that is being sent.
pub(crate) struct StreamedReply {
    advanced: Arc<Mutex<Instant>>,
    _in_flight: RequestInFlight,
}

impl StreamedReply {
    /// The client has room for another piece.
    pub(crate) fn advance(&self) {
        *self.advanced.lock() = Instant::now();
    }
}

/// What is known of a connection's requests.
#[derive(Clone, Copy, Debug)]
struct RequestActivity {
    /// Whether there was any.
    any: bool,
    in_flight: usize,
    /// When the last one ended, or the connection began.
    quiet_since: Instant,
}

impl RequestActivity {
    /// Whether the client has had its time.
    fn are_over(&self, now: Instant) -> bool {
        let timeout = if self.any { IDLE_TIMEOUT } else { FIRST_REQUEST_TIMEOUT };
        self.in_flight == 0 && now.saturating_duration_since(self.quiet_since) >= timeout
    }
}

impl HttpConnection {
    pub(crate) fn new(
        db: Arc<DatabaseState>,
        address: SocketAddr,
        local: SocketAddr,
        leaves: CancellationToken,
    ) -> Arc<HttpConnection> {
        let requests = RequestActivity { any: false, in_flight: 0, quiet_since: Instant::now() };
        Arc::new(HttpConnection {
            db,
            address,
            local,
            idle: Mutex::default(),
            requests: Mutex::new(requests),
            leaves,
            is_cut: CancellationToken::new(),
            streams_events: AtomicBool::new(false),
            sending: Mutex::default(),
        })
    }

    /// Notes a request, until the result is dropped.
    pub(crate) fn begin(self: &Arc<HttpConnection>) -> RequestInFlight {
        let mut requests = self.requests.lock();
        requests.any = true;
        requests.in_flight += 1;
        RequestInFlight(Arc::clone(self))
    }

    /// Notes a long reply, until the result is dropped.
    pub(crate) fn begin_sending(self: &Arc<HttpConnection>) -> StreamedReply {
        let advanced = Arc::new(Mutex::new(Instant::now()));
        self.sending.lock().push(Arc::downgrade(&advanced));
        StreamedReply { advanced, _in_flight: self.begin() }
    }

    /// Whether there was a request.
    pub(crate) fn has_asked(&self) -> bool {
        self.requests.lock().any
    }

    /// Lets go of the clients that were killed, and of all idle ones but one, so that others have their places. Has the
    /// connection closed if none is left, there was no request for long, or its client does not take a reply.
    pub(crate) fn tidy(&self, now: Instant) {
        let killed: Vec<Box<Caller>> = self.idle.lock().extract_if(.., |caller| !caller.is_open()).collect();
        let requests = *self.requests.lock();
        let was_killed = !killed.is_empty() && requests.in_flight == 0 && self.idle.lock().is_empty();
        if was_killed || requests.are_over(now) {
            self.leaves.cancel();
        }
        self.idle.lock().truncate(1);
        let mut sending = self.sending.lock();
        sending.retain(|advanced| advanced.strong_count() > 0);
        let is_stalled = |since: Instant| now.saturating_duration_since(since) >= STALL_TIMEOUT;
        // Short replies wait in the buffers of the library, which would never end the connection.
        let does_not_leave = requests.are_over(now) && is_stalled(requests.quiet_since + IDLE_TIMEOUT);
        if does_not_leave
            || sending.iter().filter_map(Weak::upgrade).any(|advanced| is_stalled(*advanced.lock()))
        {
            self.is_cut.cancel();
        }
    }
}

/// A request that is being answered.
pub(crate) struct RequestInFlight(Arc<HttpConnection>);

impl Drop for RequestInFlight {
    fn drop(&mut self) {
        let mut requests = self.0.requests.lock();
        requests.in_flight -= 1;
        requests.quiet_since = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_ends_when_it_is_quiet_for_long() {
        let begun = Instant::now();
        let new = RequestActivity { any: false, in_flight: 0, quiet_since: begun };
        let used = RequestActivity { any: true, ..new };
        let busy = RequestActivity { in_flight: 1, ..used };
        let over = |after: Duration| [new, used, busy].map(|requests| requests.are_over(begun + after));
        assert_eq!(over(FIRST_REQUEST_TIMEOUT / 2), [false, false, false]);
        assert_eq!(over(FIRST_REQUEST_TIMEOUT), [true, false, false]);
        assert_eq!(over(IDLE_TIMEOUT), [true, true, false]);
    }
}
