//! Writes the spool of a way back to a Redis Cluster or a service, as a client.
//!
//! Every call is idempotent, and each slot has one call under way. So after any failure the writer connects anew, and repeats
//! all that is not confirmed. No command holds up the rest: one that the server refuses leaves its key
//! [stale](super::bookkeeping), and so does one whose key the server has expired by its own clock.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use meridian_client::{ErrorClass, RoutedRequest, ServerClient, ServerError, bytes_of};
use meridian_resp::Value;
use meridian_rt::{Backoff, Retry, retry::Forever};
use meridian_topology::Slot;
use meridian_transfer::{
    TransferError,
    server::{PageScan, contents},
};
use tokio::{runtime::Handle, sync::watch};

use super::{
    ClientOptions, Progress, SourceGuard, WayBack, WayBackError,
    bookkeeping::{digests_key, is_bookkeeping_key, marker_key, stale_key},
    digests::{DigestScript, time_argument},
    plan::{Call, Change, SCRIPT, ServerKind, Step, Words, plan},
};
use crate::{compare::PAGE_KEYS, spool::Cursor};

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// A call of this many bytes counts as refused if the server keeps closing the connection at it.
const LARGE_BYTES: usize = 1 << 20;
/// An idle writer looks this often for the writes of other clients.
const STRAY_INTERVAL: Duration = Duration::from_secs(2);

const UNCHECKED: &str = "the source does not get the writes to keys whose digests cannot be checked, such as large ones, \
    so a rollback will copy them; `meridian migrate compare` names them";

/// The numbered database and the name of a key that does not have its digest.
type ChangedKey = Option<(u64, Vec<u8>)>;

fn unavailable(error: &impl ToString) -> WayBackError {
    WayBackError::Unavailable(format!("the other server: {}", error.to_string()))
}

impl From<ServerError> for WayBackError {
    fn from(error: ServerError) -> WayBackError {
        unavailable(&error)
    }
}

impl From<TransferError> for WayBackError {
    fn from(error: TransferError) -> WayBackError {
        unavailable(&error)
    }
}

/// Whether the same request would fail again with this error, while others may succeed.
fn is_refusal(error: &str) -> bool {
    matches!(ErrorClass::of(error), ErrorClass::Final | ErrorClass::TooLarge)
        && !error.starts_with("NOSCRIPT")
}

/// Loads a script at every master. Returns its hash, or the refusal.
pub(super) fn load_script(
    server: &mut ServerClient,
    script: &str,
) -> Result<Result<String, String>, ServerError> {
    let mut hash = String::new();
    for master in server.masters() {
        match server.call(0, RoutedRequest::at(&master, &[b"SCRIPT", b"LOAD", script.as_bytes()]))? {
            Value::Error(refusal) => return Ok(Err(format!("{master} refuses scripts: {refusal}"))),
            reply => reply.as_str().unwrap_or_default().clone_into(&mut hash),
        }
    }
    Ok(Ok(hash))
}

/// Applies the spool until the spool fails, or the sender of `stop` is dropped. It blocks.
pub(super) fn write(
    way: &WayBack,
    options: &ClientOptions,
    runtime: &Handle,
    stop: watch::Receiver<()>,
) -> WayBackError {
    let mut writer = Writer {
        way,
        runtime,
        stop,
        markers: BTreeMap::new(),
        guard: SourceGuard::Fence,
        retry: Retry::forever(RETRY_BACKOFF),
    };
    loop {
        let delay = match writer.write(options) {
            Ok(()) => continue,
            Err(WayBackError::Unavailable(reason)) if writer.stop.has_changed().is_ok() => {
                way.update(|progress| progress.link_problem = Some(reason));
                writer.retry.wait_with(|delay| delay)
            }
            Err(failure) => return failure,
        };
        let sleep = async {
            tokio::time::sleep(delay).await;
            Ok(())
        };
        if let Err(stopped) = writer.wait(sleep) {
            return stopped;
        }
    }
}

struct Writer<'a> {
    way: &'a WayBack,
    runtime: &'a Handle,
    stop: watch::Receiver<()>,
    /// The offsets that the markers have confirmed to this process. A marker that falls below was lost.
    markers: BTreeMap<Slot, u64>,
    /// How the script protects [the writes of other clients](super::strays).
    guard: SourceGuard,
    retry: Retry<Forever>,
}

impl Writer<'_> {
    fn wait<T>(&mut self, work: impl Future<Output = Result<T, WayBackError>>) -> Result<T, WayBackError> {
        self.runtime.block_on(Box::pin(async {
            tokio::select! {
                biased;
                _ = self.stop.changed() => Err(WayBackError::Unavailable("it was stopped".to_owned())),
                outcome = work => outcome,
            }
        }))
    }

    /// Returns `Ok` if it must plan anew, after a command without a key that the server has refused.
    fn write(&mut self, options: &ClientOptions) -> Result<(), WayBackError> {
        let way = self.way;
        let server = &mut (options.connect)().map_err(|error| unavailable(&error))?;
        let script = load_script(server, SCRIPT)?.map_err(|refusal| unavailable(&refusal))?;
        let kind = ServerKind { is_cluster: !server.slots.is_empty(), is_before_7: options.is_before_7 };
        self.guard = way.watch_strays(server, options.guard)?;
        let state = way.state();
        let _connected = way.connected(state.confirmed);
        way.invalidate_stale_count();
        let mut cursor = Cursor::at(state.confirmed);
        loop {
            let confirmed = cursor.offset();
            self.watch_until(server, |progress| progress.state.end > confirmed)?;
            let (start, commands) = self.wait(way.read_spool(&mut cursor))?;
            for (step, end) in plan(start, commands, confirmed, kind)? {
                self.await_turn(server, end)?;
                match step {
                    Step::Calls(slots) => {
                        if let Some((change, refusal)) = self.call(server, [&script, &state.id], slots)? {
                            let words = &change.commands[0].1;
                            self.write_directly(server, |server, changed| {
                                self.make_up_for(server, change.db, words, &refusal, changed)
                            })?;
                            self.markers.clear();
                            return self.save(change.offset);
                        }
                    }
                    Step::Everywhere(commands) => {
                        // A flush deletes the markers. So after a restart, no earlier command may be sent, and the flush only
                        // if nothing has followed it.
                        self.save(way.state().confirmed)?;
                        self.markers.clear();
                        self.write_directly(server, |server, changed| {
                            commands
                                .iter()
                                .try_for_each(|(db, words)| self.send_to_all(server, *db, words, changed))
                        })?;
                        self.save(end)?;
                    }
                }
                // A client may have written just before the step. Its keys are named as long as it is not confirmed.
                if self.guard == SourceGuard::Counts {
                    self.await_turn(server, end)?;
                }
                way.update(|progress| progress.state.confirmed = end);
                self.retry.reset();
            }
        }
    }

    /// Waits until the writes up to the offset `end` are not held back.
    fn await_turn(&mut self, server: &mut ServerClient, end: u64) -> Result<(), WayBackError> {
        loop {
            self.watch_until(server, |progress| !progress.holds(end))?;
            self.way.check_strays(server)?;
            if !self.way.0.progress.borrow().holds(end) {
                return Ok(());
            }
        }
    }

    /// Waits for a condition, and looks for the writes of other clients meanwhile.
    fn watch_until(
        &mut self,
        server: &mut ServerClient,
        is_met: impl Fn(&Progress) -> bool,
    ) -> Result<(), WayBackError> {
        let way = self.way;
        loop {
            way.refresh_stale_count(server);
            let met =
                async { tokio::time::timeout(STRAY_INTERVAL, way.wait_for(&is_met)).await.ok().transpose() };
            if self.wait(met)?.is_some() {
                return Ok(());
            }
            way.check_strays(server)?;
        }
    }

    /// Runs `write` past the script. Its second argument takes a key that it has left out because another client has changed it.
    fn write_directly(
        &self,
        server: &mut ServerClient,
        write: impl FnOnce(&mut ServerClient, &mut ChangedKey) -> Result<(), WayBackError>,
    ) -> Result<(), WayBackError> {
        let mut changed = None;
        self.way.write_directly(server, |server| write(server, &mut changed))?;
        self.way.invalidate_stale_count();
        changed.map_or(Ok(()), |(db, name)| self.way.note_changed(db, &name))
    }

    fn save(&mut self, confirmed: u64) -> Result<(), WayBackError> {
        let way = self.way;
        way.update(|progress| progress.state.confirmed = confirmed);
        self.wait(way.with_spool(move |spool| spool.append(b"", None, confirmed)))
    }

    /// Makes the calls, unless the server refuses a command without a key. Returns that, with the refusal.
    fn call(
        &mut self,
        server: &mut ServerClient,
        head: [&str; 2],
        mut slots: BTreeMap<Slot, VecDeque<Call>>,
    ) -> Result<Option<(Change, String)>, WayBackError> {
        while !slots.is_empty() {
            let round: Vec<(Slot, Call)> =
                slots.iter_mut().filter_map(|(slot, calls)| Some((*slot, calls.pop_front()?))).collect();
            let is_cluster = !server.slots.is_empty();
            let requests: Vec<_> =
                round.iter().map(|(slot, call)| self.request(head, *slot, call, is_cluster)).collect();
            let replies = {
                // A key that is being copied does not have its digest yet.
                let _no_copy = (self.guard == SourceGuard::Digests).then(|| self.way.0.strays.lock());
                server.run(0, &requests)?
            };
            for ((slot, mut call), reply) in round.into_iter().zip(replies) {
                let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
                if let Some([is_behind, ended, failed, reason, changed, has_unchecked, needs_count]) =
                    reply.value.as_array()
                {
                    if *needs_count == Value::Integer(1) {
                        self.way.invalidate_stale_count();
                    }
                    if *has_unchecked == Value::Integer(1) {
                        self.way.note_once("unchecked", || UNCHECKED.to_owned());
                    }
                    if let Some([db, name]) = changed.as_array() {
                        self.way.note_changed(
                            text(db).parse().unwrap_or(0),
                            bytes_of(name).unwrap_or_default(),
                        )?;
                    }
                    if *is_behind == Value::Integer(1) {
                        self.way.note_loss("marker", || "the source has lost writes that it had confirmed, through eviction or a failover".to_owned());
                    }
                    let ended = text(ended).parse::<u64>().ok();
                    if let Some(at) = call.changes.iter().position(|change| Some(change.offset) == ended) {
                        return Ok(Some((call.changes.swap_remove(at), text(reason))));
                    }
                    self.note_refusal(&text(failed), &text(reason));
                    self.markers.insert(slot, call.end());
                    continue;
                }
                let error = text(&reply.value);
                let is_cut_off = ErrorClass::of(&error) == ErrorClass::Unknown && call.bytes >= LARGE_BYTES;
                if call.is_mark || !(is_refusal(&error) || is_cut_off) {
                    return Err(unavailable(&error));
                }
                if let [change] = &call.changes[..] {
                    if change.keys.is_empty() {
                        return Ok(Some((call.changes.remove(0), error)));
                    }
                    self.note_refusal("a write", &error);
                }
                let calls = slots.entry(slot).or_default();
                call.replacements().into_iter().rev().for_each(|call| calls.push_front(call));
            }
            slots.retain(|_, calls| !calls.is_empty());
        }
        Ok(None)
    }

    fn request(&self, [script, id]: [&str; 2], slot: Slot, call: &Call, is_cluster: bool) -> RoutedRequest {
        let mut keys = call.keys();
        let guard: &[u8] = match self.guard {
            SourceGuard::Fence => b"",
            SourceGuard::Counts => b"counts",
            SourceGuard::Digests => {
                keys.extend(call.keys().iter().map(|key| digests_key(is_cluster, key).into()));
                b"digests"
            }
        };
        let time = time_argument();
        let args = call.args();
        let count = (keys.len() + 2).to_string();
        let least = self.markers.get(&slot).copied().unwrap_or(0).to_string();
        let marker = marker_key(slot);
        let stale = stale_key(slot);
        let mut words: Vec<&[u8]> = vec![b"EVALSHA", script.as_bytes(), count.as_bytes(), &marker, &stale];
        words.extend(keys.iter().map(|key| &key[..]));
        words.extend([time.as_bytes(), id.as_bytes(), least.as_bytes(), guard]);
        words.extend(args.iter().map(|arg| &arg[..]));
        RoutedRequest::for_key(&marker, &words)
    }

    fn note_refusal(&self, name: &str, reason: &str) {
        if !reason.is_empty() {
            self.way.note_once(name, || {
                format!("the source refuses {name}, so a rollback will copy its keys: {reason}")
            });
        }
    }

    fn send_to_all(
        &self,
        server: &mut ServerClient,
        db: u64,
        words: &Words,
        changed: &mut ChangedKey,
    ) -> Result<(), WayBackError> {
        if self.guard == SourceGuard::Digests && words[0] == "FUNCTION" {
            let line =
                "libraries of functions have no digests, so only a rollback replaces those of the source";
            self.way.note_loss("FUNCTION", || line.to_owned());
            return Ok(());
        }
        if self.guard == SourceGuard::Digests && words[0].starts_with(b"FLUSH") {
            return self.make_up_for(server, db, words, "", changed);
        }
        let command: Vec<&[u8]> = words.iter().map(|word| &word[..]).collect();
        for master in server.masters() {
            match server.call(db, RoutedRequest::at(&master, &command))? {
                Value::Error(error) if is_refusal(&error) => {
                    self.make_up_for(server, db, words, &error, changed)?
                }
                Value::Error(error) => return Err(unavailable(&error)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Replaces a flush that the server refuses, or whose keys have digests, by deletions. Any other command without a key is left to a comparison.
    fn make_up_for(
        &self,
        server: &mut ServerClient,
        db: u64,
        words: &Words,
        refusal: &str,
        changed: &mut ChangedKey,
    ) -> Result<(), WayBackError> {
        let name = String::from_utf8_lossy(&words[0]);
        let lose =
            |reason: &str| self.way.note_loss(&name, || format!("the source refuses {name}: {reason}"));
        let databases = match &*name {
            "FLUSHDB" => vec![db],
            "FLUSHALL" => contents(server)?.databases.into_keys().collect(),
            _ => {
                lose(refusal);
                Vec::new()
            }
        };
        let script = (self.guard == SourceGuard::Digests).then(|| DigestScript::load(server)).transpose()?;
        for db in databases {
            PageScan::new(server, db, PAGE_KEYS).run(server, |server, names| {
                if let Some(script) = &script {
                    *changed =
                        script.delete(server, db, names)?.pop().map(|name| (db, name)).or(changed.take());
                    return Ok(());
                }
                let names = names.iter().filter(|name| !is_bookkeeping_key(name));
                let deletions: Vec<_> = names.map(|name| RoutedRequest::keyed(&[b"DEL", name])).collect();
                let replies = server.run(db, &deletions)?;
                replies.iter().filter_map(|reply| reply.value.as_str()).for_each(lose);
                Ok::<_, WayBackError>(())
            })?;
        }
        Ok(())
    }
}
