//! The proxy of a host, and the connections of its clients. They use loopback, so faults lie between the proxy and the shards.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bytes::{Buf, Bytes, BytesMut};
use meridian_proxy::{
    Caller, Calls, DatabaseState, ProcessIdentity, ProcessSettings, RespServer, RouterView, ServerOptions,
    listen,
};
use meridian_resp::{Value, decode, write_command};
use meridian_router::Router;
use meridian_rt::{Backoff, Retry, net::TcpStream};
use meridian_topology::{ClusterMap, Token, UserChange};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::watch,
};
use tokio_util::sync::CancellationToken;

use crate::{draw::Draw, world::World};

const ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 6379);
/// The user of the database that moves. It has no password.
const TENANT: &str = "tenant";
/// Backoff after a login that has failed because the proxy's map is not confirmed.
const LOGIN_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(200));
/// The longest time for which a proxy misses maps, in milliseconds.
const MISSED_MS_MAX: u64 = 3000;

/// A command with its arguments.
pub(crate) type Call = Vec<Bytes>;

pub(crate) fn call<'w>(words: impl IntoIterator<Item = &'w str>) -> Call {
    words.into_iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

/// The user as which clients log in to the database that moves.
pub(crate) fn tenant() -> UserChange {
    let rules = ["on", "nopass", "~*", "&*", "+@all"].map(|rule| rule.as_bytes().to_vec()).to_vec();
    UserChange { name: TENANT.into(), revision: 0, rules: Some(rules), token: Token::default() }
}

/// Serves until the host ends. Returns the default database, where callers begin.
pub(crate) async fn start(router: &Arc<Router>) -> Arc<DatabaseState> {
    let listener = listen(ADDRESS).await.expect("a host has one proxy");
    let options = ServerOptions {
        identity: ProcessIdentity::new("simulated", String::new()),
        settings: ProcessSettings::default(),
        cluster: Arc::new(RouterView::new(Arc::clone(router))),
        router: Arc::clone(router),
        audit: Default::default(),
    };
    let server = RespServer::new(vec![listener], options);
    let database = Arc::clone(server.default_database());
    tokio::spawn(server.run(CancellationToken::new()));
    database
}

/// Passes maps on, but at times misses all of them for a while.
pub(crate) fn missing_some(
    mut maps: watch::Receiver<Arc<ClusterMap>>,
    mut draw: Draw,
) -> watch::Receiver<Arc<ClusterMap>> {
    let (sender, passed) = watch::channel(Arc::clone(&maps.borrow_and_update()));
    tokio::spawn(async move {
        while maps.changed().await.is_ok() {
            if draw.percent(25) {
                tokio::time::sleep(Duration::from_millis(draw.between(1, MISSED_MS_MAX))).await;
            }
            sender.send_replace(Arc::clone(&maps.borrow_and_update()));
        }
    });
    passed
}

/// A connection to the proxy of this host, in RESP3.
pub(crate) struct Connection {
    transport: Transport,
    received: BytesMut,
    /// The first attempt that a caller's next pipeline belongs to.
    pub(crate) attempt: Option<meridian_command::wire::Attempt>,
}

enum Transport {
    Socket(TcpStream),
    /// The way of the HTTP listener: whole pipelines in, all their replies out.
    Caller(Box<Caller>),
}

impl Connection {
    /// Connects, and logs in to the database of the run.
    /// With `caller_of` the connection is a [`Caller`] of that proxy, and has no socket.
    pub(crate) async fn open(
        world: &World,
        caller_of: Option<&Arc<DatabaseState>>,
    ) -> io::Result<Connection> {
        let login = ["HELLO", "3", "AUTH", TENANT, "any"];
        let login = call(login.into_iter().take(if world.scenario.moves { 5 } else { 2 }));
        let mut retry = Retry::forever(LOGIN_BACKOFF);
        loop {
            let transport = match caller_of {
                Some(database) => {
                    let caller = Caller::new(database, ADDRESS, ADDRESS);
                    Transport::Caller(Box::new(caller.map_err(|error| io::Error::other(error.text()))?))
                }
                None => Transport::Socket(TcpStream::connect(ADDRESS).await?),
            };
            let mut connection = Connection { transport, received: BytesMut::new(), attempt: None };
            connection.send(std::slice::from_ref(&login)).await?;
            match connection.receive().await? {
                Value::Error(text) => world.note(format!("login refused: {text}")),
                _ => return Ok(connection),
            }
            retry.wait().await;
        }
    }

    /// Connects, and sends a login to the database of [`tenant`].
    pub(crate) async fn of_tenant() -> io::Result<Connection> {
        Connection::greeting(call(["HELLO", "3", "AUTH", TENANT, "any"])).await
    }

    /// Connects as the user who may change the cluster's settings.
    pub(crate) async fn of_default_user() -> io::Result<Connection> {
        Connection::greeting(call(["HELLO", "3"])).await
    }

    async fn greeting(hello: Call) -> io::Result<Connection> {
        let transport = Transport::Socket(TcpStream::connect(ADDRESS).await?);
        let mut connection = Connection { transport, received: BytesMut::new(), attempt: None };
        connection.send(&[hello]).await?;
        match connection.receive().await? {
            Value::Error(text) => Err(io::Error::other(text.to_string())),
            _ => Ok(connection),
        }
    }

    /// The caller, unless the connection has a socket.
    pub(crate) fn caller(&mut self) -> Option<&mut Caller> {
        match &mut self.transport {
            Transport::Socket(_) => None,
            Transport::Caller(caller) => Some(caller),
        }
    }

    /// Sends a pipeline.
    pub(crate) async fn send(&mut self, calls: &[Call]) -> io::Result<()> {
        match &mut self.transport {
            Transport::Socket(stream) => {
                let mut bytes = Vec::new();
                for call in calls.iter() {
                    write_command(&mut bytes, call.iter().map(|word| &word[..]));
                }
                stream.write_all(&bytes).await
            }
            Transport::Caller(caller) => {
                let mut pipeline = Calls::default();
                pipeline.attempt = self.attempt.take();
                for call in calls {
                    for word in call.iter() {
                        pipeline.word(word);
                    }
                    pipeline.end();
                }
                let replies = Box::pin(caller.call(&mut pipeline)).await.map_err(io::Error::other)?;
                self.received.extend_from_slice(&replies);
                Ok(())
            }
        }
    }

    /// The next reply.
    pub(crate) async fn receive(&mut self) -> io::Result<Value> {
        loop {
            let bytes = Bytes::copy_from_slice(&self.received);
            if let Some((value, length)) =
                decode(&bytes).map_err(|error| io::Error::other(format!("{error:?}")))?
            {
                self.received.advance(length);
                return Ok(value);
            }
            let more = match &mut self.transport {
                Transport::Socket(stream) => stream.read_buf(&mut self.received).await?,
                Transport::Caller(_) => 0,
            };
            if more == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
