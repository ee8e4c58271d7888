//! Binds openraft's type parameters to this crate's types.
//!
//! One entry carries one opaque [`Proposal`]: the same bytes go to the log, to every follower and to the state
//! machine.

use std::any::Any;

use bytes::Bytes;
use meridian_topology::Durability;
use openraft::{EmptyNode, EntryPayload, impls, raft::responder::Responder, vote::RaftLeaderId};
use parking_lot::Mutex;

use crate::machine::ProposalReply;

/// Binds openraft's type parameters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RaftTypeConfig;

impl openraft::RaftTypeConfig for RaftTypeConfig {
    type D = Proposal;
    type R = ApplyReply;
    type NodeId = u64;
    type Node = EmptyNode;
    type Term = u64;
    type LeaderId = impls::leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, EmptyNode>;
    type Payload = EntryPayload<Proposal, Membership>;
    type Entry = openraft::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = crate::runtime::SeededRuntime;
    type Responder<T>
        = ProposalResponder<T>
    where
        T: Send + 'static;
    type Batch<T>
        = impls::InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = impls::BoxedErrorSource;
}

pub(crate) type Raft = openraft::Raft<RaftTypeConfig, crate::machine::Applier>;
pub(crate) type Vote = openraft::alias::VoteOf<RaftTypeConfig>;
pub(crate) type LogId = openraft::alias::LogIdOf<RaftTypeConfig>;
pub(crate) type Entry = openraft::alias::EntryOf<RaftTypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, EmptyNode>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<RaftTypeConfig>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<RaftTypeConfig>;
pub(crate) type Snapshot = openraft::alias::SnapshotOf<RaftTypeConfig, crate::snapshot::SnapshotHandle>;
pub(crate) type Metrics = openraft::RaftMetrics<RaftTypeConfig>;
pub(crate) type RpcError = openraft::errors::RPCError<RaftTypeConfig>;
pub(crate) type AppendRequest = openraft::raft::AppendEntriesRequest<RaftTypeConfig>;
pub(crate) type AppendResult = openraft::raft::AppendResult<RaftTypeConfig>;
pub(crate) type VoteRequest = openraft::raft::VoteRequest<RaftTypeConfig>;
pub(crate) type VoteResponse = openraft::raft::VoteResponse<RaftTypeConfig>;

/// The payload of an entry, as the proposer encoded it. With [`Durability::Memory`] the entry is [volatile](crate::volatile).
#[derive(Clone, PartialEq, Eq, derive_more::Debug, derive_more::Display)]
#[debug("{} bytes", _0.len())]
#[display("{self:?}")]
pub(crate) struct Proposal(pub(crate) Bytes, pub(crate) Durability);

pub(crate) fn is_volatile(entry: &Entry) -> bool {
    matches!(entry.payload, EntryPayload::Normal(Proposal(_, Durability::Memory)))
}

/// The state machine's reply; empty for entries that are not proposals.
///
/// The lock is never contended: it only makes the type `Sync`, which openraft requires.
#[derive(Default)]
pub(crate) struct ApplyReply(Mutex<Option<ProposalReply>>);

impl ApplyReply {
    pub(crate) fn new(reply: ProposalReply) -> Self {
        ApplyReply(Mutex::new(Some(reply)))
    }

    pub(crate) fn into_reply(self) -> ProposalReply {
        self.0.into_inner().unwrap_or_else(|| Box::new(()) as Box<dyn Any + Send>)
    }
}

/// Runs a closure with the outcome of an entry, on the apply path; with `None` if the outcome is unknown.
pub(crate) struct ProposalResponder<T: Send + 'static>(Option<Box<dyn FnOnce(Option<T>) + Send>>);

impl<T: Send + 'static> ProposalResponder<T> {
    pub(crate) fn new(done: impl FnOnce(Option<T>) + Send + 'static) -> Self {
        ProposalResponder(Some(Box::new(done)))
    }
}

impl<T: Send + 'static> Responder<RaftTypeConfig, T> for ProposalResponder<T> {
    fn on_complete(mut self, outcome: T) {
        if let Some(done) = self.0.take() {
            done(Some(outcome));
        }
    }
}

impl<T: Send + 'static> Drop for ProposalResponder<T> {
    fn drop(&mut self) {
        let Some(done) = self.0.take() else { return };
        let lost = LostOutcomeGuard(Some(done));
        // Run it in another task: the proposer may hold a lock that `done` takes.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { drop(lost) });
        }
    }
}

/// Reports an unknown outcome when dropped, which also covers a task that never runs.
struct LostOutcomeGuard<T>(Option<Box<dyn FnOnce(Option<T>) + Send>>);

impl<T> Drop for LostOutcomeGuard<T> {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    };

    use super::*;

    #[test]
    fn a_dropped_completion_reports_that_the_outcome_was_lost() {
        let lost = Arc::new(AtomicU32::new(0));
        let seen = Arc::clone(&lost);
        drop(ProposalResponder::<u8>::new(move |outcome| {
            assert_eq!(outcome, None);
            seen.fetch_add(1, Ordering::Relaxed);
        }));
        assert_eq!(lost.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn a_completion_runs_once() {
        let runs = Arc::new(AtomicU32::new(0));
        let seen = Arc::clone(&runs);
        let completion = ProposalResponder::<u8>::new(move |outcome| {
            assert_eq!(outcome, Some(7));
            seen.fetch_add(1, Ordering::Relaxed);
        });
        completion.on_complete(7);
        assert_eq!(runs.load(Ordering::Relaxed), 1);
    }
}
