//! Pops from the first of several lists or sorted sets that exists, without copying any of them.
//!
//! A blocking pop finds its key by a read, and is then an ordinary command of that key's shard. With locks, the workers of a
//! queue would take one job after the other. The other pops lock their keys, and so stay strictly serializable.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::try_join_all;
use meridian_command::{
    EngineCommand, ReplyError,
    number::parse_i64,
    wire::{Head, PrepareKind, Record, Replies},
};
use meridian_resp::elements;
use meridian_rt::Retry;

use super::{
    Coordinator, Sender, assemble,
    attempt::{Setback, Share},
    internal, record, shares_of,
};
use crate::{Link, Router, deadline, redirect::replan::split_by_shard};

/// The key at which a blocking pop has found elements.
#[derive(Debug)]
pub struct FoundElements {
    pub link: Arc<Link>,
    /// The slot version with which `link` was chosen.
    pub slot_version: u64,
    /// The pop with only that key.
    pub record: Vec<u8>,
    /// The number of elements.
    pub count: usize,
}

fn type_of(call: &Record<'_>, key: &[u8]) -> Vec<u8> {
    record(Head { command: EngineCommand::Type, ..call.head }, &[key])
}

impl Router {
    /// Reads which key of a blocking pop is the first that exists. With `needs_key`, its first key stands in for none.
    ///
    /// # Errors
    /// Fails, with nothing applied, if a shard does not answer.
    pub async fn find_elements(
        &self,
        from: Sender,
        call: &Record<'_>,
        needs_key: bool,
    ) -> Result<Option<FoundElements>, ReplyError> {
        let mut coordinator = Coordinator::new(self, from, &[], &|| None);
        let deadline = deadline::current().unwrap_or_else(|| self.deadline());
        let mut retry = Retry::until(coordinator.conflict_backoff(), deadline);
        let keys = call.keys();
        let first = loop {
            coordinator.refresh_table()?;
            match coordinator.first_key(call, &keys).await {
                Err(error) if error != ReplyError::TRANSACTION_MOVED => return Err(error),
                Err(moved) => retry.wait().await.map_err(|_| moved)?,
                Ok(first) => break first,
            }
        };
        let Some((position, count)) = first.or(needs_key.then_some((0, 0))) else { return Ok(None) };
        let key = keys.get(position).ok_or(ReplyError::INTERNAL_MALFORMED)?;
        let link = Arc::clone(coordinator.link_of(key)?);
        let slot_version = coordinator.table.version_on(from.0, link.shard());
        let record = call.pop_from(key).ok_or(ReplyError::INTERNAL_MALFORMED)?;
        Ok(Some(FoundElements { link, slot_version, record, count }))
    }
}

impl Coordinator<'_> {
    /// The position of the first key that exists, and the number of its elements. Each shard is read at its own moment.
    async fn first_key(
        &self,
        call: &Record<'_>,
        keys: &[&[u8]],
    ) -> Result<Option<(usize, usize)>, ReplyError> {
        let mut by_link: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (position, key) in keys.iter().enumerate() {
            let link = self.table.owner_of_key(self.database, key).ok_or(ReplyError::NO_MAP)?;
            by_link.entry(link).or_default().push(position);
        }
        let asked = by_link.into_iter().map(|(link, positions)| async move {
            let reads: Vec<u8> = positions.iter().flat_map(|at| type_of(call, keys[*at])).collect();
            let ask = record(internal(EngineCommand::TxFirst), &[&[], &reads]);
            let replies = self.call(self.table.link(link), false, ask).await.map_err(|error| {
                // A read that waits for a lock goes through the log.
                if error.is_outcome_unknown() { deadline::DEADLINE_PASSED } else { error }
            })?;
            let reply = replies.first()?;
            let error = || ReplyError::from_reply(reply).unwrap_or(ReplyError::INTERNAL_MALFORMED);
            let mut numbers = elements(reply).ok_or_else(error)?.filter_map(|number| {
                usize::try_from(parse_i64(number.strip_prefix(b":")?.trim_ascii_end())?).ok()
            });
            Ok::<_, ReplyError>(numbers.next().and_then(|at| positions.get(at).copied()).zip(numbers.next()))
        });
        Ok(try_join_all(asked).await?.into_iter().flatten().min())
    }

    /// Locks the keys of a command, and returns the length-prefixed replies to `TYPE` for each.
    pub(super) async fn lock_keys(&mut self, call: &Record<'_>) -> Result<Vec<u8>, Setback> {
        let records: Vec<u8> = call.keys().into_iter().flat_map(|key| type_of(call, key)).collect();
        let mut planned = split_by_shard(&records, &self.table, self.database).ok_or(ReplyError::NO_MAP)?;
        let shares = shares_of(&self.table, &mut planned);
        let votes = self.prepare(PrepareKind::ExclusiveLocks, shares).await?;
        Ok(assemble(&planned, votes.into_iter().map(|(_, vote)| vote.replies).collect()))
    }

    /// Locks all keys and reads their types, and then runs the command on one key.
    pub(super) async fn pop(&mut self, call: &Record<'_>) -> Result<Vec<u8>, Setback> {
        let types = self.lock_keys(call).await?;
        let found = Replies::new(&types).position(|reply| reply != b"+none\r\n");
        // Without any key, the command still checks its arguments.
        let key = *call.keys().get(found.unwrap_or(0)).ok_or(ReplyError::INTERNAL_MALFORMED)?;
        let only = call.pop_from(key).ok_or(ReplyError::INTERNAL_MALFORMED)?;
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
