//! Connections to a Redis server, with their login and their selected database.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use meridian_resp::Value;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::runtime::{Builder, Runtime};

use crate::{
    ClientTls, RespClient,
    url::{ServerAddress, UrlLogin},
};

/// The timeout for connecting, and the idle timeout until the login is answered.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a server may neither read nor write once the connection works.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The TLS settings and credentials for the nodes of one server or cluster.
#[derive(Clone)]
pub struct ServerLogin {
    pub(crate) tls: Option<Arc<ClientConfig>>,
    pub(crate) login: UrlLogin,
}

impl ServerLogin {
    /// The settings with another user.
    #[must_use]
    pub fn with_user(self, user: &str, password: &str) -> ServerLogin {
        ServerLogin { login: UrlLogin::Both { user: user.to_owned(), password: password.to_owned() }, ..self }
    }

    /// Connects to a node and logs in.
    ///
    /// # Errors
    /// If it is unreachable. A refused login has the kind [`io::ErrorKind::PermissionDenied`].
    pub async fn connect(&self, address: &ServerAddress) -> io::Result<RespClient> {
        let mut client = connect(address, self.tls.as_ref()).await?;
        match log_in(&mut client, &self.login).await? {
            Some(refusal) => Err(io::Error::new(io::ErrorKind::PermissionDenied, refusal)),
            None => Ok(client),
        }
    }

    /// As [`ServerLogin::connect`], for a thread that may block.
    ///
    /// # Errors
    /// As [`ServerLogin::connect`].
    pub fn open(&self, address: &ServerAddress) -> io::Result<ServerConnection> {
        let runtime = runtime()?;
        Ok(ServerConnection { client: runtime.block_on(self.connect(address))?, runtime, db: 0 })
    }
}

/// A blocking connection without retries. After an error, drop it.
pub struct ServerConnection {
    client: RespClient,
    /// Drives `client` on the calling thread.
    runtime: Runtime,
    /// The numbered database that is selected.
    pub(crate) db: u64,
}

impl ServerConnection {
    pub(crate) fn open(
        address: &ServerAddress,
        tls: Option<&Arc<ClientConfig>>,
    ) -> io::Result<ServerConnection> {
        let runtime = runtime()?;
        Ok(ServerConnection { client: runtime.block_on(connect(address, tls))?, runtime, db: 0 })
    }

    /// Authenticates. Returns the server's refusal, if any.
    pub(crate) fn log_in(&mut self, login: &UrlLogin) -> io::Result<Option<String>> {
        self.runtime.block_on(log_in(&mut self.client, login))
    }

    /// Sets how long the server may neither read nor write.
    pub fn set_idle_timeout(&mut self, timeout: Duration) {
        self.client.set_idle_timeout(timeout);
    }

    /// Sends one command and returns its reply, which may be an error reply.
    pub fn call(&mut self, words: &[&[u8]]) -> io::Result<Value> {
        Ok(self.runtime.block_on(self.client.call(words))?)
    }

    /// Sends encoded commands.
    pub fn write(&mut self, commands: &[u8]) -> io::Result<()> {
        Ok(self.runtime.block_on(self.client.write(commands))?)
    }

    /// Returns the next reply.
    pub fn read(&mut self) -> io::Result<Value> {
        // Most replies of a pipeline are there already, and entering the runtime costs as much as decoding one.
        match self.client.read_received()? {
            Some(reply) => Ok(reply),
            None => Ok(self.runtime.block_on(self.client.read())?),
        }
    }

    /// Returns the next bytes as they are, or `None` if none arrive within `wait`.
    pub fn read_raw(&mut self, wait: Duration) -> io::Result<Option<Bytes>> {
        Ok(self.runtime.block_on(self.client.read_raw(wait))?)
    }
}

fn runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_io().enable_time().build()
}

async fn connect(address: &ServerAddress, tls: Option<&Arc<ClientConfig>>) -> io::Result<RespClient> {
    let tls = tls.map(|config| {
        let server_name = ServerName::try_from(address.host.clone()).map_err(io::Error::other)?;
        io::Result::Ok(ClientTls { config: Arc::clone(config), server_name })
    });
    Ok(RespClient::connect((address.host.as_str(), address.port), tls.transpose()?, CONNECT_TIMEOUT).await?)
}

pub(crate) async fn log_in(client: &mut RespClient, login: &UrlLogin) -> io::Result<Option<String>> {
    let reply = match login {
        // The reply shows that TLS works; an error in it does not matter.
        UrlLogin::None => client.call(&[b"PING"]).await.map(|_| Value::Null)?,
        UrlLogin::Both { user, password } if user.is_empty() => {
            client.call(&[b"AUTH", password.as_bytes()]).await?
        }
        UrlLogin::Both { user, password } => {
            client.call(&[b"AUTH", user.as_bytes(), password.as_bytes()]).await?
        }
        UrlLogin::Word(word) => match client.call(&[b"AUTH", word.as_bytes()]).await? {
            Value::Error(_) => client.call(&[b"AUTH", word.as_bytes(), b""]).await?,
            reply => reply,
        },
    };
    client.set_idle_timeout(IDLE_TIMEOUT);
    Ok(if let Value::Error(refusal) = reply { Some(refusal) } else { None })
}
