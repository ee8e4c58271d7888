//! Pops from the first of several lists or sorted sets that exists, without copying any of them.

use std::sync::Arc;

use meridian_command::{
    EngineCommand, ReplyError,
    wire::{Head, PrepareKind, Record, Replies},
};

use super::{
    Coordinator, assemble,
    attempt::{Setback, Share},
    record, shares_of,
};
use crate::redirect::replan::split_by_shard;

/// Whether a command uses only the first of its keys that exists.
pub(super) fn is_pop(command: EngineCommand) -> bool {
    use EngineCommand as C;
    matches!(command, C::Blpop | C::Brpop | C::Bzpopmin | C::Bzpopmax) || counts_keys(command)
}

/// Whether the number of keys precedes them.
fn counts_keys(command: EngineCommand) -> bool {
    use EngineCommand as C;
    matches!(command, C::Lmpop | C::Blmpop | C::Zmpop | C::Bzmpop)
}

impl Coordinator<'_> {
    /// Locks the keys of a command, and returns the length-prefixed replies to `TYPE` for each.
    pub(super) async fn lock_keys(&mut self, call: &Record<'_>) -> Result<Vec<u8>, Setback> {
        let type_of = |key: &[u8]| record(Head { command: EngineCommand::Type, ..call.head }, &[key]);
        let records: Vec<u8> = call.keys().into_iter().flat_map(type_of).collect();
        let mut planned = split_by_shard(&records, &self.table, self.database).ok_or(ReplyError::NO_MAP)?;
        let shares = shares_of(&self.table, &mut planned);
        let votes = self.prepare(PrepareKind::ExclusiveLocks, shares).await?;
        Ok(assemble(&planned, votes.into_iter().map(|(_, vote)| vote.replies).collect()))
    }

    /// Locks all keys and reads their types, and then runs the command on one key.
    pub(super) async fn pop(&mut self, call: &Record<'_>) -> Result<Vec<u8>, Setback> {
        let (words, name) = call.call();
        let positions = call.head.command.spec().key_positions(&words).unwrap_or_default();
        let (first, last) = positions.first().zip(positions.last()).ok_or(ReplyError::INTERNAL_MALFORMED)?;
        let types = self.lock_keys(call).await?;
        let found = Replies::new(&types).position(|reply| reply != b"+none\r\n");
        // Without any key, the command still checks its arguments.
        let key = words[positions[found.unwrap_or(0)]];
        let mut args = [&words[name..*first], &[key], &words[last + 1..]].concat();
        if counts_keys(call.head.command) {
            args[first - name - 1] = b"1";
            // A missing end is a syntax error, however few keys remain.
            args.extend((last + 1 == words.len()).then_some(&b""[..]));
        }
        let mut only = record(call.head, &args);
        call.manner.note(&mut only);
        let share = Share::of(Arc::clone(self.link_of(key)?), only);
        let answers = self.commit(PrepareKind::UnderLocks, vec![share]).await?;
        let reply = answers
            .first()
            .and_then(|replies| Replies::new(replies).next())
            .ok_or(ReplyError::OUTCOME_UNKNOWN)?;
        // The key has expired meanwhile, so a later one may have the answer.
        if found.is_some() && super::waiting::is_null(reply) {
            Err(Setback::Conflict)
        } else {
            Ok(reply.to_vec())
        }
    }
}
