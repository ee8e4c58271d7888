//! Commands that a shard has sent away because their slots have moved, or others of the database: they wait here until it is known
//! who serves theirs.
//!
//! From an entry of its log on a shard serves the slots no more, and refuses what was planned before. Another one serves them
//! from an entry of its own on; between the two nobody does. So this process asks the first shard what has gone where, and the
//! other one until it has opened the slots, once for all who wait. What is for slots that are served is planned anew
//! ([`crate::replan`]) and sent, in the order in which each client has sent it. Once all slots are served the router's table is
//! that of the shards' word ([`crate::overrides`]): connections send their commands there themselves, when all before is answered.
//!
//! **Order.** What a client has under way by a detour all has the same destination; something for another one waits for it.
//! Should the slots move again meanwhile, what was sent is answered or comes back before anything is sent elsewhere.

mod lookup;
mod replan;
pub(crate) mod slot_overrides;
mod waiters;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
};

use meridian_command::{ReplyError, wire};
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, DatabaseId, ShardId, SlotOwner};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    Link, Part, Router, Table,
    redirect::{
        replan::{Replanned, replan},
        slot_overrides::SlotOverrides,
    },
};
use lookup::SlotLookup;
use waiters::{CountedWaiter, RedirectWaiter, ReplyGatherer};

/// A place among all that waits: a part that comes back takes its own again. The pieces of a part have its place, and
/// one number more.
pub(crate) type QueuePosition = Vec<u64>;

/// By database.
#[derive(Debug, Default)]
pub(crate) struct Redirects {
    databases: Mutex<BTreeMap<DatabaseId, RedirectQueue>>,
    /// What shards have told of slots that the map does not know.
    overrides: Mutex<SlotOverrides>,
    /// As much of it as all shards have confirmed that are concerned: connections go by that.
    confirmed: Mutex<SlotOverrides>,
    /// The newest versions of databases' slots that shards have named.
    heard: Mutex<BTreeMap<DatabaseId, u64>>,
}

#[derive(Debug, Default)]
struct RedirectQueue {
    /// What waits, in the order in which it was sent.
    waiting: BTreeMap<QueuePosition, Part>,
    next: u64,
    /// What is known of who serves the slots.
    known: SlotLookup,
    /// Grows with every answer.
    answers: u64,
    /// What is under way, by client.
    in_flight: BTreeMap<u64, InFlightRedirects>,
    /// Somebody sends what waits.
    is_served: bool,
    changed: Arc<Notify>,
}

/// Parts of one client that were sent by a detour.
#[derive(Debug)]
struct InFlightRedirects {
    parts: usize,
    /// The shard that has them all; `None`: there are several.
    to: Option<ShardId>,
}

impl RedirectQueue {
    /// Whether a client's next part may be sent.
    fn may_follow(&self, client: u64, to: Option<ShardId>) -> bool {
        let in_flight = self.in_flight.get(&client).filter(|_| client != 0);
        in_flight.is_none_or(|in_flight| to.is_some() && in_flight.to == to)
    }

    fn sent(&mut self, client: u64, to: Option<ShardId>, parts: usize) {
        if parts > 0 {
            self.in_flight.entry(client).or_insert(InFlightRedirects { parts: 0, to }).parts += parts;
        }
    }

    /// A part that was under way is answered, or has come back.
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

    /// Takes out what may be sent now, planned anew: client by client in its order.
    fn take_ready(
        &mut self,
        table: &Table,
        database: DatabaseId,
    ) -> Vec<(QueuePosition, Part, PlannedRedirect)> {
        let (mut ready, mut held_up) = (Vec::new(), BTreeSet::new());
        let mut waiting = std::mem::take(&mut self.waiting);
        while let Some((place, part)) = waiting.pop_first() {
            let may_go = !held_up.contains(&part.client);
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
                    self.sent(part.client, to, planned.as_ref().map_or(0, Replanned::parts));
                    ready.push((place, part, planned));
                }
                None => {
                    // Commands of no client are each for itself.
                    held_up.extend(Some(part.client).filter(|client| *client != 0));
                    self.waiting.insert(place, part);
                }
            }
        }
        ready
    }
}

/// Cuts a part into parts with so many commands, which keep their order like all parts of a client.
fn split(place: &QueuePosition, part: &Part, counts: &[u32]) -> Vec<(QueuePosition, Part)> {
    let gather = ReplyGatherer::new(part.waiter.clone(), Replanned::in_sequence(counts), counts.len());
    let mut rest = part.commands.clone();
    let steps = counts.iter().enumerate().map(|(at, count)| {
        let commands = rest.split_to(wire::bytes_of_first(&rest, *count));
        (within(place, at), Part { count: *count, commands, waiter: gather.waiter(at), ..part.clone() })
    });
    steps.collect()
}

fn within(place: &QueuePosition, at: usize) -> QueuePosition {
    place.iter().copied().chain([at as u64]).collect()
}

type PlannedRedirect = Result<Replanned, ReplyError>;

impl Redirects {
    /// The newest version of a database's slots that a shard has named; 0: none has.
    pub(crate) fn heard(&self, database: DatabaseId) -> u64 {
        self.heard.lock().get(&database).copied().unwrap_or_default()
    }

    fn record_report(&self, database: DatabaseId, version: u64) {
        let mut heard = self.heard.lock();
        let known = heard.entry(database).or_default();
        *known = version.max(*known);
    }

    /// What shards have told that a map does not know, and as much of it as is confirmed.
    fn overrides(&self, map: &ClusterMap) -> SlotOverrides {
        let mut overrides = self.overrides.lock();
        overrides.follow(map);
        overrides.clone()
    }

    /// As much of [`Redirects::overrides`] as is confirmed.
    pub(crate) fn confirmed(&self, map: &ClusterMap) -> SlotOverrides {
        let mut confirmed = self.confirmed.lock();
        confirmed.follow(map);
        confirmed.clone()
    }

    /// All shards serve what was told of them.
    fn confirm(&self, database: DatabaseId) {
        let overrides = self.overrides.lock().clone();
        self.confirmed.lock().copy(database, &overrides);
    }

    /// Nobody asks any more whether they do.
    fn doubt(&self, database: DatabaseId) {
        let confirmed = self.confirmed.lock().clone();
        self.overrides.lock().copy(database, &confirmed);
    }

    fn settled(&self, database: DatabaseId, client: u64) {
        if let Some(redirect) = self.databases.lock().get_mut(&database) {
            redirect.settled(client);
        }
    }

    /// Answers what has run out of time, and forgets databases that nobody sends anything to by a detour.
    pub(crate) fn expire(&self, now: Instant) {
        let mut expired = Vec::new();
        self.databases.lock().retain(|_, redirect| {
            expired.extend(redirect.waiting.extract_if(.., |_, part| part.deadline <= now));
            let is_idle =
                !redirect.is_served && redirect.in_flight.is_empty() && !redirect.known.is_asked_for();
            !is_idle || !redirect.waiting.is_empty()
        });
        for (_, Part { waiter, .. }) in expired {
            waiter.target.part_done(waiter.part, Err(ReplyError::NOT_APPLIED_NO_LEADER));
        }
    }
}

impl Router {
    /// The table as it is by what shards have told, be it that some do not serve yet what they are to have.
    fn corrected_table(&self) -> Table {
        let map = self.map();
        self.table_of(&map, &self.redirects.overrides(&map))
    }

    /// Takes a part that a shard has sent away, and what it has said of the slots.
    pub(crate) fn redirect(&self, mut part: Part, from: Arc<Link>, owner: SlotOwner) {
        let Some(this) = self.this() else { return };
        let database = part.database;
        self.redirects.record_report(database, owner.version);
        let shard = from.shard();
        let mut all = self.redirects.databases.lock();
        let redirect = all.entry(database).or_default();
        let before = part.waiter.target.redirect();
        let was_asked = before.is_some();
        let place = match before {
            // It comes back, and takes its place again.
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

    /// Sends a part to a link of a table, planned with that.
    fn send_part(&self, table: &Table, link: usize, part: Part) {
        let link = table.link(link);
        let slot_version = table.version_on(part.database, link.shard());
        link.submit(Part { slot_version, ..part });
    }

    /// Sends what was one part to several shards.
    fn send_pieces(
        self: &Arc<Router>,
        table: &Table,
        place: &QueuePosition,
        part: &Part,
        mut planned: Replanned,
    ) {
        let (pieces, for_all) = planned.take_parts();
        let count = pieces.len() + for_all.len();
        let gather = ReplyGatherer::new(part.waiter.clone(), planned, count);
        let waiters =
            (0..count).map(|at| RedirectWaiter::wrap(self, part, within(place, at), gather.waiter(at)));
        let mut waiters = waiters.collect::<Vec<_>>().into_iter();
        for (piece, waiter) in pieces.into_iter().zip(&mut waiters) {
            let (count, commands) = (piece.count, piece.commands.into());
            self.send_part(table, piece.link, Part { count, commands, waiter, ..part.clone() });
        }
        for ((head, record), waiter) in for_all.into_iter().zip(waiters) {
            tokio::spawn(waiters::call_all(Arc::clone(self), part.clone(), head, record, waiter));
        }
        if count == 0 {
            gather.finish();
        }
    }
}

/// Sends what waits for a database where it belongs, until nothing waits.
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
                // The table may not know of it yet.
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
                Ok(mut planned) => match planned.only_link() {
                    Some(link) => {
                        let waiter = RedirectWaiter::wrap(&held, &part, place, part.waiter.clone());
                        // Scans and scripts have been told the slots of their new shard.
                        let commands = planned.pieces.swap_remove(0).commands.into();
                        held.send_part(&table, link, Part { commands, waiter, ..part });
                    }
                    None => held.send_pieces(&table, &place, &part, planned),
                },
            }
        }
        drop(held);
        changed.notified().await;
    }
}
