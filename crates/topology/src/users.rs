//! Stores the users of databases and their ACL rules in the cluster map.
//!
//! Rules are not interpreted here, because command categories differ between versions and every replica of the map
//! must reach the same state. A change names the revision that it is based on, so that one of two concurrent changes
//! is rejected and retried.

use std::collections::BTreeSet;

use crate::{ClusterMap, Database, DatabaseId, Feature};

/// The user of a new connection. It exists only in the default database.
pub const DEFAULT_USER: &[u8] = b"default";
/// Maximum total size in bytes of the users of a database other than the default one. Every process holds them in its
/// map.
const USER_BYTES_MAX: usize = 256 << 10;
/// The same for all databases together, which bounds the map.
const CLUSTER_USER_BYTES_MAX: usize = 128 << 20;

/// The metadata of a credential, set when it is created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Token {
    /// Describes the purpose of the credential.
    pub label: String,
    /// The creation time in Unix milliseconds. `None` for users created under earlier formats.
    pub created_ms: Option<u64>,
    /// The time from which the credential is rejected, in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// The user of the same database that has created this one; empty for none, and for `default`. This one is removed
    /// with it, and expires no later.
    pub creator: Vec<u8>,
    /// Its right to administer or to query indexes was asked for, and is no earlier default.
    pub has_explicit_rights: bool,
}

impl Token {
    /// Whether the credential has expired at `now_ms`.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms)
    }
}

/// A user as the map stores it. Only proxies interpret its rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The epoch in which the user was created. Distinguishes a recreated user from a removed one of the same name.
    pub made: u64,
    /// The epoch in which the user was last changed.
    pub revision: u64,
    /// The ACL rules. Passwords appear only as hashes.
    pub rules: Vec<Vec<u8>>,
    /// The label, creation time and expiry.
    pub token: Token,
}

/// A request to create, change or remove a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserChange {
    /// The name of the user.
    pub name: Vec<u8>,
    /// The expected current revision; 0: the user must not exist.
    pub revision: u64,
    /// The new rules. `None` removes the user.
    pub rules: Option<Vec<Vec<u8>>>,
    /// Used if the change creates the user. Otherwise only its expiry counts, if that is earlier than the present one.
    pub token: Token,
}

impl UserChange {
    /// The change that removes a user.
    pub fn removal(name: &[u8], user: &User) -> UserChange {
        UserChange { name: name.to_vec(), revision: user.revision, rules: None, token: Token::default() }
    }

    /// The change that lets a user expire at this Unix time in milliseconds at the latest.
    pub fn expiry(name: &[u8], user: &User, expires_ms: u64) -> UserChange {
        let token = Token { expires_ms: Some(expires_ms), ..Token::default() };
        UserChange { rules: Some(user.rules.clone()), token, ..UserChange::removal(name, user) }
    }
}

fn bytes_of(name: &[u8], rules: &[Vec<u8>]) -> usize {
    name.len() + 32 + rules.iter().map(|rule| rule.len() + 2).sum::<usize>()
}

impl Database {
    /// The size of the database's users in bytes, as counted against the limit.
    pub fn user_bytes(&self) -> usize {
        self.users.iter().map(|(name, user)| bytes_of(name, &user.rules)).sum()
    }
}

/// Why a change of users was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeUsersError {
    /// There is no such database.
    #[error("the cluster has no such database")]
    UnknownDatabase,
    /// Another database has a user of that name.
    #[error("there is a user of that name already: names of users are unique in the cluster")]
    Taken,
    /// One of the users does not have the revision that was expected.
    #[error("a user was changed concurrently")]
    Changed,
    /// Only the default database may have a user named `default`.
    #[error("the name \"default\" is taken: names of users are unique in the cluster")]
    Reserved,
    /// Without the user `default` the cluster would lose its password.
    #[error(
        "the user \"default\" cannot be removed: change its password, or switch it off with ACL SETUSER default off"
    )]
    Default,
    /// The users of the database would exceed the size limit.
    #[error("max size of the users of a database exceeded. Limit: {USER_BYTES_MAX} bytes")]
    TooLarge,
    /// The users of all databases are at their size limit.
    #[error("max size of the users of all databases exceeded. Limit: {CLUSTER_USER_BYTES_MAX} bytes")]
    ClusterFull,
}

impl ClusterMap {
    /// Whether users may only shrink or be removed.
    pub(crate) fn is_full_of_users(&self) -> bool {
        self.format.has(Feature::Scaling) && self.databases.user_bytes() >= CLUSTER_USER_BYTES_MAX
    }

    /// Checks the user names and the resulting size of a change. This also runs when the change is applied from the log.
    ///
    /// # Errors
    /// Fails if the change would be rejected regardless of revisions.
    pub fn check_users(&self, id: DatabaseId, changes: &[UserChange]) -> Result<(), ChangeUsersError> {
        let database = self.databases.get(&id).filter(|database| !database.dropped);
        let database = database.ok_or(ChangeUsersError::UnknownDatabase)?;
        let is_first = id == DatabaseId::DEFAULT;
        let before = database.user_bytes();
        let mut after = before;
        for UserChange { name, rules, .. } in changes {
            let known = database.users.get(name);
            match rules {
                None if is_first && name == DEFAULT_USER => return Err(ChangeUsersError::Default),
                Some(_) if !is_first && name == DEFAULT_USER => return Err(ChangeUsersError::Reserved),
                Some(_) if known.is_none() && self.database_of_user(name).is_some() => {
                    return Err(ChangeUsersError::Taken);
                }
                _ => {}
            }
            after += rules.as_ref().map_or(0, |rules| bytes_of(name, rules));
            after = after.saturating_sub(known.map_or(0, |user| bytes_of(name, &user.rules)));
        }
        if !is_first && after > before && self.is_full_of_users() {
            return Err(ChangeUsersError::ClusterFull);
        }
        if !is_first && after > before.max(USER_BYTES_MAX) { Err(ChangeUsersError::TooLarge) } else { Ok(()) }
    }

    /// Atomically creates, changes and removes users of a database. Their new revision is the map's next epoch.
    ///
    /// # Errors Fails if there is no such database, a user's revision is not the expected one, or another database has a
    /// user of the same name. Also if `check_users` fails.
    pub fn change_users(
        &mut self,
        database: DatabaseId,
        changes: Vec<UserChange>,
    ) -> Result<(), ChangeUsersError> {
        if self.format.has(Feature::AccessRules) {
            self.check_users(database, &changes)?;
        }
        let epoch = self.epoch.0 + 1;
        let elsewhere =
            |change: &UserChange| self.database_of_user(&change.name).is_some_and(|found| found != database);
        // With a single database, names cannot conflict.
        if self.databases.len() > 1
            && changes.iter().any(|change| change.rules.is_some() && elsewhere(change))
        {
            return Err(ChangeUsersError::Taken);
        }
        let shortens = self.format.has(Feature::EarlierExpiry);
        let changed =
            self.databases.update(database, |database| database.change_users(changes, epoch, shortens));
        changed.ok_or(ChangeUsersError::UnknownDatabase)?
    }
}

impl Database {
    fn change_users(
        &mut self,
        changes: Vec<UserChange>,
        epoch: u64,
        shortens: bool,
    ) -> Result<(), ChangeUsersError> {
        let users = &mut self.users;
        let expected =
            |change: &UserChange| users.get(&change.name).map_or(0, |user| user.revision) == change.revision;
        if !changes.iter().all(expected) {
            return Err(ChangeUsersError::Changed);
        }
        let mut ended = Vec::new();
        for UserChange { name, rules, token, .. } in changes {
            match (users.get_mut(&name), rules) {
                (_, None) => ended.extend(users.remove(&name).map(|_| (name, None))),
                (Some(user), Some(rules)) => {
                    let earlier_ms = if shortens { token.expires_ms } else { None };
                    let expires_ms = earlier_ms.into_iter().chain(user.token.expires_ms).min();
                    if expires_ms != user.token.expires_ms {
                        ended.push((name, expires_ms));
                    }
                    if (&rules, expires_ms) != (&user.rules, user.token.expires_ms) {
                        (user.revision, user.rules, user.token.expires_ms) = (epoch, rules, expires_ms);
                    }
                }
                (None, Some(rules)) => {
                    users.insert(name, User { made: epoch, revision: epoch, rules, token });
                }
            }
        }
        for (creator, expires_ms) in ended {
            self.end_created_users(&creator, expires_ms, epoch);
        }
        Ok(())
    }

    /// The names of the users that `creator` has created, directly or through others.
    pub fn users_created_by(&self, creator: &[u8]) -> BTreeSet<Vec<u8>> {
        let mut created = BTreeSet::new();
        let mut creators = vec![creator];
        while let Some(creator) = creators.pop() {
            for (name, user) in self.users.iter() {
                if !creator.is_empty() && user.token.creator == creator && created.insert(name.clone()) {
                    creators.push(name);
                }
            }
        }
        created
    }

    /// Removes the users that `creator` has created. With `expires_ms`, they expire by then instead.
    pub(crate) fn end_created_users(&mut self, creator: &[u8], expires_ms: Option<u64>, epoch: u64) {
        for name in self.users_created_by(creator) {
            let Some(at_ms) = expires_ms else {
                self.users.remove(&name);
                continue;
            };
            if let Some(user) = self.users.get_mut(&name).filter(|user| !user.token.has_expired(at_ms)) {
                (user.revision, user.token.expires_ms) = (epoch, expires_ms);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Database, Epoch, ShardId, SlotMap};

    fn change(name: &[u8], revision: u64, rules: Option<&[u8]>) -> UserChange {
        UserChange {
            name: name.to_vec(),
            revision,
            rules: rules.map(|rule| vec![rule.to_vec()]),
            token: Token::default(),
        }
    }

    #[test]
    fn an_expiry_only_comes_nearer_and_only_since_its_format() {
        for (format, expected) in
            [(crate::Format::from(6), [None; 3]), (crate::Format::NEWEST, [9, 9, 5].map(Some))]
        {
            let database = Database::new("default", SlotMap::spread(&[ShardId(1)]));
            let databases = [(DatabaseId::DEFAULT, database.into())].into();
            let mut map = ClusterMap { format, databases, ..ClusterMap::default() };
            let user = |map: &ClusterMap| map.databases[&DatabaseId::DEFAULT].users[&b"a"[..]].clone();
            map.change_users(DatabaseId::DEFAULT, vec![change(b"a", 0, Some(b"on"))]).expect("new");
            let expiries = [9, 12, 5].map(|at_ms| {
                let change = UserChange::expiry(b"a", &user(&map), at_ms);
                map.change_users(DatabaseId::DEFAULT, vec![change]).expect("as expected");
                user(&map).token.expires_ms
            });
            assert_eq!(expiries, expected);
        }
    }

    #[test]
    fn all_changes_are_made_or_none() {
        let slots = SlotMap::spread(&[ShardId(1)]);
        let database = Database::new("default", slots);
        let databases = [(DatabaseId::DEFAULT, database.into())].into();
        let mut map = ClusterMap { epoch: Epoch(6), databases, ..ClusterMap::default() };
        let users = |map: &ClusterMap| map.databases[&DatabaseId::DEFAULT].users.clone();
        let apply = |map: &mut ClusterMap, changes: &[UserChange]| {
            let changed = map.change_users(DatabaseId::DEFAULT, changes.to_vec());
            map.epoch.0 += 1;
            changed
        };
        apply(&mut map, &[change(b"a", 0, Some(b"on"))]).expect("new");
        assert_eq!((users(&map)[&b"a"[..]].made, users(&map)[&b"a"[..]].revision), (7, 7));
        apply(&mut map, &[change(b"a", 7, Some(b"off"))]).expect("as expected");
        assert_eq!((users(&map)[&b"a"[..]].made, users(&map)[&b"a"[..]].revision), (7, 8));
        let stale = [change(b"b", 0, Some(b"on")), change(b"a", 7, None)];
        assert_eq!(apply(&mut map, &stale), Err(ChangeUsersError::Changed));
        assert_eq!(users(&map).len(), 1);
        apply(&mut map, &[change(b"a", 8, Some(b"off"))]).expect("nothing new");
        assert_eq!(users(&map)[&b"a"[..]].revision, 8);
        apply(&mut map, &[change(b"a", 8, None)]).expect("as expected");
        apply(&mut map, &[change(b"a", 0, Some(b"on"))]).expect("new again");
        assert_eq!(users(&map)[&b"a"[..]].made, map.epoch.0);
        assert_eq!(map.change_users(DatabaseId(9), Vec::new()), Err(ChangeUsersError::UnknownDatabase));
    }

    #[test]
    fn users_end_with_their_creators() {
        let user = |name: &[u8], creator: &[u8]| UserChange {
            token: Token { creator: creator.to_vec(), ..Token::default() },
            ..change(name, 0, Some(b"on"))
        };
        let mut database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        let all =
            [user(b"app", b""), user(b"child", b"app"), user(b"grandchild", b"child"), user(b"other", b"")];
        database.change_users(all.into(), 1, true).expect("new");
        let expiry = UserChange::expiry(b"app", &database.users[&b"app"[..]], 9);
        database.change_users(vec![expiry], 2, true).expect("as expected");
        let expiries = database.users.iter().map(|(_, user)| user.token.expires_ms);
        assert!(expiries.eq([Some(9), Some(9), Some(9), None]));
        // A change of the child beside the removal does not keep it.
        let changes = vec![change(b"app", 2, None), change(b"child", 2, Some(b"off"))];
        database.change_users(changes, 3, true).expect("as expected");
        assert!(database.users.keys().eq([b"other"]));
    }
}
