//! Provides a copy-on-write pointer, so that copies of a large value share its unchanged parts.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

/// A value that is copied only when it is changed. Copies of the cluster map share its databases, and a snapshot shares the
/// chunks of a large collection with the live value.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CopyOnWrite<T>(Arc<T>);

impl<T> Clone for CopyOnWrite<T> {
    fn clone(&self) -> CopyOnWrite<T> {
        CopyOnWrite(Arc::clone(&self.0))
    }
}

impl<T: Clone> CopyOnWrite<T> {
    /// Unwraps the value, cloning it if it is shared.
    pub fn into_inner(self) -> T {
        Arc::unwrap_or_clone(self.0)
    }
}

impl<T> From<T> for CopyOnWrite<T> {
    fn from(value: T) -> CopyOnWrite<T> {
        CopyOnWrite(Arc::new(value))
    }
}

impl<T> Deref for CopyOnWrite<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone> DerefMut for CopyOnWrite<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_reaches_no_other_copy() {
        let before = CopyOnWrite::from(vec![1]);
        let mut after = before.clone();
        assert!(Arc::ptr_eq(&before.0, &after.0));
        after.push(2);
        assert_eq!((&*before, &*after), (&vec![1], &vec![1, 2]));
    }
}
