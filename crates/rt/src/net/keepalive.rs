//! Detects dead peers without mistaking a slow link for one.
//!
//! HTTP/2 pings a silent peer ([`KEEPALIVE_INTERVAL`]). The ping is queued behind all data in the socket, which may be
//! megabytes. The timeout therefore starts only when the peer's TCP stack has acknowledged the data before the ping,
//! or has stopped acknowledging.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep},
};
use tonic::transport::server::{Connected, TcpConnectInfo};

use super::{KEEPALIVE_INTERVAL, TcpStream, partition::PartitionGuard, unconfirmed};

/// How often the progress of an unanswered ping is checked.
const PROBE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A socket that fails once its peer is dead. It has a single timer, so one task must both read and write it, as
/// HTTP/2 does.
#[derive(Debug)]
pub struct KeepaliveStream {
    stream: TcpStream,
    watch: KeepaliveState,
    /// Set if drills may cut the connection.
    hold: Option<PartitionGuard>,
}

impl KeepaliveStream {
    /// Wraps a socket. `patience` is the timeout for the answer to a ping.
    pub(super) fn new(stream: TcpStream, patience: Duration) -> KeepaliveStream {
        unconfirmed::limit(&stream);
        KeepaliveStream { stream, watch: KeepaliveState::new(patience), hold: None }
    }

    /// Makes the stream fail once `hold` reports a partition.
    pub(super) fn held_by(self, hold: Option<PartitionGuard>) -> KeepaliveStream {
        KeepaliveStream { hold, ..self }
    }

    /// The shortest round trip that the kernel has measured; 0 if it is unknown.
    pub(super) fn round_trip(&self) -> Duration {
        unconfirmed::round_trip(&self.stream)
    }

    /// Makes the timeout begin only at `due`, because the ping is held back until then.
    pub(super) fn defer_ping(&mut self, due: Instant) {
        let watch = &mut self.watch;
        (watch.deferred_to, watch.question) = (due, None);
        watch.timer.as_mut().reset(due);
    }

    fn check_hold(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.hold.as_mut().map_or(Ok(()), |hold| hold.check(cx))
    }

    /// Fails if the peer is dead. Called whenever a read or a write would block.
    fn look(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let stream = &self.stream;
        self.watch.look(cx, || unconfirmed::bytes(stream))
    }
}

#[derive(Debug)]
struct KeepaliveState {
    patience: Duration,
    /// When bytes last arrived.
    heard: Instant,
    /// The total number of bytes written to the socket.
    written: u64,
    /// When a ping that is held back will be sent.
    deferred_to: Instant,
    /// The ping that HTTP/2 is assumed to have sent since `heard`.
    question: Option<KeepaliveProbe>,
    timer: Pin<Box<Sleep>>,
}

/// An unanswered ping. Positions are byte offsets in the outgoing stream.
#[derive(Debug)]
struct KeepaliveProbe {
    /// The end of the data that is queued before the ping.
    behind: u64,
    /// The offset up to which the peer's TCP stack has acknowledged.
    confirmed: u64,
    /// The start of the timeout: when `confirmed` last advanced while the ping had not arrived yet.
    since: Instant,
}

impl KeepaliveState {
    fn new(patience: Duration) -> KeepaliveState {
        let heard = Instant::now();
        let timer = Box::pin(tokio::time::sleep_until(heard + KEEPALIVE_INTERVAL));
        KeepaliveState { patience, heard, written: 0, deferred_to: heard, question: None, timer }
    }

    fn heard(&mut self) {
        self.heard = Instant::now();
        self.question = None;
    }

    /// Notes that the socket is full. The ping may then not be written yet, so all data written so far counts as
    /// preceding it.
    fn is_full(&mut self) {
        if let Some(question) = &mut self.question {
            question.behind = self.written;
        }
    }

    fn look(&mut self, cx: &mut Context<'_>, unconfirmed: impl Fn() -> u64) -> io::Result<()> {
        while self.timer.as_mut().poll(cx).is_ready() {
            let now = Instant::now();
            let confirmed = || self.written.saturating_sub(unconfirmed());
            let ping_at = (self.heard + KEEPALIVE_INTERVAL).max(self.deferred_to);
            let next = match &mut self.question {
                None if now < ping_at => ping_at,
                None => {
                    self.question =
                        Some(KeepaliveProbe { behind: self.written, confirmed: confirmed(), since: now });
                    now + PROBE_POLL_INTERVAL
                }
                Some(question) => {
                    let confirmed = confirmed();
                    if question.confirmed < question.behind && confirmed > question.confirmed {
                        *question = KeepaliveProbe { behind: question.behind, confirmed, since: now };
                    }
                    let due = question.since + self.patience;
                    if now >= due {
                        return Err(io::Error::new(
                            io::ErrorKind::TimedOut,
                            "keepalive timeout: the peer is unreachable",
                        ));
                    }
                    due.min(now + PROBE_POLL_INTERVAL)
                }
            };
            self.timer.as_mut().reset(next);
        }
        Ok(())
    }
}

impl Connected for KeepaliveStream {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        let local_addr = self.stream.local_addr().ok();
        let remote_addr = self.stream.peer_addr().ok();
        TcpConnectInfo { local_addr, remote_addr }
    }
}

impl AsyncRead for KeepaliveStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_hold(cx)?;
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        match read {
            Poll::Ready(_) => self.watch.heard(),
            Poll::Pending => self.look(cx)?,
        }
        read
    }
}

impl KeepaliveStream {
    fn written(&mut self, cx: &mut Context<'_>, written: &Poll<io::Result<usize>>) -> io::Result<()> {
        match written {
            Poll::Ready(Ok(count)) => self.watch.written += *count as u64,
            Poll::Ready(Err(_)) => {}
            // Liveness is checked here too, because HTTP/2 does not read while it has an answer to write.
            Poll::Pending => {
                self.check_hold(cx)?;
                self.watch.is_full();
                self.look(cx)?;
            }
        }
        Ok(())
    }
}

impl AsyncWrite for KeepaliveStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.written(cx, &written)?;
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, buffers);
        self.written(cx, &written)?;
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpSocket,
    };

    use super::*;

    const TEST_TIMEOUT: Duration = Duration::from_millis(400);

    /// A keepalive stream, and its peer with a small receive buffer.
    async fn pair() -> (KeepaliveStream, tokio::net::TcpStream) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(16 << 10).unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(1).unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (KeepaliveStream::new(stream, TEST_TIMEOUT), listener.accept().await.unwrap().0)
    }

    /// How long it takes to give up on a peer that never answers.
    async fn time_until_gone() -> Duration {
        let (watched, _peer) = pair().await;
        let (mut reader, mut writer) = tokio::io::split(watched);
        let began = Instant::now();
        let writes = async {
            while writer.write_u8(1).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let error = tokio::select! {
            read = reader.read_u8() => read.unwrap_err(),
            () = writes => panic!("the reader hears of it first"),
        };
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        began.elapsed()
    }

    mod real_time {
        use super::*;

        #[tokio::test]
        async fn a_peer_whose_system_takes_everything_and_that_never_answers_is_gone() {
            assert!(time_until_gone().await >= KEEPALIVE_INTERVAL + TEST_TIMEOUT);
        }
    }

    mod timed {
        use super::*;

        #[tokio::test]
        async fn a_peer_that_never_answers_is_gone_within_three_seconds() {
            assert!(time_until_gone().await < Duration::from_secs(3));
        }

        #[tokio::test]
        async fn a_slow_link_is_not_taken_for_one_that_is_gone() {
            let (watched, mut peer) = pair().await;
            let (mut reader, mut writer) = tokio::io::split(watched);
            let began = Instant::now();
            let writes = async { while writer.write_all(&[7; 64 << 10]).await.is_ok() {} };
            let answers = async {
                // Draining the data that is queued before the ping takes longer than the timeout.
                while began.elapsed() < KEEPALIVE_INTERVAL + TEST_TIMEOUT * 5 {
                    peer.read_exact(&mut [0; 8 << 10]).await.unwrap();
                    tokio::time::sleep(Duration::from_millis(25)).await;
                }
                peer.write_all(b"!").await.unwrap();
            };
            let reads = async {
                assert_eq!(reader.read_u8().await.unwrap(), b'!');
                // The peer has stopped reading, so the stream times out.
                assert_eq!(reader.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
            };
            tokio::join!(reads, writes, answers);
        }
    }
}
