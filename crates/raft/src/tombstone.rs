//! What a removed replica leaves behind: for whom it voted, and how much it knew.
//!
//! A voter's promises bind the node, not the replica. Its vote counts once in a term, and goes to nobody whose log is
//! older than its own (Raft thesis, 3.6.1). A replica that comes back empty would have forgotten both. And while it catches
//! up, its log passes through lists of voters that are long out of force, in the end perhaps one that names nobody but this
//! node. So, until it knows what its predecessor knew, a replica neither votes for who knows less than that, nor stands for
//! election ([`crate::replica::RaftReplica::may_stand`]). To the others it is then like a replica that was never removed and has
//! only been slow: that is why elections stay safe.

use std::io;

use meridian_storage::{GroupLog, Log};

use crate::{
    log_store::{id_of, wait},
    snapshot::SnapshotStore,
    vote_record::VoteRecord,
};

/// Removes a replica's log and snapshots, but for a tombstone.
pub(crate) async fn write_tombstone(log: &Log, snapshots: &SnapshotStore, shard: u32) -> io::Result<()> {
    let group = log.group(shard);
    let (vote, record) = VoteRecord::load(&group)?;
    let Some(vote) = vote else {
        // It has promised nothing.
        wait(|done| log.remove_group(shard, None, done)).await?;
        return snapshots.clear();
    };
    let removed = group.state().last.as_ref().map(id_of).max(record.removed);
    let mut tombstone = record.of_removed(removed);
    wait(|done| log.remove_group(shard, Some(tombstone.encode(&vote)), done)).await?;
    snapshots.clear()?;
    tombstone.has_leftovers = false;
    wait(|done| group.save_vote(tombstone.encode(&vote), done)).await
}

/// Whether a group has anything on disk that a replica needs, or that is to be removed.
pub(crate) fn has_tombstone(group: &GroupLog) -> io::Result<bool> {
    Ok(group.state().last.is_some() || VoteRecord::load(group)?.1.has_leftovers)
}
