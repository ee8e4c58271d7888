//! Coordinates a *program*: a script or a command that needs the keys of several shards at once.
//!
//! The coordinator locks the keys that it knows of, fetches them, and has one shard, the *host*, run the program on the copies.
//! Large values stay where they are, and their shards try the run's commands on them. If the run has used other keys or lacked
//! such replies, it starts again with them. Otherwise the coordinator commits its writes under the same locks.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures_util::future::try_join_all;
use meridian_command::{
    EngineCommand, ReplyError,
    wire::{
        self, ChannelCounts, CopyAllowance, Head, KeySelection, ParticipantReply, PrepareKind, ProgramResult,
        ProgramWrites, Record, Records, Replies, RunHead,
    },
};
use meridian_resp::elements;
use meridian_rt::clock::Instant;
use meridian_topology::{DatabaseId, Feature, ShardId};

use super::{
    Coordinator,
    attempt::{Setback, Share, Vote, whole_database},
    batch::BatchCommands,
    commands_of, internal, record,
};
use crate::{Link, RoutingTable, deadline, local::TouchedKeys};

/// The most programs of a database for which this process holds copies of keys at one time.
const RUNS_AT_ONCE_MAX: usize = 4;

/// No client gets it.
const NOT_TOGETHER: ReplyError = ReplyError::new("ERR the scripts cannot run as one program");

/// The link to each shard of a program, and the keys there.
type ShardSelections = BTreeMap<ShardId, (Arc<Link>, KeySelection)>;

/// The records with which a program has locked each shard.
type LockedShares = BTreeMap<ShardId, Vec<u8>>;

/// The index of the link to the shard that runs a program, and stores the reply under its idempotency key: that of its first
/// key. The shard must have its scripts.
pub fn host_link(table: &RoutingTable, database: DatabaseId, call: &Record<'_>) -> Option<usize> {
    match call.keys().into_iter().find(|key| !key.is_empty()) {
        Some(key) => table.owner_of_key(database, key),
        None => table.owners(database).next(),
    }
}

/// The answer to `TX-FETCH` or `TX-RUN`.
enum Answer {
    Data(Vec<u8>),
    Missing(KeySelection),
    /// The run needs the receivers of these channels.
    Uncounted(ChannelCounts),
    /// The keys exceed the shard's allowance.
    TooLarge,
    LocksLost,
}

impl Coordinator<'_> {
    pub(super) async fn run_program(&mut self, call: &Record<'_>) -> Result<Vec<u8>, Setback> {
        let ProgramResult { reply, writes } = self.evaluate(call, false).await?;
        self.commit_writes(writes).await.map(|()| reply)
    }

    /// Runs scripts and commands that need not be atomic together as one program, and returns their length-prefixed replies.
    /// Those may be only the first ones, if the batch [may end](BatchCommands::may_end_after) after their number.
    ///
    /// # Errors
    /// [`Setback::Failed`] if any might behave otherwise alone. They share a budget. Without framed replies, a script's
    /// report cannot be told apart from those of the others.
    pub(super) async fn run_together(&mut self, batch: &BatchCommands) -> Result<Vec<u8>, Setback> {
        let records = &batch.records[..];
        let db_index = Records::new(records).flatten().next().map_or(0, |first| first.head.db_index);
        // The locks count as the access to the keys, before the run and in one numbered database.
        let is_misjudged = |call: Record<'_>| {
            call.head.db_index != db_index
                || matches!(call.head.command, EngineCommand::ObjectIdletime | EngineCommand::ObjectFreq)
        };
        if Records::new(records).flatten().map(wire::without_key).any(is_misjudged) {
            return Err(Setback::Failed(NOT_TOGETHER));
        }
        let all = record(Head { db_index, ..internal(EngineCommand::ExecuteAll) }, &[&[], records]);
        let call = Records::new(&all).next().and_then(Result::ok).ok_or(ReplyError::INTERNAL_MALFORMED)?;
        let ProgramResult { reply, writes } = self.evaluate(&call, true).await?;
        let mut replies = Vec::new();
        let parsed = elements(&reply).ok_or(Setback::Failed(NOT_TOGETHER))?;
        let executed = parsed.left();
        for mut one in parsed {
            if self.frames_replies() {
                one = content_of_bulk(one).ok_or(ReplyError::INTERNAL_MALFORMED)?;
            }
            if ReplyError::from_reply(one).is_some_and(|error| !batch.may_keep(&error)) {
                return Err(Setback::Failed(NOT_TOGETHER));
            }
            Replies::put(&mut replies, one);
        }
        let count = Replies::new(&replies).count();
        // A reply that cannot be parsed must not pass for an early end: its command would run again.
        if count as u64 != executed.max(1)
            || count < wire::commands(records).count() && !batch.may_end_after(count)
        {
            return Err(Setback::Failed(NOT_TOGETHER));
        }
        self.commit_writes(writes).await.map(|()| replies)
    }

    fn frames_replies(&self) -> bool {
        self.table.format().has(Feature::IdempotentBatches)
    }

    /// Runs a program until it has had all its inputs, and keeps their locks. Nothing is written yet.
    async fn evaluate(&mut self, call: &Record<'_>, is_batch: bool) -> Result<ProgramResult, Setback> {
        let table = Arc::clone(&self.table);
        let host = host_link(&table, self.database, call).ok_or(ReplyError::NO_MAP)?;
        let requests = if is_batch { commands_of(call) } else { call.bytes };
        self.router.provide_scripts(&table, self.database, &[(host, requests)]).await?;
        let host = table.link(host);
        self.inputs.begin(call);
        let may_write = call.inner().any(|one| one.head.command.spec().is_write());
        let kind = if may_write { PrepareKind::ExclusiveLocks } else { PrepareKind::SharedLocks };
        let mut head = RunHead {
            id: self.id,
            time_ms: 0,
            fill: 0,
            is_batch,
            is_long: self.is_long_batch,
            frames_replies: is_batch && self.frames_replies(),
            scans_ranges: true,
            host: host.shard(),
            slots: table.slot_ends(self.database),
        };
        let mut locked = LockedShares::new();
        let mut needs_locks = true;
        loop {
            if self.inputs.selection.is_whole && is_batch {
                return Err(Setback::Failed(NOT_TOGETHER));
            }
            let by_shard = self.divide(&self.inputs.selection, host)?;
            if needs_locks {
                for (_, Vote { point, .. }) in self.lock(kind, &by_shard, call, &mut locked).await? {
                    // Every key that a shard may have shown as expired is expired in the run.
                    head.time_ms = head.time_ms.max(point.stamp_ms);
                    head.fill = head.fill.max(point.fill);
                }
                head.id = self.id;
                if is_batch && let Some(error) = wire::memory_error(head.fill) {
                    self.full_shards = by_shard.keys().map(|shard| (*shard, error.clone())).collect();
                }
            }
            // Under the same locks, runs differ only in their inputs, even if they derive keys from the time.
            needs_locks = match self.run_once(call, &by_shard, &head, host).await {
                Ok(Answer::Data(result)) => {
                    return Ok(ProgramResult::decode(&result).ok_or(ReplyError::INTERNAL_MALFORMED)?);
                }
                Ok(Answer::Missing(missing)) => self.inputs.add(missing),
                Ok(Answer::Uncounted(channels)) => {
                    self.inputs.receivers.count(self.router, self.database, channels).await?;
                    false
                }
                Ok(Answer::LocksLost | Answer::TooLarge) => return Err(self.was_too_slow()),
                Err(_) if self.inputs.stop_prefetching() => false,
                Err(error) => return Err(error.into()),
            };
            if Instant::now() >= deadline::current().unwrap_or_else(|| self.router.deadline()) {
                return Err(deadline::DEADLINE_PASSED.into());
            }
        }
    }

    async fn commit_writes(&mut self, by_shard: Vec<ProgramWrites>) -> Result<(), Setback> {
        let table = &self.table;
        let mut shares = Vec::new();
        for writes in by_shard {
            let link = table
                .owners(self.database)
                .map(|link| table.link(link))
                .find(|link| link.shard() == writes.shard);
            let mut share =
                Share::of(Arc::clone(link.ok_or(ReplyError::INTERNAL_MALFORMED)?), writes.records);
            share.terms = writes.terms;
            shares.push(share);
        }
        let publishes = shares
            .iter()
            .flat_map(|share| wire::commands(&share.records))
            .any(|command| command == EngineCommand::TxPublish);
        self.commit(PrepareKind::UnderLocks, shares).await?;
        if publishes {
            // The commit sends the messages, and no lock holds back the client's next ones.
            self.router.await_commits(self.database).await;
        }
        Ok(())
    }

    /// Fetches the inputs, and runs the program on them.
    async fn run_once(
        &self,
        call: &Record<'_>,
        by_shard: &ShardSelections,
        head: &RunHead,
        host: &Link,
    ) -> Result<Answer, ReplyError> {
        let selection = &self.inputs.selection;
        self.track_reads(call, selection, head.host);
        let _turn = self.router.turns.take(self.database, Vec::new(), RUNS_AT_ONCE_MAX).await;
        let Some(fetched) = self.fetch(by_shard, head).await? else { return Ok(Answer::LocksLost) };
        let head = head.encode();
        let selection = selection.encode();
        let mut args = vec![&head[..], &selection, &fetched, call.bytes];
        args.extend(self.inputs.receivers.encoded());
        self.ask(host, record(internal(EngineCommand::TxRun), &args)).await
    }

    /// Tells the client's cache which keys a script may read, before they are read.
    fn track_reads(&self, call: &Record<'_>, selection: &KeySelection, host: ShardId) {
        if let Some(caches) = self.router.caches_of(self.database)
            && call.has_script()
        {
            let read = selection.keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
            // The keys that match a pattern are not known here.
            let flushed = !selection.patterns.is_empty();
            let touched = TouchedKeys { read, flushed, database: self.database, ..TouchedKeys::default() };
            caches.touched(host, &[self.client], &[touched]);
        }
    }

    /// Takes the locks for a run, and returns the votes of the shards that it has asked.
    async fn lock(
        &mut self,
        kind: PrepareKind,
        by_shard: &ShardSelections,
        call: &Record<'_>,
        locked: &mut LockedShares,
    ) -> Result<Vec<(ShardId, Vote)>, Setback> {
        // The lock counts as the access to the keys, which the run does not make.
        let is_untouched = call.manner.untouched || call.inner().all(|one| one.manner.untouched);
        let command = if is_untouched { EngineCommand::Exists } else { EngineCommand::Touch };
        let access = Head { db_index: call.head.db_index, ..internal(command) };
        let mut shares: Vec<Share> =
            by_shard.values().map(|(link, own)| lock_share(link, own, access)).collect();
        let earlier = std::mem::replace(
            locked,
            shares.iter().map(|share| (share.link.shard(), share.records.clone())).collect(),
        );
        if earlier.is_empty() || !self.may_keep_locks() {
            return self.prepare(kind, shares).await;
        }
        // The next fetch shows that the other shards still have their locks.
        shares.retain(|share| earlier.get(&share.link.shard()) != Some(&share.records));
        self.prepare_again(kind, shares).await
    }

    /// The part of a selection that each shard locks.
    fn divide(&self, selection: &KeySelection, host: &Arc<Link>) -> Result<ShardSelections, ReplyError> {
        let KeySelection { keys, patterns, is_whole, covers_all, scans, copied, calls, idempotency_keys } =
            selection;
        let empty = |link: &Arc<Link>| {
            (
                Arc::clone(link),
                KeySelection {
                    patterns: patterns.clone(),
                    is_whole: *is_whole,
                    covers_all: *covers_all,
                    scans: scans.clone(),
                    idempotency_keys: idempotency_keys.clone(),
                    ..KeySelection::default()
                },
            )
        };
        let owners: Vec<usize> =
            if *is_whole { self.table.owners(self.database).collect() } else { Vec::new() };
        let all = owners.into_iter().map(|link| self.table.link(link));
        let mut by_shard: BTreeMap<_, _> =
            all.chain([host]).map(|link| (link.shard(), empty(link))).collect();
        for key in keys {
            let link = self.link_of(key)?;
            let (_, own) = by_shard.entry(link.shard()).or_insert_with(|| empty(link));
            own.keys.insert(key.clone());
            own.copied.extend(copied.get(key).cloned());
            own.calls.extend(calls.get(key).map(|records| (key.clone(), records.clone())));
        }
        Ok(by_shard)
    }

    /// The selected keys of all shards but the host. `None` if one has released its locks.
    ///
    /// The shards share one limit of memory. Those that need more than an equal part get the rest, one after the other.
    async fn fetch(&self, by_shard: &ShardSelections, head: &RunHead) -> Result<Option<Vec<u8>>, ReplyError> {
        let encoded = head.encode();
        let ask = |(link, own): &(Arc<Link>, KeySelection), allowance: CopyAllowance| {
            let args = [&encoded[..], &own.encode(), &allowance.encode()];
            (Arc::clone(link), record(internal(EngineCommand::TxFetch), &args))
        };
        let others: Vec<_> = by_shard.values().filter(|(link, _)| link.shard() != head.host).collect();
        let equal = CopyAllowance { used: 0, shards: others.len() as u64 };
        let first = others.iter().map(|own| ask(own, equal));
        let answers =
            try_join_all(first.map(|(link, record)| async move { self.ask(&link, record).await })).await?;
        let mut fetched = Vec::new();
        let mut large = Vec::new();
        for (own, answer) in others.into_iter().zip(answers) {
            match answer {
                Answer::Data(records) => fetched.extend(records),
                Answer::TooLarge => large.push(own),
                Answer::Missing(_) | Answer::Uncounted(_) | Answer::LocksLost => return Ok(None),
            }
        }
        for own in large {
            let (link, record) = ask(own, CopyAllowance { used: fetched.len() as u64, shards: 1 });
            let Answer::Data(records) = self.ask(&link, record).await? else { return Ok(None) };
            fetched.extend(records);
        }
        Ok(Some(fetched))
    }

    async fn ask(&self, link: &Link, record: Vec<u8>) -> Result<Answer, ReplyError> {
        let replies = self.call(link, false, record).await?;
        let reply = replies.first()?;
        match ParticipantReply::decode(reply) {
            Some(ParticipantReply::Data(data)) => Ok(Answer::Data(data.to_vec())),
            Some(ParticipantReply::Missing(keys)) => {
                KeySelection::decode(keys).map(Answer::Missing).ok_or(ReplyError::INTERNAL_MALFORMED)
            }
            Some(ParticipantReply::Uncounted(channels)) => {
                ChannelCounts::decode(channels).map(Answer::Uncounted).ok_or(ReplyError::INTERNAL_MALFORMED)
            }
            Some(ParticipantReply::Busy) => Ok(Answer::TooLarge),
            Some(_) => Ok(Answer::LocksLost),
            None => Err(ReplyError::from_reply(reply).unwrap_or(ReplyError::INTERNAL_MALFORMED)),
        }
    }
}

fn content_of_bulk(reply: &[u8]) -> Option<&[u8]> {
    let start = reply.iter().position(|byte| *byte == b'\n')? + 1;
    reply[start..].strip_suffix(b"\r\n")
}

/// The share that locks a shard's part of a selection. `access` is the command that names its keys.
fn lock_share(link: &Arc<Link>, own: &KeySelection, access: Head) -> Share {
    if own.is_whole {
        return whole_database(link);
    }
    let keys: Vec<&[u8]> = own.keys.iter().map(Vec::as_slice).collect();
    let touch = (!keys.is_empty()).then(|| record(access, &keys));
    Share::of(Arc::clone(link), touch.unwrap_or_default())
}
