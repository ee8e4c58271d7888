//! Processes the report that a shard prepends to a script's reply: the script's calls for `MONITOR`, its errors, and
//! its ACL denials.

use meridian_command::{acl::ScriptReport, resolve};

use crate::{
    DatabaseState,
    auth::acl_log::{AclLogContext, AclLogKey, AclLogReason},
    clients::ConnectedClient,
};

/// Strips the report from the reply that begins at `start`, and records its contents.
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
    let settings = db.process.config.load();
    for (refused, object, count) in report.refused {
        let user = report.user.clone();
        let subject =
            AclLogKey { reason: AclLogReason::Denied(refused), place: AclLogContext::Lua, object, user };
        db.acl_log.add(&settings, client, subject, u64::from(count));
    }
}
