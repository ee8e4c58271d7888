//! The way out when the majority of a group is gone for ever.
//!
//! Nothing that the group still has can be agreed on, so one replica is told to go on by itself: its log gets an entry that
//! no leader has made and that names this node as the only voter. Whatever it lacks is lost, so it has to be the one that
//! has most. The other replicas that are left then follow it like any that has fallen behind: of two logs the one that ends
//! with the later term, or is longer in the same, holds everything that the other one knows to be committed.

use std::{collections::BTreeMap, io};

use bytes::Bytes;
use meridian_storage::{Log, LogPosition};
use meridian_topology::{NodeId, ShardId};
use openraft::{EmptyNode, EntryPayload, entry::RaftEntry};

use crate::{
    log_store::wait,
    types::{Entry, Membership, Proposal, Vote},
    vote_record::VoteRecord,
    wire,
};

/// Makes this node the only voter of a group, whatever its log says. Its replica must be closed; opened again, it elects
/// itself and applies everything that it has, and then the proposal `first`, before it leads.
///
/// Its term is above `known_term`, the highest that the caller knows of: this replica may have missed elections, and the map
/// records no leader of an earlier term.
///
/// # Errors
/// If the disk fails, or the log holds nothing to go on with.
pub async fn go_on_alone(
    log: &Log,
    shard: ShardId,
    node: NodeId,
    known_term: u64,
    first: Option<Bytes>,
) -> io::Result<LogPosition> {
    let group = log.group(shard.0);
    let state = group.state();
    let last = state.last.ok_or_else(|| io::Error::other("the replica has received nothing yet"))?;
    let (vote, _) = VoteRecord::load(&group)?;
    let term = last.term.max(vote.map_or(0, |vote| vote.leader_id.term)).max(known_term) + 1;
    // In this order: a vote without the entry is one that nobody has heard of. What is saved beside it binds the replica to
    // others, who are gone.
    let vote = VoteRecord::default().encode(&Vote::new(term, node.0));
    wait(|done| group.save_vote(vote, done)).await?;
    let nodes = BTreeMap::from([(node.0, EmptyNode::new())]);
    let alone = Membership::new(vec![[node.0].into()], nodes);
    let alone = alone.map_err(|error| io::Error::other(error.to_string()))?;
    let position = LogPosition { term, index: last.index + 1 };
    let first = first.map(|proposal| EntryPayload::Normal(Proposal(proposal)));
    let payloads = [EntryPayload::Membership(alone)].into_iter().chain(first);
    let entries =
        payloads.zip(position.index..).map(|(payload, index)| Entry::new(wire::log_id(term, index), payload));
    wait(|done| group.append(entries.map(wire::entry_to_log).collect(), done)).await?;
    Ok(position)
}
