//! Reads keys of several shards without locks: a *cut*.
//!
//! Each shard returns the version of its keys with the replies, and is then asked for it again. If no version has changed, all
//! values stood together between the two rounds. Both rounds wait for exclusive locks, so no transaction is seen in part.

use bytes::Bytes;
use futures_util::future::try_join_all;
use meridian_command::{
    EngineCommand, ReplyError, Route,
    wire::{Records, Replies},
};

use super::{Coordinator, attempt::Share, internal, record};

/// After this many cuts, a read takes locks.
const CUTS_MAX: u32 = 2;

impl Coordinator<'_> {
    /// Returns the replies to each share. `None` if the records need locks, or their keys change too often.
    pub(super) async fn try_cut(
        &mut self,
        records: &[u8],
        shares: &[Share],
    ) -> Result<Option<Vec<Bytes>>, ReplyError> {
        if !self.conditions.is_empty() || !only_read_named_keys(records) {
            return Ok(None);
        }
        while self.failed_cuts < CUTS_MAX {
            let read = match try_join_all(shares.iter().map(|share| self.read(share, &share.records))).await {
                // The replies are too large. Under locks they have the budget of one command.
                Err(error) if error == ReplyError::OUTCOME_UNKNOWN => break,
                read => read?,
            };
            let again = try_join_all(shares.iter().map(|share| self.read(share, &[]))).await?;
            if read.iter().zip(&again).all(|((first, _), (second, _))| first == second) {
                return Ok(Some(read.into_iter().map(|(_, replies)| replies).collect()));
            }
            self.failed_cuts += 1;
            self.router.transaction_counts.note_retry(self.database);
        }
        Ok(None)
    }

    /// The version of a share's keys, and the replies to `reads`, which follow it.
    async fn read(&self, share: &Share, reads: &[u8]) -> Result<(Bytes, Bytes), ReplyError> {
        let mut records = record(internal(EngineCommand::TxVersion), &[&[], &share.records]);
        records.extend_from_slice(reads);
        let frames = self.call(&share.link, false, records).await?.0;
        let mut replies = Replies::new(&frames);
        let version = replies.next().ok_or(ReplyError::INTERNAL_MALFORMED)?;
        ReplyError::from_reply(version)
            .map_or_else(|| Ok((frames.slice_ref(version), frames.slice_ref(replies.rest()))), Err)
    }
}

fn only_read_named_keys(records: &[u8]) -> bool {
    Records::new(records).flatten().all(|record| {
        let spec = record.head.command.spec();
        matches!(spec.route, Route::Keys | Route::SplitKeys)
            && !spec.may_change_keys()
            && spec.pattern_positions(&record.call().0).is_empty()
    })
}
