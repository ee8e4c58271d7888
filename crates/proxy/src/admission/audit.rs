//! What the audit log has of commands: who has sent which, and about whom or what. Values are left out, as they may be secrets.
//!
//! A command of an administrator is executed once its record is on disk, and refused if the disk does not take that. One that
//! works with data, where that is written down too, only waits if too many records do. FLUSHALL and FLUSHDB are how a full
//! disk gets room: they are executed all the same, and written down when there is some.

use meridian_audit::{Event, Scope};
use meridian_command::{Command, EngineCommand, ProxyCommand, ReplyError, settings};

use crate::{
    DatabaseState,
    admission::gate::{AdmittedCall, Refusal},
    clients::Client,
    session::Session,
};

/// Names in one record, and bytes of each.
const NAMES_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 128;

/// Records that a command needs before it goes on.
#[derive(Debug)]
pub(crate) struct AuditRecord {
    pub(crate) events: Vec<Event>,
    /// They are to be on disk, not only taken.
    pub(crate) synced: bool,
    /// All that they say deletes data: that is not refused because the disk is full.
    pub(crate) frees: bool,
}

/// Whether a command does nothing but delete the data of a whole database.
fn frees(command: Command) -> bool {
    matches!(command, Command::Engine(EngineCommand::Flushall | EngineCommand::Flushdb))
}

/// What must be written down before a call is executed. `None` if nothing has to, or it is taken already.
pub(crate) fn before_call(
    session: &mut Session,
    db: &DatabaseState,
    call: &AdmittedCall<'_>,
    words: &[&[u8]],
) -> Option<AuditRecord> {
    let scope = db.process.audit.scope()?;
    if call.command == Command::Proxy(ProxyCommand::Exec) {
        return before_exec(session, db, scope);
    }
    let synced = call.command.spec().is_administration();
    if !synced && !covers(scope, call.command) {
        return None;
    }
    take(db, vec![event(session, db, call.command, words, true)], synced, frees(call.command))
}

/// The same for a call that its user may not make.
pub(crate) fn before_refusal(
    session: &Session,
    db: &DatabaseState,
    refusal: &Refusal,
    words: &[&[u8]],
) -> Option<AuditRecord> {
    let scope = db.process.audit.scope()?;
    let command = refusal.command.filter(|_| refusal.denial.is_some())?;
    let synced = command.spec().is_administration();
    if !synced && !covers(scope, command) {
        return None;
    }
    take(db, vec![event(session, db, command, words, false)], synced, false)
}

/// The commands of a transaction are executed when it ends.
fn before_exec(session: &mut Session, db: &DatabaseState, scope: Scope) -> Option<AuditRecord> {
    let is_kept = |command: Command| command.spec().is_administration() || covers(scope, command);
    if !session.transaction()?.queued().iter().any(|queued| is_kept(queued.command)) {
        return None;
    }
    let queued: Vec<(Command, Vec<Vec<u8>>, usize)> = session
        .transaction()?
        .queued()
        .iter()
        .filter(|queued| is_kept(queued.command))
        .map(|queued| (queued.command, queued.words.clone(), queued.name))
        .collect();
    let synced = queued.iter().any(|(command, ..)| command.spec().is_administration());
    let events = queued.iter().map(|(command, words, name)| {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let allowed = session.account().rules.check(*command, &words, *name).is_ok();
        event(session, db, *command, &words, allowed)
    });
    let frees = queued.iter().all(|(command, ..)| frees(*command));
    take(db, events.collect(), synced, frees)
}

fn covers(scope: Scope, command: Command) -> bool {
    match scope {
        Scope::Administration => false,
        Scope::Writes => command.spec().is_write(),
        Scope::All => true,
    }
}

fn take(db: &DatabaseState, events: Vec<Event>, synced: bool, frees: bool) -> Option<AuditRecord> {
    if synced {
        return Some(AuditRecord { events, synced, frees });
    }
    db.process.audit.note(events).err().map(|events| AuditRecord { events, synced, frees })
}

/// Returns once the log has the records.
///
/// # Errors
/// If it cannot have them, and the command is not refused anyway.
pub(crate) async fn write(db: &DatabaseState, record: AuditRecord) -> Result<(), ReplyError> {
    let AuditRecord { events, synced, frees } = record;
    let is_refused = events.iter().all(|event| !event.allowed);
    let later = if frees { events.clone() } else { Vec::new() };
    let written = async {
        match synced {
            true => db.process.audit.record(events).await,
            false => db.process.audit.note_late(events).await,
        }
    };
    let reason = match tokio::time::timeout_at(db.process.router.deadline(), written).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(_)) if frees => {
            db.process.audit.keep(later).await;
            return Ok(());
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the audit log is not written in time".to_owned(),
    };
    if is_refused { Ok(()) } else { Err(ReplyError::unaudited(&reason)) }
}

/// Somebody has tried to become a user, and is not let in. What is no name of a user may be a password.
pub(crate) fn failed_login(client: &Client, db: &DatabaseState, user: &[u8], called: &[u8]) -> Event {
    let home = db.process.databases.of_user(user);
    let (user, database) = home.map(|home| (text(user), home.name.clone())).unwrap_or_default();
    Event { user, database, command: text(&called.to_ascii_uppercase()), ..of(db, client) }.denied()
}

/// Writes down how a command has ended: always for administration, and for commands with data if they have failed.
#[inline]
pub(crate) fn outcome(db: &DatabaseState, client: &Client, command: Command, reply: &[u8]) {
    let Some(scope) = db.process.audit.scope() else { return };
    let error = reply.strip_prefix(b"-");
    if command.spec().is_administration() || error.is_some() && covers(scope, command) {
        // The rest of an error may quote a value.
        let code = error.and_then(|line| line.split(u8::is_ascii_whitespace).next()).map(text);
        db.process
            .audit
            .conclude(Event { command: command.spec().name.replace('|', " "), ..of(db, client) }.ended(code));
    }
}

fn event(session: &Session, db: &DatabaseState, command: Command, words: &[&[u8]], allowed: bool) -> Event {
    let spec = command.spec();
    let args = words.get(if spec.parent().is_some() { 2 } else { 1 }..).unwrap_or_default();
    let (command, names) = (spec.name.replace('|', " "), names(db, command, args));
    let event = Event { command, names, ..of(db, session.client()) };
    if allowed { event } else { event.denied() }
}

/// A record of a client, without a command yet.
pub(crate) fn of(db: &DatabaseState, client: &Client) -> Event {
    Event {
        user: text(&client.account().name),
        from: client.address.to_string(),
        via: if client.has_socket() { "redis" } else { "http" },
        database: db.name.clone(),
        allowed: true,
        ..Event::default()
    }
}

/// The users and settings that a command is about.
fn names(db: &DatabaseState, command: Command, args: &[&[u8]]) -> Vec<String> {
    use ProxyCommand as C;
    let Command::Proxy(command) = command else { return Vec::new() };
    let setting = |name: &&[u8]| match db.process.config.has(name) || settings::find(name).is_some() {
        true => text(name),
        // Who has changed the order may have put a value here.
        false => "(unknown)".to_owned(),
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
