//! Moves the clients that have sent `CLIENT MAINT_NOTIFICATIONS ON` off a node that stops being a master of their
//! database, because it is shutting down or has lost its last slots to other leaders.
//!
//! `MOVED` is not enough for node-redis: it reloads the topology, and fails every command that is in flight to a node
//! that is no longer listed. An idle client gets no `MOVED` at all. So a departure has these steps:
//!
//! 1. The commands of subscribed connections are forwarded, not redirected. In a shutdown, this begins before the
//!    leaderships are transferred, and the other nodes stop listing this one as a replica ([`stopping`]).
//! 2. Those connections get the push `SMIGRATED` with the new masters. The client then waits for its in-flight
//!    commands, sends the queued ones to the new masters, and disconnects.
//! 3. A connection for which the push is unsafe (see [`migrated_push`]) gets `MOVED` instead. In a shutdown, the reply
//!    to the `CLUSTER SLOTS` that follows is delayed until the subscribed connections are quiet, so that no command is
//!    in flight when the client drops this node.
//! 4. Meanwhile, a `MOVED` for other slots can make the client reload the topology. So every node delays a
//!    `CLUSTER SLOTS` that would omit a recent master, until that master's push has had time to take effect.
//! 5. `sunsubscribe` would make it reload the topology too, so that is deferred ([`defers_unsubscribe`]). The client moves
//!    its shard channels when it applies the push.
//!
//! A master that keeps some slots answers `MOVED` for the others: node-redis emits an error if two masters announce the
//! same new destination at once.

mod push;
pub(crate) mod stopping;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use bytes::Bytes;
use meridian_resp::write_command;
use meridian_router::{Router, pubsub::QueryOutcome};
use meridian_rt::{
    Backoff, Retry,
    clock::{Instant, wall_micros},
};
use meridian_topology::{DatabaseId, NodeId, ShardId};
use parking_lot::Mutex;
use tokio::time::{sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use self::{push::migrated_push, stopping::StoppingNodes};
use super::nodes::ClusterNodes;
use crate::{AdvertisedNode, DatabaseState, ListenerKind, clients::ClientFlags, session::Session};

/// The request to another node for [`replica_readers`].
pub(crate) const REPLICA_READERS: &[u8] = b"REPLICA-READERS";

/// How long a shutdown waits to learn the new leaders. It allows for an election and another leadership transfer.
const NEW_LEADERS_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a node's answer to [`REPLICA_READERS`] or [`stopping::STOPPING`].
const NODE_QUERY_TIMEOUT: Duration = Duration::from_millis(500);
/// Connections that are notified within this time share an announcement.
const ANNOUNCEMENT_TTL: Duration = Duration::from_millis(500);
const LEADER_POLL_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(5));
/// How long commands are still forwarded after the push. A client that has ignored it then gets `MOVED`.
const FORWARD_GRACE_PERIOD: Duration = Duration::from_millis(500);
/// How long `sunsubscribe` is deferred. It allows for the push, and ends before a stopping node closes its connections.
const UNSUBSCRIBE_DELAY: Duration = Duration::from_secs(1);
/// The subscribed connections are quiet once they have sent no command with a key for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(100);
/// Maximum delay of `CLUSTER SLOTS`. It is below the one second after which ioredis gives up on that command.
const QUIET_TIMEOUT: Duration = Duration::from_millis(500);

/// A connection's subscription to maintenance notifications.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum MaintenanceSubscription {
    #[default]
    Off,
    /// This node is not a master of the connection's database.
    Waiting,
    /// This node is a master of the connection's database.
    AtMaster,
    /// This node has stopped being a master. The connection calls [`notify`] before it reads more commands.
    Due,
    /// The connection was sent `SMIGRATED` at this time.
    Notified(Instant),
    /// The connection gets `MOVED` instead of the push.
    Redirected,
}

impl MaintenanceSubscription {
    /// Whether the connection is yet to be told of a shutdown.
    pub(crate) fn awaits_shutdown(self) -> bool {
        matches!(self, MaintenanceSubscription::Waiting | MaintenanceSubscription::AtMaster)
    }
}

/// The progress of this node's graceful shutdown, and the latest announcement.
#[derive(Debug, Default)]
pub(crate) struct Departure {
    has_begun: AtomicBool,
    /// Cancelled once the shutdown has transferred the leaderships.
    announced: CancellationToken,
    /// Locked while other nodes are asked, so that each is asked once for all connections.
    announcement: tokio::sync::Mutex<Option<DepartureAnnouncement>>,
    /// When a subscribed connection last sent a command with a key, since the departure began.
    last_command: Mutex<Option<Instant>>,
    /// The leaders at the last two polls, newest first.
    recent_leaders: Mutex<[BTreeMap<ShardId, NodeId>; 2]>,
    /// The other nodes that are shutting down.
    pub(crate) stopping: StoppingNodes,
}

/// The facts from which each connection builds its push.
#[derive(Debug)]
struct DepartureAnnouncement {
    /// Clients handle each id once, whichever node sends it, so it is the wall clock in microseconds.
    sequence_id: u64,
    created: Instant,
    /// By node id, the databases whose clients use that node as a replica. `None` if the node did not answer.
    replica_readers: BTreeMap<String, Option<BTreeSet<DatabaseId>>>,
}

impl DepartureAnnouncement {
    fn new() -> DepartureAnnouncement {
        let replica_readers = BTreeMap::new();
        DepartureAnnouncement { sequence_id: wall_micros(), created: Instant::now(), replica_readers }
    }
}

impl Departure {
    /// Marks the start of the leadership transfers.
    fn begin(&self) {
        self.has_begun.store(true, Ordering::Relaxed);
    }

    fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::Relaxed)
    }

    /// Notes a command with a key. Returns whether it must be forwarded even if another node leads its slot.
    pub(crate) fn note_command(&self, subscription: MaintenanceSubscription) -> bool {
        if subscription == MaintenanceSubscription::Off {
            return false;
        }
        let has_begun = self.has_begun();
        if has_begun {
            *self.last_command.lock() = Some(Instant::now());
        }
        match subscription {
            MaintenanceSubscription::Waiting | MaintenanceSubscription::AtMaster => has_begun,
            MaintenanceSubscription::Due => true,
            MaintenanceSubscription::Notified(at) => at.elapsed() < FORWARD_GRACE_PERIOD,
            MaintenanceSubscription::Off | MaintenanceSubscription::Redirected => false,
        }
    }

    /// Records the current leaders. Called at every poll for leader changes.
    pub(crate) fn note_leaders(&self, router: &Router) {
        let links = router.data_links();
        let leaders =
            links.iter().filter_map(|link| Some((link.shard(), router.leader(link.shard())?))).collect();
        let mut recent = self.recent_leaders.lock();
        recent.swap(0, 1);
        recent[0] = leaders;
    }

    /// Whether the shard has a leader, and had the same at the last two polls.
    pub(crate) fn has_kept_leader(&self, router: &Router, shard: ShardId) -> bool {
        let Some(leader) = router.leader(shard) else { return false };
        self.recent_leaders.lock().iter().all(|leaders| leaders.get(&shard) == Some(&leader))
    }

    /// Completes once [`announce`] has finished.
    pub(crate) async fn announced(&self) {
        self.announced.cancelled().await;
    }

    /// The time at which the subscribed connections will be quiet, unless they already are.
    fn busy_until(&self) -> Option<Instant> {
        let last = *self.last_command.lock();
        last.map(|last| last + QUIET_PERIOD).filter(|until| *until > Instant::now())
    }

    /// Waits until the subscribed connections are quiet, for at most [`QUIET_TIMEOUT`].
    async fn quiet(&self) {
        let deadline = Instant::now() + QUIET_TIMEOUT;
        while let Some(until) = self.busy_until()
            && Instant::now() < deadline
        {
            sleep_until(until.min(deadline)).await;
        }
    }
}

/// Begins a shutdown, before the leaderships are transferred.
pub(crate) async fn begin(db: &DatabaseState) {
    db.process.departure.begin();
    if has_subscribers(db) {
        stopping::tell_other_nodes(db).await;
    }
}

/// Subscribes a connection. One that subscribes after a shutdown was announced gets no push: right behind the
/// handshake, it would make node-redis close the connection before its first command.
pub(crate) fn subscribe(session: &mut Session, db: &DatabaseState) {
    session.set_maintenance(if db.process.departure.announced.is_cancelled() {
        MaintenanceSubscription::Redirected
    } else if is_master(db) {
        MaintenanceSubscription::AtMaster
    } else {
        MaintenanceSubscription::Waiting
    });
}

/// The shards that own slots of the database.
fn shards(db: &DatabaseState) -> Vec<ShardId> {
    db.process.router.map().databases.get(&db.id).map(|database| database.slots.shards()).unwrap_or_default()
}

/// Whether this process handles the commands for at least one slot of the database.
fn is_master(db: &DatabaseState) -> bool {
    let router = &db.process.router;
    let shards = shards(db);
    router
        .data_links()
        .iter()
        .any(|link| shards.contains(&link.shard()) && router.remote_leader(link).is_none())
}

/// Whether a node that led a shard of the database at one of the last two polls leads none now.
fn has_lost_master(db: &DatabaseState) -> bool {
    let shards = shards(db);
    let masters: BTreeSet<NodeId> =
        shards.iter().filter_map(|shard| db.process.router.leader(*shard)).collect();
    let recent = db.process.departure.recent_leaders.lock();
    let mut before = recent.iter().flat_map(|leaders| shards.iter().filter_map(|shard| leaders.get(shard)));
    before.any(|leader| !masters.contains(leader))
}

fn has_subscribers(db: &DatabaseState) -> bool {
    db.clients.everybody().iter().any(|client| client.flags().contains(ClientFlags::MAINT_NOTIFICATIONS))
}

/// Whether the reply to `CLUSTER SLOTS` must wait for [`await_departures`].
pub(crate) fn delays_topology(db: &DatabaseState) -> bool {
    db.process.departure.busy_until().is_some() || has_lost_master(db) && has_subscribers(db)
}

/// Waits until clients have left the nodes that are no longer masters, for at most [`QUIET_TIMEOUT`].
pub(crate) async fn await_departures(db: &DatabaseState) {
    let pushed = async {
        let mut retry = Retry::within(LEADER_POLL_BACKOFF, QUIET_TIMEOUT);
        while has_lost_master(db) && retry.wait().await.is_ok() {}
    };
    tokio::join!(pushed, db.process.departure.quiet());
}

/// Whether the client uses the connection as one to a master. node-redis keeps reading from a replica that it has closed
/// because of a push. A connection to a replica has sent READONLY, except for the one that carries Pub/Sub, which may go
/// to any node.
fn is_to_master(session: &Session) -> bool {
    session.listener().kind == ListenerKind::Cluster
        && !session.client().flags().intersects(ClientFlags::READONLY | ClientFlags::PUBSUB)
}

/// Updates a subscription after leaders may have changed. Returns whether a push is due. A shutdown has its own timing.
pub(crate) fn follow_leaders(session: &mut Session, db: &DatabaseState) -> bool {
    let before = session.maintenance();
    if before == MaintenanceSubscription::Off || db.process.departure.has_begun() {
        return false;
    }
    if is_master(db) {
        session.set_maintenance(MaintenanceSubscription::AtMaster);
    } else if before == MaintenanceSubscription::AtMaster {
        let is_due = is_to_master(session);
        session.set_maintenance(if is_due {
            MaintenanceSubscription::Due
        } else {
            MaintenanceSubscription::Waiting
        });
    }
    session.maintenance() == MaintenanceSubscription::Due
}

/// Whether a connection keeps the shard channels that have moved for now, because its client may be applying a push.
/// `until` is the connection's deadline, at which it must ask again. This function sets and clears it.
pub(crate) fn defers_unsubscribe(
    session: &mut Session,
    db: &DatabaseState,
    until: &mut Option<Instant>,
) -> bool {
    let expects_push = session.maintenance() != MaintenanceSubscription::Off
        && session.subscriptions_by_leader().is_some()
        && (db.process.departure.has_begun() || !is_master(db));
    let now = Instant::now();
    *until = Some(until.unwrap_or(now + UNSUBSCRIBE_DELAY)).filter(|until| expects_push && now < *until);
    until.is_some()
}

/// The name under which a node answers [`REPLICA_READERS`].
fn query_name(node_id: &str) -> Bytes {
    Bytes::from(format!("node:{node_id}"))
}

/// Lets other nodes send [`REPLICA_READERS`] to this one.
pub(crate) fn register(db: &DatabaseState) {
    if db.process.router.node().is_some() {
        db.pubsub.hub_client.answer_to(&query_name(&db.cluster.summary().id));
    }
}

/// Answers [`REPLICA_READERS`] with the numbers of the databases that have a subscribed `READONLY` connection at a
/// cluster listener. A line break ends the list, because an empty answer means that the request was not understood.
pub(crate) fn replica_readers(db: &DatabaseState) -> Bytes {
    let wanted = ClientFlags::MAINT_NOTIFICATIONS | ClientFlags::READONLY;
    let readers = db.clients.everybody().into_iter().filter(|client| client.flags().contains(wanted));
    let databases: BTreeSet<DatabaseId> = readers.map(|client| client.database()).collect();
    let numbers: Vec<String> = databases.iter().map(|database| database.0.to_string()).collect();
    Bytes::from(numbers.join(" ") + "\n")
}

/// Sends [`REPLICA_READERS`] to a node. `None` if there is no valid answer in time.
async fn ask_for_replica_readers(db: &DatabaseState, node_id: &str) -> Option<BTreeSet<DatabaseId>> {
    let mut request = Vec::new();
    write_command(&mut request, std::iter::once(REPLICA_READERS));
    let asked = db.pubsub.hub_client.ask(&query_name(node_id), request.into());
    let Ok(QueryOutcome::Given(answer)) = timeout(NODE_QUERY_TIMEOUT, asked).await else { return None };
    let numbers = std::str::from_utf8(&answer).ok()?.split_ascii_whitespace();
    numbers.map(|number| number.parse().ok().map(DatabaseId)).collect()
}

/// Waits until the router knows another node as the leader of every shard, for at most [`NEW_LEADERS_TIMEOUT`].
async fn await_new_leaders(router: &Router) {
    let mut retry = Retry::within(LEADER_POLL_BACKOFF, NEW_LEADERS_TIMEOUT);
    let are_known = || {
        router.data_links().iter().all(|link| {
            router.remote_leader(link).is_some_and(|leader| router.leader(link.shard()) == Some(leader))
        })
    };
    while !are_known() && retry.wait().await.is_ok() {}
}

/// Wakes the subscribed connections, which then call [`notify`]. Called after a shutdown's leadership transfers.
pub(crate) async fn announce(db: &DatabaseState) {
    if has_subscribers(db) {
        await_new_leaders(&db.process.router).await;
    }
    db.process.departure.announced.cancel();
}

/// Returns the push for a connection that is [`MaintenanceSubscription::Due`], if it gets one. Waits for at most
/// [`NODE_QUERY_TIMEOUT`] for each new master.
pub(crate) async fn notify(session: &mut Session, db: &DatabaseState) -> Option<Vec<u8>> {
    let departure = &db.process.departure;
    let mut push = None;
    if is_to_master(session) {
        let nodes = ClusterNodes::of(db, session.listener(), session.client());
        let mut latest = departure.announcement.lock().await;
        latest.take_if(|announcement| announcement.created.elapsed() > ANNOUNCEMENT_TTL);
        let announcement = latest.get_or_insert_with(DepartureAnnouncement::new);
        for AdvertisedNode { id, .. } in nodes.groups.iter().map(|group| &nodes.members[group.master]) {
            if !announcement.replica_readers.contains_key(id) {
                announcement.replica_readers.insert(id.clone(), ask_for_replica_readers(db, id).await);
                // Otherwise a timeout would expire the announcement, and each waiting connection would ask again.
                announcement.created = Instant::now();
            }
        }
        let map = db.process.router.map();
        push = map
            .databases
            .get(&db.id)
            .and_then(|known| migrated_push(announcement, &nodes, db.id, &known.slots));
    }
    session.set_maintenance(match push {
        Some(_) => MaintenanceSubscription::Notified(Instant::now()),
        None if departure.announced.is_cancelled() => MaintenanceSubscription::Redirected,
        None => MaintenanceSubscription::Waiting,
    });
    push
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn commands_are_forwarded_until_shortly_after_the_push() {
        let departure = Departure::default();
        assert!(!departure.note_command(MaintenanceSubscription::Waiting));
        assert!(departure.note_command(MaintenanceSubscription::Due));
        departure.begin();
        assert!(!departure.note_command(MaintenanceSubscription::Off));
        assert_eq!(departure.busy_until(), None);
        let notified = MaintenanceSubscription::Notified(Instant::now());
        assert!(departure.note_command(MaintenanceSubscription::Waiting) && departure.note_command(notified));
        sleep(FORWARD_GRACE_PERIOD).await;
        assert!(!departure.note_command(notified));
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_quiet_connections_is_bounded() {
        let departure = Departure::default();
        departure.begin();
        departure.note_command(MaintenanceSubscription::Redirected);
        let started = Instant::now();
        departure.quiet().await;
        assert_eq!(started.elapsed(), QUIET_PERIOD);
        let traffic = async {
            loop {
                departure.note_command(MaintenanceSubscription::Redirected);
                sleep(QUIET_PERIOD / 2).await;
            }
        };
        tokio::select! {
            biased;
            () = traffic => {}
            () = departure.quiet() => assert_eq!(started.elapsed(), QUIET_PERIOD + QUIET_TIMEOUT),
        }
    }
}
