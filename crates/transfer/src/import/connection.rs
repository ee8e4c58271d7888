//! A blocking connection to a Redis server, with its login and its selected database.

use std::{io, sync::Arc, time::Duration};

use meridian_client::{ClientTls, RespClient};
use meridian_resp::Value;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::runtime::{Builder, Runtime};

use super::url::{ServerAddress, UrlLogin};

/// The timeout for connecting, and the idle timeout until the login is answered.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a server may neither read nor write once the connection works.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct ServerConnection {
    client: RespClient,
    /// Drives `client` on the calling thread.
    runtime: Runtime,
    /// The numbered database that is selected.
    pub(super) db: u64,
}

impl ServerConnection {
    pub(super) fn open(
        address: &ServerAddress,
        tls: Option<&Arc<ClientConfig>>,
    ) -> io::Result<ServerConnection> {
        let tls = tls.map(|config| {
            let server_name = ServerName::try_from(address.host.clone()).map_err(io::Error::other)?;
            io::Result::Ok(ClientTls { config: Arc::clone(config), server_name })
        });
        let runtime = Builder::new_current_thread().enable_io().enable_time().build()?;
        let connect =
            RespClient::connect((address.host.as_str(), address.port), tls.transpose()?, CONNECT_TIMEOUT);
        Ok(ServerConnection { client: runtime.block_on(connect)?, runtime, db: 0 })
    }

    /// Authenticates. Returns the server's refusal, if any.
    pub(super) fn log_in(&mut self, login: &UrlLogin) -> io::Result<Option<String>> {
        let reply = match login {
            // The reply shows that TLS works; an error in it does not matter.
            UrlLogin::None => self.call(&[b"PING"]).map(|_| Value::Null)?,
            UrlLogin::Both { user, password } if user.is_empty() => {
                self.call(&[b"AUTH", password.as_bytes()])?
            }
            UrlLogin::Both { user, password } => {
                self.call(&[b"AUTH", user.as_bytes(), password.as_bytes()])?
            }
            UrlLogin::Word(word) => match self.call(&[b"AUTH", word.as_bytes()])? {
                Value::Error(_) => self.call(&[b"AUTH", word.as_bytes(), b""])?,
                reply => reply,
            },
        };
        self.client.set_idle_timeout(IDLE_TIMEOUT);
        Ok(if let Value::Error(refusal) = reply { Some(refusal) } else { None })
    }

    pub(super) fn call(&mut self, words: &[&[u8]]) -> io::Result<Value> {
        Ok(self.runtime.block_on(self.client.call(words))?)
    }

    pub(super) fn write(&mut self, commands: &[u8]) -> io::Result<()> {
        Ok(self.runtime.block_on(self.client.write(commands))?)
    }

    pub(super) fn read(&mut self) -> io::Result<Value> {
        Ok(self.runtime.block_on(self.client.read())?)
    }
}
