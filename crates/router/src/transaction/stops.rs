//! Reports a script or a transaction that a limit has stopped outside its run: at a prepare, or while its keys were fetched.

use meridian_command::{EngineCommand, Limit, ReplyError, Stop, acl::ScriptReport, wire::Record};

/// The reply to `call`, with the report of its stop. `has_quota` tells whether its database has a memory limit.
///
/// # Errors
/// Returns `error` if it names no limit, or if `call` is a single command.
pub(super) fn report(call: &Record<'_>, error: ReplyError, has_quota: bool) -> Result<Vec<u8>, ReplyError> {
    let Some(limit) = Limit::of_error(&error, has_quota) else { return Err(error) };
    let script = call.args().get(1).unwrap_or_default();
    let (name, error) = match call.head.command {
        EngineCommand::ExecuteAll => (String::new(), error.aborting_transaction()),
        EngineCommand::Eval | EngineCommand::EvalRo => {
            (sha1_smol::Sha1::from(script).digest().to_string(), error)
        }
        _ if call.has_script() => (String::from_utf8_lossy(script).into_owned(), error),
        _ => return Err(error),
    };
    let mut reply = ScriptReport::of_stop(Some(Stop::new(limit, &name))).encode();
    error.write(&mut reply);
    Ok(reply)
}
