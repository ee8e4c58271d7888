//! A client for one server or a whole cluster. It follows redirects, reconnects, and retries with backoff.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt, io,
    sync::Arc,
    time::{Duration, Instant},
};

use meridian_resp::Value;
use meridian_rt::{Backoff, Retry, clock::wall_ms, retry::Expired};
use meridian_topology::Slot;
use rustls::ClientConfig;

use super::{
    connection::{ServerConnection, ServerLogin},
    request::{CONNECTION_LOST, DROPPED, ErrorClass, RequestRoute, RoutedRequest, TimedReply, reply_bytes},
    tls::{ServerTls, explained},
    url::{RedisUrl, ServerAddress, UrlLogin},
};
use crate::ServerError;

/// The default of [`ServerClient::set_patience`].
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// After this long without progress, the user is notified, and a sentinel is queried for the current master.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
/// Requests in one pipeline.
const WINDOW_MAX: usize = 1000;
/// A request is no longer retried after this many broken connections, because it is probably their cause.
const BREAKS_MAX: u32 = 4;
const ASKING: &[u8] = b"*1\r\n$6\r\nASKING\r\n";

/// The masters of a cluster, by the first and last slot of their ranges.
pub type MastersBySlots = BTreeMap<(usize, usize), ServerAddress>;

/// Chooses commands by their first two words.
pub type CommandFilter = Box<dyn Fn(&[u8], &[u8]) -> bool + Send>;

/// A blocking client for one server or a whole cluster.
pub struct ServerClient {
    note: Box<dyn Fn(String) + Send>,
    url: RedisUrl,
    tls: Option<Arc<ClientConfig>>,
    /// The server of the URL, or the master that its sentinel names.
    pub entry: ServerAddress,
    /// The text of INFO, or the refusal.
    pub info: Result<String, String>,
    /// When `info` was read, in milliseconds since 1970.
    pub info_at_ms: u64,
    /// Empty unless it is a cluster.
    pub slots: MastersBySlots,
    connections: BTreeMap<ServerAddress, ServerConnection>,
    /// See [`ServerClient::pin`].
    pinned: Option<BTreeSet<String>>,
    /// See [`ServerClient::counting`].
    counted: Option<(CommandFilter, usize)>,
    /// How often a connection has broken.
    pub breaks: u64,
    /// How long requests are retried while none succeeds, and how long a connection may be silent.
    patience: Duration,
    /// The current pipeline length. It shrinks while the server refuses requests.
    window: usize,
}

/// A request that has no final reply yet.
struct PendingRequest {
    index: usize,
    /// The node of its last redirect, which gets ASKING first.
    ask: Option<ServerAddress>,
    breaks: u32,
}

impl PendingRequest {
    /// Whether its request is sent again after this refusal by `node`. Notes the node of a redirect.
    fn is_retried(&mut self, request: &RoutedRequest, refusal: ErrorClass, node: &ServerAddress) -> bool {
        match refusal {
            ErrorClass::Redirect { mut to, .. } => {
                if to.host.is_empty() {
                    to.host.clone_from(&node.host);
                }
                self.ask = Some(to);
                true
            }
            // A transaction may be longer than a rate limit ever allows.
            ErrorClass::Throttled => request.replies == 1,
            ErrorClass::Unavailable => true,
            ErrorClass::Unknown => request.is_idempotent && self.breaks < BREAKS_MAX,
            ErrorClass::Fatal | ErrorClass::TooLarge | ErrorClass::Final => false,
        }
    }
}

impl ServerClient {
    /// Connects to the first usable address of the URL, and reads its INFO and slot map. `note` gets a line for the
    /// operator when retries go on for seconds.
    ///
    /// # Errors
    /// If no address of the URL answers, or it refuses the login.
    pub fn connect(
        url: RedisUrl,
        options: &ServerTls,
        note: impl Fn(String) + Send + 'static,
    ) -> Result<ServerClient, ServerError> {
        let entry = url.addresses[0].clone();
        let tls = url.tls.then(|| options.config(&url.name)).transpose()?;
        let slots = MastersBySlots::new();
        let connections = BTreeMap::new();
        let mut server = ServerClient {
            note: Box::new(note),
            url,
            tls,
            entry,
            info: Ok(String::new()),
            info_at_ms: 0,
            slots,
            connections,
            pinned: None,
            counted: None,
            breaks: 0,
            patience: RETRY_TIMEOUT,
            window: WINDOW_MAX,
        };
        let mut entered = Ok(());
        for address in server.url.addresses.clone() {
            entered = server.enter(address, true);
            if entered.is_ok() {
                break;
            }
        }
        entered?;
        server.info = match server.call(0, RoutedRequest::at(&server.entry, &[b"INFO"]))? {
            Value::Error(refusal) => Err(refusal),
            text => Ok(String::from_utf8_lossy(bytes_of(&text).unwrap_or_default()).into_owned()),
        };
        server.info_at_ms = wall_ms();
        if server.field("cluster_enabled") == Some("1") {
            server.slots = server.read_slots()?;
        }
        Ok(server)
    }

    /// Makes `address` the entry, or the master that it names if it is a sentinel.
    fn enter(&mut self, address: ServerAddress, may_be_sentinel: bool) -> Result<(), ServerError> {
        let failed = |error: &dyn fmt::Display| ServerError::failed(&address, error);
        let has_tls = self.tls.is_some();
        let broken = |error: io::Error| failed(&described(&error, has_tls));
        let mut connection = ServerConnection::open(&address, self.tls.as_ref()).map_err(broken)?;
        // A sentinel has its own password, or none.
        let own = if may_be_sentinel { self.url.sentinel_password.clone() } else { None };
        let has_own_login = own.is_some();
        let login = own.map_or_else(
            || self.url.login.clone(),
            |password| UrlLogin::Both { user: String::new(), password },
        );
        let mut refusal = connection.log_in(&login).map_err(broken)?;
        let info = connection.call(&[b"INFO", b"server"]).map_err(broken)?;
        if !(may_be_sentinel && info.as_str().is_some_and(|info| info.contains("_mode:sentinel"))) {
            if has_own_login {
                refusal = connection.log_in(&self.url.login).map_err(broken)?;
            }
            if let Some(refusal) = refusal {
                return Err(failed(&refusal));
            }
            if self.pinned.is_none() {
                self.connections.insert(address.clone(), connection);
            }
            self.entry = address;
            return Ok(());
        }
        let masters = connection.call(&[b"SENTINEL", b"MASTERS"]).map_err(broken)?;
        let masters =
            masters.as_array().ok_or_else(|| failed(&masters.as_str().unwrap_or("it names no masters")))?;
        let text = |master, name| field_of(master, name).and_then(Value::as_str).unwrap_or_default();
        let is_wanted = |master: &&Value| {
            self.url
                .master
                .as_deref()
                .is_none_or(|name| field_of(master, "name").and_then(Value::as_str) == Some(name))
        };
        let [master] = masters.iter().filter(is_wanted).collect::<Vec<_>>()[..] else {
            let names: Vec<&str> = masters.iter().map(|master| text(master, "name")).collect();
            return Err(ServerError::invalid(format!(
                "{address} is a sentinel with the masters [{}]: add ?master=NAME to the URL",
                names.join(", ")
            )));
        };
        let port = text(master, "port").parse().map_err(|_| failed(&"it names no port of the master"))?;
        self.enter(ServerAddress { host: text(master, "ip").to_owned(), port }, false)
    }

    /// Takes the master that a sentinel names now. If none answers, the caller's retries go on with the last one.
    fn follow_sentinel(&mut self) {
        if !self.url.addresses.contains(&self.entry) {
            let _entered =
                self.url.addresses.clone().into_iter().any(|address| self.enter(address, true).is_ok());
        }
    }

    /// A field of INFO.
    pub fn field(&self, name: &str) -> Option<&str> {
        info_field(self.info.as_ref().ok()?, name)
    }

    /// Whether the server is meridian.
    pub fn is_meridian(&self) -> bool {
        self.field("meridian_version").is_some()
    }

    /// Sets how long requests are retried while none succeeds, and how long a connection may be silent.
    pub fn set_patience(&mut self, patience: Duration) {
        self.patience = patience;
    }

    /// From now on, sends requests only to the processes with these `run_id`s. A request for any other fails.
    pub fn pin(&mut self, run_ids: BTreeSet<String>) {
        self.connections.clear();
        self.pinned = Some(run_ids);
        // The node of a cluster's URL may be a replica.
        let masters = self.masters();
        if let Some(master) = masters.first()
            && !masters.contains(&self.entry)
        {
            self.entry = master.clone();
        }
    }

    /// Runs `work`, and also returns the number of the chosen commands in its requests that have succeeded.
    pub fn counting<T>(
        &mut self,
        filter: CommandFilter,
        work: impl FnOnce(&mut ServerClient) -> T,
    ) -> (T, usize) {
        self.counted = Some((filter, 0));
        let outcome = work(self);
        (outcome, self.counted.take().map_or(0, |(_, count)| count))
    }

    /// The settings for further connections to its nodes.
    pub fn login(&self) -> ServerLogin {
        ServerLogin { tls: self.tls.clone(), login: self.url.login.clone() }
    }

    /// The masters of a cluster, or else the entry.
    pub fn masters(&self) -> BTreeSet<ServerAddress> {
        if self.slots.is_empty() {
            [self.entry.clone()].into()
        } else {
            self.slots.values().cloned().collect()
        }
    }

    /// An error that names the entry.
    pub fn failed<E: From<ServerError>>(&self, error: impl fmt::Display) -> E {
        ServerError::failed(&self.entry, error).into()
    }

    /// The current masters of a cluster.
    ///
    /// # Errors
    /// If the server refuses CLUSTER SLOTS, or a slot has no master.
    pub fn read_slots(&mut self) -> Result<MastersBySlots, ServerError> {
        let reply = self.call(0, RoutedRequest::at(&self.entry, &[b"CLUSTER", b"SLOTS"]))?;
        let slots = slot_map(&reply, &self.entry);
        slots.ok_or_else(|| {
            self.failed(format!("CLUSTER SLOTS: {}", reply.as_str().unwrap_or("not every slot has a master")))
        })
    }

    /// The reply to one request.
    pub fn call(&mut self, db: u64, request: RoutedRequest) -> Result<Value, ServerError> {
        Ok(self.run(db, &[request])?.pop().map_or(Value::Null, |reply| reply.value))
    }

    /// The replies to requests, which may be executed in any order. The reply to a transaction is its first error, or that of
    /// its last command.
    ///
    /// # Errors
    /// If the server stays unavailable, or gives an error that other requests would get too.
    pub fn run(&mut self, db: u64, requests: &[RoutedRequest]) -> Result<Vec<TimedReply>, ServerError> {
        self.run_within(db, requests, usize::MAX)
    }

    /// As [`ServerClient::run`], but once the replies have `bytes_max`, further ones with strings are
    /// [dropped](TimedReply::is_dropped) as they arrive.
    ///
    /// # Errors
    /// As [`ServerClient::run`].
    pub fn run_within(
        &mut self,
        db: u64,
        requests: &[RoutedRequest],
        bytes_max: usize,
    ) -> Result<Vec<TimedReply>, ServerError> {
        let mut room = bytes_max;
        let mut replies: Vec<Option<TimedReply>> = requests.iter().map(|_| None).collect();
        let mut pending: VecDeque<PendingRequest> =
            (0..requests.len()).map(|index| PendingRequest { index, ask: None, breaks: 0 }).collect();
        let mut retry = Retry::within(RETRY_BACKOFF, self.patience);
        let mut progressed = Instant::now();
        let mut is_noted = false;
        while !pending.is_empty() {
            let before = pending.len();
            let by_node = self.by_node(requests, pending.drain(..before.min(self.window)));
            let mut trouble = None;
            for (node, sent) in by_node {
                let answers = self.exchange(&node, db, requests, &sent, &mut room)?;
                let mut has_moved = false;
                let mut is_first_lost = true;
                for (mut one, reply) in sent.into_iter().zip(answers) {
                    let request = &requests[one.index];
                    let Value::Error(error) = &reply.value else {
                        if let Some((filter, count)) = &mut self.counted {
                            *count += request.count(filter);
                        }
                        replies[one.index] = Some(reply);
                        continue;
                    };
                    one.ask = None;
                    one.breaks += u32::from(error == CONNECTION_LOST && std::mem::take(&mut is_first_lost));
                    let refusal = ErrorClass::of(error);
                    if refusal == ErrorClass::Fatal {
                        return Err(ServerError::failed(&node, error));
                    }
                    has_moved |= matches!(refusal, ErrorClass::Redirect { is_ask: false, .. })
                        || refusal == ErrorClass::Unavailable && !self.slots.is_empty();
                    if one.is_retried(request, refusal, &node) {
                        trouble = Some(ServerError::failed(&node, error));
                        pending.push_back(one);
                    } else {
                        replies[one.index] = Some(reply);
                    }
                }
                if has_moved {
                    self.refresh_slots();
                }
            }
            let done = before - pending.len();
            if done > 0 {
                retry = Retry::within(RETRY_BACKOFF, self.patience);
                progressed = Instant::now();
            }
            self.window = (2 * if trouble.is_some() { done } else { self.window }).clamp(8, WINDOW_MAX);
            if let Some(trouble) = trouble {
                if progressed.elapsed() > STALL_TIMEOUT && !retry.is_expired() {
                    if !std::mem::replace(&mut is_noted, true) {
                        (self.note)(format!("{trouble}; retrying"));
                    }
                    self.follow_sentinel();
                }
                retry.wait_blocking().map_err(|Expired| trouble)?;
            }
        }
        Ok(replies.into_iter().flatten().collect())
    }

    /// Groups requests by the node that gets them.
    fn by_node(
        &self,
        requests: &[RoutedRequest],
        pending: impl Iterator<Item = PendingRequest>,
    ) -> BTreeMap<ServerAddress, Vec<PendingRequest>> {
        let mut by_node: BTreeMap<ServerAddress, Vec<PendingRequest>> = BTreeMap::new();
        for one in pending {
            let node = one.ask.as_ref().unwrap_or_else(|| self.node(&requests[one.index].route));
            match by_node.get_mut(node) {
                Some(sent) => sent.push(one),
                None => by_node.entry(node.clone()).or_default().push(one),
            }
        }
        by_node
    }

    fn node<'a>(&'a self, route: &'a RequestRoute) -> &'a ServerAddress {
        match route {
            RequestRoute::Node(node) if !self.slots.is_empty() => node,
            // The entry changes when a sentinel reports a failover.
            RequestRoute::Node(_) => &self.entry,
            RequestRoute::Slot(slot) => self
                .slots
                .range(..=(slot.index(), usize::MAX))
                .next_back()
                .map_or(&self.entry, |(_, node)| node),
        }
    }

    /// Takes the slot map of the first node that has a complete one. Without any, redirects still lead to the masters.
    fn refresh_slots(&mut self) {
        for node in std::iter::once(self.entry.clone()).chain(self.masters()) {
            let Ok(Ok(mut connection)) = self.take_connection(&node, 0) else { continue };
            let Ok(reply) = connection.call(&[b"CLUSTER", b"SLOTS"]) else { continue };
            self.connections.insert(node.clone(), connection);
            if let Some(slots) = slot_map(&reply, &node) {
                self.slots = slots;
                return;
            }
        }
    }

    /// A connection that has logged in and selected `db`, or the error reply that stands for its absence.
    fn take_connection(
        &mut self,
        node: &ServerAddress,
        db: u64,
    ) -> Result<Result<ServerConnection, String>, ServerError> {
        let known = self.connections.remove(node);
        let prepare = || -> io::Result<Result<ServerConnection, String>> {
            let mut connection = match known {
                Some(connection) => connection,
                None => {
                    let mut connection = ServerConnection::open(node, self.tls.as_ref())?;
                    if let Some(refusal) = connection.log_in(&self.url.login)? {
                        return Ok(Err(refusal));
                    }
                    if let Some(run_ids) = &self.pinned {
                        let info = connection.call(&[b"INFO", b"server"])?;
                        let run_id = info.as_str().and_then(|info| info_field(info, "run_id"));
                        if !run_ids.contains(run_id.unwrap_or_default()) {
                            return Ok(Err("ERR another process than the expected one answers".to_owned()));
                        }
                    }
                    connection
                }
            };
            connection.set_idle_timeout(self.patience);
            if connection.db != db {
                if let Value::Error(refusal) = connection.call(&[b"SELECT", db.to_string().as_bytes()])? {
                    return Ok(Err(refusal));
                }
                connection.db = db;
            }
            Ok(Ok(connection))
        };
        match prepare() {
            Ok(Err(refusal)) if ErrorClass::of(&refusal) == ErrorClass::Final => {
                Err(ServerError::failed(format!("{node}, database {db}"), refusal))
            }
            Ok(prepared) => Ok(prepared),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Err(ServerError::failed(node, described(&error, true)))
            }
            Err(error) => {
                self.breaks += 1;
                Ok(Err(format!("TRYAGAIN {error}")))
            }
        }
    }

    /// Sends a pipeline. Returns one reply for each request, and takes their bytes from `room`.
    fn exchange(
        &mut self,
        node: &ServerAddress,
        db: u64,
        requests: &[RoutedRequest],
        sent: &[PendingRequest],
        room: &mut usize,
    ) -> Result<Vec<TimedReply>, ServerError> {
        let error = |text: &str| TimedReply { value: Value::Error(text.to_owned()), at_ms: 0 };
        let mut connection = match self.take_connection(node, db)? {
            Ok(connection) => connection,
            Err(refusal) => return Ok(sent.iter().map(|_| error(&refusal)).collect()),
        };
        let parts = sent
            .iter()
            .flat_map(|one| [if one.ask.is_some() { ASKING } else { &[] }, &requests[one.index].bytes]);
        // After a failed write, the replies up to the failing request may still be readable.
        let mut is_sound = connection.write(&parts.collect::<Vec<_>>().concat()).is_ok();
        let mut read = |one: &PendingRequest| -> io::Result<TimedReply> {
            if one.ask.is_some() {
                connection.read()?;
            }
            let value = match requests[one.index].replies {
                1 => connection.read()?,
                count => transaction_reply((0..count).map(|_| connection.read()).collect::<io::Result<_>>()?),
            };
            let bytes = reply_bytes(&value);
            if bytes > 0 && *room == 0 {
                return Ok(error(DROPPED));
            }
            *room = room.saturating_sub(bytes);
            Ok(TimedReply { value, at_ms: wall_ms() })
        };
        let mut replies: Vec<TimedReply> = sent.iter().map_while(|one| read(one).ok()).collect();
        is_sound &= replies.len() == sent.len();
        is_sound &= !matches!(replies.last(), Some(TimedReply { value: Value::Error(text), .. }) if text.contains("Protocol error"));
        if is_sound {
            self.connections.insert(node.clone(), connection);
        } else {
            self.breaks += 1;
            replies.resize_with(sent.len(), || error(CONNECTION_LOST));
        }
        Ok(replies)
    }
}

impl fmt::Display for ServerClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://", if self.url.tls { "rediss" } else { "redis" })?;
        match &self.url.login {
            UrlLogin::Both { user, .. } if !user.is_empty() => write!(f, "{user}@{}", self.entry)?,
            _ => write!(f, "{}", self.entry)?,
        }
        if let Some(db) = self.url.db {
            write!(f, "/{db}")?;
        }
        let products =
            [("meridian", "meridian_version"), ("Valkey", "valkey_version"), ("Redis", "redis_version")];
        let Some((name, version)) =
            products.iter().find_map(|(name, field)| Some((name, self.field(field)?)))
        else {
            return Ok(());
        };
        if self.slots.is_empty() {
            write!(f, " ({name} {version})")
        } else {
            write!(f, " ({name} {version}, a cluster of {} masters)", self.masters().len())
        }
    }
}

/// The first error among the replies from MULTI to EXEC, or else the reply to the last command.
fn transaction_reply(mut values: Vec<Value>) -> Value {
    if let Some(Value::Array(results)) = values.last().cloned() {
        values.extend(results);
    }
    let at = values.iter().position(|value| matches!(value, Value::Error(_))).unwrap_or(values.len() - 1);
    values.swap_remove(at)
}

fn described(error: &io::Error, has_tls: bool) -> String {
    use io::ErrorKind::{ConnectionReset, TimedOut, UnexpectedEof, WouldBlock};
    match (error.get_ref().and_then(|inner| inner.downcast_ref()), error.kind()) {
        (Some(tls), _) => explained(tls),
        (None, ConnectionReset | UnexpectedEof | TimedOut | WouldBlock) if has_tls => {
            format!("{error}; if it has no TLS, write redis://")
        }
        (None, ConnectionReset | UnexpectedEof) => format!("{error}; if it has TLS, write rediss://"),
        _ => error.to_string(),
    }
}

/// `None` unless the reply of CLUSTER SLOTS gives every slot a master.
fn slot_map(reply: &Value, asked: &ServerAddress) -> Option<MastersBySlots> {
    let ranges = reply.as_array()?.iter().map(|range| {
        let [first, last, master, ..] = range.as_array()? else { return None };
        let [host, port, ..] = master.as_array()? else { return None };
        let host =
            host.as_str().filter(|host| !host.is_empty() && *host != "?").unwrap_or(&asked.host).to_owned();
        let slot = |value: &Value| usize::try_from(value.as_integer()?).ok();
        Some(((slot(first)?, slot(last)?), ServerAddress { host, port: port.as_integer()?.try_into().ok()? }))
    });
    let slots: MastersBySlots = ranges.collect::<Option<_>>()?;
    let end = slots.keys().try_fold(0, |next, (first, last)| (*first == next).then_some(last + 1));
    (end == Some(Slot::all().count())).then_some(slots)
}

/// The value behind `name` in a list of names and values.
pub fn field_of<'v>(fields: &'v Value, name: &str) -> Option<&'v Value> {
    fields
        .as_array()?
        .as_chunks::<2>()
        .0
        .iter()
        .find(|pair| pair[0].as_str() == Some(name))
        .map(|pair| &pair[1])
}

/// A field in the text of INFO.
pub fn info_field<'t>(info: &'t str, name: &str) -> Option<&'t str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// The bytes of a string reply.
pub fn bytes_of(value: &Value) -> Option<&[u8]> {
    if let Value::Bulk(bytes) | Value::Simple(bytes) | Value::Verbatim(bytes) = value {
        Some(bytes)
    } else {
        None
    }
}
