//! Streams that hide from their users whether a connection is encrypted.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;
use tonic::transport::server::Connected;

use super::{Certificate, Remote};
use crate::net::{KeepaliveStream, ReadHalf, TcpStream, WriteHalf};

/// A connection with TLS or without.
#[derive(Debug)]
pub enum MaybeTls<S> {
    /// Unencrypted.
    Plain(S),
    /// Encrypted.
    Tls(Box<TlsStream<S>>),
}

/// Evaluates the same expression on either variant's stream.
macro_rules! either {
    ($stream:expr, $inner:ident => $call:expr) => {
        match $stream {
            MaybeTls::Plain($inner) => $call,
            MaybeTls::Tls($inner) => $call,
        }
    };
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for MaybeTls<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_read(cx, buffer))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for MaybeTls<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_write(cx, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_shutdown(cx))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_write_vectored(cx, buffers))
    }

    fn is_write_vectored(&self) -> bool {
        either!(self, stream => stream.is_write_vectored())
    }
}

impl<S> MaybeTls<S> {
    /// The certificate of the other side, in DER.
    pub(super) fn peer_der(&self) -> Option<&[u8]> {
        let MaybeTls::Tls(stream) = self else { return None };
        Some(stream.get_ref().1.peer_certificates()?.first()?)
    }
}

impl MaybeTls<KeepaliveStream> {
    /// The stream below TLS.
    pub(in crate::net) fn socket(&mut self) -> &mut KeepaliveStream {
        match self {
            MaybeTls::Plain(socket) => socket,
            MaybeTls::Tls(stream) => stream.get_mut().0,
        }
    }

    /// The certificate of the other side.
    pub(super) fn certificate(&self) -> Option<Certificate> {
        let der = self.peer_der()?;
        // A verified certificate should always parse. If it does not, it must not grant the rights of a node.
        let unknown =
            || Certificate { name: String::new(), key: String::new(), is_for_servers: false, role: None };
        Some(Certificate::parse(der).unwrap_or_else(unknown))
    }
}

impl Connected for MaybeTls<KeepaliveStream> {
    type ConnectInfo = Remote;

    fn connect_info(&self) -> Remote {
        let socket = match self {
            MaybeTls::Plain(socket) => socket,
            MaybeTls::Tls(stream) => stream.get_ref().0,
        };
        let ends = socket.connect_info();
        let is_here =
            |(peer, local): (SocketAddr, SocketAddr)| crate::net::is_same_host(peer.ip(), local.ip());
        Remote {
            address: ends.remote_addr,
            is_foreign: !ends.remote_addr.zip(ends.local_addr).is_some_and(is_here),
            certificate: self.certificate().map(Arc::new),
            is_tls: matches!(self, MaybeTls::Tls(_)),
        }
    }
}

impl MaybeTls<TcpStream> {
    /// Splits the stream, so that one task can read while others write.
    pub fn into_split(self) -> (ClientReader, ClientWriter) {
        match self {
            MaybeTls::Plain(stream) => {
                let (reader, writer) = stream.into_split();
                (ClientReader::Plain(reader), ClientWriter::Plain(writer))
            }
            MaybeTls::Tls(stream) => {
                let (reader, writer) = tokio::io::split(stream);
                (ClientReader::Tls(reader), ClientWriter::Tls { writer, unsent: 0 })
            }
        }
    }
}

/// The read half of a client connection.
#[derive(Debug)]
pub enum ClientReader {
    /// Unencrypted.
    Plain(ReadHalf),
    /// Encrypted.
    Tls(tokio::io::ReadHalf<Box<TlsStream<TcpStream>>>),
}

impl AsyncRead for ClientReader {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            ClientReader::Plain(reader) => Pin::new(reader).poll_read(cx, buffer),
            ClientReader::Tls(reader) => Pin::new(reader).poll_read(cx, buffer),
        }
    }
}

/// The write half of a client connection.
#[derive(Debug)]
pub enum ClientWriter {
    /// Unencrypted.
    Plain(WriteHalf),
    /// Encrypted.
    Tls {
        /// The connection.
        writer: tokio::io::WriteHalf<Box<TlsStream<TcpStream>>>,
        /// The number of bytes from the last call that are encrypted, but not yet flushed to the socket.
        unsent: usize,
    },
}

impl ClientWriter {
    /// Writes a prefix of `bytes`, and returns its length once it is flushed to the socket. After `Pending`, the next
    /// call must begin with the same bytes; more may follow them.
    ///
    /// # Errors
    /// If the connection is broken.
    #[inline]
    pub fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            ClientWriter::Plain(writer) => Pin::new(writer).poll_write(cx, bytes),
            ClientWriter::Tls { writer, unsent } => {
                if *unsent == 0 {
                    *unsent = ready!(Pin::new(&mut *writer).poll_write(cx, bytes))?;
                }
                ready!(Pin::new(writer).poll_flush(cx))?;
                Poll::Ready(Ok(std::mem::take(unsent)))
            }
        }
    }

    /// Shuts down the write half of the connection.
    ///
    /// # Errors
    /// If the connection is broken.
    pub fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            ClientWriter::Plain(writer) => Pin::new(writer).poll_shutdown(cx),
            ClientWriter::Tls { writer, .. } => Pin::new(writer).poll_shutdown(cx),
        }
    }
}
