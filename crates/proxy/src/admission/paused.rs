//! Decides which calls `CLIENT PAUSE` suspends and which are exempt.
//!
//! A write pause suspends every call that may write. That includes scripts and functions without the `no-writes` flag.
//! EVAL carries the script's text; for EVALSHA and FCALL the flags are fetched from the shards. Unknown scripts and
//! functions are suspended, as in Redis.

use bytes::Bytes;
use meridian_command::{
    Command, EngineCommand, ProxyCommand, ReplyError,
    shebang::{ScriptFlags, script_head},
};
use meridian_resp::{Value, decode};

use crate::{
    DatabaseState,
    admission::{gate::AdmittedCall, pause::ClientPause},
    session::Session,
};

/// A call that has to wait for the end of a pause.
#[derive(Debug)]
pub(crate) struct PausedCall {
    /// The paused command: the call itself, or one that EXEC would execute.
    pub(crate) command: Command,
    /// The call is exempt if all of these are read-only. If the list is empty, it is never exempt.
    unless: Vec<Callee>,
}

/// A script or function whose flags are not visible in the call that runs it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Callee {
    /// A script, by its SHA-1.
    Script(Vec<u8>),
    /// A function, by its name.
    Function(Vec<u8>),
}

/// Whether a call really writes, given that its command is subject to a write pause.
#[derive(Debug, PartialEq, Eq)]
enum CallAccess {
    Writes,
    Reads,
    Depends(Callee),
}

impl CallAccess {
    /// `args` are the arguments after the command name.
    fn of(command: Command, args: &[&[u8]]) -> CallAccess {
        let Some(first) = args.first() else { return CallAccess::Writes };
        match command {
            Command::Engine(EngineCommand::Eval) if declares_no_writes(first) => CallAccess::Reads,
            Command::Engine(EngineCommand::Evalsha) => CallAccess::Depends(Callee::Script(first.to_vec())),
            Command::Engine(EngineCommand::Fcall) => CallAccess::Depends(Callee::Function(first.to_vec())),
            _ => CallAccess::Writes,
        }
    }
}

/// Whether a script declares the `no-writes` flag in its shebang line.
pub(crate) fn declares_no_writes(script: &[u8]) -> bool {
    script_head(script).is_ok_and(|head| reads(head.flags))
}

fn reads(flags: ScriptFlags) -> bool {
    flags.contains(ScriptFlags::NO_WRITES)
}

impl PausedCall {
    /// Returns `None` if the pause does not apply to the call.
    pub(crate) fn of(
        session: &mut Session,
        pause: &ClientPause,
        call: &AdmittedCall<'_>,
    ) -> Option<PausedCall> {
        // Every connection starts in the default database, whose pause must not hold up the clients of others.
        let is_login = matches!(call.command, Command::Proxy(ProxyCommand::Auth | ProxyCommand::Hello));
        if is_login || session.listener().is_sentinel() {
            return None;
        }
        let mut held = PausedCall { command: call.command, unless: Vec::new() };
        if pause.holds_all() {
            return Some(held).filter(|held| pause.holds(held.command));
        }
        let mut depends = |command: Command, args: &[&[u8]]| {
            if !pause.holds(command) {
                return false;
            }
            match CallAccess::of(command, args) {
                CallAccess::Reads => return false,
                CallAccess::Depends(callee) => held.unless.push(callee),
                CallAccess::Writes => {
                    held.unless.clear();
                    held.command = command;
                    return true;
                }
            }
            held.command = command;
            false
        };
        let writes = match (call.command, session.transaction()) {
            (Command::Proxy(ProxyCommand::Exec), Some(transaction)) => transaction
                .queued()
                .iter()
                .any(|queued| depends(queued.command, &queued.words()[queued.name..])),
            (command, _) => depends(command, call.args.as_slice()),
        };
        (writes || !held.unless.is_empty()).then_some(held)
    }
}

impl PausedCall {
    /// Whether the shards confirm that none of the scripts and functions that the call runs can write.
    pub(crate) async fn only_reads(&self, db: &DatabaseState) -> bool {
        for callee in &self.unless {
            let flags = match callee {
                Callee::Script(sha) => flags_of_script(db, sha).await,
                Callee::Function(name) => flags_of_function(db, name).await,
            };
            if !flags.is_some_and(reads) {
                return false;
            }
        }
        !self.unless.is_empty()
    }
}

/// Returns the flags of a script, from any shard that has it.
async fn flags_of_script(db: &DatabaseState, sha: &[u8]) -> Option<ScriptFlags> {
    let router = &db.process.router;
    match router.find_script(&router.table(), db.id, sha).await {
        Ok(found) => return script_head(&found?.text).ok().map(|head| head.flags),
        Err(error) => tracing::debug!(error = %error.text(), "failed to fetch a script from a shard"),
    }
    None
}

/// Returns the flags of a function. One shard is enough to ask, since all have the same functions.
async fn flags_of_function(db: &DatabaseState, name: &[u8]) -> Option<ScriptFlags> {
    match libraries(db).await {
        Ok(libraries) => found(&libraries, name),
        Err(error) => {
            tracing::debug!(error = %error.text(), "failed to fetch the function list from a shard");
            None
        }
    }
}

/// Fetches the reply to FUNCTION LIST from one shard.
async fn libraries(db: &DatabaseState) -> Result<Value, ReplyError> {
    let table = db.process.router.table();
    let link = table.owners(db.id).next().ok_or(ReplyError::NO_MAP)?;
    let call = meridian_router::ShardCall::of(db.id, EngineCommand::FunctionList, std::iter::empty());
    let replies = db.process.router.execute(table.link(link), call).await?;
    let decoded = decode(&Bytes::copy_from_slice(replies.first()?)).ok().flatten();
    decoded.map(|(value, _)| value).ok_or(ReplyError::INTERNAL_MALFORMED)
}

/// The flags of a function in a reply to FUNCTION LIST.
fn found(libraries: &Value, name: &[u8]) -> Option<ScriptFlags> {
    let functions = elements(libraries).iter().filter_map(|library| field(library, "functions"));
    let function = functions.flat_map(elements).find(|function| {
        let known = field(function, "name").and_then(Value::as_str);
        known.is_some_and(|known| known.as_bytes().eq_ignore_ascii_case(name))
    })?;
    let flags = elements(field(function, "flags")?).iter().filter_map(Value::as_str);
    Some(flags.filter_map(|flag| ScriptFlags::named(flag.as_bytes())).collect())
}

fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Array(elements) => elements,
        _ => &[],
    }
}

/// Looks up a field in a RESP2 map, which is an array of alternating names and values.
fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    let pairs = elements(map).as_chunks::<2>().0;
    pairs.iter().find(|[key, _]| key.as_str() == Some(name)).map(|[_, value]| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(command: EngineCommand, first: &str) -> CallAccess {
        CallAccess::of(Command::Engine(command), &[first.as_bytes(), b"0"])
    }

    #[test]
    fn a_script_reads_only_if_it_says_so() {
        assert_eq!(known(EngineCommand::Eval, "return 1"), CallAccess::Writes);
        assert_eq!(known(EngineCommand::Eval, "#!lua\nreturn 1"), CallAccess::Writes);
        assert_eq!(
            known(EngineCommand::Eval, "#!lua flags=allow-oom,no-writes\nreturn 1"),
            CallAccess::Reads
        );
        assert_eq!(known(EngineCommand::Eval, "#!lua flags=no-such\nreturn 1"), CallAccess::Writes);
        assert_eq!(known(EngineCommand::Set, "#!lua flags=no-writes\nreturn 1"), CallAccess::Writes);
        assert_eq!(
            known(EngineCommand::Evalsha, "abc"),
            CallAccess::Depends(Callee::Script(b"abc".to_vec()))
        );
        assert_eq!(known(EngineCommand::Fcall, "f"), CallAccess::Depends(Callee::Function(b"f".to_vec())));
    }

    #[test]
    fn the_flags_of_a_function_are_found_by_its_name() {
        let text = |text: &str| Value::Bulk(Bytes::copy_from_slice(text.as_bytes()));
        let function = |name, flags: &[&str]| {
            let flags = flags.iter().map(|flag| text(flag)).collect();
            Value::Array(vec![text("name"), text(name), text("flags"), Value::Array(flags)])
        };
        let library = |functions| Value::Array(vec![text("functions"), Value::Array(functions)]);
        let listed = Value::Array(vec![
            library(vec![function("f", &[]), function("g", &["no-writes", "allow-oom"])]),
            library(vec![function("h", &["no-writes"])]),
        ]);
        let both = ScriptFlags::NO_WRITES | ScriptFlags::ALLOW_OOM;
        assert_eq!(found(&listed, b"f"), Some(ScriptFlags::empty()));
        assert_eq!(found(&listed, b"g"), Some(both));
        assert_eq!(found(&listed, b"h"), Some(ScriptFlags::NO_WRITES));
        assert_eq!(found(&listed, b"i"), None);
        assert_eq!(found(&Value::Null, b"f"), None);
    }
}
