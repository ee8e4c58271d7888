//! One connection to a Redis server.

use std::{
    io::{self, Read, Write},
    net::{TcpStream, ToSocketAddrs},
    sync::Arc,
    time::Duration,
};

use bytes::BytesMut;
use meridian_resp::{ReplyScanner, Value, decode, write_command};
use rustls::{ClientConfig, ClientConnection, StreamOwned, pki_types::ServerName};

use super::url::{Address, Login};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a server may neither read nor write once the connection works.
const IO_TIMEOUT: Duration = Duration::from_secs(120);
const READ_BYTES: usize = 64 << 10;
const REPLY_BYTES_MAX: usize = 16 << 30;

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

pub(super) struct Connection {
    stream: Box<dyn Stream>,
    socket: TcpStream,
    unread: BytesMut,
    /// The numbered database that is selected.
    pub(super) db: u64,
}

impl Connection {
    pub(super) fn open(address: &Address, tls: Option<&Arc<ClientConfig>>) -> io::Result<Connection> {
        let mut last = io::Error::other("the name has no address");
        let mut addresses = (address.host.as_str(), address.port).to_socket_addrs()?;
        let socket = addresses.find_map(|to| {
            TcpStream::connect_timeout(&to, CONNECT_TIMEOUT).map_err(|error| last = error).ok()
        });
        let socket = socket.ok_or(last)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(CONNECT_TIMEOUT))?;
        socket.set_write_timeout(Some(IO_TIMEOUT))?;
        let stream: Box<dyn Stream> = match tls {
            None => Box::new(socket.try_clone()?),
            Some(config) => {
                let name = ServerName::try_from(address.host.clone()).map_err(io::Error::other)?;
                let session = ClientConnection::new(Arc::clone(config), name).map_err(io::Error::other)?;
                Box::new(StreamOwned::new(session, socket.try_clone()?))
            }
        };
        Ok(Connection { stream, socket, unread: BytesMut::new(), db: 0 })
    }

    /// Authenticates. Returns the server's refusal, if any.
    pub(super) fn log_in(&mut self, login: &Login) -> io::Result<Option<String>> {
        let reply = match login {
            // The reply shows that TLS works; an error in it does not matter.
            Login::None => self.call(&[b"PING"]).map(|_| Value::Null)?,
            Login::Both { user, password } if user.is_empty() => {
                self.call(&[b"AUTH", password.as_bytes()])?
            }
            Login::Both { user, password } => self.call(&[b"AUTH", user.as_bytes(), password.as_bytes()])?,
            Login::Word(word) => match self.call(&[b"AUTH", word.as_bytes()])? {
                Value::Error(_) => self.call(&[b"AUTH", word.as_bytes(), b""])?,
                reply => reply,
            },
        };
        self.socket.set_read_timeout(Some(IO_TIMEOUT))?;
        Ok(if let Value::Error(refusal) = reply { Some(refusal) } else { None })
    }

    pub(super) fn call(&mut self, words: &[&[u8]]) -> io::Result<Value> {
        let mut command = Vec::new();
        write_command(&mut command, words.iter().copied());
        let written = self.write(&command);
        // A server that closes the connection may have said why.
        self.read().and_then(|reply| written.map(|()| reply))
    }

    pub(super) fn write(&mut self, commands: &[u8]) -> io::Result<()> {
        self.stream.write_all(commands)?;
        self.stream.flush()
    }

    pub(super) fn read(&mut self) -> io::Result<Value> {
        let malformed = |_| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "it does not answer as a Redis does; if it has TLS, write rediss://",
            )
        };
        let mut scanner = ReplyScanner::new();
        loop {
            if let Some(length) = scanner.scan(&self.unread).map_err(malformed)? {
                let reply = decode(&self.unread.split_to(length).freeze()).map_err(malformed)?;
                return reply.map(|(value, _)| value).ok_or_else(|| io::ErrorKind::InvalidData.into());
            }
            let start = self.unread.len();
            if start > REPLY_BYTES_MAX {
                return Err(io::Error::other("a reply is longer than 16 GB"));
            }
            self.unread.resize(start + READ_BYTES, 0);
            let read = self.stream.read(&mut self.unread[start..]);
            self.unread.truncate(start + read.as_ref().map_or(0, |read| *read));
            match read {
                Ok(0) => {
                    return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "it has closed the connection"));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, "it does not answer"));
                }
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
    }
}
