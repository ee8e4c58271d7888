//! Bootstraps a replica that voted before it received its first entry.
//!
//! Such a replica knows no voters, so it never starts an election, and openraft refuses to bootstrap it. If its
//! candidate fails before sending any entry, a majority of such replicas would wait forever.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use meridian_storage::Log;
use meridian_topology::{NodeId, ShardId};
use openraft::{EmptyNode, EntryPayload, entry::RaftEntry, errors::EmptyMembership};

use crate::{
    log_store::wait,
    types::{Entry, Membership},
    wire,
};

/// Appends to an empty log the entry that [`crate::Group::bootstrap`] would write, after that call returned
/// [`crate::BootstrapError::Voted`]. The replica must be closed. A log that has entries by now is left unchanged.
///
/// The vote is kept. The entry is identical on all initial voters, so the result is as if the replica had bootstrapped
/// first and then voted.
///
/// # Errors
/// If the disk fails, or there are no voters.
pub async fn bootstrap_closed(log: &Log, shard: ShardId, voters: &BTreeSet<NodeId>) -> io::Result<()> {
    let group = log.group(shard.0);
    if group.state().last.is_some() {
        return Ok(());
    }
    let nodes: BTreeMap<u64, EmptyNode> = voters.iter().map(|voter| (voter.0, EmptyNode::new())).collect();
    if nodes.is_empty() {
        return Err(io::Error::other(EmptyMembership {}));
    }
    let first = Membership::new(vec![nodes.keys().copied().collect()], nodes);
    let first = first.map_err(|error| io::Error::other(error.to_string()))?;
    let entry = Entry::new(wire::log_id(0, 0), EntryPayload::Membership(first));
    wait(|done| group.append(vec![wire::entry_to_log(entry)], done)).await
}
