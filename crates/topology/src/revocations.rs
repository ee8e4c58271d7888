//! Remembers the users that were removed or changed, so that no restore brings them back as they were.
//!
//! A backup is older than the revocations that follow it, and a dropped database takes its own users along.

use std::collections::BTreeSet;

use crate::{ClusterMap, Feature, Token, UserTable};

/// Every process holds the fingerprints, and gets all of them with each revocation.
const FINGERPRINTS_MAX: usize = 10_000;

/// The former states of users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revocations {
    /// One for each state, and one for each changed user that was not removed, the oldest first. They derive from password
    /// hashes, and are as secret as those.
    pub fingerprints: Vec<u64>,
    /// Revocations up to this Unix time in milliseconds may be missing, because they have preceded format 8 or were displaced.
    pub since_ms: u64,
}

/// FNV-1a. It is part of the format.
fn fingerprint(name: &[u8], rules: &[Vec<u8>], token: &Token) -> u64 {
    let times = [token.created_ms, token.expires_ms].map(|time_ms| time_ms.unwrap_or(0).to_le_bytes());
    let parts = [name, times.as_flattened()].into_iter().chain(rules.iter().map(Vec::as_slice));
    let bytes =
        parts.flat_map(|part| (part.len() as u64).to_le_bytes().into_iter().chain(part.iter().copied()));
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

/// Stands for the user in all its states. No state has it, because a rule is never empty.
fn identity(name: &[u8], token: &Token) -> u64 {
    fingerprint(name, &[Vec::new()], &Token { created_ms: token.created_ms, ..Token::default() })
}

/// The fingerprints of those `users` that `others` lacks, or has in another state.
fn only_in(users: &UserTable, others: &UserTable) -> impl Iterator<Item = u64> {
    let differing = users.iter().filter(|(name, user)| others.get(name) != Some(*user));
    differing.map(|(name, user)| fingerprint(name, &user.rules, &user.token))
}

impl ClusterMap {
    /// Whether a user has had this state in this cluster, and was removed or changed since.
    pub fn has_revoked(&self, name: &[u8], rules: &[Vec<u8>], token: &Token) -> bool {
        self.revocations.fingerprints.contains(&fingerprint(name, rules, token))
    }

    /// Whether a user has got other rules or passwords in this cluster, and was not removed since, unless by a drop.
    pub fn has_changed_user(&self, name: &[u8], token: &Token) -> bool {
        self.revocations.fingerprints.contains(&identity(name, token))
    }

    /// Whether [`ClusterMap::has_revoked`] knows all revocations after this Unix time in milliseconds.
    pub fn knows_revocations_after(&self, time_ms: u64) -> bool {
        self.format.has(Feature::Revocations) && self.revocations.since_ms <= time_ms
    }

    /// Records what a command at `time_ms` has done to the users of the map `before`. The maps are compared, so that this holds
    /// for every kind of change. A drop revokes nothing: it can be undone.
    pub fn note_revocations(&mut self, before: &ClusterMap, time_ms: u64) {
        if !self.format.has(Feature::Revocations) || before.epoch.0 == 0 {
            return;
        }
        if !before.format.has(Feature::Revocations) {
            self.revocations.since_ms = time_ms;
        }
        let mut ended = Vec::new();
        let mut begun = Vec::new();
        let mut changed = Vec::new();
        let mut removed = Vec::new();
        for id in self.databases.changed_since(&before.databases) {
            let Some(now) = self.databases.get(&id).filter(|database| !database.dropped) else { continue };
            let none = UserTable::default();
            let old = before.databases.get(&id).map_or(&none, |database| &database.users);
            ended.extend(only_in(old, &now.users));
            begun.extend(only_in(&now.users, old));
            for (name, user) in old.iter() {
                match now.users.get(name).filter(|new| new.made == user.made) {
                    Some(new) if new.rules == user.rules => {}
                    Some(_) => changed.push(identity(name, &user.token)),
                    None => removed.push(identity(name, &user.token)),
                }
            }
        }
        if ended.is_empty() && !begun.iter().any(|one| self.revocations.fingerprints.contains(one)) {
            return;
        }
        let Revocations { fingerprints, since_ms } = &mut *self.revocations;
        fingerprints.extend(ended);
        // A state that has begun again is no longer revoked.
        let outdated: BTreeSet<u64> =
            begun.into_iter().chain(removed).chain(changed.iter().copied()).collect();
        fingerprints.retain(|one| !outdated.contains(one));
        fingerprints.extend(changed);
        if fingerprints.len() > FINGERPRINTS_MAX {
            // Half of them at once, so that the newer backups stay usable until that many more have followed.
            fingerprints.drain(..fingerprints.len() - FINGERPRINTS_MAX / 2);
            *since_ms = time_ms.max(*since_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Database, DatabaseId, Epoch, Format, ShardId, SlotMap, User};

    const SHOP: DatabaseId = DatabaseId(1);

    fn map() -> ClusterMap {
        let database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        let databases = [(SHOP, database.into())].into();
        ClusterMap { epoch: Epoch(1), format: Format::NEWEST, databases, ..ClusterMap::default() }
    }

    fn change(map: &mut ClusterMap, time_ms: u64, edit: impl FnOnce(&mut ClusterMap)) {
        let before = map.clone();
        edit(map);
        map.note_revocations(&before, time_ms);
    }

    fn set_password(map: &mut ClusterMap, time_ms: u64, password: Option<&str>) {
        let user =
            password.map(|hash| (b"app".to_vec(), User { rules: vec![hash.into()], ..User::default() }));
        change(map, time_ms, |map| {
            map.databases.update(SHOP, |shop| shop.users = user.into_iter().collect());
        });
    }

    fn revoked(map: &ClusterMap) -> [bool; 2] {
        ["#1", "#2"].map(|hash| map.has_revoked(b"app", &[hash.into()], &Token::default()))
    }

    #[test]
    fn a_change_and_a_removal_revoke_and_a_drop_does_not() {
        let mut map = map();
        for (password, wanted) in [
            (Some("#1"), [false, false]),
            (Some("#2"), [true, false]),
            (None, [true, true]),
            (Some("#1"), [false, true]),
        ] {
            set_password(&mut map, 1, password);
            assert_eq!(revoked(&map), wanted, "{password:?}");
        }
        change(&mut map, 1, |map| assert_eq!(map.drop_database("shop"), Ok(SHOP)));
        assert_eq!(revoked(&map), [false, true]);
        assert_eq!(map.databases[&SHOP].last_users.as_ref().map(UserTable::len), Some(1));
        assert!(map.knows_revocations_after(0));
    }

    #[test]
    fn a_change_is_told_from_a_removal() {
        let mut map = map();
        for (password, wanted) in [(Some("#1"), false), (Some("#2"), true), (Some("#3"), true), (None, false)]
        {
            set_password(&mut map, 1, password);
            assert_eq!(map.has_changed_user(b"app", &Token::default()), wanted, "{password:?}");
        }
    }

    #[test]
    fn revocations_before_the_upgrade_or_beyond_the_limit_are_unknown() {
        let knows =
            |map: &ClusterMap, time_ms| [time_ms - 1, time_ms].map(|at| map.knows_revocations_after(at));
        let mut map = ClusterMap { format: Format::from(7), ..map() };
        assert_eq!(knows(&map, 5), [false, false]);
        change(&mut map, 5, |map| map.format = Format::NEWEST);
        assert_eq!(knows(&map, 5), [false, true]);
        map.revocations.fingerprints = vec![0; FINGERPRINTS_MAX];
        set_password(&mut map, 8, Some("#1"));
        set_password(&mut map, 9, None);
        assert_eq!((knows(&map, 9), revoked(&map)), ([false, true], [true, false]));
    }
}
