//! Follows the changes of one database, across its shards, their leaders and slot moves.
//!
//! The nodes keep the changes in backlogs for as long as the cluster map has a [`Recording`], which a feed extends. A feed
//! fetches only when it is asked for more, so a slow consumer falls behind and finally has a gap, but delays nobody.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use meridian_engine::{ChangeBatch, Dialect, FeedMerger, FeedPosition, FeedWait, ReplayBase};
use meridian_resp::write_command;
use meridian_router::{ChangesError, LastChange, RecordedDatabase, Router, ShardChanges};
use meridian_rt::{Backoff, Retry, blocking, clock::Instant, retry::Expired};
use meridian_topology::{DatabaseChange, DatabaseId, NodeId, Recording, ShardId};
use tokio::{task::JoinSet, time::sleep};

use crate::memory::MemoryPart;

/// The pause before a shard without a current answer is asked again.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a feed waits for a record that must exist, or for an unreachable replica that may have it.
const MISSING_TIMEOUT: Duration = Duration::from_secs(30);
/// How long finding the end of the changes is retried.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
const HEAD_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(100));
/// How often a feed checks whether its recording must be extended.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// Every this many searches for the target of a slot move ask all shards, not only the database's current ones.
const WIDE_SEARCH_PERIOD: u32 = 20;
/// The most commands that wait while one shard has stopped within a log entry.
const HELD_BYTES_MAX: usize = 256 << 20;
/// Converting this many bytes takes milliseconds.
const LONG_BYTES: usize = 256 << 10;

/// Why a feed cannot begin or go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FeedFailure {
    /// The call may be repeated.
    #[error("{0}")]
    Unavailable(String),
    /// Changes after the position are lost, so the consumer needs a new copy.
    #[error("{0}")]
    Gap(String),
}

fn gap(reason: impl ToString) -> FeedFailure {
    FeedFailure::Gap(reason.to_string())
}

/// The end of a database's changes at one moment.
#[derive(Clone, Debug)]
pub struct FeedHead {
    recording: u64,
    shards: Vec<LastChange>,
}

impl FeedHead {
    /// Makes the nodes record a database for at least three quarters of `keep`, and finds the end of its changes.
    ///
    /// # Errors
    /// [`FeedFailure::Unavailable`] if the cluster refuses, or a shard has no leader for several seconds.
    #[meridian_rt::boxed]
    pub async fn find(
        router: &Router,
        database: DatabaseId,
        keep: Duration,
    ) -> Result<FeedHead, FeedFailure> {
        record(router, database, keep).await?;
        let mut retry = Retry::within(HEAD_BACKOFF, HEAD_TIMEOUT);
        loop {
            let failure = match recording(router, database) {
                None => "the database is not recorded".to_owned(),
                Some(Recording { id: recording, .. }) => {
                    match router.last_changes(RecordedDatabase { database, recording }).await {
                        Ok(shards) => return Ok(FeedHead { recording, shards }),
                        Err(error) => error.to_string(),
                    }
                }
            };
            retry.wait().await.map_err(|Expired| FeedFailure::Unavailable(failure))?;
        }
    }

    /// The id of the recording.
    pub fn recording(&self) -> u64 {
        self.recording
    }

    /// The position from which a feed has all later changes.
    pub fn position(&self) -> FeedPosition {
        let bases: Vec<ReplayBase> = self.shards.iter().map(|last| base(last, last.applied)).collect();
        FeedPosition::new(self.recording, &bases).expect("the cluster map has one shard for each slot")
    }

    /// Whether a consumer at `position` has every write that was acknowledged before the head was found.
    pub fn is_reached_at(&self, position: &FeedPosition) -> bool {
        position.recording() == self.recording
            && self.shards.iter().all(|last| position.has_passed(&base(last, last.changed)))
    }
}

fn base(last: &LastChange, index: u64) -> ReplayBase {
    ReplayBase { shard: last.shard, index, slot_version: last.slot_version, slots: last.slots.clone() }
}

fn recording(router: &Router, database: DatabaseId) -> Option<Recording> {
    router.map().databases.get(&database)?.recording
}

/// Begins or extends the recording, unless three quarters of `keep` are left.
async fn record(router: &Router, database: DatabaseId, keep: Duration) -> Result<(), FeedFailure> {
    let left_ms = recording(router, database).map_or(0, |one| one.until_ms.saturating_sub(router.wall_ms()));
    if Duration::from_millis(left_ms) >= keep * 3 / 4 {
        return Ok(());
    }
    let seconds = u32::try_from(keep.as_secs()).unwrap_or(u32::MAX);
    let changed = router.admin().change_database(DatabaseChange::Record { database, seconds }).await;
    changed
        .map(drop)
        .map_err(|error| FeedFailure::Unavailable(format!("changes cannot be recorded: {error}")))
}

async fn renew(
    router: Arc<Router>,
    RecordedDatabase { database, recording: id }: RecordedDatabase,
    keep: Duration,
) {
    loop {
        if recording(&router, database).is_some_and(|recording| recording.id == id)
            && let Err(error) = record(&router, database, keep).await
        {
            tracing::warn!(%database, %error, "the recording of changes was not extended");
        }
        sleep(RENEW_INTERVAL).await;
    }
}

/// The outcome of a feed's request to the nodes.
enum Answer {
    Read(ShardId, Result<ShardChanges, ChangesError>),
    /// The search for the shard that has opened slots. `is_final` if all of the database's shards have answered.
    Searched {
        found: Option<(ShardId, ShardChanges)>,
        is_final: bool,
    },
}

impl Answer {
    /// Charges the answer's batches to `memory`.
    fn held_in(self, mut memory: MemoryPart) -> (Answer, MemoryPart) {
        if let Answer::Read(_, Ok(changes)) | Answer::Searched { found: Some((_, changes)), .. } = &self {
            memory.hold(changes.batches.iter().map(Bytes::len).sum());
        }
        (self, memory)
    }
}

/// The state of reading one shard.
#[derive(Default)]
struct Reading {
    is_asked: bool,
    /// The node that has answered last.
    node: Option<NodeId>,
    /// Whether the last answer should be followed by a pause.
    is_behind: bool,
    /// Since when, and why, no current answer has come.
    failing: Option<(Instant, String)>,
    lacking_since: Option<Instant>,
    /// The memory of the last answer, while the merger has any of its batches.
    unmerged: MemoryPart,
}

/// The changes of a database from a position on, as RESP commands for a Redis.
pub struct Feed {
    router: Arc<Router>,
    recorded: RecordedDatabase,
    merger: FeedMerger,
    position: FeedPosition,
    /// The commands after `position`.
    held: Vec<u8>,
    /// The memory of `held`.
    memory: MemoryPart,
    readings: BTreeMap<ShardId, Reading>,
    /// Tasks, so that an answer is read off the shared connection even while the consumer pauses.
    requests: JoinSet<(Answer, MemoryPart)>,
    is_searching: bool,
    searches: u32,
    /// Since when a record has been missing although all shards are current.
    missing_since: Option<(Instant, FeedWait)>,
    _renewal: JoinSet<()>,
}

impl Feed {
    /// Continues after `position`. The recording outlasts the feed by at least three quarters of `keep`.
    pub fn resume(
        router: Arc<Router>,
        database: DatabaseId,
        position: FeedPosition,
        dialect: Dialect,
        keep: Duration,
    ) -> Feed {
        let recorded = RecordedDatabase { database, recording: position.recording() };
        let mut renewal = JoinSet::new();
        renewal.spawn(renew(Arc::clone(&router), recorded, keep));
        Feed {
            router,
            recorded,
            merger: FeedMerger::new(position.clone(), dialect),
            position,
            held: Vec::new(),
            memory: MemoryPart::default(),
            readings: BTreeMap::new(),
            requests: JoinSet::new(),
            is_searching: false,
            searches: 0,
            missing_since: None,
            _renewal: renewal,
        }
    }

    /// Charges the changes that are fetched, but not yet returned, to the stream that `memory` is a part of.
    pub(crate) fn charging(self, memory: &MemoryPart) -> Feed {
        Feed { memory: memory.another(), ..self }
    }

    /// The position after all commands that [`Feed::next`] has returned.
    pub fn position(&self) -> &FeedPosition {
        &self.position
    }

    /// The reason why a shard has not delivered its latest changes for `timeout`, if so.
    pub fn failure(&self, timeout: Duration) -> Option<&str> {
        let mut failing = self.readings.values().filter_map(|reading| reading.failing.as_ref());
        failing.find(|(since, _)| since.elapsed() >= timeout).map(|(_, reason)| reason.as_str())
    }

    /// Waits until the position advances, and returns the commands up to it, which may be none. They select their numbered
    /// database, and contain only whole transactions. Cancelling the call loses nothing.
    ///
    /// # Errors
    /// Only [`FeedFailure::Gap`], after which the feed is unusable. Unavailable nodes are retried.
    #[meridian_rt::boxed]
    pub async fn next(&mut self) -> Result<Bytes, FeedFailure> {
        loop {
            self.check_recording()?;
            self.ask();
            let (answer, memory) = match self.requests.join_next().await {
                Some(Ok(answer)) => answer,
                Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                // The runtime is shutting down.
                Some(Err(_)) => return std::future::pending().await,
                None => return Err(gap("all shards wait for a change that none of them has")),
            };
            let bytes = self.take(answer, memory)?;
            let Feed { merger, held, .. } = &mut *self;
            let mut merge = || merger.merge(|words| write_command(held, words.iter().copied()));
            if bytes > LONG_BYTES { blocking::in_place(merge) } else { merge() }.map_err(gap)?;
            for (shard, _) in self.merger.needs() {
                self.readings.entry(shard).and_modify(|reading| reading.unmerged.hold(0));
            }
            self.memory.hold(self.held.capacity());
            self.check_missing()?;
            match self.merger.position() {
                Some(position) if *position != self.position => {
                    self.position = position.clone();
                    self.memory.hold(0);
                    // The consumer counts the bytes that it keeps, and would not see spare capacity.
                    return Ok(std::mem::take(&mut self.held).into_boxed_slice().into());
                }
                None if self.held.len() > HELD_BYTES_MAX => {
                    return Err(gap("one shard is too far behind the others"));
                }
                _ => {}
            }
        }
    }

    fn check_recording(&self) -> Result<(), FeedFailure> {
        let RecordedDatabase { database, recording: id } = self.recorded;
        let map = self.router.map();
        let current = map.databases.get(&database).and_then(|database| database.recording);
        if map.epoch.0 < id || current.is_some_and(|recording| recording.id == id) {
            return Ok(());
        }
        Err(gap(
            "the recording of changes has ended: it was unused, nodes were declared lost, or the database was dropped",
        ))
    }

    /// Starts the requests that the merge needs.
    fn ask(&mut self) {
        let recorded = self.recorded;
        self.readings.retain(|shard, _| self.merger.follows(*shard));
        for (shard, after) in self.merger.needs() {
            let reading = self.readings.entry(shard).or_default();
            if std::mem::replace(&mut reading.is_asked, true) {
                continue;
            }
            let router = Arc::clone(&self.router);
            let node = reading.node;
            let is_behind = reading.is_behind;
            let memory = self.memory.another();
            self.requests.spawn(async move {
                if is_behind {
                    sleep(RETRY_DELAY).await;
                }
                Answer::Read(shard, router.changes_after(recorded, shard, after, node).await).held_in(memory)
            });
        }
        if let Some(FeedWait::Opening { version, version_min }) = self.merger.wait()
            && !std::mem::replace(&mut self.is_searching, true)
        {
            self.search(version, version_min);
        }
    }

    /// Looks for the shard that has opened slots, among those that are not followed.
    fn search(&mut self, version: u64, version_min: u64) {
        let router = Arc::clone(&self.router);
        let recorded = self.recorded;
        let map = self.router.map();
        let used: BTreeSet<ShardId> =
            map.databases.get(&recorded.database).iter().flat_map(|one| one.uses()).collect();
        self.searches = self.searches.wrapping_add(1);
        let is_wide = self.searches.is_multiple_of(WIDE_SEARCH_PERIOD);
        let candidates: Vec<ShardId> = (map.shards.keys().copied())
            .filter(|shard| {
                *shard != ShardId::META && !self.merger.follows(*shard) && (is_wide || used.contains(shard))
            })
            .collect();
        let memory = self.memory.another();
        self.requests.spawn(async move {
            let asked = candidates
                .iter()
                .map(|shard| router.changes_from_opening(recorded, *shard, version, version_min));
            let mut is_final = true;
            for (shard, answer) in candidates.iter().zip(join_all(asked).await) {
                match answer {
                    Ok(changes) => {
                        return Answer::Searched { found: Some((*shard, changes)), is_final }.held_in(memory);
                    }
                    Err(ChangesError::Unavailable(..)) if used.contains(shard) => is_final = false,
                    Err(_) => {}
                }
            }
            sleep(RETRY_DELAY).await;
            Answer::Searched { found: None, is_final }.held_in(memory)
        });
    }

    /// Hands the batches of an answer to the merger, and returns their size.
    fn take(&mut self, answer: Answer, memory: MemoryPart) -> Result<usize, FeedFailure> {
        let (shard, changes) = match answer {
            Answer::Searched { found, is_final } => {
                self.is_searching = false;
                self.missing_since.take_if(|_| !is_final);
                let Some((shard, changes)) = found else { return Ok(0) };
                self.merger.follow(shard, changes.after);
                (shard, changes)
            }
            Answer::Read(shard, answer) => {
                self.missing_since.take_if(|_| !answer.as_ref().is_ok_and(|changes| changes.is_current));
                match self.readings.entry(shard).or_default().note(shard, answer)? {
                    Some(changes) => (shard, changes),
                    None => return Ok(0),
                }
            }
        };
        let bytes = changes.batches.iter().map(Bytes::len).sum();
        let batches = changes.batches.into_iter().map(ChangeBatch::decode).collect::<Result<_, _>>();
        self.merger.add(shard, batches.map_err(gap)?, changes.through);
        self.readings.entry(shard).or_default().unmerged = memory;
        Ok(bytes)
    }

    fn check_missing(&mut self) -> Result<(), FeedFailure> {
        let is_moving = || {
            self.router
                .map()
                .databases
                .get(&self.recorded.database)
                .is_some_and(|database| database.moving.is_some())
        };
        let Some(wait) = self
            .merger
            .wait()
            .filter(|wait| matches!(wait, FeedWait::AllShards | FeedWait::Transaction(_)) || !is_moving())
        else {
            self.missing_since = None;
            return Ok(());
        };
        self.missing_since.take_if(|(_, earlier)| *earlier != wait);
        if self.missing_since.get_or_insert_with(|| (Instant::now(), wait)).0.elapsed() < MISSING_TIMEOUT {
            return Ok(());
        }
        Err(gap(match wait {
            FeedWait::AllShards => "a flush or swap has reached only some shards of the database",
            FeedWait::Transaction(_) => "a transaction has reached only some shards of the database",
            FeedWait::Opening { .. } | FeedWait::Closing => {
                "no replica has the migration of some slots any more"
            }
        }))
    }
}

impl Reading {
    fn note(
        &mut self,
        shard: ShardId,
        answer: Result<ShardChanges, ChangesError>,
    ) -> Result<Option<ShardChanges>, FeedFailure> {
        let failure = match &answer {
            Ok(changes) if changes.is_current || !changes.batches.is_empty() => None,
            Ok(_) => Some(format!("shard {shard} has no leader that delivers changes")),
            Err(error @ ChangesError::Lost(_)) => return Err(gap(error)),
            Err(error) => Some(error.to_string()),
        };
        match &answer {
            Err(error @ ChangesError::Lacking(_)) => {
                if self.lacking_since.get_or_insert_with(Instant::now).elapsed() >= MISSING_TIMEOUT {
                    return Err(gap(error));
                }
            }
            _ => self.lacking_since = None,
        }
        let since = self.failing.as_ref().map_or_else(Instant::now, |(since, _)| *since);
        (self.is_asked, self.is_behind) = (false, failure.is_some());
        self.failing = failure.map(|reason| (since, reason));
        self.node = answer.as_ref().ok().filter(|changes| changes.is_current).map(|changes| changes.node);
        Ok(answer.ok())
    }
}
