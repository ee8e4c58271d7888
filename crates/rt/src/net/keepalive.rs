//! A socket that tells a slow link from one that is gone.
//!
//! HTTP/2 asks a silent peer whether it is there ([`KEEPALIVE_INTERVAL`]). Its question stands behind all that the socket has
//! taken, which may be megabytes. So the time for the answer runs from when the peer's machine has confirmed what was before
//! the question, or has stopped to confirm anything.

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

/// How often a question without an answer is looked after.
const PROBE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A socket that gives an error once the peer is gone. One task reads and writes it, as HTTP/2 does: it has one timer.
#[derive(Debug)]
pub struct KeepaliveStream {
    stream: TcpStream,
    watch: KeepaliveState,
    /// Where drills may cut the connection.
    hold: Option<PartitionGuard>,
}

impl KeepaliveStream {
    /// `patience` is how long a peer may take to answer.
    pub(super) fn new(stream: TcpStream, patience: Duration) -> KeepaliveStream {
        unconfirmed::limit(&stream);
        KeepaliveStream { stream, watch: KeepaliveState::new(patience), hold: None }
    }

    /// The same, which ends when it is cut.
    pub(super) fn held_by(self, hold: Option<PartitionGuard>) -> KeepaliveStream {
        KeepaliveStream { hold, ..self }
    }

    fn check_hold(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.hold.as_mut().map_or(Ok(()), |hold| hold.check(cx))
    }

    /// To be called when the socket has nothing to read or no room: an error if the peer is gone.
    fn look(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let stream = &self.stream;
        self.watch.look(cx, || unconfirmed::bytes(stream))
    }
}

#[derive(Debug)]
struct KeepaliveState {
    patience: Duration,
    /// When bytes have last arrived.
    heard: Instant,
    /// Bytes that the socket has taken.
    written: u64,
    /// What HTTP/2 has asked since.
    question: Option<KeepaliveProbe>,
    timer: Pin<Box<Sleep>>,
}

/// A question on its way, in bytes of the connection.
#[derive(Debug)]
struct KeepaliveProbe {
    /// What it stands behind.
    behind: u64,
    /// How much the peer's machine has confirmed.
    confirmed: u64,
    /// When that has last grown, as long as the question was not there.
    since: Instant,
}

impl KeepaliveState {
    fn new(patience: Duration) -> KeepaliveState {
        let heard = Instant::now();
        let timer = Box::pin(tokio::time::sleep_until(heard + KEEPALIVE_INTERVAL));
        KeepaliveState { patience, heard, written: 0, question: None, timer }
    }

    fn heard(&mut self) {
        self.heard = Instant::now();
        self.question = None;
    }

    /// The socket has no room: what is to be written next comes before the question too.
    fn is_full(&mut self) {
        if let Some(question) = &mut self.question {
            question.behind = self.written;
        }
    }

    fn look(&mut self, cx: &mut Context<'_>, unconfirmed: impl Fn() -> u64) -> io::Result<()> {
        while self.timer.as_mut().poll(cx).is_ready() {
            let now = Instant::now();
            let confirmed = || self.written.saturating_sub(unconfirmed());
            let next = match &mut self.question {
                None if now < self.heard + KEEPALIVE_INTERVAL => self.heard + KEEPALIVE_INTERVAL,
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
                            "the other side does not answer",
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
        let (local_addr, remote_addr) = (self.stream.local_addr().ok(), self.stream.peer_addr().ok());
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
            // HTTP/2 reads nothing while it has an answer to write.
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
#[cfg(all(target_os = "linux", not(feature = "sim")))]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpSocket,
    };

    use super::*;

    const TEST_TIMEOUT: Duration = Duration::from_millis(400);

    /// A watched socket, and its peer that takes little at a time.
    async fn pair() -> (KeepaliveStream, TcpStream) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(16 << 10).unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(1).unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (KeepaliveStream::new(stream, TEST_TIMEOUT), listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn a_slow_link_is_not_taken_for_one_that_is_gone() {
        let (watched, mut peer) = pair().await;
        let (mut reader, mut writer) = tokio::io::split(watched);
        let began = Instant::now();
        let writes = async { while writer.write_all(&[7; 64 << 10]).await.is_ok() {} };
        let answers = async {
            // What the socket has taken before the question alone takes longer than the peer may.
            while began.elapsed() < KEEPALIVE_INTERVAL + TEST_TIMEOUT * 5 {
                peer.read_exact(&mut [0; 8 << 10]).await.unwrap();
                tokio::time::sleep(Duration::from_millis(25)).await;
            }
            peer.write_all(b"!").await.unwrap();
        };
        let reads = async {
            assert_eq!(reader.read_u8().await.unwrap(), b'!');
            // Not a byte more is taken.
            assert_eq!(reader.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        };
        tokio::join!(reads, writes, answers);
    }

    #[tokio::test]
    async fn a_peer_whose_system_takes_everything_and_that_never_answers_is_gone() {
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
        assert!((KEEPALIVE_INTERVAL + TEST_TIMEOUT..Duration::from_secs(3)).contains(&began.elapsed()));
    }
}
