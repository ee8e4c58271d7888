//! An in-process client that submits whole commands and receives whole replies. Listeners for protocols other than
//! RESP are built on it.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use meridian_audit::Event;
use meridian_command::{
    ReplyError,
    wire::{Attempt, AttemptStep},
};
use meridian_resp::RequestLimits;
use meridian_rt::{clock::Instant, random};
use meridian_topology::{Feature, ReadLevel};
use thiserror::Error;
use tokio_util::sync::CancellationToken;

use super::{
    Connection, Output,
    requests::{InputFill, Requests},
};
use crate::{
    BufferLease, DatabaseState, ProcessSettings, QuotaAllowance,
    admission::{audit, quota::QuotaRole},
    attempts,
    auth::{credentials::Credentials, throttle, users::DEFAULT_USER},
    clients::ClientFlags,
    idempotency::{self, ScopedIdempotencyKey},
    session::Session,
};

/// Maximum bytes of replies buffered for a caller, unless `client-output-buffer-limit` sets a limit.
const REPLIES_MAX: usize = 256 << 20;

/// A list of commands to execute in order.
#[derive(Debug, Default)]
pub struct Calls {
    text: Vec<u8>,
    /// The end offset of each word in `text`.
    words: Vec<usize>,
    /// The end index of each command in `words`.
    commands: Vec<usize>,
    /// Number of commands that the connection has consumed.
    taken: usize,
    /// The idempotency key of each command; empty if there are none.
    keys: Vec<ScopedIdempotencyKey>,
    /// Cancelled when the client's input ends, which ends a blocking command as it does on a socket.
    pub input_end: Option<CancellationToken>,
    /// The first attempt that the commands belong to. The shards note it with each write.
    pub attempt: Option<Attempt>,
}

impl Calls {
    /// An empty list that holds a few commands of `bytes` bytes in all without growing.
    pub fn with_capacity(bytes: usize) -> Calls {
        let words = Vec::with_capacity(8);
        let commands = Vec::with_capacity(4);
        Calls { text: Vec::with_capacity(bytes), words, commands, ..Calls::default() }
    }

    /// Appends a word to the current command.
    pub fn word(&mut self, word: &[u8]) {
        self.text.extend_from_slice(word);
        self.words.push(self.text.len());
    }

    /// Finishes the current command, which must have at least one word.
    pub fn end(&mut self) {
        debug_assert!(self.commands.last().copied().unwrap_or(0) < self.words.len(), "a command has a name");
        self.commands.push(self.words.len());
    }

    /// Adds a whole command.
    pub fn add(&mut self, words: &[&[u8]]) {
        for word in words.iter() {
            self.word(word);
        }
        self.end();
    }

    /// Makes the commands idempotent: each runs only once, however often it is sent with the same key and position.
    /// `places` has one position for each command added.
    ///
    /// # Errors
    /// Fails if the key is empty or too long.
    pub fn set_idempotency_key(
        &mut self,
        key: &[u8],
        places: impl IntoIterator<Item = u32>,
    ) -> Result<(), ReplyError> {
        let keys = places.into_iter().map(|place| idempotency::key(key, place)).collect::<Result<_, _>>();
        self.keys = keys?;
        Ok(())
    }

    /// Number of commands.
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Whether there are no commands.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// The words of the command with this index.
    ///
    /// # Panics
    /// If the index is out of range.
    pub fn words(&self, command: usize) -> impl ExactSizeIterator<Item = &[u8]> {
        let begin = command.checked_sub(1).map_or(0, |before| self.commands[before]);
        (begin..self.commands[command]).map(move |word| {
            let start = word.checked_sub(1).map_or(0, |before| self.words[before]);
            &self.text[start..self.words[word]]
        })
    }
}

/// The reason why a call returned no replies. Some commands may have been executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum CallError {
    #[error("ERR max response size exceeded. Limit: {limit} bytes")]
    TooLarge { limit: usize },
    #[error(
        "ERR the connection was closed by CLIENT KILL, a change of its user, or a server shutdown: commands may or may \
         not be applied"
    )]
    Closed,
}

/// The reason why a caller gets no more messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MessagesEnd {
    #[error("ERR the stream has ended, because the server is stopping: subscribe again")]
    Stopping,
    #[error(
        "ERR the stream has ended, because its messages were not read in time, its token or database is gone, or its \
         client was killed: subscribe again"
    )]
    Closed,
}

/// The result of authenticating with a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginOutcome {
    /// The client is logged in as the token's user.
    Succeeded,
    /// The token is invalid.
    Wrong,
    /// The token is valid, but the login was refused with this error, for example because of the connection limit.
    Refused(ReplyError),
}

/// A client without a socket of its own. Its replies are in RESP2.
///
/// Dropping it is like closing a connection: commands in flight are still executed, and their replies are discarded.
#[derive(derive_more::Debug)]
#[debug("Caller({})", connection.session.id())]
pub struct Caller {
    connection: Connection,
    limit: usize,
    /// Bytes of the replies of the last call.
    replied: usize,
    /// The token that it authenticated with, and the version of the users at that time.
    credentials: Option<(Vec<u8>, u64)>,
    /// How long the current request has waited for its login and its attempt. That counts towards the deadline of its commands.
    login_time: Duration,
}

impl Caller {
    /// Registers a client that has connected from `peer` to `local`.
    ///
    /// # Errors
    /// Fails if the maximum number of clients is reached.
    pub fn new(db: &Arc<DatabaseState>, peer: SocketAddr, local: SocketAddr) -> Result<Caller, ReplyError> {
        if db.exceeds_maxclients(0) {
            return Err(ReplyError::MAX_CLIENTS);
        }
        db.stats.totals.connected();
        let settings = db.process.config.load();
        let limit = Some(settings.output_limits.normal.hard).filter(|hard| *hard > 0).unwrap_or(REPLIES_MAX);
        let account = Arc::clone(db.users.load().default_account());
        let registration = db.clients.register(peer, local, -1, account);
        let output = Output::kept(limit, Arc::clone(&db.stats));
        let mut connection = Connection::new(registration, output, Arc::clone(db));
        connection.session.reads_mut().begin();
        connection.session.be_lenient();
        Ok(Caller { connection, limit, replied: 0, credentials: None, login_time: Duration::ZERO })
    }

    /// The client's address.
    pub fn address(&self) -> SocketAddr {
        self.connection.session.client().address
    }

    /// Whether the client can still execute commands.
    pub fn is_open(&self) -> bool {
        !self.connection.output.is_broken() && !self.connection.session.client().is_leaving()
    }

    /// Whether the client may administer the cluster: its user belongs to the first database and may change users.
    pub fn is_administrator(&self) -> bool {
        self.connection.db.is_administrator(&self.connection.session)
    }

    /// Whether the rules of the client's user allow a command, given with its arguments.
    pub fn may_call(&self, call: &[&[u8]]) -> bool {
        self.connection.session.may_call(call)
    }

    /// The client's user, as the author of a change.
    pub fn author(&self) -> meridian_topology::Author {
        self.connection.session.account().author(self.connection.db.id)
    }

    /// Charges a request that carries no command to the quotas of the client's database.
    ///
    /// # Errors
    /// Fails if the rate limit or the daily limit is exceeded.
    pub fn charge(&self) -> Result<(), ReplyError> {
        self.connection.db.limiter.charge(QuotaRole::Alone)
    }

    /// Like [`Caller::charge`], for a request that the daily limit neither counts nor refuses.
    ///
    /// # Errors
    /// Fails if the rate limit is exceeded.
    pub fn charge_rate(&self) -> Result<(), ReplyError> {
        self.connection.db.limiter.charge_rate()
    }

    /// Describes an attempt of the request with this hash, which has just arrived. `None` if the cluster's format has none.
    pub fn attempt(&self, request: u64, step: AttemptStep) -> Option<Attempt> {
        let router = &self.connection.db.process.router;
        let stamp = || {
            // A first attempt may have waited in a socket while this process was frozen, and while its retry ran.
            let now = Instant::now();
            let waited = if step == AttemptStep::First { now - router.arrival(now) } else { Duration::ZERO };
            Attempt::stamp(router.wall_ms().saturating_sub(waited.as_millis() as u64), random::next_u64())
        };
        let is_known = router.table().format().has(Feature::MarkedRetries);
        is_known.then(|| Attempt { request, stamp: stamp(), step })
    }

    /// Takes the step of an attempt at the shards, before its commands. For a retry, that counts as one command.
    ///
    /// # Errors
    /// Fails if the attempt must not run. For a retry, every failure leaves open whether the request is applied.
    pub async fn admit(&mut self, attempt: Attempt) -> Result<(), ReplyError> {
        let started = Instant::now();
        let is_first = attempt.step == AttemptStep::First;
        let is_free = is_first && self.allowance().is_none_or(|allowance| allowance.remaining > 0);
        let charged = if is_free { Ok(()) } else { self.charge() };
        let outcome = match charged {
            Ok(()) => attempts::admit(&self.connection.db, attempt).await,
            refused => refused,
        };
        self.login_time += started.elapsed();
        outcome.map_err(|error| if is_first { error } else { ReplyError::OTHER_ATTEMPT })
    }

    /// Counts an error that the caller has answered itself, if it is that of a limit.
    pub fn note_refusal(&self, line: &[u8]) {
        self.connection.db.stats.note_refusal(line);
    }

    /// The id and the name of the client's database.
    pub fn database(&self) -> (meridian_topology::DatabaseId, &str) {
        (self.connection.db.id, &self.connection.db.name)
    }

    /// Adopts a session token, so that later reads are at least as recent as those of the token's issuer. An invalid
    /// token, or one from another cluster or database, is ignored.
    pub fn follow(&mut self, token: &[u8]) {
        if let Some(seen) = self.connection.session.reads().seen() {
            seen.lock().resume(self.connection.db.scope(), token);
        }
    }

    /// Returns a session token for [`Caller::follow`] that covers all replies so far. It has at most
    /// [`TOKEN_BYTES`](crate::TOKEN_BYTES) bytes, and every token is unique.
    pub fn token(&mut self) -> Vec<u8> {
        let client = self.connection.session.id();
        let seen = self.connection.session.reads().seen();
        seen.map(|seen| seen.lock().issue_token(&self.connection.db, client)).unwrap_or_default()
    }

    /// Sets the read consistency level; `None` selects the database's default.
    pub fn read_at(&mut self, level: Option<ReadLevel>) {
        self.connection.session.reads_mut().choose(level);
    }

    /// An audit record that identifies this client. The caller fills in the command.
    pub fn audit_event(&self) -> Event {
        audit::of(&self.connection.db, self.connection.session.client())
    }

    /// The remaining command quota of the client's database, if it has one.
    pub fn allowance(&self) -> Option<QuotaAllowance> {
        self.connection.db.limiter.allowance()
    }

    /// Counts a request against the buffers of its database while it arrives.
    pub fn lease_request(&self) -> BufferLease {
        self.connection.db.stats.pools.requests.lease()
    }

    /// Counts the replies of the last call against the buffers of its database until they are sent.
    pub fn lease_replies(&mut self) -> BufferLease {
        let mut lease = self.connection.db.stats.pools.replies.lease();
        lease.set(std::mem::take(&mut self.replied));
        lease
    }

    /// The current settings of the process.
    pub fn settings(&self) -> Arc<ProcessSettings> {
        self.connection.db.process.config.load()
    }

    /// Logs in as the user that a token identifies. A token that contains no user name is treated as a password of
    /// `default`.
    ///
    /// Unlike AUTH, this refuses users that need no password, because any web page can make its visitor's browser send
    /// requests here.
    ///
    /// # Errors
    /// Fails if the client was closed before the result was known, for example because its previous user was deleted.
    /// The token may still be valid.
    pub async fn authenticate(&mut self, token: &[u8]) -> Result<LoginOutcome, CallError> {
        let version = self.connection.db.users.version();
        self.login_time = Duration::ZERO;
        if self.credentials.as_ref().is_some_and(|(known, then)| known == token && *then == version) {
            return Ok(LoginOutcome::Succeeded);
        }
        let started = Instant::now();
        let outcome = Box::pin(self.log_in(token)).await;
        self.login_time = started.elapsed();
        outcome
    }

    async fn log_in(&mut self, token: &[u8]) -> Result<LoginOutcome, CallError> {
        self.credentials = None;
        let Connection { db, session, .. } = &self.connection;
        let Credentials { user, password, is_passwordless, .. } =
            Credentials::resolve(&db.process.databases, DEFAULT_USER, token);
        if is_passwordless {
            let client = Arc::clone(session.client());
            let throttled = throttle::hold_back(db, &client, &user, &password, false, b"AUTH");
            if let Some(late) = throttled.late {
                late.await;
            }
            return Ok(throttled.admitted.map_or_else(LoginOutcome::Refused, |()| LoginOutcome::Wrong));
        }
        let mut login = Calls::default();
        login.add(&[b"AUTH", token]);
        if self.connection.session.authenticated() {
            self.connection.db.stats.logins.input_bytes.fetch_add(login.text.len() as u64, Ordering::Relaxed);
        }
        let reply = self.call(&mut login).await?;
        if reply.is_empty() {
            return Err(CallError::Closed);
        }
        if let Some(error) = ReplyError::from_reply(&reply) {
            return Ok(if error == ReplyError::WRONG_PASS {
                LoginOutcome::Wrong
            } else {
                LoginOutcome::Refused(error)
            });
        }
        // Reset the session positions: the client may have changed user and database.
        self.connection.session.reads_mut().begin();
        self.credentials = Some((token.to_vec(), self.connection.db.users.version()));
        Ok(LoginOutcome::Succeeded)
    }

    /// Executes commands and returns their concatenated replies. If the connection was closed midway, as at shutdown,
    /// there are fewer replies than commands, and those without a reply were not executed.
    ///
    /// # Errors
    /// Fails if the replies are too large or the client was killed. The remaining commands are then not executed.
    pub async fn call(&mut self, calls: &mut Calls) -> Result<Vec<u8>, CallError> {
        let client = Arc::clone(self.connection.session.client());
        let now = self.connection.received(calls.text.len());
        self.connection.arrivals.restart(now - std::mem::take(&mut self.login_time));
        self.connection.output.set_timed_out(false);
        self.connection.session.set_attempt(calls.attempt);
        let mut handed = CallerRequests { calls, output: Arc::clone(&self.connection.output) };
        let open = tokio::select! {
            biased;
            () = client.killed() => return Err(CallError::Closed),
            open = self.connection.answer(&mut handed) => open,
        };
        if self.connection.output.is_broken() {
            if calls.input_end.as_ref().is_some_and(CancellationToken::is_cancelled) {
                return Err(CallError::Closed);
            }
            return Err(CallError::TooLarge {
                limit: self.limit.min(self.connection.db.stats.pools.replies.bound().saturating_mul(2)),
            });
        }
        if !open {
            client.set(ClientFlags::CLOSE_AFTER_REPLY, true);
        }
        let replies = self.connection.output.take();
        self.replied = replies.len();
        Ok(replies)
    }

    /// Waits for push messages from subscriptions or MONITOR. An error reply among them says that some may be lost.
    ///
    /// # Errors
    /// Fails once there will be no more.
    pub async fn messages(&mut self) -> Result<Vec<u8>, MessagesEnd> {
        let client = Arc::clone(self.connection.session.client());
        let drain = self.connection.db.process.drain.clone();
        let limit = self.settings().output_limits.pubsub.hard;
        self.connection.output.keep_at_most(if limit > 0 { limit } else { REPLIES_MAX });
        loop {
            let messages = self.connection.output.take();
            if !messages.is_empty() {
                return Ok(messages);
            }
            if drain.is_cancelled() {
                return Err(MessagesEnd::Stopping);
            }
            if client.is_killed() || !self.is_open() {
                return Err(MessagesEnd::Closed);
            }
            tokio::select! {
                biased;
                () = client.killed() => {}
                () = drain.cancelled() => {}
                () = self.connection.output.changed() => {}
            }
        }
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.connection.close();
    }
}

impl Connection {
    /// Executes commands and waits for their replies. Returns whether the connection stays open.
    async fn answer(&mut self, calls: &mut CallerRequests<'_>) -> bool {
        let open = self.execute_all(calls).await;
        self.settle().await;
        open
    }
}

/// Feeds a caller's commands to the connection, until the output breaks.
struct CallerRequests<'c> {
    calls: &'c mut Calls,
    output: Arc<Output>,
}

impl Requests for CallerRequests<'_> {
    fn advance(&mut self, _: &RequestLimits) -> Result<bool, ReplyError> {
        let more = self.calls.taken < self.calls.len() && !self.output.is_broken();
        self.calls.taken += usize::from(more);
        Ok(more)
    }

    fn words(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.calls.words(self.calls.taken - 1)
    }

    fn is_turned_away(&self, _: &[&[u8]], _: u64, _: &Session, _: &DatabaseState) -> bool {
        false
    }

    fn key(&self) -> Option<ScopedIdempotencyKey> {
        self.calls.keys.get(self.calls.taken - 1).cloned()
    }

    fn mark(&mut self) {}

    fn back(&mut self) {
        self.calls.taken -= 1;
    }

    fn forget(&mut self) {}

    fn buffered(&self) -> InputFill {
        InputFill::default()
    }

    async fn more(&mut self) -> usize {
        match &self.calls.input_end {
            Some(ended) => Box::pin(ended.cancelled()).await,
            None => std::future::pending().await,
        }
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_come_in_their_order_and_again_after_a_pause() {
        let mut calls = Calls::default();
        calls.add(&[b"SET", b"", b"a b"]);
        calls.add(&[b"PING"]);
        let output = Output::kept(0, Arc::new(crate::stats::counters::DatabaseCounters::new()));
        let mut handed = CallerRequests { calls: &mut calls, output };
        let limits = RequestLimits::default();
        let expected: [&[&[u8]]; 3] = [&[b"SET", b"", b"a b"], &[b"PING"], &[b"PING"]];
        for (place, words) in expected.into_iter().enumerate() {
            assert!(handed.advance(&limits).is_ok_and(|more| more));
            assert_eq!(handed.words().collect::<Vec<_>>(), words);
            if place == 1 {
                handed.back();
            }
        }
        assert!(handed.advance(&limits).is_ok_and(|more| !more));
    }

    #[test]
    fn replies_are_kept_up_to_a_limit() {
        let output = Output::kept(5, Arc::new(crate::stats::counters::DatabaseCounters::new()));
        output.write(None, |out| out.extend_from_slice(b"abc"));
        output.write(None, |out| out.extend_from_slice(b"de"));
        assert_eq!(output.take(), b"abcde");
        output.write(None, |out| out.extend_from_slice(b"abcdef"));
        assert!(output.is_broken() && output.take().is_empty());
    }
}
