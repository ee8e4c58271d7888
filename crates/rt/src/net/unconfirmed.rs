//! Measures and limits the kernel's send queue of a TCP socket.

#![cfg_attr(
    all(target_os = "linux", not(feature = "sim")),
    expect(unsafe_code, reason = "no library exposes the number of unacknowledged bytes")
)]

use super::TcpStream;

/// The limit of unsent bytes in a socket. Later writes queue behind them, such as heartbeats behind a snapshot.
#[cfg(all(target_os = "linux", not(feature = "sim")))]
const UNSENT_BYTES: u32 = 128 << 10;

/// The number of bytes written to the socket that the peer has not acknowledged; 0 if unknown.
#[cfg(all(target_os = "linux", not(feature = "sim")))]
pub(super) fn bytes(stream: &TcpStream) -> u64 {
    use std::os::fd::AsRawFd;

    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open as long as the stream is, and SIOCOUTQ writes one integer.
    let asked = unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    if asked == 0 { u64::try_from(bytes).unwrap_or(0) } else { 0 }
}

/// Limits the unsent bytes in the socket, to bound the queueing delay.
#[cfg(all(target_os = "linux", not(feature = "sim")))]
pub(super) fn limit(stream: &TcpStream) {
    if let Err(error) = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES) {
        tracing::debug!(%error, "a socket has no limit of unsent bytes");
    }
}

#[cfg(any(not(target_os = "linux"), feature = "sim"))]
pub(super) fn bytes(_: &TcpStream) -> u64 {
    0
}

#[cfg(any(not(target_os = "linux"), feature = "sim"))]
pub(super) fn limit(_: &TcpStream) {}
