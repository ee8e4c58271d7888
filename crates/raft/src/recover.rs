//! Recovers a group that has permanently lost its quorum.
//!
//! The group can no longer agree on anything, so one replica is forced to continue alone: its log gets an entry, made
//! by no leader, that names this node as the only voter. Entries that it lacks are lost, so it must be the most
//! up-to-date survivor. The other survivors then follow it like any lagging replica: of two logs, the one with the
//! later last term, or the longer one in the same term, holds everything that the other knows to be committed.

use std::{collections::BTreeMap, io};

use bytes::Bytes;
use meridian_storage::{GroupLog, Log, LogPosition};
use meridian_topology::{Durability, NodeId, ShardId};
use openraft::{EmptyNode, EntryPayload, entry::RaftEntry};

use crate::{
    applying::ApplyMark,
    log_store::{lost, wait},
    machine::{StateMachine, apply_marked},
    types::{Entry, Membership, Proposal, Vote},
    vote_record::VoteRecord,
    wire,
};

/// Makes this node the only voter of a group, regardless of the membership in its log. Its replica must be closed.
/// When reopened, it elects itself and applies its whole log, then the proposal `first`, before it serves as leader.
///
/// The new term is above `known_term`, the highest that the caller knows of: this replica may have missed elections,
/// and the map ignores leaders of earlier terms.
///
/// # Errors
/// If the disk fails, or the log is empty.
pub async fn force_single_voter(
    log: &Log,
    shard: ShardId,
    node: NodeId,
    known_term: u64,
    first: Option<Bytes>,
) -> io::Result<LogPosition> {
    let group = log.group(shard.0);
    let state = group.state();
    let last = state.last.ok_or_else(|| io::Error::other("the replica has received nothing yet"))?;
    let (vote, record) = VoteRecord::load(&group)?;
    let term = last.term.max(vote.map_or(0, |vote| vote.leader_id.term)).max(known_term) + 1;
    // Save the vote first: without the entry it is harmless, as no other node has seen it. The rest of the record is
    // reset, since it holds only obligations to nodes that are gone.
    let vote = record.of_recovered().encode(&Vote::new(term, node.0));
    wait(|done| group.save_vote(vote, done)).await?;
    let nodes = BTreeMap::from([(node.0, EmptyNode::new())]);
    let alone = Membership::new(vec![[node.0].into()], nodes);
    let alone = alone.map_err(|error| io::Error::other(error.to_string()))?;
    let position = LogPosition { term, index: last.index + 1 };
    let first = first.map(|proposal| EntryPayload::Normal(Proposal(proposal, Durability::Disk)));
    let payloads = [EntryPayload::Membership(alone)].into_iter().chain(first);
    let entries =
        payloads.zip(position.index..).map(|(payload, index)| Entry::new(wire::log_id(term, index), payload));
    wait(|done| group.append(entries.map(wire::entry_to_log).collect(), done)).await?;
    Ok(position)
}

/// Applies the entries after the index `applied`, as a recovered replica would.
pub(crate) fn apply_rest(
    log: &GroupLog,
    applied: u64,
    machine: &dyn StateMachine,
    mark: &ApplyMark,
    is_skipped: impl Fn(u64) -> bool,
) -> io::Result<()> {
    for index in applied + 1..=log.state().last.map_or(0, |last| last.index) {
        let entry =
            log.entries(index..index + 1, usize::MAX)?.into_iter().next().ok_or_else(|| lost(index))?;
        match wire::entry_from_log(entry)?.payload {
            EntryPayload::Normal(proposal) if !is_skipped(index) => {
                apply_marked(machine, mark, index, &proposal.0)?;
            }
            _ => machine.applied_other(index),
        }
    }
    Ok(())
}
