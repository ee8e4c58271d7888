//! One connection to a Redis server, with or without TLS.
//!
//! The client never retries and never reconnects. Its errors tell a command that was not sent from one whose outcome is
//! unknown, so that callers can decide whether a retry is safe.

use std::{io, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use meridian_resp::{ReplyScanner, Value, decode, write_command};
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, ToSocketAddrs, lookup_host},
};
use tokio_rustls::TlsConnector;

const READ_BYTES: usize = 64 << 10;
const REPLY_BYTES_MAX: usize = 16 << 30;

/// Why a command has no reply. A timeout has the kind [`io::ErrorKind::TimedOut`]; invalid RESP and TLS errors have
/// the kind [`io::ErrorKind::InvalidData`].
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// There was no connection, so the command was not applied.
    #[error(transparent)]
    NotSent(io::Error),
    /// The command may or may not have been applied. Drop the connection: its next reply could be the one to this command.
    #[error(transparent)]
    OutcomeUnknown(io::Error),
}

impl From<ClientError> for io::Error {
    fn from(error: ClientError) -> io::Error {
        let (ClientError::NotSent(cause) | ClientError::OutcomeUnknown(cause)) = error;
        cause
    }
}

/// The TLS settings for one server.
#[derive(Clone, Debug)]
pub struct ClientTls {
    /// The trusted authorities and the client certificate.
    pub config: Arc<ClientConfig>,
    /// The name that the server's certificate is verified against.
    pub server_name: ServerName<'static>,
}

trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for T {}

/// A connection that speaks RESP. Error replies are values, not [`ClientError`]s.
pub struct RespClient {
    socket: Box<dyn Socket>,
    unread: BytesMut,
    idle_timeout: Duration,
}

impl RespClient {
    /// Connects to the first address of the host that accepts. `timeout` applies to each address and to the TLS handshake, and
    /// is the first idle timeout.
    ///
    /// # Errors
    /// [`ClientError::NotSent`], with the failure of the last address.
    pub async fn connect(
        address: impl ToSocketAddrs,
        tls: Option<ClientTls>,
        timeout: Duration,
    ) -> Result<RespClient, ClientError> {
        let socket = open(address, tls, timeout).await.map_err(ClientError::NotSent)?;
        Ok(RespClient { socket, unread: BytesMut::new(), idle_timeout: timeout })
    }

    /// Sets how long a read or write may go without transferring a byte.
    pub fn set_idle_timeout(&mut self, timeout: Duration) {
        self.idle_timeout = timeout;
    }

    /// Sends one command and returns its reply.
    ///
    /// # Errors
    /// [`ClientError::OutcomeUnknown`].
    pub async fn call(&mut self, words: &[&[u8]]) -> Result<Value, ClientError> {
        let mut command = Vec::new();
        write_command(&mut command, words.iter().copied());
        let written = self.write(&command).await;
        // A server that closes the connection may have sent the reason, which is the better error.
        self.read().await.and_then(|reply| written.map(|()| reply))
    }

    /// Sends encoded commands, whose replies [`RespClient::read`] returns one by one.
    ///
    /// # Errors
    /// [`ClientError::OutcomeUnknown`]: some of the commands may have arrived.
    pub async fn write(&mut self, commands: &[u8]) -> Result<(), ClientError> {
        self.write_all(commands).await.map_err(ClientError::OutcomeUnknown)
    }

    /// Returns the next reply.
    ///
    /// # Errors
    /// [`ClientError::OutcomeUnknown`].
    pub async fn read(&mut self) -> Result<Value, ClientError> {
        self.read_reply().await.map_err(ClientError::OutcomeUnknown)
    }

    /// Returns the next bytes as they are, for a replication stream. `None` if none arrive within `wait`.
    ///
    /// # Errors
    /// [`ClientError::OutcomeUnknown`] if the connection has ended.
    pub async fn read_raw(&mut self, wait: Duration) -> Result<Option<Bytes>, ClientError> {
        if self.unread.is_empty() {
            let Ok(filled) = tokio::time::timeout(wait, self.fill()).await else { return Ok(None) };
            filled.map_err(ClientError::OutcomeUnknown)?;
        }
        Ok(Some(self.unread.split().freeze()))
    }

    async fn fill(&mut self) -> io::Result<()> {
        self.unread.reserve(READ_BYTES);
        if self.socket.read_buf(&mut self.unread).await? == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "it has closed the connection"));
        }
        Ok(())
    }

    async fn write_all(&mut self, mut rest: &[u8]) -> io::Result<()> {
        while !rest.is_empty() {
            if within(self.idle_timeout, self.socket.write_buf(&mut rest)).await? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        within(self.idle_timeout, self.socket.flush()).await
    }

    /// Returns the next reply if all of it has been received.
    ///
    /// # Errors
    /// [`ClientError::OutcomeUnknown`] if it is malformed.
    pub fn read_received(&mut self) -> Result<Option<Value>, ClientError> {
        self.take_reply(&mut ReplyScanner::new()).map_err(ClientError::OutcomeUnknown)
    }

    fn take_reply(&mut self, scanner: &mut ReplyScanner) -> io::Result<Option<Value>> {
        let malformed = |_| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "its reply is not valid RESP; if it has TLS, write rediss://",
            )
        };
        let Some(length) = scanner.scan(&self.unread).map_err(malformed)? else { return Ok(None) };
        let reply = decode(&self.unread.split_to(length).freeze()).map_err(malformed)?;
        reply.map(|(value, _)| Some(value)).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    async fn read_reply(&mut self) -> io::Result<Value> {
        let mut scanner = ReplyScanner::new();
        loop {
            if let Some(reply) = self.take_reply(&mut scanner)? {
                return Ok(reply);
            }
            if self.unread.len() > REPLY_BYTES_MAX {
                return Err(io::Error::other("a reply is longer than 16 GB"));
            }
            within(self.idle_timeout, self.fill()).await?;
        }
    }
}

async fn open(
    address: impl ToSocketAddrs,
    tls: Option<ClientTls>,
    timeout: Duration,
) -> io::Result<Box<dyn Socket>> {
    let mut connected = Err(io::Error::other("the name has no address"));
    for address in lookup_host(address).await? {
        connected = within(timeout, TcpStream::connect(address)).await;
        if connected.is_ok() {
            break;
        }
    }
    let socket = connected?;
    socket.set_nodelay(true)?;
    let Some(ClientTls { config, server_name }) = tls else { return Ok(Box::new(socket)) };
    Ok(Box::new(within(timeout, TlsConnector::from(config).connect(server_name, socket)).await?))
}

async fn within<T>(timeout: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the server");
    tokio::time::timeout(timeout, work).await.map_err(timed_out)?
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn a_command_without_a_reply_has_an_unknown_outcome() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = RespClient::connect(listener.local_addr().unwrap(), None, TIMEOUT).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        server.write_all(b"-ERR no\r\n$5\r\nab").await.unwrap();
        assert_eq!(client.call(&[b"PING"]).await.unwrap(), Value::Error("ERR no".to_owned()));
        client.set_idle_timeout(Duration::from_millis(10));
        let silent = client.call(&[b"PING"]).await;
        assert!(
            matches!(silent, Err(ClientError::OutcomeUnknown(cause)) if cause.kind() == io::ErrorKind::TimedOut)
        );
        drop(server);
        assert!(matches!(client.call(&[b"PING"]).await, Err(ClientError::OutcomeUnknown(_))));
    }

    #[tokio::test]
    async fn without_a_connection_nothing_is_sent() {
        // The socket reserves its port, but does not listen.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let refused = RespClient::connect(socket.local_addr().unwrap(), None, TIMEOUT).await;
        assert!(matches!(refused, Err(ClientError::NotSent(_))));
    }
}
