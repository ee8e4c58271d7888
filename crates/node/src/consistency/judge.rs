//! Decides when a shard is due for a check, and which verdict follows from the digests. Does no I/O.
//!
//! A majority is no proof: two replicas restored from a snapshot agree with each other, but perhaps not with the
//! replies that clients received. So a replica is rebuilt automatically only if the origin of its divergence is known.
//! Otherwise it is only quarantined, which keeps leadership with the data that clients currently see, and an administrator
//! decides.

use std::collections::{BTreeMap, BTreeSet};

use meridian_engine::Verdict;
use meridian_topology::NodeId;

/// The interval between routine checks of a shard, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 24 * 3_600_000;
/// The minimum interval between automatic rebuilds in a shard, in milliseconds. A tenant that can make replicas
/// diverge must not be able to keep the shard under-replicated.
const REBUILD_INTERVAL_MS: u64 = 3_600_000;

/// Why a check runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CheckCause {
    Routine,
    /// Rolling hashes differ. The `blamed` replicas first diverged at an entry for which this leader replied to
    /// clients.
    Mismatch {
        blamed: BTreeSet<NodeId>,
    },
    /// An administrator requested the check.
    Asked,
    /// An administrator chose `from` as the correct replica.
    Repair {
        from: NodeId,
    },
}

/// The digests of one check, with the state of the Raft group at that time.
#[derive(Clone, Debug)]
pub(super) struct CheckRound {
    pub(super) leader: NodeId,
    pub(super) term: u64,
    pub(super) index: u64,
    /// The shard's time before the compared entry, in milliseconds since 1970. The digests may take minutes.
    pub(super) now_ms: u64,
    pub(super) members: BTreeSet<NodeId>,
    pub(super) voters: u64,
    /// The overall checksum of each member that responded.
    pub(super) totals: BTreeMap<NodeId, u128>,
}

/// Whether a routine check is due and could yield new information. `following` are the members able to take part,
/// and `restarted` those that were not compared since their start or in this term.
pub(super) fn is_due(
    verdict: &Verdict,
    members: &BTreeSet<NodeId>,
    following: &BTreeSet<NodeId>,
    restarted: &BTreeSet<NodeId>,
    now_ms: u64,
) -> bool {
    if verdict.is_repairing() || following.len() < members.len().min(2) {
        return false;
    }
    following.iter().any(|node| !verdict.compared.contains(node) && !verdict.quarantined.contains(node))
        || members.len() > 1 && !restarted.is_disjoint(following)
        || verdict.recheck && verdict.quarantined.intersection(members).all(|node| following.contains(node))
        || !verdict.quarantined.is_subset(members)
        || verdict.inherited && verdict.quarantined.is_empty() && following == members
        || now_ms.saturating_sub(verdict.checked_ms) >= CHECK_INTERVAL_MS
}

/// The verdict after a round; `None` if the round decides nothing.
pub(super) fn judge(before: &Verdict, round: &CheckRound, cause: &CheckCause) -> Option<Verdict> {
    let trusted = if let CheckCause::Repair { from } = cause { *from } else { round.leader };
    let right = round.totals.get(&trusted)?;
    let (agreeing, differing): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
        round.totals.keys().partition(|node| round.totals[node] == *right);
    let has_passed = agreeing == round.members;
    // A quarantined leader cannot be the reference for the other replicas.
    if before.quarantined.contains(&trusted) && !has_passed && !matches!(cause, CheckCause::Repair { .. }) {
        return None;
    }
    let silent: BTreeSet<NodeId> = before
        .quarantined
        .iter()
        .copied()
        .filter(|node| round.members.contains(node) && !round.totals.contains_key(node))
        .collect();
    let pending = to_rebuild(before, round, cause, &differing);
    let mut after = Verdict {
        inherited: before.inherited && !has_passed,
        compared: agreeing,
        checked_ms: round.now_ms,
        checked_term: round.term,
        passed_ms: if has_passed { round.now_ms } else { before.passed_ms },
        recheck: before.recheck && !silent.is_empty(),
        quarantined: &differing | &silent,
        ..before.clone()
    };
    if !pending.is_empty() {
        (after.rebuilt_ms, after.voters, after.snapshot_index) = (round.now_ms, round.voters, round.index);
        after.pending.extend(pending);
    } else if before.is_suspect() && !after.is_suspect() {
        // Replaying the entries up to this index could make the replicas diverge again.
        after.snapshot_index = round.index;
    }
    if !before.quarantined.is_empty() && after.quarantined.is_empty() {
        after.reconciled_ms = round.now_ms;
    }
    after.pending.retain(|node| after.quarantined.contains(node));
    Some(after)
}

/// Selects the differing replicas that are known to be wrong and may be rebuilt now.
fn to_rebuild(
    before: &Verdict,
    round: &CheckRound,
    cause: &CheckCause,
    differing: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    if matches!(cause, CheckCause::Repair { .. }) {
        return differing.clone();
    }
    if before.inherited
        || before.rebuilt_ms > 0 && round.now_ms.saturating_sub(before.rebuilt_ms) < REBUILD_INTERVAL_MS
    {
        return BTreeSet::new();
    }
    let is_blamed = |node: &NodeId| match cause {
        CheckCause::Mismatch { blamed } => {
            blamed.iter().any(|blamed| round.totals.get(blamed) == round.totals.get(node))
        }
        _ => false,
    };
    // No command result differed, so clients' replies cannot show which replica is right. A leader outside the
    // majority may itself have faulty memory.
    let has_majority = differing.len() * 2 < round.totals.len();
    let was_equal = |node: &NodeId| {
        before.checked_term == round.term
            && before.compared.contains(node)
            && !before.quarantined.contains(node)
    };
    differing.iter().copied().filter(|node| is_blamed(node) || has_majority && was_equal(node)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 100 * CHECK_INTERVAL_MS;

    fn nodes(numbers: &[u64]) -> BTreeSet<NodeId> {
        numbers.iter().copied().map(NodeId).collect()
    }

    /// Node 1 leads in term 7. A total of 0 stands for no answer.
    fn round(totals: [u128; 3]) -> CheckRound {
        let totals = (1..).map(NodeId).zip(totals).filter(|(_, total)| *total != 0).collect();
        CheckRound {
            leader: NodeId(1),
            term: 7,
            index: 50,
            now_ms: NOW_MS,
            members: nodes(&[1, 2, 3]),
            voters: 3,
            totals,
        }
    }

    fn passed() -> Verdict {
        judge(&Verdict::default(), &round([5, 5, 5]), &CheckCause::Routine).unwrap()
    }

    /// Returns the replicas that are quarantined, and those that are to be rebuilt.
    fn outcome(before: &Verdict, totals: [u128; 3], cause: &CheckCause) -> [BTreeSet<NodeId>; 2] {
        let after = judge(before, &round(totals), cause).unwrap();
        [after.quarantined, after.pending]
    }

    #[test]
    fn a_silent_replica_is_neither_equal_nor_released_from_quarantine() {
        let before =
            Verdict { inherited: true, quarantined: nodes(&[3]), recheck: true, ..Verdict::default() };
        let after = judge(&before, &round([5, 5, 0]), &CheckCause::Routine).unwrap();
        assert!(after.inherited && after.recheck);
        assert_eq!(
            (after.passed_ms, &after.compared, &after.quarantined),
            (0, &nodes(&[1, 2]), &nodes(&[3]))
        );
        assert!(!is_due(&after, &nodes(&[1, 2, 3]), &nodes(&[1, 2]), &nodes(&[]), NOW_MS));
        assert!(is_due(&after, &nodes(&[1, 2, 3]), &nodes(&[1, 2, 3]), &nodes(&[]), NOW_MS));
        let after = judge(&after, &round([5, 5, 5]), &CheckCause::Routine).unwrap();
        assert_eq!((after.is_suspect(), after.passed_ms, after.snapshot_index), (false, NOW_MS, 50));
        assert_eq!((after.rebuilt_ms, after.reconciled_ms, passed().reconciled_ms), (0, NOW_MS, 0));
    }

    #[test]
    fn a_shard_is_checked_daily_and_when_a_replica_is_new() {
        let due = |members: &[u64], later_ms| {
            is_due(&passed(), &nodes(members), &nodes(members), &nodes(&[]), NOW_MS + later_ms)
        };
        assert_eq!(
            [due(&[1, 2, 3], 1000), due(&[1, 2, 3], CHECK_INTERVAL_MS), due(&[1, 2, 4], 0)],
            [false, true, true]
        );
    }

    #[test]
    fn a_restart_makes_a_check_due_once_the_replica_can_be_compared() {
        let due = |members: &[u64], following: &[u64], restarted: &[u64]| {
            is_due(&passed(), &nodes(members), &nodes(following), &nodes(restarted), NOW_MS)
        };
        assert!(due(&[1, 2, 3], &[1, 2, 3], &[3]) && due(&[1, 2, 3], &[1, 2], &[1, 2, 3]));
        assert!(!due(&[1, 2, 3], &[1, 2], &[3]) && !due(&[1, 2, 3], &[1], &[1]) && !due(&[1], &[1], &[1]));
    }

    #[test]
    fn the_leader_is_right_about_entries_that_it_has_answered() {
        let cause = CheckCause::Mismatch { blamed: nodes(&[2]) };
        assert_eq!(outcome(&passed(), [5, 6, 5], &cause), [nodes(&[2]), nodes(&[2])]);
        assert_eq!(outcome(&passed(), [5, 6, 6], &cause), [nodes(&[2, 3]), nodes(&[2, 3])]);
        let lately = Verdict { rebuilt_ms: NOW_MS - 1000, ..passed() };
        assert_eq!(outcome(&lately, [5, 6, 5], &cause), [nodes(&[2]), nodes(&[])]);
    }

    #[test]
    fn a_difference_of_unknown_origin_waits_for_an_administrator() {
        assert_eq!(outcome(&passed(), [5, 5, 6], &CheckCause::Routine), [nodes(&[3]), nodes(&[3])]);
        assert_eq!(outcome(&passed(), [5, 6, 6], &CheckCause::Routine), [nodes(&[2, 3]), nodes(&[])]);
        for before in [Verdict { checked_term: 6, ..passed() }, Verdict { inherited: true, ..passed() }] {
            assert_eq!(outcome(&before, [5, 5, 6], &CheckCause::Routine), [nodes(&[3]), nodes(&[])]);
        }
        let waiting = Verdict { quarantined: nodes(&[2, 3]), ..passed() };
        assert_eq!(
            outcome(&waiting, [5, 6, 6], &CheckCause::Repair { from: NodeId(2) }),
            [nodes(&[1]), nodes(&[1])]
        );
    }

    #[test]
    fn a_quarantined_leader_issues_no_verdict() {
        let before = Verdict { quarantined: nodes(&[1]), ..passed() };
        assert_eq!(judge(&before, &round([5, 6, 6]), &CheckCause::Asked), None);
    }
}
