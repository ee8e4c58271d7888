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

/// A connection whose flush fails once the client of an event stream has closed it. hyper flushes whenever its task wakes.
pub(crate) struct HangupDetector<S> {
    stream: S,
    peer: Arc<HttpConnection>,
    /// The first byte of a pipelined request, read while probing for end of file.
    ahead: Option<u8>,
}

impl<S> HangupDetector<S> {
    pub(crate) fn new(stream: S, peer: Arc<HttpConnection>) -> HangupDetector<S> {
        HangupDetector { stream, peer, ahead: None }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HangupDetector<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.ahead.take_if(|_| buffer.remaining() > 0) {
            Some(byte) => {
                buffer.put_slice(&[byte]);
                Poll::Ready(Ok(()))
            }
            None => Pin::new(&mut self.stream).poll_read(cx, buffer),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for HangupDetector<S> {
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        let streams_events = self.peer.streams_events.load(Ordering::Relaxed);
        if self.ahead.is_none() && (streams_events || self.peer.input_end.lock().is_some()) {
            let mut byte = [0];
            let mut buffer = ReadBuf::new(&mut byte);
            if Pin::new(&mut self.stream).poll_read(cx, &mut buffer)?.is_ready() {
                match buffer.filled().first() {
                    Some(byte) => self.ahead = Some(*byte),
                    None if streams_events => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                    None => self.peer.input_end.lock().take().iter().for_each(CancellationToken::cancel),
                }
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
