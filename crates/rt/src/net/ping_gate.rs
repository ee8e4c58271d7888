//! Holds back the HTTP/2 pings of an idle connection between regions.
//!
//! HTTP/2 pings at a fixed interval, and sends no further ping while one is unanswered. The gate keeps that one until a write
//! has gone unanswered for [`KEEPALIVE_INTERVAL`], so a connection in use finds a dead peer as soon as within a region. A
//! caller that only waits finds it after [`DISTANT_IDLE_INTERVAL`], or must write something.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Instant,
};
use tonic::transport::server::Connected;

use super::{
    DISTANT, DISTANT_IDLE_INTERVAL, KEEPALIVE_INTERVAL, KeepaliveStream,
    tls::{MaybeTls, Remote},
};

/// The header of a PING frame, and the length of the frame. Its acknowledgement is as long.
const PING_HEADER: [u8; 9] = [0, 0, 8, 6, 0, 0, 0, 0, 0];
const PING_BYTES: usize = 17;

/// A connection between processes, as HTTP/2 sees it.
#[derive(Debug)]
pub struct PingGate {
    stream: MaybeTls<KeepaliveStream>,
    is_server: bool,
    is_distant: bool,
    /// When bytes last arrived, and when the first write since then was made that expects an answer.
    heard: Instant,
    asked: Option<Instant>,
    /// HTTP/2 flushes only between frames.
    is_between_frames: bool,
    /// The bytes of the ping that are not written yet.
    held: Vec<u8>,
    /// The ping is being written or flushed.
    is_releasing: bool,
}

impl PingGate {
    pub(super) fn of_client(mut stream: MaybeTls<KeepaliveStream>) -> PingGate {
        PingGate {
            is_distant: stream.socket().round_trip() >= DISTANT,
            stream,
            is_server: false,
            heard: Instant::now(),
            asked: None,
            is_between_frames: false,
            held: Vec::new(),
            is_releasing: false,
        }
    }

    pub(super) fn of_server(stream: MaybeTls<KeepaliveStream>) -> PingGate {
        PingGate { is_server: true, ..PingGate::of_client(stream) }
    }

    fn due(&self) -> Instant {
        self.asked.map_or(self.heard + DISTANT_IDLE_INTERVAL, |asked| asked + KEEPALIVE_INTERVAL)
    }

    /// Tells the socket when the ping leaves. Its timer then wakes the task.
    fn schedule(&mut self) {
        if !self.held.is_empty() && !self.is_releasing {
            let due = self.due();
            self.stream.socket().defer_ping(due);
        }
    }

    /// Writes the ping if it is due. It must be finished before any other bytes.
    fn release(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_releasing |= !self.held.is_empty() && self.is_between_frames && Instant::now() >= self.due();
        while self.is_releasing && !self.held.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.held))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => drop(self.held.drain(..written)),
            }
        }
        if self.is_releasing {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.is_releasing = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Returns whether it has taken these bytes, which are then a ping.
    fn note_write(&mut self, buffers: &[IoSlice<'_>]) -> bool {
        let starts_frame = std::mem::take(&mut self.is_between_frames);
        if let [frame] = buffers
            && frame.len() == PING_BYTES
            && frame.starts_with(&PING_HEADER[..4])
            && starts_frame
        {
            let is_held = frame.starts_with(&PING_HEADER) && self.held.is_empty();
            if is_held {
                self.held.extend_from_slice(frame);
                self.schedule();
            }
            return is_held;
        }
        // A server's prompt write is a response, which nobody answers.
        if self.asked.is_none() && !(self.is_server && self.heard.elapsed() < KEEPALIVE_INTERVAL) {
            self.asked = Some(Instant::now());
            self.schedule();
        }
        false
    }
}

impl Connected for PingGate {
    type ConnectInfo = Remote;

    fn connect_info(&self) -> Remote {
        self.stream.connect_info()
    }
}

impl AsyncRead for PingGate {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if self.is_distant && read.is_ready() {
            (self.heard, self.asked) = (Instant::now(), None);
            self.schedule();
        } else if self.is_distant {
            ready!(self.release(cx))?;
        }
        read
    }
}

impl AsyncWrite for PingGate {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.is_distant {
            ready!(self.release(cx))?;
            if self.note_write(buffers) {
                return Poll::Ready(Ok(PING_BYTES));
            }
        }
        Pin::new(&mut self.stream).poll_write_vectored(cx, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_between_frames = true;
        ready!(self.release(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::net::{KEEPALIVE_TIMEOUT, TcpStream};

    const PING: &[u8; PING_BYTES] = b"\0\0\x08\x06\0\0\0\0\0pingpong";

    /// A distant gate to which HTTP/2 has given a ping, and its peer.
    async fn holding() -> (PingGate, std::net::TcpStream) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut gate = PingGate::of_client(MaybeTls::Plain(KeepaliveStream::new(stream, KEEPALIVE_TIMEOUT)));
        assert!(!gate.is_distant, "loopback is near");
        gate.is_distant = true;
        gate.flush().await.unwrap();
        gate.write_all(PING).await.unwrap();
        gate.flush().await.unwrap();
        (gate, listener.accept().unwrap().0)
    }

    /// Waits until the gate gives up. Returns how long that took, and all that the silent peer got.
    async fn until_dead(mut gate: PingGate, mut peer: std::net::TcpStream) -> (Duration, Vec<u8>) {
        let began = Instant::now();
        assert_eq!(gate.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        drop(gate);
        let mut received = Vec::new();
        io::Read::read_to_end(&mut peer, &mut received).unwrap();
        (began.elapsed(), received)
    }

    #[tokio::test]
    async fn an_idle_connection_pings_late() {
        let (gate, peer) = holding().await;
        tokio::time::pause();
        let (took, received) = until_dead(gate, peer).await;
        assert!(
            took > DISTANT_IDLE_INTERVAL / 2 && took < DISTANT_IDLE_INTERVAL + KEEPALIVE_TIMEOUT * 2,
            "{took:?}"
        );
        assert_eq!(received, PING);
    }

    #[tokio::test]
    async fn an_unanswered_write_releases_the_ping_but_never_into_a_frame() {
        for (is_whole, expected) in [(true, [b"frame", &PING[..]].concat()), (false, b"frame".to_vec())] {
            let (mut gate, peer) = holding().await;
            gate.write_all(b"frame").await.unwrap();
            if is_whole {
                gate.flush().await.unwrap();
            }
            tokio::time::pause();
            let (took, received) = until_dead(gate, peer).await;
            tokio::time::resume();
            assert!(took < KEEPALIVE_INTERVAL + KEEPALIVE_TIMEOUT * 2, "{took:?}");
            assert_eq!(received, expected);
        }
    }
}
