//! Measures and limits the kernel's send queue of a TCP socket, and reads its round trip.

#![cfg_attr(target_os = "linux", expect(unsafe_code, reason = "no library exposes these figures"))]

use std::time::Duration;

use super::TcpStream;

/// The limit of unsent bytes in a socket. Later writes queue behind them, such as heartbeats behind a snapshot.
#[cfg(target_os = "linux")]
const UNSENT_BYTES: u32 = 128 << 10;

/// The number of bytes written to the socket that the peer has not acknowledged; 0 if unknown.
#[cfg(target_os = "linux")]
pub(super) fn bytes(stream: &TcpStream) -> u64 {
    use std::os::fd::AsRawFd;

    let Some(stream) = super::os_socket(stream) else { return 0 };
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open as long as the stream is, and SIOCOUTQ writes one integer.
    let asked = unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    if asked == 0 { u64::try_from(bytes).unwrap_or(0) } else { 0 }
}

/// The kernel's estimate of the round trip to the peer's machine; 0 if unknown.
#[cfg(target_os = "linux")]
pub(super) fn round_trip(stream: &TcpStream) -> Duration {
    use std::os::fd::AsRawFd;

    /// The place of `tcpi_min_rtt` in `struct tcp_info`. The smoothed time would include delayed acknowledgements.
    const MIN_RTT: usize = 37;
    let Some(stream) = super::os_socket(stream) else { return Duration::ZERO };
    let mut info = [0_u32; MIN_RTT + 1];
    let mut bytes = size_of_val(&info) as libc::socklen_t;
    // SAFETY: the descriptor is open as long as the stream is, and the kernel writes at most `bytes`. A failure writes nothing.
    unsafe {
        libc::getsockopt(
            stream.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut bytes,
        )
    };
    Duration::from_micros(if info[MIN_RTT] == u32::MAX { 0 } else { info[MIN_RTT].into() })
}

#[cfg(not(target_os = "linux"))]
pub(super) fn round_trip(_: &TcpStream) -> Duration {
    Duration::ZERO
}

/// Limits the unsent bytes in the socket, to bound the queueing delay.
#[cfg(target_os = "linux")]
pub(super) fn limit(stream: &TcpStream) {
    let Some(stream) = super::os_socket(stream) else { return };
    if let Err(error) = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES) {
        tracing::debug!(%error, "a socket has no limit of unsent bytes");
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) fn bytes(_: &TcpStream) -> u64 {
    0
}

#[cfg(not(target_os = "linux"))]
pub(super) fn limit(_: &TcpStream) {}
