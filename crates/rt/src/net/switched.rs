//! The TCP sockets of builds with the feature `sim`: turmoil's in a simulation, and tokio's everywhere else.
//!
//! The methods are those of tokio's types of the same names, which other builds use directly.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::simulation;

/// An address that both kinds of socket resolve.
pub trait Address: tokio::net::ToSocketAddrs + turmoil::ToSocketAddrs {}

impl<A: tokio::net::ToSocketAddrs + turmoil::ToSocketAddrs> Address for A {}

#[derive(Debug)]
enum Kind<R, S> {
    Real(R),
    /// Boxed, so that a real socket keeps its size.
    Simulated(Box<S>),
}

/// Evaluates `$body` with `$socket` bound to the socket of either kind.
macro_rules! either {
    ($kind:expr, $socket:ident => $body:expr) => {
        match $kind {
            Kind::Real($socket) => $body,
            Kind::Simulated($socket) => $body,
        }
    };
}

/// A listening socket.
#[derive(derive_more::Debug)]
#[debug("TcpListener({:?})", self.local_addr())]
pub struct TcpListener(Kind<tokio::net::TcpListener, turmoil::net::TcpListener>);

impl TcpListener {
    /// Listens on `address`.
    ///
    /// # Errors
    /// If the address cannot be resolved or bound.
    pub async fn bind(address: impl Address) -> io::Result<TcpListener> {
        Ok(TcpListener(if simulation::is_active() {
            Kind::Simulated(Box::new(turmoil::net::TcpListener::bind(address).await?))
        } else {
            Kind::Real(tokio::net::TcpListener::bind(address).await?)
        }))
    }

    /// Waits for the next connection, and returns it with its peer's address.
    ///
    /// # Errors
    /// If the connection broke, or the process has no file descriptor left.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match &self.0 {
            Kind::Real(listener) => listener.accept().await.map(|(stream, peer)| (stream.into(), peer)),
            Kind::Simulated(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((TcpStream(Kind::Simulated(Box::new(stream))), peer))
            }
        }
    }

    /// The bound address.
    ///
    /// # Errors
    /// If the operating system does not tell it.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        either!(&self.0, listener => listener.local_addr())
    }
}

/// A connection.
#[derive(Debug)]
pub struct TcpStream(Kind<tokio::net::TcpStream, turmoil::net::TcpStream>);

/// See [`super::register_anew`].
pub(super) fn with_reported_input(stream: TcpStream) -> io::Result<TcpStream> {
    match stream.0 {
        Kind::Real(real) => super::register_anew(real).map(Into::into),
        simulated @ Kind::Simulated(_) => Ok(TcpStream(simulated)),
    }
}

impl From<tokio::net::TcpStream> for TcpStream {
    fn from(stream: tokio::net::TcpStream) -> TcpStream {
        TcpStream(Kind::Real(stream))
    }
}

impl TcpStream {
    /// Connects to `address`.
    ///
    /// # Errors
    /// If the address cannot be resolved or reached.
    pub async fn connect(address: impl Address) -> io::Result<TcpStream> {
        Ok(TcpStream(if simulation::is_active() {
            Kind::Simulated(Box::new(turmoil::net::TcpStream::connect(address).await?))
        } else {
            Kind::Real(tokio::net::TcpStream::connect(address).await?)
        }))
    }

    /// The address of this end.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        either!(&self.0, stream => stream.local_addr())
    }

    /// The address of the other end.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        either!(&self.0, stream => stream.peer_addr())
    }

    /// Sets `TCP_NODELAY`.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        either!(&self.0, stream => stream.set_nodelay(nodelay))
    }

    /// Waits for bytes and copies them into `buffer` without consuming them.
    ///
    /// # Errors
    /// If the connection is broken.
    pub async fn peek(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        either!(&mut self.0, stream => stream.peek(buffer).await)
    }

    /// Splits the connection, so that one task can read while another writes.
    pub fn into_split(self) -> (ReadHalf, WriteHalf) {
        match self.0 {
            Kind::Real(stream) => {
                let (reader, writer) = stream.into_split();
                (ReadHalf(Kind::Real(reader)), WriteHalf(Kind::Real(writer)))
            }
            Kind::Simulated(stream) => {
                let (reader, writer) = stream.into_split();
                (ReadHalf(Kind::Simulated(Box::new(reader))), WriteHalf(Kind::Simulated(Box::new(writer))))
            }
        }
    }
}

/// The operating system's socket of a connection, for its options. A simulated connection has none.
pub fn os_socket(stream: &TcpStream) -> Option<&tokio::net::TcpStream> {
    match &stream.0 {
        Kind::Real(stream) => Some(stream),
        Kind::Simulated(_) => None,
    }
}

/// The read half of a [`TcpStream`].
#[derive(Debug)]
pub struct ReadHalf(Kind<tokio::net::tcp::OwnedReadHalf, turmoil::net::tcp::OwnedReadHalf>);

/// The write half of a [`TcpStream`].
#[derive(Debug)]
pub struct WriteHalf(Kind<tokio::net::tcp::OwnedWriteHalf, turmoil::net::tcp::OwnedWriteHalf>);

macro_rules! forward_reads {
    ($($type:ty),+) => {$(
        impl AsyncRead for $type {
            fn poll_read(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                either!(&mut self.get_mut().0, socket => Pin::new(socket).poll_read(cx, buffer))
            }
        }
    )+};
}

macro_rules! forward_writes {
    ($($type:ty),+) => {$(
        impl AsyncWrite for $type {
            fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
                either!(&mut self.get_mut().0, socket => Pin::new(socket).poll_write(cx, bytes))
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                slices: &[io::IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                either!(&mut self.get_mut().0, socket => Pin::new(socket).poll_write_vectored(cx, slices))
            }

            fn is_write_vectored(&self) -> bool {
                either!(&self.0, socket => socket.is_write_vectored())
            }

            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                either!(&mut self.get_mut().0, socket => Pin::new(socket).poll_flush(cx))
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                either!(&mut self.get_mut().0, socket => Pin::new(socket).poll_shutdown(cx))
            }
        }
    )+};
}

forward_reads!(TcpStream, ReadHalf);
forward_writes!(TcpStream, WriteHalf);
