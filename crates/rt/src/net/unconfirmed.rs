//! Measures and limits the kernel's send queue of a TCP socket.

#![cfg_attr(
    target_os = "linux",
    expect(unsafe_code, reason = "no library exposes the number of unacknowledged bytes")
)]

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
