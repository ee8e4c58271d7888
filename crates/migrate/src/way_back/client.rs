//! Writes the spool of a way back to a Redis Cluster or a service, as a client.
//!
//! Every call is idempotent, and refuses to overtake an earlier one of its slot. So calls are pipelined, and after any failure
//! the writer connects anew and repeats all that is not confirmed. The other server expires keys by its own clock, so it may
//! drop one whose expiry was extended in time here. The script notes such keys, and [`repair`] copies them.

use std::{collections::BTreeMap, convert::Infallible, io, time::Duration};

use bytes::Bytes;
use futures_util::future::try_join_all;
use meridian_client::{ClientError, RespClient};
use meridian_command::{EngineCommand, Protocol, wire::Head};
use meridian_engine::Plain;
use meridian_resp::{Value, decode, write_command};
use meridian_router::ShardCall;
use meridian_rt::{Backoff, Retry, retry::Forever};
use meridian_topology::{Slot, SlotRange, SlotRuns, slot_of};

use super::{
    ClientOptions, WayBack, WayBackError,
    plan::{Call, SCRIPT, Step, Words, adapted, marker_key, only_slot, plan, replacing_commands, stale_key},
    spool::Cursor,
};

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// The codes of errors that pass by themselves, or with a new connection and topology.
const PASSING_ERRORS: [&str; 9] =
    ["MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "READONLY", "MASTERDOWN", "BUSY", "NOSCRIPT"];
/// The numbered databases of a meridian database.
const DB_COUNT: u8 = 16;
/// The stale keys that are read and replaced together.
const REPAIR_KEYS: usize = 100;

impl From<ClientError> for WayBackError {
    fn from(error: ClientError) -> WayBackError {
        unreachable_server(&error.into())
    }
}

fn unreachable_server(error: &io::Error) -> WayBackError {
    WayBackError::Unavailable(format!("the other server: {error}"))
}

fn words<const N: usize>(words: [&[u8]; N]) -> Words {
    words.map(Bytes::copy_from_slice).into()
}

/// Turns an error reply, also within the reply of EXEC, into an error.
fn checked(reply: Value) -> Result<Value, WayBackError> {
    let mut replies = std::iter::once(&reply).chain(reply.as_array().unwrap_or_default());
    let Some(Value::Error(text)) = replies.find(|reply| matches!(reply, Value::Error(_))) else {
        return Ok(reply);
    };
    Err(match text.split_once(' ').unwrap_or((text, "")) {
        ("BEHIND", reason) => WayBackError::Gap(format!("the other server: {reason}")),
        (code, _) if PASSING_ERRORS.contains(&code) => {
            WayBackError::Unavailable(format!("the other server: {text}"))
        }
        _ => WayBackError::Rejected(format!("the other server refuses: {text}")),
    })
}

/// Sends commands in one write, and returns their replies.
async fn pipeline(client: &mut RespClient, commands: &[Words]) -> Result<Vec<Value>, WayBackError> {
    let mut bytes = Vec::new();
    let mut replies = Vec::with_capacity(commands.len());
    commands.iter().for_each(|words| write_command(&mut bytes, words.iter().map(|word| &word[..])));
    client.write(&bytes).await?;
    for _ in commands {
        replies.push(client.read().await?);
    }
    Ok(replies)
}

async fn connect(
    options: &ClientOptions,
    address: Option<(String, u16)>,
) -> Result<RespClient, WayBackError> {
    (options.connect)(address).await.map_err(|error| unreachable_server(&error))
}

/// Connections to all masters of the other server.
struct Masters {
    clients: Vec<RespClient>,
    /// The index in `clients` for each slot. Empty unless the server is a cluster.
    owners: SlotRuns<usize>,
}

impl Masters {
    async fn connect(options: &ClientOptions) -> Result<Masters, WayBackError> {
        let mut seed = connect(options, None).await?;
        let mut owners = SlotRuns::default();
        if !options.server.is_cluster {
            return Ok(Masters { clients: vec![seed], owners });
        }
        let listed = checked(seed.call(&[b"CLUSTER", b"SLOTS"]).await?)?;
        let mut addresses = Vec::new();
        for entry in listed.as_array().unwrap_or_default() {
            let malformed = || WayBackError::Rejected("the other server's CLUSTER SLOTS is malformed".into());
            let (run, address) = slots_entry(entry).ok_or_else(malformed)?;
            if !addresses.contains(&address) {
                addresses.push(address.clone());
            }
            owners.set(&[run], &addresses.iter().position(|known| *known == address).unwrap_or_default());
        }
        if Slot::all().any(|slot| owners.get(slot).is_none()) {
            return Err(WayBackError::Unavailable("the other server has slots without a master".into()));
        }
        // A node that knows no other has no host yet.
        let clients = addresses
            .into_iter()
            .map(|address| connect(options, Some(address).filter(|(host, _)| !host.is_empty())));
        Ok(Masters { clients: try_join_all(clients).await?, owners })
    }

    /// The slots that have bookkeeping keys.
    fn slots(&self) -> Vec<Slot> {
        if self.owners.is_empty() { vec![only_slot()] } else { Slot::all().collect() }
    }

    /// Sends each command to the master of its slot, in order. Returns the replies with their slots, in order within each master.
    async fn send(
        &mut self,
        commands: impl IntoIterator<Item = (Slot, Words)>,
    ) -> Result<Vec<(Slot, Value)>, WayBackError> {
        let mut shares: Vec<(Vec<Slot>, Vec<Words>)> = vec![Default::default(); self.clients.len()];
        for (slot, words) in commands {
            shares[self.owners.get(slot).copied().unwrap_or(0)].extend([(slot, words)]);
        }
        let sent =
            self.clients.iter_mut().zip(&shares).map(|(client, (_, commands))| pipeline(client, commands));
        let replies = try_join_all(sent).await?;
        Ok(shares.into_iter().flat_map(|(slots, _)| slots).zip(replies.into_iter().flatten()).collect())
    }

    /// Sends commands to every master, and returns all replies.
    async fn send_to_all(&mut self, commands: &[Words]) -> Result<Vec<Value>, WayBackError> {
        let replies = try_join_all(self.clients.iter_mut().map(|client| pipeline(client, commands))).await?;
        replies.into_iter().flatten().map(checked).collect()
    }

    /// Selects a numbered database, from 0 upwards. Returns false if the server does not have it.
    async fn select(&mut self, db_index: u8) -> Result<bool, WayBackError> {
        if db_index == 0 || !self.owners.is_empty() {
            return Ok(db_index == 0);
        }
        match self.send_to_all(&[words([b"SELECT", db_index.to_string().as_bytes()])]).await {
            Err(WayBackError::Rejected(_)) => Ok(false),
            selected => selected.map(|_| true),
        }
    }
}

fn slots_entry(entry: &Value) -> Option<(SlotRange, (String, u16))> {
    let [first, last, master, ..] = entry.as_array()? else { return None };
    let [host, port, ..] = master.as_array()? else { return None };
    let number = |value: &Value| u16::try_from(value.as_integer()?).ok();
    let run = SlotRange { first: Slot::new(number(first)?)?, last: Slot::new(number(last)?)? };
    (run.first <= run.last).then_some((run, (host.as_str().unwrap_or_default().to_owned(), number(port)?)))
}

/// Applies the spool until a failure that a retry cannot overcome.
pub(super) async fn write(way: &WayBack, options: &ClientOptions) -> Result<Infallible, WayBackError> {
    let mut writer = Writer { way, markers: BTreeMap::new(), retry: Retry::forever(RETRY_BACKOFF) };
    loop {
        match writer.write(options).await {
            Err(WayBackError::Unavailable(reason)) => {
                way.update(|progress| progress.link_problem = Some(reason))
            }
            failure => return failure,
        }
        writer.retry.wait().await;
    }
}

struct Writer<'a> {
    way: &'a WayBack,
    /// The offsets that the markers have confirmed to this process. A marker that falls below has lost writes.
    markers: BTreeMap<Slot, u64>,
    retry: Retry<Forever>,
}

impl Writer<'_> {
    async fn write(&mut self, options: &ClientOptions) -> Result<Infallible, WayBackError> {
        let way = self.way;
        let mut masters = Masters::connect(options).await?;
        let loaded = masters.send_to_all(&[words([b"SCRIPT", b"LOAD", SCRIPT.as_bytes()])]).await?;
        let script = loaded.first().and_then(Value::as_str).unwrap_or_default().to_owned();
        let state = way.state();
        let _connected = way.connected(state.confirmed);
        let mut cursor = Cursor::at(state.confirmed);
        loop {
            let confirmed = cursor.offset();
            let (start, commands) = way.read_spool(&mut cursor).await?;
            for (step, end) in plan(start, commands, confirmed, options.server)? {
                match step {
                    Step::Calls(slots) => self.call(&mut masters, &script, &state.id, slots).await?,
                    Step::Everywhere(commands) => {
                        // A flush deletes the markers. So after a restart, no earlier command may be sent, and the flush only
                        // if nothing has followed it.
                        self.save(way.state().confirmed).await?;
                        self.markers.clear();
                        masters.send_to_all(&commands).await?;
                        self.save(end).await?;
                    }
                }
                way.update(|progress| progress.state.confirmed = end);
                self.retry.reset();
            }
        }
    }

    async fn save(&self, confirmed: u64) -> Result<(), WayBackError> {
        self.way.update(|progress| progress.state.confirmed = confirmed);
        self.way.with_spool(move |spool| spool.append(b"", None, confirmed)).await
    }

    async fn call(
        &mut self,
        masters: &mut Masters,
        script: &str,
        id: &str,
        slots: BTreeMap<Slot, Vec<Call>>,
    ) -> Result<(), WayBackError> {
        let mut commands = Vec::new();
        let mut ends = BTreeMap::new();
        for (slot, calls) in slots {
            for Call { end, keys, args, .. } in calls {
                let least = ends.insert(slot, end).or_else(|| self.markers.get(&slot).copied()).unwrap_or(0);
                let count = (keys.len() + 2).to_string();
                let head = words([
                    b"EVALSHA",
                    script.as_bytes(),
                    count.as_bytes(),
                    &marker_key(slot),
                    &stale_key(slot),
                ]);
                commands.push((
                    slot,
                    [head, keys, words([id.as_bytes(), least.to_string().as_bytes()]), args].concat(),
                ));
            }
        }
        // A call behind a failed one fails too, so the first error is the cause.
        for (_, reply) in masters.send(commands).await? {
            if let Some([name, key, reason]) = checked(reply)?.as_array() {
                let [name, key, reason] = [name, key, reason].map(|text| match text {
                    Value::Bulk(bytes) => String::from_utf8_lossy(bytes),
                    _ => "".into(),
                });
                return Err(WayBackError::Rejected(format!(
                    "the other server refuses {name} {key:?}: {reason}"
                )));
            }
        }
        self.markers.extend(ends);
        Ok(())
    }
}

/// Copies the keys that the other server has expired too early. All commands must be applied, and no client may write.
pub(super) async fn repair(way: &WayBack, options: &ClientOptions) -> Result<(), WayBackError> {
    let mut masters = Masters::connect(options).await?;
    for db_index in 0..DB_COUNT {
        if !masters.select(db_index).await? {
            break;
        }
        let listed = masters.slots().into_iter();
        let mut stale = Vec::new();
        for (slot, reply) in
            masters.send(listed.map(|slot| (slot, words([b"SMEMBERS", &stale_key(slot)])))).await?
        {
            for member in checked(reply)?.as_array().unwrap_or_default() {
                stale.extend(if let Value::Bulk(key) = member { Some((slot, key.clone())) } else { None });
            }
        }
        for keys in stale.chunks(REPAIR_KEYS) {
            let values = try_join_all(keys.iter().map(|(_, key)| read_key(way, db_index, key))).await?;
            let mut commands = Vec::new();
            for ((slot, key), value) in keys.iter().zip(values) {
                let end = [words([b"SREM", &stale_key(*slot), key]), words([b"EXEC"])];
                let replacing = replacing_commands(key, value).into_iter();
                let replacing = replacing.map(|words| adapted(words, options.server));
                let transaction = [words([b"MULTI"])].into_iter().chain(replacing).chain(end);
                commands.extend(transaction.map(|words| (*slot, words)));
            }
            masters.send(commands).await?.into_iter().try_for_each(|(_, reply)| checked(reply).map(drop))?;
        }
    }
    Ok(())
}

/// A key's value in the database, with its expiry as for [`replacing_commands`].
async fn read_key(way: &WayBack, db_index: u8, key: &Bytes) -> Result<Option<(Plain, Bytes)>, WayBackError> {
    let router = &way.0.router;
    let database = way.0.database;
    let failed =
        |reason: &str| WayBackError::Unavailable(format!("the key {key:?} cannot be read: {reason}"));
    let table = router.table();
    let link = table.link(table.owner(database, slot_of(key)).ok_or_else(|| failed("it has no shard"))?);
    let mut call = ShardCall::new(database).planned_at(table.version_on(database, link.shard()));
    for command in [EngineCommand::Dump, EngineCommand::Pexpiretime] {
        call.push(Head { command, protocol: Protocol::Resp2, db_index }, [&key[..]].into_iter());
    }
    let replies = router.execute(link, call).await.map_err(|error| failed(&error.text()))?;
    let mut values = replies.iter().map(|reply| Some(decode(&Bytes::copy_from_slice(reply)).ok()??.0));
    match (values.next().flatten(), values.next().flatten()) {
        (Some(Value::Null), _) | (_, Some(Value::Integer(-2))) => Ok(None),
        (Some(Value::Bulk(payload)), Some(Value::Integer(expires_at))) => {
            let value = Plain::of_payload(&payload).ok_or_else(|| failed("its value is damaged"))?;
            Ok(Some((value, expires_at.max(0).to_string().into())))
        }
        (Some(Value::Error(reason)), _) => Err(failed(&reason)),
        _ => Err(failed("its slot has migrated")),
    }
}

pub(super) async fn delete_bookkeeping(options: &ClientOptions) -> Result<(), WayBackError> {
    let mut masters = Masters::connect(options).await?;
    for db_index in 0..DB_COUNT {
        if !masters.select(db_index).await? {
            break;
        }
        let deletions = masters
            .slots()
            .into_iter()
            .map(|slot| (slot, words([b"DEL", &marker_key(slot), &stale_key(slot)])));
        masters.send(deletions).await?.into_iter().try_for_each(|(_, reply)| checked(reply).map(drop))?;
    }
    Ok(())
}
