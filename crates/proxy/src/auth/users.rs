//! This process's cache of the users of a database.
//!
//! Users are part of the cluster map and are changed through the meta group ([`change`]); [`follow`] applies the
//! changes to local connections. A session holds its account and checks for a newer version before every command,
//! which costs one atomic load.

pub(crate) mod change;
pub(crate) mod follow;
mod proof;

use std::{
    borrow::Cow,
    collections::BTreeMap,
    net::IpAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use meridian_command::{
    Route,
    acl::{Grant, User},
};
use meridian_router::Router;
use meridian_topology::{AllowList, Author, ClusterMap, DatabaseId, ReadLevel};
use parking_lot::RwLock;
use tokio::sync::watch;

pub(crate) use meridian_topology::DEFAULT_USER;
pub(crate) use proof::{Login, LoginError, LoginProof};

/// Minimum interval between two reports of a token's last use, in milliseconds.
const USE_REPORT_INTERVAL_MS: u64 = 60_000;

/// A user and its rules.
#[derive(Debug)]
pub(crate) struct UserAccount {
    pub(crate) name: Vec<u8>,
    /// The epochs in which the user was created and last changed; 0 for the initial `default` user.
    made: u64,
    revision: u64,
    pub(crate) rules: User,
    /// The user's read consistency level, if its rules set one.
    pub(crate) reads: Option<ReadLevel>,
    unrestricted: bool,
    /// A check of a command may match patterns, and so take milliseconds.
    pub(crate) has_patterns: bool,
    /// The user is a token with an expiry.
    pub(crate) expires: bool,
    has_expired: bool,
    /// Whether a client has sent a command as this user since the last report, and the time of that report.
    is_used: AtomicBool,
    use_reported_ms: AtomicU64,
    grant: OnceLock<Vec<u8>>,
}

impl UserAccount {
    fn new(name: &[u8], made: u64, revision: u64, rules: User) -> Arc<UserAccount> {
        Arc::new(UserAccount::of(name, made, revision, rules))
    }

    fn of(name: &[u8], made: u64, revision: u64, rules: User) -> UserAccount {
        let unrestricted = rules.is_unrestricted();
        let has_patterns = !unrestricted && rules.has_patterns();
        // An unknown level is ignored: it may come from a newer version.
        let reads = rules.reads().and_then(|level| level.parse().ok());
        let name = name.to_vec();
        let grant = OnceLock::new();
        let (expires, has_expired, is_used, use_reported_ms) = Default::default();
        UserAccount {
            name,
            made,
            revision,
            rules,
            reads,
            unrestricted,
            has_patterns,
            expires,
            has_expired,
            is_used,
            use_reported_ms,
            grant,
        }
    }

    /// This revision of the user, as the author of a change.
    pub(crate) fn author(&self, database: DatabaseId) -> Author {
        Author::User { database, name: self.name.clone(), revision: self.revision }
    }

    /// Records that a client has sent a command as this user.
    pub(crate) fn note_use(&self) {
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
    }

    /// Whether the user's rules allow everything.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.unrestricted
    }

    /// Whether this is an unexpired later revision of `earlier`, as opposed to a user recreated under the same name.
    /// `default` always keeps its identity.
    pub(crate) fn is_still(&self, earlier: &UserAccount) -> bool {
        !self.has_expired
            && self.name == earlier.name
            && (self.made == earlier.made || self.name == DEFAULT_USER)
    }

    /// Builds the slots argument that the shard receives. For a script, the user's ACL rules are appended unless the
    /// user is unrestricted, and if `MONITOR` is active a leading `!` asks the shard to report the script's calls.
    pub(crate) fn granted<'s>(&self, route: Route, slots: &'s str, monitored: bool) -> Cow<'s, [u8]> {
        if route != Route::Script || self.unrestricted && !monitored {
            return slots.as_bytes().into();
        }
        let asks: &[u8] = if monitored { b"!" } else { b"" };
        if self.unrestricted {
            return [asks, slots.as_bytes()].concat().into();
        }
        let grant = self.grant.get_or_init(|| Grant::encode(&self.name, &self.rules));
        [asks, slots.as_bytes(), b"|", grant].concat().into()
    }
}

/// An immutable snapshot of all users of a database.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    version: u64,
    by_name: BTreeMap<Vec<u8>, Arc<UserAccount>>,
    /// Users that exist only in this process, see [`Users::add_own`].
    own: BTreeMap<Vec<u8>, Arc<UserAccount>>,
    allowed: AllowList,
}

impl Accounts {
    pub(crate) fn get(&self, name: &[u8]) -> Option<&Arc<UserAccount>> {
        self.by_name.get(name).or_else(|| self.own.get(name))
    }

    /// Iterates over the cluster's users in name order, without process-local ones.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<UserAccount>> {
        self.by_name.values()
    }

    /// The account that a new connection starts with.
    ///
    /// # Panics
    /// In any database but the first, which alone has a `default` user.
    pub(crate) fn default_account(&self) -> &Arc<UserAccount> {
        self.get(DEFAULT_USER).expect("the first database always has a default user")
    }

    /// Whether the database's allow-list admits this client address.
    pub(crate) fn allows(&self, address: IpAddr) -> bool {
        self.allowed.allows(address)
    }

    /// Reports recently active users to the cluster.
    pub(crate) fn report_uses(&self, router: &Router, database: DatabaseId) {
        let now_ms = router.wall_ms();
        for account in self.by_name.values() {
            if now_ms.abs_diff(account.use_reported_ms.load(Ordering::Relaxed)) >= USE_REPORT_INTERVAL_MS
                && account.is_used.swap(false, Ordering::Relaxed)
            {
                account.use_reported_ms.store(now_ms, Ordering::Relaxed);
                router.served().note_use(database, &account.name, now_ms);
            }
        }
    }

    /// Whether no user has a password.
    pub(crate) fn have_no_password(&self) -> bool {
        self.by_name.values().chain(self.own.values()).all(|account| account.rules.passwords().is_empty())
    }

    /// A counter that increases with every change.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }
}

/// Holds the current snapshot of a database's users, and replaces it when the cluster map changes.
#[derive(Debug)]
pub(crate) struct Users {
    accounts: RwLock<Arc<Accounts>>,
    version: AtomicU64,
    /// The epoch of the cluster map that the users come from.
    epoch: watch::Sender<u64>,
    /// The `default` user until it is first changed; `None` in databases other than the first, which have no such
    /// user.
    initial: Option<Arc<UserAccount>>,
    database: DatabaseId,
}

impl Users {
    /// Creates the users of the first database. `password` applies to `default` until that user is changed; empty
    /// means no password.
    pub(crate) fn new(password: &str) -> Users {
        let password = Some(password.as_bytes()).filter(|password| !password.is_empty());
        let initial = UserAccount::new(DEFAULT_USER, 0, 0, User::all_powerful(password));
        let by_name = [(DEFAULT_USER.to_vec(), Arc::clone(&initial))].into();
        let accounts = RwLock::new(Arc::new(Accounts { by_name, ..Accounts::default() }));
        let version = AtomicU64::new(0);
        let epoch = watch::Sender::new(0);
        Users { accounts, version, epoch, initial: Some(initial), database: DatabaseId::DEFAULT }
    }

    /// Creates the users of a database other than the first.
    pub(crate) fn of(database: DatabaseId) -> Users {
        let accounts = Accounts::default();
        Users {
            accounts: RwLock::new(Arc::new(accounts)),
            version: AtomicU64::new(0),
            epoch: watch::Sender::new(0),
            initial: None,
            database,
        }
    }

    /// Returns the current snapshot.
    pub(crate) fn load(&self) -> Arc<Accounts> {
        Arc::clone(&self.accounts.read())
    }

    /// The [`Accounts::version`] of the current snapshot.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Whether the users are at least as recent as this epoch.
    pub(crate) fn has_reached(&self, epoch: u64) -> bool {
        epoch == 0 || *self.epoch.borrow() >= epoch
    }

    /// Waits until the users are at least as recent as this epoch and the affected connections have been notified.
    pub(crate) async fn reached(&self, epoch: u64) {
        let mut epochs = self.epoch.subscribe();
        // Cannot fail: `self` owns the sender.
        let _ = epochs.wait_for(|reached| *reached >= epoch).await;
    }

    /// Adds a process-local user, which appears neither in the cluster map nor in `ACL LIST`. Returns `false` if the
    /// cluster has a user of that name, which takes precedence.
    pub(crate) fn add_own(&self, name: &[u8], rules: User) -> bool {
        let mut accounts = self.accounts.write();
        let mut own = accounts.own.clone();
        let version = accounts.version + 1;
        own.insert(name.to_vec(), UserAccount::new(name, 0, 0, rules));
        let is_free = !accounts.by_name.contains_key(name);
        *accounts = Arc::new(Accounts {
            version,
            by_name: accounts.by_name.clone(),
            own,
            allowed: accounts.allowed.clone(),
        });
        self.version.store(version, Ordering::Release);
        is_free
    }

    /// Loads the users from a cluster map, evaluating token expiry at `now_ms`. Returns the previous snapshot if
    /// anything changed.
    pub(crate) fn take(&self, map: &ClusterMap, now_ms: u64) -> Option<Arc<Accounts>> {
        let before = self.load();
        let none = meridian_topology::UserTable::default();
        let kept = map.databases.get(&self.database).map_or(&none, |database| &database.users);
        let mut by_name = BTreeMap::new();
        let allowed = map.databases.get(&self.database).map(|database| database.limits.allowed.clone());
        let allowed = allowed.unwrap_or_default();
        // Older versions allowed a user named `default` in any database. It is ignored outside the first.
        for (name, user) in kept.iter().filter(|(name, _)| self.initial.is_some() || *name != DEFAULT_USER) {
            let has_expired = user.token.has_expired(now_ms);
            let is_same = |account: &&Arc<UserAccount>| {
                (account.revision, account.has_expired) == (user.revision, has_expired)
            };
            let same = before.get(name).filter(is_same);
            let account = same.cloned().unwrap_or_else(|| {
                let rules = User::of_rules(user.rules.iter().map(Vec::as_slice));
                let rules = rules.unwrap_or_else(|error| {
                    let name = name.escape_ascii();
                    tracing::error!(%name, reason = error.text(), "user disabled in this process: this version cannot parse its ACL rules");
                    User::default()
                });
                let expires = user.token.expires_ms.is_some();
                Arc::new(UserAccount { expires, has_expired, ..UserAccount::of(name, user.made, user.revision, without_listing(rules)) })
            });
            by_name.insert(name.clone(), account);
        }
        if let Some(initial) = &self.initial {
            by_name.entry(DEFAULT_USER.to_vec()).or_insert_with(|| Arc::clone(initial));
        }
        let unchanged = allowed == before.allowed
            && by_name.len() == before.by_name.len()
            && by_name.values().zip(before.by_name.values()).all(|(new, old)| Arc::ptr_eq(new, old));
        if !unchanged {
            let version = before.version + 1;
            *self.accounts.write() =
                Arc::new(Accounts { version, by_name, own: before.own.clone(), allowed });
            self.version.store(version, Ordering::Release);
        }
        (!unchanged).then_some(before)
    }

    /// Publishes the map's epoch. Call it once the map's users are loaded and revoked connections have been signalled
    /// to close.
    pub(crate) fn arrived(&self, map: &ClusterMap) {
        self.epoch.send_replace(map.epoch.0);
    }
}

/// Removes RANDOMKEY from read-only tokens created by older versions, whose rules allowed it.
fn without_listing(mut user: User) -> User {
    const EARLIER: &str = "-@all +@read -@write -@dangerous -scan +ping +echo +@transaction";
    if user.root().commands_text() == EARLIER {
        user.set_all(&[b"-randomkey"], false).expect("the rule is known");
    }
    user
}

#[cfg(test)]
mod tests {
    use meridian_topology::{Database, Epoch, ShardId, SlotMap, UserChange};

    use super::*;

    #[test]
    fn a_user_that_was_made_again_is_another_and_the_default_user_stays_itself() {
        let slots = SlotMap::spread(&[ShardId(1)]);
        let database = Database::new("default", slots);
        let databases = [(DatabaseId::DEFAULT, database.into())].into();
        let mut map = ClusterMap { epoch: Epoch(3), databases, ..ClusterMap::default() };
        let users = Users::new("secret");
        assert!(users.take(&map, 0).is_none());
        assert!(users.load().default_account().rules.admits(b"secret"));
        let first = Arc::clone(users.load().default_account());
        let change = |map: &mut ClusterMap, name: &[u8], revision, rules: Option<&[u8]>| {
            let rules = rules.map(|rule| vec![b"on".to_vec(), rule.to_vec()]);
            let change = UserChange {
                name: name.to_vec(),
                revision,
                rules,
                token: meridian_topology::Token::default(),
            };
            map.change_users(DatabaseId::DEFAULT, vec![change]).expect("as expected");
            map.epoch.0 += 1;
        };
        change(&mut map, b"bob", 0, Some(b"+get"));
        assert!(users.take(&map, 0).is_some());
        let bob = Arc::clone(users.load().get(b"bob").expect("there"));
        change(&mut map, b"bob", 4, Some(b"+set"));
        change(&mut map, DEFAULT_USER, 0, Some(b"nopass"));
        users.take(&map, 0).expect("changed");
        assert!(users.load().get(b"bob").expect("there").is_still(&bob));
        assert!(users.load().default_account().is_still(&first));
        assert_eq!(users.version(), 2);
        change(&mut map, b"bob", 5, None);
        change(&mut map, b"bob", 0, Some(b"+set"));
        users.take(&map, 0).expect("changed");
        assert!(!users.load().get(b"bob").expect("there").is_still(&bob));
        let same = Arc::clone(users.load().get(b"bob").expect("there"));
        map.epoch.0 += 1;
        assert!(users.take(&map, 0).is_none());
        assert!(Arc::ptr_eq(&same, users.load().get(b"bob").expect("there")));
    }

    #[test]
    fn a_user_of_this_process_is_found_and_not_listed_and_gives_way_to_one_of_the_cluster() {
        let users = Users::new("");
        assert!(users.add_own(b"bob", User::default()));
        let own = Arc::clone(users.load().get(b"bob").expect("there"));
        assert_eq!(users.load().iter().len(), 1, "only the default user is listed");
        let slots = SlotMap::spread(&[ShardId(1)]);
        let database = Database::new("default", slots);
        let databases = [(DatabaseId::DEFAULT, database.into())].into();
        let mut map = ClusterMap { epoch: Epoch(3), databases, ..ClusterMap::default() };
        users.take(&map, 0);
        assert!(users.load().get(b"bob").expect("still there").is_still(&own));
        let rules = Some(vec![b"on".to_vec()]);
        let change = UserChange {
            name: b"bob".to_vec(),
            revision: 0,
            rules,
            token: meridian_topology::Token::default(),
        };
        map.change_users(DatabaseId::DEFAULT, vec![change]).expect("as expected");
        users.take(&map, 0).expect("changed");
        assert!(!users.load().get(b"bob").expect("there").is_still(&own));
        assert!(!users.add_own(b"bob", User::default()));
    }

    #[test]
    fn a_provisional_login_ends_with_a_password_that_was_replaced_before_it() {
        let database = Database::new("default", SlotMap::spread(&[ShardId(1)]));
        let databases = [(DatabaseId::DEFAULT, database.into())].into();
        let mut map = ClusterMap { epoch: Epoch(3), databases, ..ClusterMap::default() };
        let users = Users::new("old");
        let from = IpAddr::from([127, 0, 0, 1]);
        let proof = users.load().verify(DEFAULT_USER, b"old", from).expect("it is right");
        let rules = Some(User::all_powerful(Some(b"new")).rules());
        let change =
            UserChange { name: DEFAULT_USER.to_vec(), revision: 0, rules, token: Default::default() };
        map.change_users(DatabaseId::DEFAULT, vec![change]).expect("as expected");
        users.take(&map, 0).expect("changed");
        let lasts = |proof| users.load().renew(&Login::Proven(proof), from).is_some();
        let until = |epoch| proof.clone().provisional(b"old", epoch);
        assert_eq!([proof.clone(), until(3), until(4)].map(lasts), [true, true, false]);
    }

    #[test]
    fn only_scripts_of_restricted_users_carry_an_acl_grant() {
        let users = Users::new("");
        let accounts = users.load();
        assert_eq!(&*accounts.default_account().granted(Route::Script, "0-9", false), b"0-9");
        assert_eq!(&*accounts.default_account().granted(Route::Script, "0-9", true), b"!0-9");
        let bob = UserAccount::new(b"bob", 1, 1, User::default());
        assert_eq!(&*bob.granted(Route::Keys, "0-9", true), b"0-9");
        let granted = bob.granted(Route::Script, "0-9", false);
        assert_eq!(Grant::decode(&granted[4..]).expect("a grant").name, b"bob");
    }
}
