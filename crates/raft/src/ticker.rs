//! Runs one timer for all replicas of a node: it sends the leaders' heartbeats and starts the followers' elections.
//!
//! openraft has a timer per group. On an idle node its ticks cost more than the heartbeats themselves, and they spread
//! the heartbeats over time so that each needs its own message. Here all groups send theirs together.
//!
//! An election begins with a pre-vote, which voters refuse while a leader's lease lasts. So starting too early costs
//! only the messages, and no randomness is needed: the voters start in an order that depends on the shard, so
//! that a failed node's shards spread over the others. Across regions their pre-votes overlap, and the order only breaks
//! ties, so that a first candidate with a short log costs no round trip.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use meridian_rt::clock::Instant;
use openraft::ServerState;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::{
    host::OpenReplicas, link::PeerLinks, pre_vote, replica::RaftReplica, staleness::Staleness, timing::Timing,
};

/// Added to the election timeout: a voter's lease starts when it has processed a message, slightly after we see it.
const LEASE_SLACK: Duration = Duration::from_millis(5);

/// A quarantined replica waits this many extra election timeouts, so that all others try first.
const QUARANTINE_ELECTION_TIMEOUTS: u32 = 4;
/// The time for an election doubles at most this often, to 2.6 s for three voters in one region.
const ELECTION_BACKOFF_DOUBLINGS: u32 = 4;
/// Round-trip times are sampled once in this many ticks.
const TICKS_PER_MEASUREMENT: u32 = 10;

/// How often a replica has stood for election since it last heard a leader.
#[derive(Default)]
struct ElectionAttempts {
    since: Option<Instant>,
    count: u32,
    /// The newest term seen, and since when.
    term: Option<(u64, Instant)>,
    /// How often the term has risen meanwhile: the elections that were begun, by any voter.
    elections: u32,
}

impl ElectionAttempts {
    /// The earliest time for another attempt. From the second election on, each gets twice as long as the one before: on slow
    /// disks it would otherwise be superseded while its votes are synced.
    fn backoff_until(&mut self, term: u64, now: Instant, retry: Duration) -> Option<Instant> {
        if self.term.is_none_or(|(seen, _)| seen != term) {
            self.elections += u32::from(self.term.is_some());
            self.term = Some((term, now));
        }
        let doublings = self.elections.checked_sub(1).filter(|doublings| *doublings > 0)?;
        Some(self.term?.1 + retry * (1 << doublings.min(ELECTION_BACKOFF_DOUBLINGS)))
    }
}

/// Runs the timer until `stop` is cancelled.
pub(crate) async fn run(groups: Arc<OpenReplicas>, links: Arc<PeerLinks>, stop: CancellationToken) {
    let mut attempts: BTreeMap<u32, ElectionAttempts> = BTreeMap::new();
    // Tick at the interval of the fastest group; the others get more heartbeats than they need.
    let mut beat = tokio::time::interval(Timing::default().heartbeat);
    let mut beats_since = 0;
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut next_pre_vote: Option<Instant> = None;
    loop {
        let pre_vote = async {
            match next_pre_vote {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        let beats = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = beat.tick() => true,
            () = pre_vote => false,
            () = groups.changed.notified() => false,
        };
        let now = Instant::now();
        next_pre_vote = None;
        let replicas = groups.all();
        beats_since += u32::from(beats);
        let measures = beats_since >= TICKS_PER_MEASUREMENT;
        let round_trips = if measures { links.round_trips() } else { BTreeMap::new() };
        if measures {
            beats_since = 0;
            links.probe_idle();
        }
        attempts.retain(|shard, _| replicas.iter().any(|replica| replica.shard.0 == *shard));
        for replica in &replicas {
            if measures {
                replica.keep_links();
            }
            if beats {
                replica.timeouts.leader_sync.beat(replica.leads_others_in());
                replica.volatile.settle_if_idle(now);
            }
            if beats && leads(replica) {
                replica.adapt_timeouts(&round_trips);
                Staleness::note_own(replica);
                replica.heartbeat();
            }
            let attempts = attempts.entry(replica.shard.0).or_default();
            if let Some(due) = stand(replica, attempts, now) {
                next_pre_vote = Some(next_pre_vote.map_or(due, |next| next.min(due)));
            }
        }
    }
}

fn leads(replica: &RaftReplica) -> bool {
    replica.with_metrics(|metrics| metrics.state == ServerState::Leader)
}

/// Starts an election if one is due. Returns when the next one is due.
fn stand(replica: &Arc<RaftReplica>, attempts: &mut ElectionAttempts, now: Instant) -> Option<Instant> {
    let timing = replica.timeouts.timing();
    let voters: BTreeSet<u64> = replica.with_metrics(|metrics| {
        let eligible = metrics.state != ServerState::Leader && metrics.running_state.is_ok();
        if eligible { metrics.membership_config.membership().voter_ids().collect() } else { BTreeSet::new() }
    });
    if !voters.contains(&replica.node.0) {
        // A leader hears no other, so the elections before its own would count towards the next backoff.
        attempts.elections = 0;
        // For the same reason it would stand at once after a handover, while its vote for the successor is synced.
        replica.leader_contact.suppress_elections(timing.retry(0));
        return None;
    }
    if !replica.may_start_election() {
        replica.held_back.fetch_add(1, Ordering::Relaxed);
        return Some(now + timing.election_max);
    }
    let leader_contact = replica.leader_contact.at();
    if attempts.since != Some(leader_contact) {
        *attempts = ElectionAttempts { since: Some(leader_contact), ..ElectionAttempts::default() };
    }
    let rank = replica.election_rank(replica.node.0);
    let alone = voters.len() == 1;
    let quarantine_delay = if replica.progress.is_quarantined(replica.node) {
        timing.election_max * QUARANTINE_ELECTION_TIMEOUTS
    } else {
        Duration::ZERO
    };
    let first = if alone {
        leader_contact
    } else {
        // A candidate votes for itself, so it keeps the promises from before a restart like any voter.
        let silent = (leader_contact + timing.pre_vote_after()).max(replica.owed_from_before());
        silent + LEASE_SLACK + timing.rank_delay() * rank + quarantine_delay
    };
    let due = (first + timing.retry(voters.len()) * attempts.count).max(replica.leader_contact.quiet_until());
    let term = replica.with_metrics(|metrics| metrics.current_term);
    let backoff = attempts.backoff_until(term, now, timing.retry(voters.len()));
    let due = backoff.map_or(due, |until| due.max(until + Timing::default().stagger * rank));
    if now < due {
        return Some(due);
    }
    attempts.count += 1;
    // Log only the first attempt at info level: a minority retries for as long as it is partitioned.
    if attempts.count == 1 {
        tracing::info!(shard = %replica.shard, rank, "no leader heard: standing for election");
    } else {
        tracing::debug!(shard = %replica.shard, rank, attempt = attempts.count, "standing for election again");
    }
    pre_vote::stand(replica);
    Some(first.max(now) + timing.retry(voters.len()))
}

/// A voter's place in the election order: home voters first, rotated by shard id, and the last leader at the end.
pub(crate) fn rank(
    voters: &BTreeSet<u64>,
    at_home: &BTreeSet<u64>,
    last_leader: Option<u64>,
    node: u64,
    shard: u32,
) -> u32 {
    let alive = voters.iter().copied().filter(|voter| Some(*voter) != last_leader);
    let (home, away): (Vec<u64>, Vec<u64>) = alive.partition(|voter| at_home.contains(voter));
    let turn = |among: &[u64]| {
        let position = among.iter().position(|voter| *voter == node)?;
        Some((position + shard as usize) % among.len())
    };
    // A restarted last leader goes after all others.
    let rank = turn(&home).or_else(|| Some(home.len() + turn(&away)?)).unwrap_or(home.len() + away.len());
    u32::try_from(rank).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_have_different_ranks_and_shards_start_elsewhere() {
        let voters: BTreeSet<u64> = [1, 2, 3].into();
        let ranks = |shard| [1, 2, 3].map(|node| rank(&voters, &BTreeSet::new(), Some(1), node, shard));
        assert_eq!(ranks(0), [2, 0, 1]);
        assert_eq!(ranks(1), [2, 1, 0]);
        let unknown = |shard| [1, 2, 3].map(|node| rank(&voters, &BTreeSet::new(), None, node, shard));
        assert_eq!(unknown(0), [0, 1, 2]);
        assert_eq!(unknown(2), [2, 0, 1]);
    }

    #[test]
    fn elections_back_off_from_the_second_on_and_pre_votes_never() {
        let now = Instant::now();
        let retry = Duration::from_millis(100);
        let mut attempts = ElectionAttempts::default();
        let mut wait = |term| attempts.backoff_until(term, now, retry).map(|until| (until - now).as_millis());
        assert_eq!([7, 7, 7, 8, 8].map(&mut wait), [None; 5]);
        assert_eq!([9, 9, 10, 12, 13, 14].map(&mut wait), [200, 200, 400, 800, 1600, 1600].map(Some));
    }

    #[test]
    fn candidates_at_home_stand_first() {
        let voters = [1, 2, 3, 4, 5].into();
        let home = [3, 5].into();
        let ranks = |leader| [1, 2, 3, 4, 5].map(|node| rank(&voters, &home, leader, node, 0));
        assert_eq!(ranks(None), [2, 3, 0, 4, 1]);
        assert_eq!(ranks(Some(3)), [1, 2, 4, 3, 0]);
    }
}
