//! Sets the TCP options of client sockets.

use std::{io, time::Duration};

use meridian_rt::net::{TcpStream, os_socket};

use crate::ProcessState;

/// A peer counts as dead after this many unanswered keepalive probes.
const KEEPALIVE_PROBES: u32 = 3;
const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// When TCP keepalive probes are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct KeepaliveSchedule {
    /// The silence before the first probe.
    idle: Duration,
    interval: Duration,
    /// How long sent data may stay unacknowledged, during which no probes are sent. `None` leaves it to the kernel.
    unacknowledged_max: Option<Duration>,
}

impl KeepaliveSchedule {
    /// The schedule of the setting `tcp-keepalive`: the probes fall within one more period. `None` for 0.
    fn of_client(seconds: u64) -> Option<KeepaliveSchedule> {
        let interval = Duration::from_secs(seconds / u64::from(KEEPALIVE_PROBES)).max(PROBE_INTERVAL_MIN);
        (seconds > 0).then_some(KeepaliveSchedule {
            idle: Duration::from_secs(seconds),
            interval,
            unacknowledged_max: None,
        })
    }

    /// Closes a silent load balancer's connection after `command_timeout`.
    ///
    /// That is before the balancer gives up and its client resends a write, so a packet with the first copy that the network
    /// delivers later finds no socket. Closing sooner would make the client resend a write that this process still holds.
    fn of_balancer(command_timeout: Duration) -> KeepaliveSchedule {
        let idle = command_timeout.saturating_sub(PROBE_INTERVAL_MIN * KEEPALIVE_PROBES);
        // Linux refuses an idle time above nine hours.
        let idle = idle.clamp(PROBE_INTERVAL_MIN, Duration::from_secs(i16::MAX.unsigned_abs().into()));
        KeepaliveSchedule {
            idle,
            interval: PROBE_INTERVAL_MIN,
            unacknowledged_max: Some(idle + PROBE_INTERVAL_MIN * KEEPALIVE_PROBES),
        }
    }

    fn apply(self, stream: &TcpStream) -> io::Result<()> {
        let Some(stream) = os_socket(stream) else { return Ok(()) };
        let keepalive = socket2::TcpKeepalive::new().with_time(self.idle).with_interval(self.interval);
        let socket = socket2::SockRef::from(stream);
        if self.unacknowledged_max.is_some() {
            #[cfg(target_os = "linux")]
            socket.set_tcp_user_timeout(self.unacknowledged_max)?;
        }
        socket.set_tcp_keepalive(&keepalive.with_retries(KEEPALIVE_PROBES))
    }
}

/// Sets `TCP_NODELAY` and the keepalive of a client's socket.
///
/// # Errors
/// Fails if the connection is already closed.
pub fn prepare(stream: &TcpStream, process: &ProcessState) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let settings = process.config.load();
    let peer = stream.peer_addr()?.ip();
    let trusted = &settings.trusted_proxies;
    let schedule = if trusted.sends_proxy_header(peer) || trusted.sends_forwarded_for(peer) {
        Some(KeepaliveSchedule::of_balancer(process.router.command_timeout()))
    } else {
        KeepaliveSchedule::of_client(settings.tcp_keepalive_seconds)
    };
    schedule.map_or(Ok(()), |schedule| schedule.apply(stream))
}

#[cfg(test)]
mod tests {
    use meridian_rt::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_connection_asks_whether_its_peer_is_still_there() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let balancer = |seconds| Some(KeepaliveSchedule::of_balancer(Duration::from_secs(seconds)));
        assert_eq!(KeepaliveSchedule::of_client(0), None);
        for (schedule, expected) in [
            (KeepaliveSchedule::of_client(300), [300, 100]),
            (KeepaliveSchedule::of_client(1), [1, 1]),
            (balancer(10), [7, 1]),
            (balancer(1), [1, 1]),
        ] {
            let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            schedule.unwrap().apply(&stream).unwrap();
            let socket = socket2::SockRef::from(os_socket(&stream).unwrap());
            let times = [socket.tcp_keepalive_time(), socket.tcp_keepalive_interval()];
            assert!(socket.keepalive().unwrap());
            #[cfg(target_os = "linux")]
            assert_eq!(socket.tcp_user_timeout().unwrap(), schedule.unwrap().unacknowledged_max);
            assert_eq!(times.map(|time| time.unwrap().as_secs()), expected);
        }
    }
}
