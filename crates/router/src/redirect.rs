//! Queues commands that a shard has redirected because slots of their database have moved, and resends them once
//! the new owner is known.
//!
//! From one entry of its log on, the source shard stops serving the slots and rejects commands routed with an older
//! slot version. The target shard serves them from an entry of its own log on; in between, no shard does. So this
//! process asks the source where the slots went, and polls the target until it has opened them, once on behalf of all
//! waiting commands. Commands whose slots are served are planned again ([`mod@crate::redirect::replan`]) and sent in each
//! client's order. Once all slots are served, the router's table is corrected with the shards' reports
//! ([`crate::redirect::slot_overrides`]). Connections then send directly to the new owner, as soon as their earlier
//! commands are answered.
//!
//! **Order.** All redirected parts that a client has in flight go to the same shard; a part for another shard waits
//! for them. If the slots move again meanwhile, the parts in flight are answered or redirected again before
//! anything is sent elsewhere. Commands that would change their shard in this way run as one transaction instead, where the
//! database has transactions.

mod lookup;
pub(crate) mod replan;
pub(crate) mod slot_overrides;
mod waiters;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
};

use meridian_command::{
    ReplyError,
    wire::{self, Records},
};
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, DatabaseId, ShardId, SlotOwner};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    BatchPart, DEADLINE_PASSED, Link, Router, RoutingTable,
    redirect::{
        replan::{Replanned, may_batch, replan},
        slot_overrides::SlotOverrides,
    },
};
use lookup::SlotLookup;
use waiters::{CountedWaiter, RedirectWaiter, ReplyGatherer, ReplySplitter};

/// Waiting parts are joined until they have this many bytes of commands.
pub(crate) const JOINED_BYTES_MAX: usize = 8 << 20;

/// A position in the redirect queue. A part that is redirected again keeps its position. The pieces of a part have its
/// position with one more number appended.
pub(crate) type QueuePosition = Vec<u64>;

/// The redirect queues and slot corrections of all databases.
#[derive(Debug, Default)]
pub(crate) struct Redirects {
    databases: Mutex<BTreeMap<DatabaseId, RedirectQueue>>,
    /// Slot ownership that shards have reported and that the cluster map does not have yet.
    overrides: Mutex<SlotOverrides>,
    /// The subset of `overrides` that all shards involved have confirmed. Connections route by it.
    confirmed: Mutex<SlotOverrides>,
    /// By database, the shards that redirects and reports have named as owners, each with its highest slot version.
    heard: Mutex<BTreeMap<DatabaseId, BTreeMap<ShardId, u64>>>,
}

#[derive(Debug, Default)]
struct RedirectQueue {
    /// The parts waiting to be resent, in their original order.
    waiting: BTreeMap<QueuePosition, BatchPart>,
    next: u64,
    /// The state of the lookups of slot ownership.
    known: SlotLookup,
    /// Counts lookup responses, to detect one that arrives while a table is being built.
    answers: u64,
    /// The resent parts that are in flight, by client.
    in_flight: BTreeMap<u64, InFlightRedirects>,
    /// A task is running that resends the waiting parts.
    is_served: bool,
    changed: Arc<Notify>,
}

/// The redirected parts of one client that are in flight.
#[derive(Debug)]
struct InFlightRedirects {
    parts: usize,
    /// The shard that all of them were sent to; `None` if there are several.
    to: Option<ShardId>,
}

impl RedirectQueue {
    /// Whether a client's next part may be sent.
    fn may_follow(&self, client: u64, to: Option<ShardId>) -> bool {
        let in_flight = if client != 0 { self.in_flight.get(&client) } else { None };
        in_flight.is_none_or(|in_flight| to.is_some() && in_flight.to == to)
    }

    fn sent(&mut self, client: u64, to: Option<ShardId>, parts: usize) {
        if parts > 0 {
            self.in_flight.entry(client).or_insert(InFlightRedirects { parts: 0, to }).parts += parts;
        }
    }

    /// Records that a part in flight has been answered or redirected again.
    fn settled(&mut self, client: u64) {
        if let Some(in_flight) = self.in_flight.get_mut(&client) {
            in_flight.parts -= 1;
            if in_flight.parts == 0 {
                self.in_flight.remove(&client);
            }
        }
        self.changed.notify_one();
    }

    fn next(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Removes the parts that may be sent now and returns them with their new plans, in each client's order.
    fn take_ready(
        &mut self,
        table: &RoutingTable,
        database: DatabaseId,
    ) -> Vec<(QueuePosition, BatchPart, PlannedRedirect)> {
        let mut ready = Vec::new();
        let mut held_up = BTreeSet::new();
        let mut waiting = std::mem::take(&mut self.waiting);
        while let Some((place, mut part)) = waiting.pop_first() {
            let may_go = !held_up.contains(&part.client);
            if may_go && part.client != 0 && self.may_follow(part.client, None) && !self.known.is_asked_for()
            {
                part = join_later_parts(part, &mut waiting, table);
            }
            let planned = may_go.then(|| replan(&part.commands, table, database));
            let steps = planned.iter().flatten().flat_map(Replanned::steps).collect::<Vec<_>>();
            if steps.len() > 1 {
                waiting.extend(split(&place, &part, &steps));
                continue;
            }
            let to = planned.as_ref().and_then(|planned| planned.as_ref().ok()?.only_link());
            let to = to.map(|link| table.link(link).shard());
            let planned = planned.filter(|planned| match planned {
                Ok(planned) => self.known.serves(planned, table) && self.may_follow(part.client, to),
                // The database is gone.
                Err(_) => true,
            });
            match planned {
                Some(planned) => {
                    let parts = |planned: &Replanned| if planned.is_batch() { 1 } else { planned.parts() };
                    self.sent(part.client, to, planned.as_ref().map_or(0, parts));
                    ready.push((place, part, planned));
                }
                None => {
                    // Parts without a client are not ordered among each other.
                    held_up.extend(Some(part.client).filter(|client| *client != 0));
                    self.waiting.insert(place, part);
                }
            }
        }
        ready
    }
}

/// Joins a part with the next ones of its client in `waiting`, if they form a batch. A shared connection has hundreds of parts
/// in flight, each with a few commands.
fn join_later_parts(
    first: BatchPart,
    waiting: &mut BTreeMap<QueuePosition, BatchPart>,
    table: &RoutingTable,
) -> BatchPart {
    if !table.cross_shard(first.database).has_transactions() || !first.may_batch() {
        return first;
    }
    let mut commands = first.commands.to_vec();
    let mut places = Vec::new();
    for (place, part) in waiting.iter().filter(|(_, part)| part.client == first.client) {
        if commands.len() + part.commands.len() > JOINED_BYTES_MAX || !part.may_batch() {
            break;
        }
        commands.extend_from_slice(&part.commands);
        places.push(place.clone());
    }
    if places.is_empty() || !replan(&commands, table, first.database).is_ok_and(|all| all.is_batch()) {
        return first;
    }
    first.joined_with(places.iter().filter_map(|place| waiting.remove(place)))
}

impl BatchPart {
    /// Whether all its commands may run in one transaction with those of other parts.
    pub(crate) fn may_batch(&self) -> bool {
        Records::new(&self.commands).flatten().all(|call| may_batch(&call))
    }

    /// One part with the commands of this one and of the `later` ones of its client, and with the earliest deadline.
    pub(crate) fn joined_with(self, later: impl IntoIterator<Item = BatchPart>) -> BatchPart {
        let parts: Vec<BatchPart> = std::iter::once(self.clone()).chain(later).collect();
        BatchPart {
            logged: parts.iter().any(|part| part.logged),
            count: parts.iter().map(|part| part.count).sum(),
            commands: parts.iter().map(|part| &part.commands[..]).collect::<Vec<_>>().concat().into(),
            deadline: parts.iter().map(|part| part.deadline).fold(self.deadline, Instant::min),
            waiter: ReplySplitter::wrap(&parts),
            ..self
        }
    }
}

/// Splits a part into parts of `counts` commands each. They keep their order, like all parts of a client.
fn split(place: &QueuePosition, part: &BatchPart, counts: &[u32]) -> Vec<(QueuePosition, BatchPart)> {
    let gather = ReplyGatherer::new(part.waiter.clone(), Replanned::in_sequence(counts), counts.len());
    let mut rest = part.commands.clone();
    let steps = counts.iter().enumerate().map(|(at, count)| {
        let commands = rest.split_to(wire::bytes_of_first(&rest, *count));
        (within(place, at), BatchPart { count: *count, commands, waiter: gather.waiter(at), ..part.clone() })
    });
    steps.collect()
}

fn within(place: &QueuePosition, at: usize) -> QueuePosition {
    place.iter().copied().chain([at as u64]).collect()
}

type PlannedRedirect = Result<Replanned, ReplyError>;

impl Redirects {
    /// The highest slot version of a database that a shard has named; 0 for none.
    pub(crate) fn heard(&self, database: DatabaseId) -> u64 {
        self.heard.lock().get(&database).and_then(|owners| owners.values().copied().max()).unwrap_or_default()
    }

    /// The shards that were named as owners of a database's slots with a later slot version than `version`.
    pub(crate) fn owners_since(&self, database: DatabaseId, version: u64) -> Vec<ShardId> {
        let heard = self.heard.lock();
        let owners = heard.get(&database).into_iter().flatten();
        owners.filter(|(_, named)| **named > version).map(|(shard, _)| *shard).collect()
    }

    /// Must precede every command that is sent to `owner` because a shard has named it.
    fn record_owner(&self, database: DatabaseId, owner: SlotOwner) {
        let mut heard = self.heard.lock();
        let known = heard.entry(database).or_default().entry(owner.shard).or_default();
        *known = owner.version.max(*known);
    }

    /// The slot ownership that shards have reported and that `map` does not have yet, whether confirmed or not.
    fn overrides(&self, map: &ClusterMap) -> SlotOverrides {
        let mut overrides = self.overrides.lock();
        overrides.follow(map);
        overrides.clone()
    }

    /// The confirmed subset of [`Redirects::overrides`].
    pub(crate) fn confirmed(&self, map: &ClusterMap) -> SlotOverrides {
        let mut confirmed = self.confirmed.lock();
        confirmed.follow(map);
        confirmed.clone()
    }

    /// Marks the overrides of a database as confirmed: all shards serve the slots that were reported for them.
    fn confirm(&self, database: DatabaseId) {
        let overrides = self.overrides.lock().clone();
        self.confirmed.lock().copy(database, &overrides);
    }

    /// Discards the unconfirmed overrides of a database, because the lookup that would confirm them was abandoned.
    fn doubt(&self, database: DatabaseId) {
        let confirmed = self.confirmed.lock().clone();
        self.overrides.lock().copy(database, &confirmed);
    }

    fn settled(&self, database: DatabaseId, client: u64) {
        if let Some(redirect) = self.databases.lock().get_mut(&database) {
            redirect.settled(client);
        }
    }

    /// Fails the parts whose deadline has passed, and removes idle redirect queues.
    pub(crate) fn expire(&self, now: Instant) {
        let mut expired = Vec::new();
        self.databases.lock().retain(|_, redirect| {
            expired.extend(redirect.waiting.extract_if(.., |_, part| part.deadline <= now));
            let is_idle =
                !redirect.is_served && redirect.in_flight.is_empty() && !redirect.known.is_asked_for();
            !is_idle || !redirect.waiting.is_empty()
        });
        for (_, BatchPart { waiter, .. }) in expired {
            waiter.target.part_done(waiter.part, Err(DEADLINE_PASSED));
        }
    }
}

impl Router {
    /// Builds a table with all overrides applied, even if some shards do not serve their new slots yet.
    fn corrected_table(&self) -> RoutingTable {
        let map = self.map();
        self.table_of(&map, &self.redirects.overrides(&map))
    }

    /// Queues a part that a shard has redirected. `owner` is the shard's hint about the slots.
    pub(crate) fn redirect(&self, mut part: BatchPart, from: Arc<Link>, owner: SlotOwner) {
        let Some(this) = self.this() else { return };
        let database = part.database;
        self.redirects.record_owner(database, owner);
        let shard = from.shard();
        let mut all = self.redirects.databases.lock();
        let redirect = all.entry(database).or_default();
        let before = part.waiter.target.redirect();
        let was_asked = before.is_some();
        let place = match before {
            // The part was redirected before, and returns to its old position.
            Some((place, inner)) => {
                redirect.settled(part.client);
                part.waiter = inner;
                place
            }
            None => {
                part.waiter = CountedWaiter::wrap(part.waiter, from, part.commands.len());
                vec![redirect.next()]
            }
        };
        redirect.waiting.insert(place, part);
        let is_to_be_asked = if was_asked {
            redirect.known.doubts(shard)
        } else {
            redirect.known.is_to_be_asked(shard, owner.version)
        };
        if is_to_be_asked {
            tokio::spawn(lookup::ask(Arc::downgrade(&this), database, shard, was_asked));
        }
        if std::mem::replace(&mut redirect.is_served, true) {
            redirect.changed.notify_one();
        } else {
            tokio::spawn(send_on(Arc::downgrade(&this), database));
        }
    }

    /// Submits a part to a link, with the slot version of the table that chose the link.
    fn send_part(&self, table: &RoutingTable, link: usize, part: BatchPart) {
        let link = table.link(link);
        let slot_version = table.version_on(part.database, link.shard());
        link.submit(BatchPart { slot_version, ..part });
    }

    /// Sends the pieces of a replanned part to their shards, and gathers the replies.
    fn send_pieces(
        self: &Arc<Router>,
        table: &RoutingTable,
        place: &QueuePosition,
        part: &BatchPart,
        mut planned: Replanned,
    ) {
        let (pieces, for_all) = planned.take_parts();
        let count = pieces.len() + for_all.len();
        let gather = ReplyGatherer::new(part.waiter.clone(), planned, count);
        let waiters =
            (0..count).map(|at| RedirectWaiter::wrap(self, part, within(place, at), gather.waiter(at)));
        let mut waiters = waiters.collect::<Vec<_>>().into_iter();
        for (piece, waiter) in pieces.into_iter().zip(&mut waiters) {
            let count = piece.count;
            let commands = piece.commands.into();
            self.send_part(table, piece.link, BatchPart { count, commands, waiter, ..part.clone() });
        }
        for ((head, record), waiter) in for_all.into_iter().zip(waiters) {
            tokio::spawn(waiters::call_all(Arc::clone(self), part.clone(), head, record, waiter));
        }
        if count == 0 {
            gather.finish();
        }
    }
}

/// Resends the waiting parts of a database to their new shards, until the queue is empty.
async fn send_on(router: Weak<Router>, database: DatabaseId) {
    loop {
        let Some(held) = router.upgrade() else { return };
        let answers = |redirect: &RedirectQueue| redirect.answers;
        let Some(before) = held.redirects.databases.lock().get(&database).map(answers) else { return };
        let table = held.corrected_table();
        let (ready, changed) = {
            let mut all = held.redirects.databases.lock();
            let Some(redirect) = all.get_mut(&database) else { return };
            if redirect.answers != before {
                // A lookup response has arrived meanwhile, which the table may not reflect.
                continue;
            }
            let ready = redirect.take_ready(&table, database);
            if ready.is_empty() && redirect.waiting.is_empty() {
                redirect.is_served = false;
                return;
            }
            (ready, Arc::clone(&redirect.changed))
        };
        for (place, part, planned) in ready {
            match planned {
                Err(error) => part.waiter.target.part_done(part.waiter.part, Err(error)),
                Ok(planned) if planned.is_batch() => {
                    let replies = ReplySplitter::wrap(std::slice::from_ref(&part));
                    let waiter = RedirectWaiter::wrap(&held, &part, place, replies);
                    held.submit_strays(BatchPart { waiter, ..part });
                }
                Ok(mut planned) => match planned.only_link() {
                    Some(link) => {
                        let waiter = RedirectWaiter::wrap(&held, &part, place, part.waiter.clone());
                        // Use the re-encoded commands: scans and scripts now carry the slots of their new shard.
                        let commands = planned.pieces.swap_remove(0).commands.into();
                        held.send_part(&table, link, BatchPart { commands, waiter, ..part });
                    }
                    None => held.send_pieces(&table, &place, &part, planned),
                },
            }
        }
        drop(held);
        changed.notified().await;
    }
}
