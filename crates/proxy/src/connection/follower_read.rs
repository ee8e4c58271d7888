//! Serves follower reads from a replica near this process.
//!
//! They are answered before the rest of the batch is sent, and no other command of the client runs meanwhile. So they
//! never see a later write of the client, and never return older data than an earlier read. Reads that no replica can
//! answer go to the leaders with the rest.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use meridian_command::{Command, ProxyCommand, ReplyError};
use meridian_router::local::{FollowerReadReply, ReadPoint};
use meridian_rt::clock::Instant;
use meridian_topology::ReadLevel;

use super::{
    Connection,
    batch::PartResult,
    batch_builder::{BatchBuilder, FollowerReadPart},
};
use crate::{DatabaseState, follower_read::level::SharedPositions, session::Session};

/// The replies that follower reads have produced before a batch is sent.
#[derive(Debug, Default)]
pub(super) struct FollowerReplies {
    /// When the first follower read started.
    pub(super) since: Option<Instant>,
    /// Per part, its replies if a replica has answered it.
    pub(super) parts: Vec<Option<PartResult>>,
}

/// The read consistency level of the next command.
#[inline]
pub(crate) fn read_level(session: &Session, db: &DatabaseState) -> ReadLevel {
    let level = session.read_level(db.read_level());
    // A tracking client would cache a stale value forever, and a watching client would overwrite a newer one.
    let needs_newest = || session.tracked().is_some() || session.is_watching();
    match level {
        ReadLevel::Linearizable => level,
        _ if needs_newest() => ReadLevel::Linearizable,
        _ => level,
    }
}

impl Connection {
    /// Whether a command would begin to record session positions while batches that record none are in flight.
    #[inline]
    pub(super) fn would_miss_replies(&self, command: Command, level: ReadLevel) -> bool {
        (level != ReadLevel::Linearizable || command == Command::Proxy(ProxyCommand::ClientConsistency))
            && self.session.reads().seen().is_none()
            && self.output.unfinished() > 0
    }

    /// Advances the session positions after a command outside a batch, which any shard may have answered.
    pub(super) fn note_unbatched_reply(&self) {
        if let Some(seen) = self.session.reads().seen() {
            seen.lock().note_all_replies(&self.db, self.builder.table());
        }
    }

    /// Lets replicas answer the eligible reads of the current batch.
    pub(super) async fn read_from_followers(&mut self) {
        let Some(seen) = self.session.reads().seen() else { return };
        let has_room = || !self.db.stats.pools.replies.is_crowded(self.output.leased_bytes());
        if self.builder.has_follower_reads() && has_room() {
            self.builder.answered = Box::pin(self.builder.read_from_followers(seen, &self.db)).await;
        } else if self.builder.reads() {
            seen.lock().note_age(Duration::ZERO);
        }
    }
}

/// Whether a replica may not have a script or a function yet that the leader has.
fn lacks_script(part: FollowerReadPart<'_>, replies: &[u8]) -> bool {
    let has = |error: ReplyError| replies.windows(error.line().len()).any(|window| window == error.line());
    part.scripts && (has(ReplyError::NO_SCRIPT) || has(ReplyError::FUNCTION_NOT_FOUND))
}

impl BatchBuilder {
    async fn read_from_followers(&self, seen: &SharedPositions, db: &Arc<DatabaseState>) -> FollowerReplies {
        let since = Instant::now();
        let mut parts: Vec<Option<PartResult>> = Vec::new();
        let mut later = Vec::new();
        let mut age = Duration::ZERO;
        let counted = &db.stats.follower_reads;
        let mut note = |part: FollowerReadPart<'_>, shown: ReadPoint| {
            counted.note_age(shown.age, part.count);
            let link = self.table().link(part.link);
            age = age.max(shown.age);
            let mut seen = seen.lock();
            seen.note_routes(self.table().slot_version(part.database));
            seen.advance(link.shard(), shown.index);
            drop(seen);
            db.access_samples.note(link, part.commands);
        };
        for (at, part) in self.follower_read_parts() {
            parts.resize_with(at + 1, || None);
            let link = self.table().link(part.link);
            // Only the leaders know where the slots have gone. Eventual reads can still use the old shard's stale data.
            if !part.demand.is_eventual() && !seen.lock().accepts_routes(db, self.table()) {
                continue;
            }
            let version = self.table().version_on(part.database, link.shard());
            let Some(wanted) = part.demand.of(link.shard(), version, seen) else { continue };
            let mut replies = Vec::with_capacity(part.commands.len() * 2 + 64);
            match db.process.router.follower_read(link, part.database, wanted, part.commands, &mut replies) {
                FollowerReadReply::Done(_) if lacks_script(part, &replies) => {}
                FollowerReadReply::Done(shown) => {
                    note(part, shown);
                    parts[at] = Some(Ok(replies.into()));
                }
                FollowerReadReply::Later => later.push((at, part, wanted)),
                FollowerReadReply::Behind => {}
            }
        }
        let later = later.into_iter().map(|(at, part, wanted)| async move {
            let link = self.table().link(part.link);
            let commands = Bytes::copy_from_slice(part.commands);
            let answer =
                db.process.router.read_nearest_replica(link, part.database, wanted, part.count, commands);
            (at, part, answer.await)
        });
        for (at, part, answer) in join_all(later).await {
            if let Some((replies, shown)) = answer.filter(|(replies, _)| !lacks_script(part, replies)) {
                note(part, shown);
                parts[at] = Some(Ok(replies));
            }
        }
        seen.lock().note_age(age);
        for (at, part) in self.follower_read_parts() {
            counted.add(part.demand, part.count, parts.get(at).is_some_and(Option::is_some));
        }
        FollowerReplies { since: Some(since), parts }
    }
}
