//! Replaces a removed replica with a tombstone that keeps its vote and its last log position.
//!
//! A voter's promises bind the node, not the replica: it votes once per term, and never for a candidate whose log is
//! older than its own (Raft thesis, 3.6.1). A replica that came back empty would have forgotten both. And while it
//! catches up, its log passes through obsolete memberships, perhaps one in which this node is the only voter. So until
//! its log reaches its predecessor's position, a replica neither votes for a candidate behind that position nor starts
//! an election ([`crate::replica::RaftReplica::may_start_election`]). To the others it then looks like a slow replica that was
//! never removed, which keeps elections safe.

use std::io;

use meridian_storage::{GroupLog, Log};

use crate::{
    log_store::{id_of, wait},
    snapshot::SnapshotStore,
    vote_record::VoteRecord,
};

/// Deletes a replica's log and snapshots, leaving a tombstone.
pub(crate) async fn write_tombstone(log: &Log, snapshots: &SnapshotStore, shard: u32) -> io::Result<()> {
    let group = log.group(shard);
    let (vote, record) = VoteRecord::load(&group)?;
    let Some(vote) = vote else {
        // A replica that has never voted needs no tombstone.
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

/// Whether a group has log entries or leftovers of an unfinished removal on disk. A finished tombstone does not count.
pub(crate) fn has_replica_data(group: &GroupLog) -> io::Result<bool> {
    Ok(group.state().last.is_some() || VoteRecord::load(group)?.1.has_leftovers)
}
