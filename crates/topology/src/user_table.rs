//! Keeps the users of one database.

use crate::User;

/// Users by name, in ascending order. Every process holds the users of all databases, and most have two, for which a
/// `BTreeMap` would take five times the memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserTable(Vec<(Vec<u8>, User)>);

impl UserTable {
    fn position(&self, name: &[u8]) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| other.as_slice().cmp(name))
    }

    /// The number of users.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there is no user.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The user of this name, with the name.
    pub fn get_key_value(&self, name: &[u8]) -> Option<(&Vec<u8>, &User)> {
        self.position(name).ok().map(|at| (&self.0[at].0, &self.0[at].1))
    }

    /// The user of this name.
    pub fn get(&self, name: &[u8]) -> Option<&User> {
        self.get_key_value(name).map(|(_, user)| user)
    }

    /// The user of this name, to change it.
    pub fn get_mut(&mut self, name: &[u8]) -> Option<&mut User> {
        self.position(name).ok().map(|at| &mut self.0[at].1)
    }

    /// Whether there is a user of this name.
    pub fn contains_key(&self, name: &[u8]) -> bool {
        self.position(name).is_ok()
    }

    /// The names and users.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Vec<u8>, &User)> + Clone {
        self.0.iter().map(|(name, user)| (name, user))
    }

    /// The names.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &Vec<u8>> + Clone {
        self.0.iter().map(|(name, _)| name)
    }

    /// The users.
    pub fn values(&self) -> impl ExactSizeIterator<Item = &User> + Clone {
        self.0.iter().map(|(_, user)| user)
    }

    /// Adds or replaces a user.
    pub fn insert(&mut self, name: Vec<u8>, user: User) {
        match self.position(&name) {
            Ok(at) => self.0[at].1 = user,
            Err(at) => self.0.insert(at, (name, user)),
        }
    }

    /// Removes a user, and returns it.
    pub fn remove(&mut self, name: &[u8]) -> Option<User> {
        self.position(name).ok().map(|at| self.0.remove(at).1)
    }

    /// Keeps the users for which `keeps` holds.
    pub fn retain(&mut self, mut keeps: impl FnMut(&Vec<u8>, &User) -> bool) {
        self.0.retain(|(name, user)| keeps(name, user));
    }
}

impl FromIterator<(Vec<u8>, User)> for UserTable {
    /// Of several users with one name, the last counts.
    fn from_iter<I: IntoIterator<Item = (Vec<u8>, User)>>(users: I) -> UserTable {
        let users = users.into_iter();
        let mut table = UserTable(Vec::with_capacity(users.size_hint().0));
        users.for_each(|(name, user)| table.insert(name, user));
        table
    }
}

impl<const N: usize> From<[(Vec<u8>, User); N]> for UserTable {
    fn from(users: [(Vec<u8>, User); N]) -> UserTable {
        users.into_iter().collect()
    }
}

impl std::ops::Index<&[u8]> for UserTable {
    type Output = User;

    fn index(&self, name: &[u8]) -> &User {
        self.get(name).expect("the database has this user")
    }
}
