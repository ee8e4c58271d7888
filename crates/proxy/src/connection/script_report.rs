//! What shards tell of calls of scripts: it is noted or shown, and taken off the reply.

use meridian_command::{acl::ScriptReport, resolve};

use crate::{
    Shared,
    auth::acl_log::{Place, Reason, Subject},
    clients::Client,
};

/// Takes what is told off the reply that begins at `start`.
pub(super) fn hear(replies: &mut Vec<u8>, start: usize, shared: &Shared, client: &Client) {
    let Some((told, reply)) = replies.get(start..).and_then(ScriptReport::split) else { return };
    let prefix = replies.len() - start - reply.len();
    replies.drain(start..start + prefix);
    for (numbered, words) in &told.executed {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        if let Ok((command, _)) = resolve(&words) {
            shared.observed.monitors.hear_of_script(*numbered, command, &words);
        }
    }
    for (code, count) in &told.errors {
        shared.stats.failed(code, u64::from(*count));
    }
    let settings = shared.process.config.load();
    for (refused, object, count) in told.refused {
        let user = told.user.clone();
        let subject = Subject { reason: Reason::Denied(refused), place: Place::Lua, object, user };
        shared.acl_log.add(&settings, client, subject, u64::from(count));
    }
}
