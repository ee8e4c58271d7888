//! Processes the report that a shard prepends to a script's reply: the script's calls for `MONITOR`, its errors, its
//! ACL denials, and the limit that has stopped it.

use meridian_command::{acl::ScriptReport, resolve};

use crate::{
    DatabaseState,
    auth::acl_log::{AclLogContext, AclLogKey, AclLogReason},
    clients::ConnectedClient,
};

/// Strips the report from the reply that begins at `start`, and records its contents. The error of a stop gets the
/// remedy, because shards do not know the database's name.
pub(super) fn extract(replies: &mut Vec<u8>, start: usize, db: &DatabaseState, client: &ConnectedClient) {
    let Some((report, reply)) = replies.get(start..).and_then(ScriptReport::split) else { return };
    let prefix = replies.len() - start - reply.len();
    replies.drain(start..start + prefix);
    for (db_index, words) in &report.executed {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        if let Ok((command, _)) = resolve(&words) {
            db.diagnostics.monitors.record_script_call(*db_index, command, &words);
        }
    }
    for (code, count) in &report.errors {
        db.stats.failed(code, u64::from(*count));
    }
    if let Some(stop) = &report.stop {
        db.diagnostics.note_stop(stop, &db.name);
        if replies.get(start) == Some(&b'-') && replies.ends_with(b"\r\n") {
            replies.truncate(replies.len() - 2);
            replies.extend_from_slice(format!(" ({})\r\n", stop.explain(&db.name)).as_bytes());
        }
    }
    let settings = db.process.config.load();
    for (refused, object, count) in report.refused {
        let user = report.user.clone();
        let subject =
            AclLogKey { reason: AclLogReason::Denied(refused), place: AclLogContext::Lua, object, user };
        db.acl_log.add(&settings, client, subject, u64::from(count));
    }
}
