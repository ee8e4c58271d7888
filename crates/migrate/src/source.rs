//! The source of a migration: its kind, its servers, and connections to them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{SocketAddr, ToSocketAddrs},
    sync::Arc,
    time::Duration,
};

use meridian_client::{
    RedisUrl, RoutedRequest, ServerAddress, ServerClient, ServerConnection, ServerLogin, ServerTls, bytes_of,
    info_field,
};
use meridian_command::{Flags, lookup};
use meridian_resp::Value;
use meridian_topology::{LiveMethod, ServerVersion, Slot, SlotRange, all_slots};
use meridian_transfer::DB_INDEX_COUNT;
use meridian_transfer::server::ValueReader;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::error::{MigrateError, Result};

/// How long a server may be unavailable before a call fails.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);
/// The longest chain of replicas that is followed to its master.
const CHAIN_MAX: usize = 8;
/// The oldest version whose replication stream is followed.
const PSYNC_VERSION_MIN: [u8; 2] = [6, 2];

/// The URL and the TLS settings of a source. It has no `Debug`, because the URL may hold a password.
#[derive(Clone, Serialize, Deserialize)]
pub struct SourceAccess {
    /// A server, any node of a cluster, or a sentinel.
    pub url: String,
    /// The settings for `rediss://`.
    pub tls: ServerTls,
}

/// One server that holds data of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SourceServer {
    pub(crate) address: ServerAddress,
    pub(crate) slots: Vec<SlotRange>,
}

/// A source that has answered. Clones share the addresses that were learned since.
#[derive(Clone)]
pub(crate) struct Source {
    url: RedisUrl,
    tls: ServerTls,
    /// The addresses to try: those of the URL, then the servers that were found through them.
    addresses: Arc<Mutex<Vec<ServerAddress>>>,
    /// The ids of the only processes to which its clients send requests.
    pinned: Option<BTreeSet<String>>,
    pub(crate) login: ServerLogin,
    pub(crate) version: ServerVersion,
    pub(crate) is_cluster: bool,
    /// Whether it is a hosted service that only resembles Redis. It has no replication id.
    pub(crate) is_service: bool,
    /// The id of the process that answered first. Empty if it reports none.
    pub(crate) run_id: String,
    /// How many of a database's numbered databases it has.
    pub(crate) db_count: u8,
    pub(crate) reader: ValueReader,
}

impl Source {
    /// Connects to the source. `known` are the addresses of its servers, in case those of the URL no longer answer.
    pub(crate) fn open(access: &SourceAccess, known: Vec<ServerAddress>) -> Result<Source> {
        let url = parse(&access.url)?;
        let addresses = [url.addresses().to_vec(), known].concat();
        let mut client = connect(url.clone().with_addresses(addresses.clone()), &access.tls)?;
        if client.is_meridian() {
            return Err(MigrateError::invalid(format!(
                "{} is a meridian server: use `meridian import`, or a backup",
                client.entry
            )));
        }
        if let Err(refusal) = &client.info {
            return Err(client.failed(format!("{refusal}; a migration needs INFO there")));
        }
        let has_json = !matches!(
            client.call(0, RoutedRequest::keyed(&[b"JSON.TYPE", b"meridian-probe"]))?,
            Value::Error(error) if error.starts_with("ERR")
        );
        let bloom_probe = client.call(0, RoutedRequest::keyed(&[b"BF.EXISTS", b"meridian-probe", b""]))?;
        let valkey = client.field("valkey_version");
        // Valkey's filters have another layout.
        let has_bloom = valkey.is_none() && bloom_probe.as_integer().is_some();
        let mut numbers = valkey.or(client.field("redis_version")).unwrap_or_default().split('.');
        let version = [(); 2].map(|()| numbers.next().and_then(|number| number.parse().ok()).unwrap_or(0));
        Ok(Source {
            version: ServerVersion { is_valkey: valkey.is_some(), version, has_json, has_bloom },
            is_cluster: !client.slots.is_empty(),
            is_service: client.field("master_replid").is_none(),
            run_id: client.field("run_id").unwrap_or_default().to_owned(),
            db_count: db_count(&client)?,
            reader: ValueReader::of(&mut client)?,
            login: client.login(),
            addresses: Arc::new(Mutex::new(addresses)),
            pinned: None,
            tls: access.tls.clone(),
            url,
        })
    }

    /// The URL without credentials.
    pub(crate) fn name(&self) -> String {
        self.url.without_login()
    }

    /// Whether it is older than Redis 7.0: it replicates durations instead of times, and lacks the counters of streams.
    pub(crate) fn is_before_7(&self) -> bool {
        self.version.version < [7, 0]
    }

    /// The same source, reached only through this server.
    pub(crate) fn at(&self, address: &ServerAddress) -> Source {
        Source { addresses: Arc::new(Mutex::new(vec![address.clone()])), ..self.clone() }
    }

    /// The same source, reached through its current master first. `others` are servers that may have been promoted.
    pub(crate) fn at_master(&self, others: impl Iterator<Item = ServerAddress>) -> Result<Source> {
        if self.is_cluster {
            return Ok(self.clone());
        }
        let addresses = self.addresses().into_iter().chain(others).collect();
        let source = Source { addresses: Arc::new(Mutex::new(addresses)), ..self.clone() };
        let master = source.master_of(&source.client()?.entry)?.address;
        source.addresses.lock().insert(0, master);
        Ok(source)
    }

    /// The same source, reached only through the server that takes its writes. A replica may lack acknowledged ones.
    pub(crate) fn only_master(&self) -> Result<Source> {
        if self.is_cluster {
            return Ok(self.clone());
        }
        Ok(self.at(&self.master_of(&self.client()?.entry)?.address))
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.url.has_tls()
    }

    /// The addresses that a new client tries.
    pub(crate) fn addresses(&self) -> Vec<ServerAddress> {
        self.addresses.lock().clone()
    }

    /// The same source for another user.
    pub(crate) fn with_user(&self, user: &str, password: &str) -> Source {
        let login = self.login.clone().with_user(user, password);
        Source { url: self.url.clone().with_user(user, password), login, ..self.clone() }
    }

    /// The same source, whose clients [refuse](ServerClient::pin) all other processes than these.
    pub(crate) fn pinned_to(self, run_ids: BTreeSet<String>) -> Source {
        Source { pinned: Some(run_ids), ..self }
    }

    /// A new client, which knows the current masters.
    pub(crate) fn client(&self) -> Result<ServerClient> {
        let mut client = connect(self.url.clone().with_addresses(self.addresses()), &self.tls)?;
        if let Some(run_ids) = &self.pinned {
            client.pin(run_ids.clone());
        }
        let mut addresses = self.addresses.lock();
        for master in client.masters() {
            if !addresses.contains(&master) {
                addresses.push(master);
            }
        }
        Ok(client)
    }

    /// The current servers, in the order of their slots.
    pub(crate) fn servers(&self) -> Result<Vec<SourceServer>> {
        Ok(servers_of(&self.client()?))
    }

    /// A connection without retries.
    pub(crate) fn node(&self, address: &ServerAddress) -> Result<SourceNode> {
        self.try_node(address).map_err(|error| MigrateError::server(address, error))
    }

    /// As [`Source::node`]. A refused login has the kind [`io::ErrorKind::PermissionDenied`].
    pub(crate) fn try_node(&self, address: &ServerAddress) -> io::Result<SourceNode> {
        let mut connection = self.login.open(address)?;
        connection.set_idle_timeout(PATIENCE);
        Ok(SourceNode { address: address.clone(), connection, is_broken: false })
    }

    /// An address at which a server is reached without a balancer or a proxy, which may drop it once it is a replica.
    /// `None` if there is none.
    pub(crate) fn own_address(&self, node: &mut SourceNode) -> Result<Option<ServerAddress>> {
        let used = node.address.clone();
        let client = node.try_call(&["CLIENT", "INFO"])?.unwrap_or(Value::Null);
        let mut fields = client.as_str().unwrap_or_default().split(' ');
        let Some(local) = fields.find_map(|field| field.strip_prefix("laddr=")?.parse::<SocketAddr>().ok())
        else {
            let port = info_number(&node.info("server")?, "tcp_port");
            return Ok((port == Some(used.port.into())).then_some(used));
        };
        let resolved = (used.host.as_str(), used.port).to_socket_addrs();
        let resolved: Vec<SocketAddr> = resolved.map_err(|error| node.broken(&error))?.collect();
        if resolved.contains(&local) {
            return Ok(Some(used));
        }
        // The loopback address of another machine would lead to a server of this one.
        if local.ip().is_loopback() && !resolved.iter().any(|one| one.ip().is_loopback()) {
            return Ok(None);
        }
        let own = ServerAddress { host: local.ip().to_string(), port: local.port() };
        let run_id = node.run_id()?;
        Ok(self
            .node(&own)
            .and_then(|mut other| other.run_id())
            .is_ok_and(|other| other == run_id)
            .then_some(own))
    }

    /// The server that takes the writes which reach `address`: that one, or the master above it.
    pub(crate) fn master_of(&self, address: &ServerAddress) -> Result<SourceNode> {
        let mut node = self.node(address)?;
        for _ in 0..CHAIN_MAX {
            match master_in(&node.info("replication")?) {
                Some(master) => node = self.node(&master)?,
                None => return Ok(node),
            }
        }
        Err(MigrateError::server(address, "its chain of replicas has no master"))
    }

    /// The best method that the source allows. It starts no synchronization.
    pub(crate) fn method(&self) -> Result<LiveMethod> {
        let mut node = self.node(&self.client()?.entry)?;
        let has_replication_id = info_field(&node.info("replication")?, "master_replid").is_some();
        let allows_psync = if !has_replication_id || self.version.version < PSYNC_VERSION_MIN {
            false
        } else if self.is_before_7() {
            // These versions answer a malformed PSYNC with a full sync, but check a queued one without executing it.
            node.try_call(&["MULTI"])?.is_ok() && node.try_call(&["PSYNC", "?", "-1"])?.is_ok()
        } else {
            let refusal = node.try_call(&["PSYNC", "?", "probe"])?.err().unwrap_or_default();
            refusal.contains("not an integer") || refusal.starts_with("NOMASTERLINK")
        };
        Ok(match (allows_psync, self.is_cluster) {
            (false, _) => LiveMethod::Scan,
            (true, false) => LiveMethod::Psync,
            (true, true) => LiveMethod::Cluster,
        })
    }
}

fn parse(url: &str) -> Result<RedisUrl> {
    let url: RedisUrl = url.parse().map_err(|error| MigrateError::invalid(format!("the source: {error}")))?;
    match url.db() {
        None | Some(0) => Ok(url),
        Some(_) => Err(MigrateError::invalid(
            "a migration takes all numbered databases of the source: remove the number from its URL",
        )),
    }
}

/// Tries SELECT, because a source may refuse CONFIG.
fn db_count(client: &ServerClient) -> Result<u8> {
    let failed = |error| MigrateError::server(&client.entry, error);
    let mut connection = client.login().open(&client.entry).map_err(failed)?;
    for number in (1..DB_INDEX_COUNT).rev() {
        let reply = connection.call(&[b"SELECT", number.to_string().as_bytes()]).map_err(failed)?;
        match reply {
            // Other errors are temporary, or concern only this user.
            Value::Error(refusal) if refusal.starts_with("ERR") => {}
            _ => return Ok(number + 1),
        }
    }
    Ok(1)
}

fn connect(url: RedisUrl, tls: &ServerTls) -> Result<ServerClient> {
    // The callers report a failure themselves, once the short patience has run out.
    let mut client = ServerClient::connect(url, tls, drop)?;
    client.set_patience(PATIENCE);
    Ok(client)
}

/// The servers according to a client's slot map, in the order of their slots.
pub(crate) fn servers_of(client: &ServerClient) -> Vec<SourceServer> {
    if client.slots.is_empty() {
        return vec![SourceServer { address: client.entry.clone(), slots: vec![all_slots()] }];
    }
    let slot =
        |number: usize| u16::try_from(number).ok().and_then(Slot::new).expect("the slot map is checked");
    let mut slots: BTreeMap<&ServerAddress, Vec<SlotRange>> = BTreeMap::new();
    for ((first, last), address) in &client.slots {
        slots.entry(address).or_default().push(SlotRange { first: slot(*first), last: slot(*last) });
    }
    let servers = slots.into_iter().map(|(address, slots)| SourceServer { address: address.clone(), slots });
    let mut servers: Vec<SourceServer> = servers.collect();
    servers.sort_by_key(|server| server.slots[0].first);
    servers
}

/// Fails if the source is a replica that gets no writes from its master, so that a lag of zero would be untrue.
pub(crate) fn check_link(client: &ServerClient) -> Result<()> {
    if client.slots.is_empty() && client.field("master_link_status") == Some("down") {
        return Err(MigrateError::server(
            &client.entry,
            "it is a replica, and the link to its master is down",
        ));
    }
    Ok(())
}

/// The master in the text of a replica's INFO.
pub(crate) fn master_in(info: &str) -> Option<ServerAddress> {
    let port = info_field(info, "master_port")?.parse().ok()?;
    Some(ServerAddress { host: info_field(info, "master_host")?.to_owned(), port })
}

/// The replicas in the text of INFO. The link of a migration has no port, and is left out.
pub(crate) fn replicas_in(info: &str) -> Vec<ServerAddress> {
    let replicas = info.lines().filter_map(|line| {
        let (_, fields) = line.strip_prefix("slave")?.split_once(':')?;
        let field = |name| fields.split(',').find_map(|field: &str| field.strip_prefix(name));
        let port = field("port=")?.parse().ok().filter(|port| *port > 0)?;
        Some(ServerAddress { host: field("ip=")?.to_owned(), port })
    });
    replicas.collect()
}

/// A number in the text of INFO.
pub(crate) fn info_number(info: &str, name: &str) -> Option<u64> {
    info_field(info, name)?.parse().ok()
}

/// A point in the replication stream of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StreamPoint {
    /// The replication id.
    #[serde(rename = "history")]
    pub(crate) replication_id: String,
    /// The offset of the last byte.
    pub(crate) offset: u64,
}

/// Why a sentinel may promote a replica of the source.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SentinelRisk {
    #[error(
        "a sentinel monitors the source, and would promote a replica: stop the sentinels, or send each SENTINEL REMOVE"
    )]
    Monitored,
    #[error("the source does not show whether a sentinel monitors it ({0}): allow its user PUBSUB")]
    Unknown(String),
}

/// A connection to one server, for commands that must not be retried or redirected.
pub(crate) struct SourceNode {
    pub(crate) address: ServerAddress,
    pub(crate) connection: ServerConnection,
    /// A call has failed, so the next reply could be the one to that call.
    is_broken: bool,
}

impl SourceNode {
    /// The reply, or the text of an error reply.
    pub(crate) fn try_call(&mut self, words: &[&str]) -> Result<std::result::Result<Value, String>> {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        if std::mem::replace(&mut self.is_broken, true) {
            return Err(MigrateError::server(&self.address, "the connection is broken"));
        }
        let reply = self.connection.call(&words).map_err(|error| self.broken(&error))?;
        self.is_broken = false;
        match reply {
            Value::Error(refusal) => Ok(Err(refusal)),
            reply => Ok(Ok(reply)),
        }
    }

    /// The reply. An error reply is an error, which shows only the name of the command: arguments may be passwords.
    pub(crate) fn call(&mut self, words: &[&str]) -> Result<Value> {
        let reply = self.try_call(words)?;
        reply.map_err(|refusal| MigrateError::server(&self.address, format!("{}: {refusal}", words[0])))
    }

    /// The text of a string reply.
    pub(crate) fn text(&mut self, words: &[&str]) -> Result<String> {
        Ok(String::from_utf8_lossy(bytes_of(&self.call(words)?).unwrap_or_default()).into_owned())
    }

    pub(crate) fn info(&mut self, section: &str) -> Result<String> {
        self.text(&["INFO", section])
    }

    /// The value of a setting, unless the server refuses CONFIG or lacks the setting.
    pub(crate) fn setting(&mut self, name: &str) -> Result<Option<String>> {
        let pair = self.try_call(&["CONFIG", "GET", name])?.ok();
        Ok(pair.and_then(|pair| Some(pair.as_array()?.get(1)?.as_str()?.to_owned())))
    }

    /// Whether the server has compressed bitmaps, or its next SETBIT creates one.
    pub(crate) fn may_have_compressed_bitmaps(&mut self) -> Result<bool> {
        Ok(self.setting("bitmap-default-roaring")?.is_some_and(|value| value == "yes")
            || self.info("keysizes")?.contains("_distrib_bitmaps_sizes:"))
    }

    /// The end of the server's replication stream.
    pub(crate) fn point(&mut self) -> Result<StreamPoint> {
        let info = self.info("replication")?;
        let point = info_field(&info, "master_replid").zip(info_number(&info, "master_repl_offset"));
        let point = point.map(|(replication_id, offset)| StreamPoint {
            replication_id: replication_id.to_owned(),
            offset,
        });
        point.ok_or_else(|| MigrateError::server(&self.address, "INFO has no replication offset"))
    }

    /// The id of the server's process.
    pub(crate) fn run_id(&mut self) -> Result<String> {
        Ok(info_field(&self.info("server")?, "run_id").unwrap_or_default().to_owned())
    }

    /// Why a sentinel may promote a replica of the server, if it may: one monitors it, or that cannot be checked. Each
    /// sentinel subscribes to this channel.
    pub(crate) fn sentinel_risk(&mut self) -> Result<Option<SentinelRisk>> {
        Ok(match self.try_call(&["PUBSUB", "NUMSUB", "__sentinel__:hello"])? {
            Err(refusal) => Some(SentinelRisk::Unknown(refusal)),
            Ok(counts) => match counts.as_array().and_then(|counts| counts.get(1)?.as_integer()) {
                Some(0) => None,
                Some(_) => Some(SentinelRisk::Monitored),
                None => Some(SentinelRisk::Unknown("the reply is not understood".to_owned())),
            },
        })
    }

    /// The ids of the clients that wait in a writing command, such as BLPOP; or the server's refusal to list clients.
    pub(crate) fn blocked_writers(&mut self) -> Result<std::result::Result<Vec<String>, String>> {
        Ok(self.try_call(&["CLIENT", "LIST"])?.map(|list| {
            let text = String::from_utf8_lossy(bytes_of(&list).unwrap_or_default());
            let id_of_writer = |line: &str| {
                let field = |name| line.split(' ').find_map(|field: &str| field.strip_prefix(name));
                let spec = lookup(field("cmd=")?.as_bytes())?.spec();
                let is_writer =
                    spec.is_write() && spec.flags.contains(Flags::BLOCKING) && field("flags=")?.contains('b');
                if is_writer { field("id=").map(str::to_owned) } else { None }
            };
            text.lines().filter_map(id_of_writer).collect()
        }))
    }

    /// How many clients may wait in a writing command. `None` if the server does not count blocked clients.
    pub(crate) fn count_blocked_writers(&mut self) -> Result<Option<u64>> {
        Ok(match info_number(&self.info("clients")?, "blocked_clients") {
            Some(count @ 1..) => Some(self.blocked_writers()?.map_or(count, |ids| ids.len() as u64)),
            count => count,
        })
    }

    pub(crate) fn broken(&self, error: &io::Error) -> MigrateError {
        MigrateError::server(&self.address, error)
    }
}
