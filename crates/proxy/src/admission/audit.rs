//! Builds the audit log records of commands: who sent which command, and which users or settings it names. Values are
//! left out because they may be secrets.
//!
//! An administrative command runs only once its record is on disk, and is refused if the record cannot be written. A
//! data command, if audited at all, waits only while too many records are queued. FLUSHALL and FLUSHDB are the way to
//! free a full disk, so they run even if the write fails, and are recorded once there is space.
//!
//! An administrative command first waits for the rate of its database. After the write, which is its last wait, it needs the
//! lease of [`revocation`] again.

use meridian_audit::{Event, Scope};
use meridian_command::{Command, EngineCommand, ProxyCommand, ReplyError, settings};
use meridian_rt::clock::Instant;

use crate::{
    DatabaseState, Rejection,
    admission::{
        gate::{AdmittedCall, GateRefusal},
        revocation,
    },
    clients::ConnectedClient,
    session::Session,
    transaction::QueuedCommand,
};

/// The most names that are copied, and the most bytes of each. The log cuts a record further.
const NAMES_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 128;

/// Audit records that the log must accept before a command proceeds.
#[derive(Debug)]
pub(crate) struct AuditRecord {
    pub(crate) events: Vec<Event>,
    /// The records must be synced to disk, not merely queued.
    pub(crate) synced: bool,
    /// All recorded commands only delete data, so a full disk is no reason to refuse them.
    pub(crate) frees: bool,
    /// The records of allowed administrative commands, unless the client administers the cluster.
    rated: Vec<Event>,
    /// The commands may run only while this process is confirmed to know of every revocation.
    needs_lease: bool,
}

/// Whether a command does nothing but delete the data of a whole database.
fn frees(command: Command) -> bool {
    matches!(command, Command::Engine(EngineCommand::Flushall | EngineCommand::Flushdb))
}

/// Returns the records that a call must wait for before it runs. `None` if the call is not audited or its record is
/// already queued.
#[inline]
pub(crate) fn before_call(
    session: &mut Session,
    db: &DatabaseState,
    scope: Scope,
    call: &AdmittedCall<'_>,
    words: &[&[u8]],
) -> Option<AuditRecord> {
    let command = call.command;
    if command == Command::Proxy(ProxyCommand::Exec) {
        before_exec(session, db, scope)
    } else if is_audited(scope, command) {
        before_audited(session, db, command, words)
    } else {
        None
    }
}

#[inline(never)]
fn before_audited(
    session: &Session,
    db: &DatabaseState,
    command: Command,
    words: &[&[u8]],
) -> Option<AuditRecord> {
    let events = vec![event(session, db, command, words, true)];
    let administrative = if command.spec().is_administration() { events.clone() } else { Vec::new() };
    take(session, db, events, administrative, frees(command))
}

/// Returns the record that the refusal of a call denied by ACL rules must wait for, if any.
pub(crate) fn before_refusal(
    session: &Session,
    db: &DatabaseState,
    refusal: &GateRefusal,
    words: &[&[u8]],
) -> Option<AuditRecord> {
    let scope = db.process.audit.scope()?;
    let (Some(command), Some(_)) = (refusal.command, refusal.denial) else { return None };
    let synced = command.spec().is_administration();
    if !synced && !covers(scope, command) {
        return None;
    }
    let events = vec![event(session, db, command, words, false)];
    let administrative = if synced { events.clone() } else { Vec::new() };
    take(session, db, events, administrative, false)
}

/// Audits the queued commands of a transaction. This happens at `EXEC` because that is when they run.
fn before_exec(session: &mut Session, db: &DatabaseState, scope: Scope) -> Option<AuditRecord> {
    if !session.transaction()?.queued().iter().any(|queued| is_audited(scope, queued.command)) {
        return None;
    }
    let account = std::sync::Arc::clone(session.account());
    session.transaction()?.check(&account);
    let queued: Vec<(Command, Vec<Vec<u8>>, bool)> = session
        .transaction()?
        .queued()
        .iter()
        .filter(|queued| is_audited(scope, queued.command))
        .map(|queued| (queued.command, queued.words.clone(), queued.denied.is_none()))
        .collect();
    let events = queued.iter().map(|(command, words, allowed)| {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        event(session, db, *command, &words, *allowed)
    });
    let events: Vec<Event> = events.collect();
    let administrative =
        events.iter().zip(&queued).filter(|(_, (command, ..))| command.spec().is_administration());
    let administrative = administrative.map(|(event, _)| event.clone()).collect();
    take(session, db, events, administrative, queued.iter().all(|(command, ..)| frees(*command)))
}

#[inline]
fn is_audited(scope: Scope, command: Command) -> bool {
    command.spec().is_administration() || covers(scope, command)
}

fn covers(scope: Scope, command: Command) -> bool {
    match scope {
        Scope::Administration => false,
        Scope::Writes => command.spec().is_write(),
        Scope::All => true,
    }
}

/// `administrative` repeats those of `events` that are about administrative commands.
fn take(
    session: &Session,
    db: &DatabaseState,
    events: Vec<Event>,
    mut administrative: Vec<Event>,
    frees: bool,
) -> Option<AuditRecord> {
    if administrative.is_empty() {
        let events = db.process.audit.note(events).err()?;
        return Some(AuditRecord { events, synced: false, frees, rated: Vec::new(), needs_lease: false });
    }
    administrative.retain(|event| event.allowed);
    let needs_lease = !administrative.is_empty() && revocation::is_revocable(session);
    let rated = if db.is_administrator(session) { Vec::new() } else { administrative };
    Some(AuditRecord { events, synced: true, frees, rated, needs_lease })
}

/// Waits until the audit log has accepted the records, and the commands may run.
///
/// # Errors
/// Fails if the database has exceeded its rate, as [`submit`], or if the lease is not confirmed in time.
pub(crate) async fn write(db: &DatabaseState, record: AuditRecord) -> Result<(), ReplyError> {
    let AuditRecord { events, synced, frees, mut rated, needs_lease } = record;
    let turn = db.process.audit.reserve(&mut rated, db.process.router.deadline());
    let turn =
        turn.ok_or_else(|| Rejection::AuditRate.reply(format_args!("Send fewer administrative commands")))?;
    if turn > Instant::now() {
        tokio::time::sleep_until(turn).await;
    }
    if !needs_lease {
        return submit(db, events, synced, frees).await;
    }
    submit(db, events.clone(), synced, frees).await?;
    db.confirm_revocations().await.inspect_err(|error| {
        for event in events.into_iter().filter(|event| event.allowed) {
            let event = Event { names: Vec::new(), ..event };
            db.process.audit.conclude(event.ended(Some(error.code().to_owned())));
        }
    })
}

/// Hands the records to the log.
///
/// # Errors
/// Fails if the records cannot be written before the command deadline, unless the command is being refused anyway. A
/// write error is also tolerated for commands that only delete data.
async fn submit(db: &DatabaseState, events: Vec<Event>, synced: bool, frees: bool) -> Result<(), ReplyError> {
    let is_refused = events.iter().all(|event| !event.allowed);
    let later = if frees { events.clone() } else { Vec::new() };
    let written = async {
        if synced { db.process.audit.record(events).await } else { db.process.audit.note_late(events).await }
    };
    let reason = match tokio::time::timeout_at(db.process.router.deadline(), written).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(_)) if frees => {
            db.process.audit.keep(later).await;
            return Ok(());
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "timed out writing the audit log".to_owned(),
    };
    if is_refused { Ok(()) } else { Err(ReplyError::unaudited(&reason)) }
}

/// Builds the record of a failed login. An unknown user name is left out because it may be a password.
pub(crate) fn failed_login(
    client: &ConnectedClient,
    db: &DatabaseState,
    user: &[u8],
    called: &[u8],
) -> Event {
    let home = db.process.databases.of_user(user);
    let (user, database) = home.map(|home| (text(user), home.name.clone())).unwrap_or_default();
    Event { user, database, command: text(&called.to_ascii_uppercase()), ..of(db, client) }.denied()
}

/// Records the outcome of a command: always for administrative commands, and for audited data commands only if they
/// failed.
#[inline]
pub(crate) fn outcome(db: &DatabaseState, client: &ConnectedClient, command: Command, reply: &[u8]) {
    if let Some(scope) = db.process.audit.scope()
        && (command.spec().is_administration() || reply.starts_with(b"-") && covers(scope, command))
    {
        record_outcome(db, client, command, reply);
    }
}

/// The commands of a transaction that the log has accepted, and that therefore need an outcome.
pub(crate) fn accepted(db: &DatabaseState, queued: &[QueuedCommand]) -> Vec<Command> {
    let Some(scope) = db.process.audit.scope() else { return Vec::new() };
    let allowed = queued.iter().filter(|queued| queued.denied.is_none()).map(|queued| queued.command);
    allowed.filter(|command| is_audited(scope, *command)).collect()
}

/// Records the failure of the commands of a transaction. `reply` is that of `EXEC`: an error, or null for a watched key.
#[cold]
pub(crate) fn aborted(
    db: &DatabaseState,
    client: &ConnectedClient,
    commands: impl IntoIterator<Item = Command>,
    reply: &[u8],
) {
    let error = if reply.starts_with(b"-") { reply } else { b"-EXECABORT" };
    commands.into_iter().for_each(|command| outcome(db, client, command, error));
}

#[cold]
fn record_outcome(db: &DatabaseState, client: &ConnectedClient, command: Command, reply: &[u8]) {
    // Only the error code is kept: the rest of the message may quote a value.
    let code = reply.strip_prefix(b"-").and_then(|line| line.split(u8::is_ascii_whitespace).next()).map(text);
    let event = Event { command: command.spec().name.replace('|', " "), ..of(db, client) };
    let uncertain = code.as_deref() == Some(ReplyError::OUTCOME_UNKNOWN.code());
    db.process.audit.conclude(Event { uncertain, ..event.ended(code) });
}

fn event(session: &Session, db: &DatabaseState, command: Command, words: &[&[u8]], allowed: bool) -> Event {
    let spec = command.spec();
    let args = words.get(if spec.parent().is_some() { 2 } else { 1 }..).unwrap_or_default();
    let (command, names) = (spec.name.replace('|', " "), names(db, command, args));
    let event = Event { command, names, ..of(db, session.client()) };
    if allowed { event } else { event.denied() }
}

/// Builds a record that identifies a client. The caller fills in the command.
pub(crate) fn of(db: &DatabaseState, client: &ConnectedClient) -> Event {
    Event {
        user: text(&client.account().name),
        from: client.address.to_string(),
        via: if client.has_socket() { "redis" } else { "http" },
        database: db.name.clone(),
        allowed: true,
        ..Event::default()
    }
}

/// Returns the names of the users or settings that a command refers to.
fn names(db: &DatabaseState, command: Command, args: &[&[u8]]) -> Vec<String> {
    use ProxyCommand as C;
    let Command::Proxy(command) = command else { return Vec::new() };
    let setting = |name: &&[u8]| {
        if db.process.config.has(name) || settings::find(name).is_some() {
            text(name)
        } else {
            // If the client swapped name and value, this word may be a secret.
            "(unknown)".to_owned()
        }
    };
    match command {
        C::AclSetuser | C::AclGetuser | C::AclDryrun | C::AclResttoken | C::AclGentoken => {
            args.iter().take(1).map(|name| text(name)).collect()
        }
        C::AclDeluser | C::ConfigGet => args.iter().take(NAMES_MAX).map(|name| text(name)).collect(),
        C::ConfigSet => args.iter().step_by(2).take(NAMES_MAX).map(setting).collect(),
        _ => Vec::new(),
    }
}

fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(&name[..name.len().min(NAME_BYTES_MAX)]).into_owned()
}
