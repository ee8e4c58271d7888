//! The CONFIG subcommands, over both process-local and replicated settings.
//!
//! Some settings are local to this process ([`crate::ProcessSettings`]); others are part of every shard's replicated state
//! ([`meridian_command::settings`]). `proto-max-bulk-len` is both: it limits the arguments that clients send here and
//! the values that shards build. A change of both kinds is validated as a whole before any of it is applied.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use meridian_command::{
    Args, EngineCommand, ProxyCommand, ReplyError, ReplyWriter,
    acl::{User, password_hash},
    glob_match,
    settings::{self, SETTINGS, Setting},
    wire,
};
use meridian_router::{Link, SettingValues};

use super::{HandlerContext, HandlerOutcome, HandlerResult};
use crate::{
    DatabaseState,
    auth::users::{
        DEFAULT_USER,
        change::{Requester, change},
    },
    clients::survey::spans_processes,
    config::{SettingChange, ShownSetting, yes_or_no},
    stats::gathering::{reset_everywhere, reset_here},
};

/// How long CONFIG GET waits for a shard before it falls back to cached values. The cache may be stale, since another
/// process may have changed a setting, so the fallback is meant for an unresponsive shard rather than a slow one.
const SHARD_TIMEOUT: Duration = Duration::from_millis(1500);
/// The process settings that are visible to users of every database, because client libraries ask for them.
const SHOWN_TO_ALL: [&[u8]; 5] = [b"appendonly", b"databases", b"proto-max-bulk-len", b"save", b"timeout"];
/// The only setting that users of every database may change, because it is per database.
const EVENTS: &[u8] = b"notify-keyspace-events";
/// The setting that holds the password of the user `default`.
const PASSWORD: &[u8] = b"requirepass";
/// The setting whose value differs per listener.
const PORT: &[u8] = b"port";
/// The setting whose default may depend on how the cluster was created.
const PROTECTED: &[u8] = b"protected-mode";

/// CONFIG GET. Replicated settings are fetched from a shard.
pub(super) fn get(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerOutcome {
    let mut found = context.db.process.config.get(args.as_slice());
    if !context.db.is_first() {
        found.retain(|ShownSetting { name, .. }| {
            SHOWN_TO_ALL.iter().any(|shown| name.eq_ignore_ascii_case(shown))
        });
    }
    if context.session.account().expires {
        // A password would outlive the token.
        found.retain(|one| {
            ![PASSWORD, b"masterauth"].iter().any(|secret| one.name.eq_ignore_ascii_case(secret))
        });
    }
    for ShownSetting { name, value } in &mut found {
        if name.eq_ignore_ascii_case(PASSWORD) {
            *value = shown_password(&context.db.users.load().default_account().rules, value);
        } else if name.eq_ignore_ascii_case(PROTECTED) {
            yes_or_no(context.db.process.is_protected()).clone_into(value);
        } else if let Some(reported) = listener_override(context, name) {
            *value = reported;
        }
    }
    let replicated: Vec<(Vec<u8>, &'static Setting)> = SETTINGS
        .iter()
        .flat_map(|setting| setting.names().map(move |name| (name, setting)))
        .filter(|(name, _)| !context.db.process.config.has(name.as_bytes()))
        .filter_map(|(name, setting)| Some((asked_for(args, name)?, setting)))
        .collect();
    if replicated.is_empty() {
        write_pairs(&found, reply);
        return HandlerOutcome::Done;
    }
    let db = Arc::clone(context.db);
    let protocol = reply.protocol();
    HandlerOutcome::Async(Box::pin(async move {
        let mut bytes = Vec::new();
        let mut reply = ReplyWriter::new(&mut bytes, protocol);
        match values_of_shards(&db).await {
            Ok(values) => {
                found.extend(replicated.into_iter().map(|(name, setting)| {
                    let value = values.iter().find(|(known, _)| *known == setting.name);
                    ShownSetting { name, value: value.map(|(_, value)| value.clone()).unwrap_or_default() }
                }));
                write_pairs(&found, &mut reply);
            }
            Err(error) => reply.error(&error),
        }
        bytes
    }))
}

/// The value of a setting on a cluster listener, if it differs from the process's value.
fn listener_override(context: &HandlerContext<'_>, name: &[u8]) -> Option<String> {
    if !context.session.listener().is_cluster() {
        None
    } else if name.eq_ignore_ascii_case(b"cluster-enabled") {
        Some(yes_or_no(true).to_owned())
    } else if name.eq_ignore_ascii_case(PORT) {
        Some(context.session.client().local_address.port().to_string())
    } else {
        None
    }
}

/// The value of `requirepass`. The cluster stores only hashes, so the password is shown only by a process that was
/// given it (`reported`). Others show the hash, in ACL notation.
fn shown_password(user: &User, reported: &str) -> String {
    match user.passwords() {
        [hash, ..] if !user.passwords().contains(&password_hash(reported.as_bytes())) => format!("#{hash}"),
        [_, ..] => reported.to_owned(),
        [] => String::new(),
    }
}

/// If a pattern matches `name`, returns the spelling for the reply. A literal pattern keeps the client's spelling.
fn asked_for(args: &Args<'_>, name: &str) -> Option<Vec<u8>> {
    args.iter().find_map(|pattern| {
        let literal = !pattern.iter().any(|byte| matches!(byte, b'*' | b'?' | b'['));
        if literal {
            pattern.eq_ignore_ascii_case(name.as_bytes()).then(|| pattern.to_vec())
        } else {
            glob_match(pattern, name.as_bytes(), true).then(|| name.as_bytes().to_vec())
        }
    })
}

fn write_pairs(pairs: &[ShownSetting], reply: &mut ReplyWriter<'_>) {
    reply.map(pairs.len());
    for ShownSetting { name, value } in pairs {
        reply.bulk(name);
        reply.bulk(value.as_bytes());
    }
}

/// Names and values of the replicated settings. Falls back to the cached values if no shard answers.
async fn values_of_shards(db: &Arc<DatabaseState>) -> Result<SettingValues, ReplyError> {
    if !db.is_first() {
        // Only the first database's values are cached.
        return db.process.router.settings(db.id).await;
    }
    let (mark, known) = db.process.config.of_shards.load();
    let asking = Arc::clone(db);
    let asked = tokio::spawn(async move {
        let values = asking.process.router.settings(asking.id).await;
        if let Ok(values) = &values {
            asking.process.config.of_shards.keep(mark, values);
        }
        values
    });
    let Some(known) = known else { return asked.await.unwrap_or(Err(ReplyError::OUTCOME_UNKNOWN)) };
    match tokio::time::timeout(SHARD_TIMEOUT, asked).await {
        Ok(Ok(Ok(values))) => Ok(values),
        _ => Ok(known),
    }
}

/// CONFIG SET. Sets all of the named settings, or none. Process-local settings are applied last, because the others
/// depend on remote nodes and may fail.
pub(super) fn set(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    let (pairs, []) = args.as_slice().as_chunks::<2>() else { return Err(ReplyError::SYNTAX) };
    let is_own = |name: &[u8]| name.eq_ignore_ascii_case(EVENTS);
    if let Some([name, _]) = pairs.iter().find(|[name, _]| !context.db.is_first() && !is_own(name)) {
        return Err(ReplyError::setting_refused(name, "only users of the database default may set it"));
    }
    let mut own = Vec::new();
    let mut replicated = Vec::<(&'static Setting, &[u8])>::new();
    let mut checked = settings::Settings::default();
    let mut names = Vec::<Vec<u8>>::new();
    for [name, value] in pairs {
        if name.eq_ignore_ascii_case(PORT)
            && listener_override(context, name).is_some_and(|reported| reported.as_bytes() == *value)
        {
            // The port already has this value.
            continue;
        }
        let Some(setting) = settings::find(name) else {
            own.push(SettingChange { name, value });
            continue;
        };
        if names.iter().any(|known| known.eq_ignore_ascii_case(name)) {
            return Err(ReplyError::setting_refused(name, "duplicate parameter"));
        }
        if context.db.process.config.has(name) {
            own.push(SettingChange { name, value });
        } else {
            setting.set(&mut checked, value).map_err(|reason| ReplyError::setting_refused(name, &reason))?;
        }
        names.push(name.to_vec());
        replicated.push((setting, *value));
    }
    let password = own.iter().find(|change| change.name.eq_ignore_ascii_case(PASSWORD));
    let password = password
        .map(|change| (change.value.to_vec(), Requester::of(context.session, ProxyCommand::ConfigSet)));
    if replicated.is_empty() && password.is_none() {
        set_here(context.db, &own)?;
        reply.ok();
        return Ok(HandlerOutcome::Done);
    }
    context.db.process.config.changed(&own)?;
    let own: Vec<(Vec<u8>, Vec<u8>)> =
        own.into_iter().map(|change| (change.name.to_vec(), change.value.to_vec())).collect();
    let calls = setting_records(&replicated);
    let db = Arc::clone(context.db);
    let protocol = reply.protocol();
    Ok(HandlerOutcome::Async(Box::pin(async move {
        let mut bytes = Vec::new();
        let mut reply = ReplyWriter::new(&mut bytes, protocol);
        let set = async {
            if let Some((password, requester)) = &password {
                set_password(&db, requester, password).await?;
            }
            let set = if calls.is_empty() { Ok(()) } else { set_on_all_shards(&db, calls).await };
            if let Err(error) = &set
                && error.is_not_applied()
            {
                return Err(if password.is_some() { ReplyError::partly_set(error) } else { error.clone() });
            }
            let own: Vec<_> = own.iter().map(|(name, value)| SettingChange { name, value }).collect();
            set_here(&db, &own)?;
            set
        };
        match set.await {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(&error),
        }
        bytes
    })))
}

/// The commands with which a shard sets these replicated settings.
fn setting_records(replicated: &[(&Setting, &[u8])]) -> Bytes {
    let mut records = Vec::new();
    for (setting, value) in replicated {
        records.extend_from_slice(&wire::record(EngineCommand::Setting, &[setting.name.as_bytes(), value]));
    }
    Bytes::from(records)
}

/// Replaces all passwords of the user `default` by this one. An empty password means that none is required.
async fn set_password(
    db: &Arc<DatabaseState>,
    requester: &Requester,
    password: &[u8],
) -> Result<(), ReplyError> {
    let set = change(db, requester, |accounts| {
        let before = &accounts.default_account().rules;
        let mut user = before.clone();
        user.set_password(Some(password).filter(|password| !password.is_empty()));
        let edits = if *before == user { vec![] } else { vec![(DEFAULT_USER.to_vec(), Some(user))] };
        Ok((edits, ()))
    });
    set.await
}

/// Applies process-local settings.
fn set_here(db: &DatabaseState, own: &[SettingChange<'_>]) -> Result<(), ReplyError> {
    db.process.config.set(own)?;
    let tracks = db.process.config.load().latency_tracking;
    db.stats.tracks_latency.store(tracks, std::sync::atomic::Ordering::Relaxed);
    db.tracking.limit();
    Ok(())
}

async fn set_on_all_shards(db: &DatabaseState, commands: Bytes) -> Result<(), ReplyError> {
    let refusal = db.process.router.change_settings(db.id, commands).await;
    // Invalidate the cache even after a failure: some shards may have applied the change.
    db.process.config.of_shards.forget();
    refusal?.map_or(Ok(()), Err)
}

/// Copies the first database's settings to shards that were created for other databases, with retries.
pub(crate) async fn copy_settings(db: Arc<DatabaseState>, links: Vec<Arc<Link>>) {
    for link in links {
        while let Err(error) =
            db.process.router.copy_settings(meridian_topology::DatabaseId::DEFAULT, &link, &[]).await
        {
            tracing::debug!(shard = %link.shard(), error = %error.text(), "failed to copy the settings to a new shard");
            tokio::time::sleep(SHARD_TIMEOUT).await;
        }
    }
}

/// CONFIG RESETSTAT resets the counters that INFO shows to the caller.
pub(super) fn reset_statistics(context: &HandlerContext<'_>) -> HandlerOutcome {
    let db = Arc::clone(context.db);
    let is_for_all = spans_processes(context.session);
    HandlerOutcome::Async(Box::pin(async move {
        if !is_for_all {
            reset_here(&db).await;
        } else if let Err(error) = reset_everywhere(&db).await {
            let mut reply = Vec::new();
            error.write(&mut reply);
            return reply;
        }
        b"+OK\r\n".to_vec()
    }))
}

/// CONFIG REWRITE always fails: no file is written, and process-local changes are lost when the process exits.
pub(super) fn rewrite() -> HandlerResult {
    Err(ReplyError::NO_CONFIG_FILE)
}
