//! Asks shards which slots of a database they serve.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use meridian_command::{EngineCommand, wire::Records};
use meridian_resp::{Value, decode};
use meridian_rt::{Backoff, Retry};
use meridian_topology::{DatabaseId, ShardId, SlotOwner, SlotRange, have_slot, slot_of};

use crate::{
    Router, RoutingTable, ShardCall,
    redirect::{replan::Replanned, slot_overrides::SlotReport},
};

/// Initial and maximum backoff before a shard is polled again.
const LOOKUP_BACKOFF_FIRST: Duration = Duration::from_millis(1);
const LOOKUP_BACKOFF_MAX: Duration = Duration::from_millis(20);

/// The state of the lookups of which shards serve a database's slots.
#[derive(Debug, Default)]
pub(super) struct SlotLookup {
    /// Shards that are being polled. Commands for them wait.
    asked: BTreeSet<ShardId>,
    /// By shard, the slots that it does not serve yet: they are moving to it, or are [disputed](SlotLookup::disputing).
    unserved: BTreeMap<ShardId, Vec<SlotRange>>,
    /// The highest slot version that each shard has reported.
    reported: BTreeMap<ShardId, u64>,
    /// By shard, the owners that its last report names, for moves that the map does not have.
    handed_over: BTreeMap<ShardId, BTreeSet<SlotOwner>>,
}

impl SlotLookup {
    /// Whether a lookup must be started for a shard that has named a slot version, or was named with it. On `true` the
    /// shard is marked as being polled.
    pub(super) fn is_to_be_asked(&mut self, shard: ShardId, version: u64) -> bool {
        let is_known = version > 0 && self.reported.get(&shard).is_some_and(|reported| *reported >= version);
        !is_known && self.asked.insert(shard)
    }

    /// Discards a shard's report, because a part routed by it was redirected again. Returns whether a lookup must be
    /// started, that is, whether none is running.
    pub(super) fn doubts(&mut self, shard: ShardId) -> bool {
        self.reported.remove(&shard);
        self.asked.insert(shard)
    }

    /// Abandons the lookup of a shard, because no part waits for it any more. The reports of the other shards are
    /// discarded too, so that the next lookup repeats them.
    fn forget(&mut self, shard: ShardId) {
        self.reported.clear();
        self.handed_over.clear();
        self.asked.remove(&shard);
        self.unserved.remove(&shard);
    }

    /// Whether any shard is being polled.
    pub(super) fn is_asked_for(&self) -> bool {
        !self.asked.is_empty()
    }

    /// Whether the target shards of the commands already serve the slots that the commands need.
    pub(super) fn serves(&self, planned: &Replanned, table: &RoutingTable) -> bool {
        if (!planned.for_all.is_empty() || planned.is_batch()) && self.is_asked_for() {
            return false;
        }
        planned.pieces.iter().all(|piece| {
            let shard = table.link(piece.link).shard();
            match self.unserved.get(&shard) {
                // The shard has responded, and serves all its slots except the incoming ones.
                Some(unserved) => !Records::new(&piece.commands).flatten().any(|call| {
                    let keys = call.keys();
                    keys.is_empty()
                        || call.has_script()
                        || call.is_about_all()
                        || keys.into_iter().any(|key| have_slot(unserved, slot_of(key)))
                }),
                None => !self.asked.contains(&shard),
            }
        })
    }

    /// The versions at which other shards report to have handed slots to `shard`, each with its reporter.
    fn handed_to(&self, shard: ShardId) -> impl Iterator<Item = SlotOwner> {
        self.handed_over.iter().flat_map(move |(from, owners)| {
            owners.iter().filter(move |to| to.shard == shard).map(|to| SlotOwner { shard: *from, ..*to })
        })
    }

    /// The shards with which `shard` disputes slots: each names the other as their owner. The target of the move has refused
    /// them, and the source has not reopened them yet. A command for the whole database would miss their keys.
    fn disputing(&self, shard: ShardId) -> impl Iterator<Item = SlotOwner> {
        let named = self.handed_over.get(&shard);
        self.handed_to(shard).filter(move |from| named.is_some_and(|named| named.contains(from)))
    }

    /// The shards whose lookups must be started after a report of `shard`. They are marked as being polled.
    fn next_to_ask(&mut self, shard: ShardId) -> Vec<ShardId> {
        let mut shards: Vec<ShardId> = self.disputing(shard).map(|other| other.shard).collect();
        shards.retain(|other| self.doubts(*other));
        // It is not known yet whether the new owners already serve these slots.
        for to in self.handed_over.get(&shard).cloned().unwrap_or_default() {
            shards.extend(self.is_to_be_asked(to.shard, to.version).then_some(to.shard));
        }
        shards
    }

    /// Records a shard's report, given the slot version in the map. Returns whether the shard serves all its slots.
    fn record_report(&mut self, shard: ShardId, report: &SlotReport, map_version: u64) -> bool {
        let owners = || report.absent.iter().map(|(_, to)| *to);
        let version = owners().map(|to| to.version).fold(report.changed, u64::max);
        self.reported.insert(shard, version);
        self.handed_over.insert(shard, owners().filter(|to| to.shard != ShardId::META).collect());
        self.handed_over.values_mut().for_each(|owners| owners.retain(|to| to.version > map_version));
        self.unserved.remove(&shard);
        // After a recovery, a target may not have heard of the move at all.
        if self.handed_to(shard).any(|from| from.version > version) {
            return false;
        }
        let is_unserved = |to: &SlotOwner| match to.shard {
            ShardId::META => to.version > 0,
            _ => self.disputing(shard).any(|other| other == *to),
        };
        let unserved = report.absent.iter().filter(|(_, to)| is_unserved(to));
        let unserved: Vec<SlotRange> = unserved.map(|(run, _)| *run).collect();
        if unserved.is_empty() {
            self.asked.remove(&shard);
            return true;
        }
        self.unserved.insert(shard, unserved);
        false
    }
}

/// Polls a shard until it serves all its slots of the database, or no part waits any more. With `was_asked`, the first
/// request is delayed.
pub(super) async fn ask(router: Weak<Router>, database: DatabaseId, shard: ShardId, was_asked: bool) {
    let mut retry = Retry::forever(Backoff::new(LOOKUP_BACKOFF_FIRST, LOOKUP_BACKOFF_MAX));
    if was_asked {
        // Two shards may redirect to each other while one of them has not learned of the other's decision.
        tokio::time::sleep(LOOKUP_BACKOFF_MAX).await;
    }
    loop {
        let Some(held) = router.upgrade() else { return };
        let report = tokio::select! {
            biased;
            // Such a shard knows of no move, so it is awaited only while another names it in a move that the map lacks.
            () = held.until_unreachable(shard) => Some(SlotReport::default()),
            report = held.request_slot_report(shard, database) => report,
        };
        let is_over = held.record_slot_report(database, shard, report.as_ref());
        if is_over {
            return;
        }
        drop(held);
        retry.wait().await;
    }
}

impl Router {
    /// Records a shard's response, or `None` if the request failed. Returns whether polling can stop.
    fn record_slot_report(&self, database: DatabaseId, shard: ShardId, report: Option<&SlotReport>) -> bool {
        let Some(this) = self.this() else { return true };
        let map = self.map();
        let known_version = map.databases.get(&database).map_or(u64::MAX, |database| database.version);
        if let Some(report) = report {
            let others = report.absent.iter().map(|(_, to)| *to).filter(|to| to.shard != ShardId::META);
            for owner in others.chain([SlotOwner { shard, version: report.changed }]) {
                self.redirects.record_owner(database, owner);
            }
        }
        let (is_over, is_settled) = {
            // The overrides change under this lock, so that no part is routed by a report that the lookup lacks.
            let mut all = self.redirects.databases.lock();
            let Some(redirect) = all.get_mut(&database) else { return true };
            let is_over = report.is_some_and(|report| {
                self.redirects.overrides.lock().record(database, shard, report);
                redirect.known.record_report(shard, report, known_version)
            });
            let is_given_up = !is_over && redirect.waiting.is_empty();
            if is_given_up {
                redirect.known.forget(shard);
                self.redirects.doubt(database);
            } else if report.is_some() {
                for other in redirect.known.next_to_ask(shard) {
                    tokio::spawn(ask(Arc::downgrade(&this), database, other, false));
                }
            }
            redirect.answers += 1;
            redirect.changed.notify_one();
            let is_settled = is_over && redirect.known.asked.is_empty();
            if is_settled {
                self.redirects.confirm(database);
            }
            (is_over || is_given_up, is_settled)
        };
        if is_settled {
            // From here on, connections route directly to the new owners.
            self.install_table();
        }
        is_over
    }

    /// Completes when a shard is abandoned or not in the map: it was removed, or is newer than the map.
    async fn until_unreachable(&self, shard: ShardId) {
        let mut epochs = self.followed.subscribe();
        while !self.map().is_absent_or_abandoned(shard) && epochs.changed().await.is_ok() {}
    }

    async fn request_slot_report(&self, shard: ShardId, database: DatabaseId) -> Option<SlotReport> {
        let link = self.link_to(shard)?;
        let call = ShardCall::of(database, EngineCommand::WhereSlots, std::iter::empty()).logged(false);
        let replies = self.execute(&link, call).await.ok()?;
        let Ok(Some((Value::Array(parts), _))) = decode(&replies.0.slice_ref(replies.first().ok()?)) else {
            return None;
        };
        let numbers: Option<Vec<i64>> = parts
            .iter()
            .map(|part| if let Value::Integer(number) = part { Some(*number) } else { None })
            .collect();
        SlotReport::read(&numbers?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_awaited_until_it_has_heard_of_the_move() {
        let mut lookup = SlotLookup::default();
        assert!(lookup.record_report(ShardId(1), &SlotReport::read(&[2, 0, 99, 2, 2]).unwrap(), 1));
        assert_eq!(lookup.next_to_ask(ShardId(1)), [ShardId(2)]);
        assert!(!lookup.record_report(ShardId(2), &SlotReport::default(), 1));
        assert!(lookup.record_report(ShardId(2), &SlotReport::read(&[2]).unwrap(), 1));
    }

    #[test]
    fn refused_slots_are_awaited_until_their_source_reopens_them() {
        let [source, target] = [ShardId(1), ShardId(2)];
        let gives_to = |shard: ShardId| SlotReport::read(&[2, 0, 99, shard.0.into(), 2]).unwrap();
        let disputing = || {
            let mut lookup = SlotLookup::default();
            assert!(lookup.record_report(source, &gives_to(target), 1));
            assert_eq!(lookup.next_to_ask(source), [target]);
            assert!(!lookup.record_report(target, &gives_to(source), 1));
            assert_eq!(lookup.next_to_ask(target), [source]);
            assert!(!lookup.record_report(source, &gives_to(target), 1));
            assert_eq!(lookup.next_to_ask(source), [], "both are being polled");
            assert_eq!(
                lookup.unserved[&source],
                [gives_to(target).absent[0].0],
                "its other slots are served"
            );
            lookup
        };
        let reopened = SlotReport::read(&[2]).unwrap();
        // A map that has the move ends the dispute too.
        for (report, map_version) in [(reopened, 1), (gives_to(target), 2)] {
            let mut lookup = disputing();
            assert!(lookup.record_report(source, &report, map_version));
            assert!(lookup.record_report(target, &gives_to(source), map_version));
            assert_eq!(lookup.next_to_ask(target), []);
            assert!(!lookup.is_asked_for());
        }
    }
}
