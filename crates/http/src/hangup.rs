//! Detects that an HTTP/1 client has disconnected during an event stream or a blocking command.
//!
//! A client may half-close its connection after a request and still get the response, so hyper does not read while it
//! responds. An event stream never ends, however, so without this check its subscription would last until a write
//! fails. A blocked `XREADGROUP` would take entries for a client that has left.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;

use crate::peer::HttpConnection;

/// The limit for the input that is read while probing for end of file.
const AHEAD_BYTES_MAX: usize = 64 << 10;

/// A connection whose flush fails once the client of an event stream has closed it. hyper flushes whenever its task wakes.
pub(crate) struct HangupDetector<S> {
    stream: S,
    peer: Arc<HttpConnection>,
    /// Pipelined requests, read while probing for end of file.
    ahead: Vec<u8>,
}

impl<S> HangupDetector<S> {
    pub(crate) fn new(stream: S, peer: Arc<HttpConnection>) -> HangupDetector<S> {
        HangupDetector { stream, peer, ahead: Vec::new() }
    }
}

impl<S: AsyncRead + Unpin> HangupDetector<S> {
    /// Reads ahead up to the limit, and returns whether the input has ended.
    #[cold]
    fn probe(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let mut bytes = [0; 1024];
        while self.ahead.len() < AHEAD_BYTES_MAX {
            let mut buffer = ReadBuf::new(&mut bytes);
            if Pin::new(&mut self.stream).poll_read(cx, &mut buffer)?.is_pending() {
                break;
            }
            if buffer.filled().is_empty() {
                return Ok(true);
            }
            self.ahead.extend_from_slice(buffer.filled());
            // hyper may be waiting for these bytes.
            cx.waker().wake_by_ref();
        }
        Ok(false)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HangupDetector<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.ahead.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buffer);
        }
        let length = self.ahead.len().min(buffer.remaining());
        buffer.put_slice(&self.ahead[..length]);
        self.ahead = self.ahead.split_off(length);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for HangupDetector<S> {
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        if self.peer.streams_events.load(Ordering::Relaxed) {
            if self.probe(cx)? {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        } else if self.peer.input_end.lock().is_some() {
            // A disconnect is not visible behind more input than the limit.
            if self.probe(cx)? || self.ahead.len() >= AHEAD_BYTES_MAX {
                self.peer.input_end.lock().take().iter().for_each(CancellationToken::cancel);
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
