//! Tracks the state of an HTTP connection, and decides when to close it.

use std::{
    net::SocketAddr,
    sync::{Arc, Weak, atomic::AtomicBool},
    time::Duration,
};

use meridian_proxy::{Caller, DatabaseState, TrustedProxies};
use meridian_rt::clock::Instant;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The idle timeout of a connection. It is longer than those of load balancers, so that they close first and the close
/// cannot race with a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a new connection may take to send the head of its first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a body may make no progress, in either direction.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// An HTTP connection. Consecutive requests reuse one [`Caller`]; concurrent HTTP/2 requests each have their own.
pub(crate) struct HttpConnection {
    pub(crate) db: Arc<DatabaseState>,
    pub(crate) address: SocketAddr,
    pub(crate) local: SocketAddr,
    /// Set if the peer is a load balancer that may send `X-Forwarded-For`.
    pub(crate) balancers: Option<Box<TrustedProxies>>,
    /// The callers that are not serving a request.
    #[expect(
        clippy::vec_box,
        reason = "an event stream keeps the empty list allocated, so its slots should be small"
    )]
    pub(crate) idle: Mutex<Vec<Box<Caller>>>,
    requests: Mutex<RequestActivity>,
    /// Cancelled to close the connection gracefully, after its requests in flight. Server shutdown cancels it too.
    pub(crate) leaves: CancellationToken,
    /// Cancelled to close the connection immediately.
    pub(crate) is_cut: CancellationToken,
    /// Whether the current response is an event stream over HTTP/1.
    pub(crate) streams_events: AtomicBool,
    /// Set while a request over HTTP/1 has to know when the client's input ends, and cancelled then.
    pub(crate) input_end: Mutex<Option<CancellationToken>>,
    /// For each large response in flight, the time at which the client last accepted a chunk.
    sending: Mutex<Vec<Weak<Mutex<Instant>>>>,
}

/// Tracks the progress of a large response while it is being sent.
pub(crate) struct StreamedReply {
    advanced: Arc<Mutex<Instant>>,
    _in_flight: RequestInFlight,
}

impl StreamedReply {
    /// Records that the client is ready for another chunk.
    pub(crate) fn advance(&self) {
        *self.advanced.lock() = Instant::now();
    }
}

/// The request activity of a connection, for its idle timeout.
#[derive(Clone, Copy, Debug)]
struct RequestActivity {
    /// Whether the connection has had a request.
    any: bool,
    in_flight: usize,
    /// When the last request ended, or the connection was opened.
    quiet_since: Instant,
}

impl RequestActivity {
    /// Whether the idle timeout, or the timeout for the first request, has expired.
    fn is_timed_out(&self, now: Instant) -> bool {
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
        let trusted = &db.process().settings().trusted_proxies;
        let balancers = trusted.sends_forwarded_for(address.ip()).then(|| Box::new(trusted.clone()));
        Arc::new(HttpConnection {
            balancers,
            db,
            address,
            local,
            idle: Mutex::default(),
            requests: Mutex::new(requests),
            leaves,
            is_cut: CancellationToken::new(),
            streams_events: AtomicBool::new(false),
            input_end: Mutex::default(),
            sending: Mutex::default(),
        })
    }

    /// Counts a request as in flight until the returned guard is dropped.
    pub(crate) fn begin(self: &Arc<HttpConnection>) -> RequestInFlight {
        let mut requests = self.requests.lock();
        requests.any = true;
        requests.in_flight += 1;
        RequestInFlight(Arc::clone(self))
    }

    /// Watches a large response for stalls until the returned guard is dropped.
    pub(crate) fn begin_sending(self: &Arc<HttpConnection>) -> StreamedReply {
        let advanced = Arc::new(Mutex::new(Instant::now()));
        self.sending.lock().push(Arc::downgrade(&advanced));
        StreamedReply { advanced, _in_flight: self.begin() }
    }

    /// Whether the connection has had a request.
    pub(crate) fn has_had_request(&self) -> bool {
        self.requests.lock().any
    }

    /// Performs the periodic cleanup. Drops the killed callers and all idle ones but one, which frees their client
    /// slots. Closes the connection if its last caller was killed, it has timed out, or the client has stopped reading
    /// a response.
    pub(crate) fn tidy(&self, now: Instant) {
        let killed: Vec<Box<Caller>> = self.idle.lock().extract_if(.., |caller| !caller.is_open()).collect();
        let requests = *self.requests.lock();
        let was_killed = !killed.is_empty() && requests.in_flight == 0 && self.idle.lock().is_empty();
        if was_killed || requests.is_timed_out(now) {
            self.leaves.cancel();
        }
        self.idle.lock().truncate(1);
        let mut sending = self.sending.lock();
        sending.retain(|advanced| advanced.strong_count() > 0);
        let is_stalled = |since: Instant| now.saturating_duration_since(since) >= STALL_TIMEOUT;
        // Unread short responses sit in hyper's buffers, where they would block a graceful close forever.
        let does_not_leave = requests.is_timed_out(now) && is_stalled(requests.quiet_since + IDLE_TIMEOUT);
        if does_not_leave
            || sending.iter().filter_map(Weak::upgrade).any(|advanced| is_stalled(*advanced.lock()))
        {
            self.is_cut.cancel();
        }
    }
}

/// A guard that counts a request as in flight.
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
        let over = |after: Duration| [new, used, busy].map(|requests| requests.is_timed_out(begun + after));
        assert_eq!(over(FIRST_REQUEST_TIMEOUT / 2), [false, false, false]);
        assert_eq!(over(FIRST_REQUEST_TIMEOUT), [true, false, false]);
        assert_eq!(over(IDLE_TIMEOUT), [true, true, false]);
    }
}
