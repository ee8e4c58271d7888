//! The registry of all connections of a process.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{AtomicBufferSizes, ClientFlags, ConnectedClient, ids::ClientIds};
use crate::auth::users::UserAccount;

/// One database's view of the connections of a process. Its users see only that database's connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientRegistry {
    inner: Arc<RegistryState>,
    database: DatabaseId,
    /// How many connections the database has.
    count: Arc<AtomicUsize>,
}

#[derive(Debug, Default)]
struct RegistryState {
    ids: ClientIds,
    clients: Mutex<BTreeMap<u64, Arc<ConnectedClient>>>,
}

impl ClientRegistry {
    /// An id that names this process, and no client.
    pub(crate) fn draw_id(&self) -> u64 {
        self.inner.ids.draw()
    }

    /// Creates an empty registry.
    pub(crate) fn new() -> ClientRegistry {
        ClientRegistry::default()
    }

    /// Returns another database's view of the same registry.
    pub(crate) fn of(&self, database: DatabaseId) -> ClientRegistry {
        ClientRegistry { inner: Arc::clone(&self.inner), database, count: Arc::default() }
    }

    /// Registers a connection until the returned registration is dropped.
    pub(crate) fn register(
        &self,
        address: SocketAddr,
        local: SocketAddr,
        descriptor: i32,
        account: Arc<UserAccount>,
    ) -> Registration {
        let id = self.inner.ids.draw();
        let client = Arc::new(ConnectedClient {
            id,
            address,
            local_address: local,
            database: AtomicU32::new(self.database.0),
            place: Mutex::new(Some(self.place())),
            descriptor,
            created: Instant::now(),
            touched_ms: AtomicU64::new(0),
            is_served: AtomicBool::new(false),
            db_index: AtomicU8::new(0),
            protocol: AtomicU8::new(2),
            flags: AtomicU32::new(0),
            queued: AtomicI64::new(-1),
            queued_bytes: AtomicUsize::new(0),
            watched: AtomicUsize::new(0),
            command: AtomicU32::new(0),
            buffers: AtomicBufferSizes::default(),
            subscriptions: Default::default(),
            labels: Mutex::default(),
            account: Mutex::new(account),
            wake: Notify::new(),
            waiting: Mutex::default(),
            unblocked: Notify::new(),
            redirect: AtomicI64::new(-1),
            output: OnceLock::new(),
        });
        self.inner.clients.lock().insert(id, Arc::clone(&client));
        Registration { client, registry: Arc::clone(&self.inner) }
    }

    /// Whether a client of this process has that id, or had it.
    pub(crate) fn has_given_out(&self, id: u64) -> bool {
        self.inner.ids.contains(id)
    }

    /// The lowest id of this process.
    pub(super) fn first_id(&self) -> u64 {
        self.inner.ids.first()
    }

    /// The first and last id range that this process uses now or will use soon.
    pub(super) fn ranges(&self) -> (u64, u64) {
        self.inner.ids.ranges()
    }

    /// Number of connections across all databases.
    pub(crate) fn len(&self) -> usize {
        self.inner.clients.lock().len()
    }

    /// Number of connections of this database. A killed connection counts until its task has ended.
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Counts one more connection for the database until the permit is dropped.
    fn place(&self) -> ConnectionPermit {
        self.count.fetch_add(1, Ordering::Relaxed);
        ConnectionPermit(Arc::clone(&self.count))
    }

    /// Moves a connection to this database.
    pub(crate) fn take_over(&self, client: &ConnectedClient) {
        client.database.store(self.database.0, Ordering::Relaxed);
        *client.place.lock() = Some(self.place());
    }

    fn shows(&self, client: &ConnectedClient) -> bool {
        client.database() == self.database && !client.is_killed()
    }

    /// The connections of all databases.
    pub(crate) fn everybody(&self) -> Vec<Arc<ConnectedClient>> {
        self.inner.clients.lock().values().filter(|client| !client.is_killed()).cloned().collect()
    }

    /// This database's connections, ordered by id. Killed connections are omitted, even if their tasks are still
    /// running.
    pub(crate) fn list(&self) -> Vec<Arc<ConnectedClient>> {
        self.inner.clients.lock().values().filter(|client| self.shows(client)).cloned().collect()
    }

    /// Total bytes of unsent replies and request buffers.
    pub(crate) fn buffered(&self) -> u64 {
        let buffers = self.list().into_iter().map(|client| client.memory());
        buffers.map(|(unsent, query)| (unsent + query) as u64).sum()
    }

    /// This database's connection with that id, unless it was killed.
    pub(crate) fn get(&self, id: u64) -> Option<Arc<ConnectedClient>> {
        self.inner.clients.lock().get(&id).filter(|client| self.shows(client)).cloned()
    }

    /// Kills the connections that have been idle for more than `longest`. Blocked clients, subscribers, monitors,
    /// replicas and clients awaiting a reply are exempt.
    pub(crate) fn kill_idle(&self, longest: Duration, now: Instant) {
        let spared = ClientFlags::BLOCKED | ClientFlags::PUBSUB | ClientFlags::MONITOR | ClientFlags::REPLICA;
        for client in self.everybody() {
            let waits = client.flags().intersects(spared) || client.awaits_reply();
            if !waits && client.idle(now) > longest {
                tracing::debug!(client = client.id, "closed for being idle");
                client.kill();
            }
        }
    }
}

/// A connection's entry in the registry, removed on drop.
#[derive(Debug)]
pub(crate) struct Registration {
    client: Arc<ConnectedClient>,
    registry: Arc<RegistryState>,
}

impl Registration {
    pub(crate) fn client(&self) -> &Arc<ConnectedClient> {
        &self.client
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.registry.clients.lock().remove(&self.client.id);
        // Release the permit now: other tasks may keep the `ConnectedClient` alive.
        *self.client.place.lock() = None;
    }
}

/// Counts one connection towards its database's total until dropped.
#[derive(Debug)]
pub(super) struct ConnectionPermit(Arc<AtomicUsize>);

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::users::Users;

    fn account() -> Arc<UserAccount> {
        Arc::clone(Users::new("").load().default_account())
    }

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[test]
    fn ids_are_never_reused_and_a_dropped_registration_is_gone() {
        let registry = ClientRegistry::new();
        let first = registry.register(address(1), address(9), 3, account());
        let id = first.client().id;
        drop(first);
        let second = registry.register(address(2), address(9), 3, account());
        assert!(second.client().id > id);
        assert_eq!(registry.len(), 1);
        assert!(registry.get(id).is_none() && registry.has_given_out(id));
    }

    #[test]
    fn a_killed_client_is_gone_for_everybody_at_once() {
        let registry = ClientRegistry::new();
        let client = registry.register(address(1), address(9), 3, account());
        client.client().kill();
        assert!(registry.get(client.client().id).is_none());
        assert!(registry.list().is_empty());
    }

    #[tokio::test]
    async fn a_kill_wakes_current_and_later_waiters() {
        let registry = ClientRegistry::new();
        let registration = registry.register(address(1), address(9), 3, account());
        let client = Arc::clone(registration.client());
        let waiting = tokio::spawn(async move { client.killed().await });
        tokio::task::yield_now().await;
        registration.client().kill();
        waiting.await.expect("the task ends");
        registration.client().killed().await;
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_idle_are_killed() {
        let registry = ClientRegistry::new();
        let [quiet, busy, blocked, monitor, served] =
            [1, 2, 3, 4, 5].map(|port| registry.register(address(port), address(9), 3, account()));
        blocked.client().set(ClientFlags::BLOCKED, true);
        monitor.client().set(ClientFlags::MONITOR, true);
        let serving = served.client().serve();
        tokio::time::advance(Duration::from_secs(11)).await;
        let now = Instant::now();
        busy.client().touch(now);
        registry.kill_idle(Duration::from_secs(10), now);
        drop(serving);
        registry.kill_idle(Duration::from_secs(10), now);
        let killed = [quiet, busy, blocked, monitor, served].map(|one| one.client().is_killed());
        assert_eq!(killed, [true, false, false, false, false]);
    }
}
