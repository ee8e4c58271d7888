//! A drill's connection to a proxy. Its failures tell a rejected command from an unsent one and from an unknown outcome.

use std::{io, time::Duration};

use meridian_client::{ClientError, RespClient};
use meridian_resp::{Value, write_command};
use tokio::time::timeout;

use crate::traffic::ProxyAddress;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than the default `command_timeout`, so that a proxy's own error arrives first.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

/// Why a command has no successful reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CommandFailure {
    /// The error reply says that the command was not applied.
    Rejected(String),
    /// The error reply says that the outcome is unknown.
    Unknown(String),
    /// The connection failed after the command was sent, so the outcome is unknown. The connection must be dropped.
    Lost(&'static str),
    /// There was no usable connection, so the command was not applied.
    NotSent(&'static str),
}

impl CommandFailure {
    pub(crate) const UNREACHABLE: CommandFailure = CommandFailure::NotSent("unreachable");

    /// The error reply, or one word for the failure of the connection.
    pub(crate) fn text(&self) -> &str {
        match self {
            CommandFailure::Rejected(text) | CommandFailure::Unknown(text) => text,
            CommandFailure::Lost(word) | CommandFailure::NotSent(word) => word,
        }
    }

    /// The first word of the text, by which the report counts errors.
    pub(crate) fn kind(&self) -> &str {
        self.text().split(' ').next().unwrap_or_default()
    }

    pub(crate) fn may_be_applied(&self) -> bool {
        matches!(self, CommandFailure::Unknown(_) | CommandFailure::Lost(_))
    }
}

impl From<ClientError> for CommandFailure {
    fn from(error: ClientError) -> CommandFailure {
        match error {
            ClientError::NotSent(_) => CommandFailure::UNREACHABLE,
            ClientError::OutcomeUnknown(cause) if cause.kind() == io::ErrorKind::TimedOut => {
                CommandFailure::Lost("silence")
            }
            ClientError::OutcomeUnknown(_) => CommandFailure::Lost("disconnected"),
        }
    }
}

/// The Redis user of the traffic, which also selects the database.
#[derive(Clone)]
pub struct DrillLogin {
    /// The user's name.
    pub user: String,
    /// Empty if the user needs none.
    pub password: String,
}

/// Opens a connection to a proxy, with its TLS handshake.
pub(crate) async fn connect(proxy: &ProxyAddress) -> Result<RespClient, ClientError> {
    // The outer timeout also covers the name lookup, and all addresses together.
    let connected =
        timeout(CONNECT_TIMEOUT, RespClient::connect(&*proxy.address, proxy.tls.clone(), CONNECT_TIMEOUT))
            .await;
    connected.map_err(|_| ClientError::NotSent(io::ErrorKind::TimedOut.into()))?
}

/// An authenticated connection with linearizable reads.
pub(crate) struct ProxyConnection(RespClient);

impl ProxyConnection {
    /// Connects and logs in.
    pub(crate) async fn open(
        proxy: &ProxyAddress,
        login: &DrillLogin,
    ) -> Result<ProxyConnection, CommandFailure> {
        let mut connection = ProxyConnection(connect(proxy).await?);
        connection.0.set_idle_timeout(REPLY_TIMEOUT);
        match connection.log_in(login).await {
            Ok(()) => Ok(connection),
            // Only the handshake was in flight, not the caller's command.
            Err(CommandFailure::Lost(word)) => Err(CommandFailure::NotSent(word)),
            Err(failure) => Err(failure),
        }
    }

    async fn log_in(&mut self, login: &DrillLogin) -> Result<(), CommandFailure> {
        if !login.password.is_empty() {
            self.call(&["AUTH", &login.user, &login.password]).await?;
        }
        // Reads are checked against the replies to all clients, so the database's default read level must not apply.
        // Versions that reject the command have no follower reads.
        match self.call(&["CLIENT", "CONSISTENCY", "LINEARIZABLE"]).await {
            Ok(_) | Err(CommandFailure::Rejected(_)) => Ok(()),
            Err(failure) => Err(failure),
        }
    }

    /// Sends one command and returns its reply. An error reply is a failure.
    pub(crate) async fn call(&mut self, command: &[&str]) -> Result<Value, CommandFailure> {
        let words: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
        match self.0.call(&words).await? {
            Value::Error(text) if text.starts_with("TIMEOUT ") || text.starts_with("UNKNOWN ") => {
                Err(CommandFailure::Unknown(text))
            }
            Value::Error(text) => Err(CommandFailure::Rejected(text)),
            value => Ok(value),
        }
    }

    /// Sends `command` once for each key, in one pipeline. Error replies are among the results.
    pub(crate) async fn pipeline(
        &mut self,
        command: &str,
        keys: &[&str],
    ) -> Result<Vec<Value>, CommandFailure> {
        let mut request = Vec::new();
        for key in keys {
            write_command(&mut request, [command.as_bytes(), key.as_bytes()].into_iter());
        }
        self.0.write(&request).await?;
        let mut replies = Vec::new();
        for _ in keys {
            replies.push(self.0.read().await?);
        }
        Ok(replies)
    }
}

#[cfg(test)]
mod tests {
    use tokio::{io::AsyncWriteExt, net::TcpListener};

    use super::*;

    /// Opens a connection to a server that sends these bytes and then shuts down its side.
    async fn open_to(replies: &[u8]) -> (Result<ProxyConnection, CommandFailure>, tokio::net::TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let proxy = ProxyAddress { node: meridian_topology::NodeId(1), address, tls: None };
        let login = DrillLogin { user: "default".to_owned(), password: String::new() };
        let server = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.write_all(replies).await.unwrap();
            socket.shutdown().await.unwrap();
            socket
        };
        tokio::join!(ProxyConnection::open(&proxy, &login), server)
    }

    #[tokio::test]
    async fn only_a_command_that_was_sent_may_be_applied() {
        let (connection, _server) = open_to(b"").await;
        assert_eq!(connection.err(), Some(CommandFailure::NotSent("disconnected")));
        let (connection, _server) = open_to(b"+OK\r\n-CLUSTERDOWN no\r\n-TIMEOUT late\r\n").await;
        let mut connection = connection.unwrap();
        for expected in [("CLUSTERDOWN", false), ("TIMEOUT", true), ("disconnected", true)] {
            let failure = connection.call(&["INCR", "n"]).await.unwrap_err();
            assert_eq!((failure.kind(), failure.may_be_applied()), expected);
        }
    }
}
