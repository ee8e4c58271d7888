//! A view of a tree, and the record of its first failure.

use std::{
    io,
    sync::{Arc, OnceLock},
};

use meridian_rt::blocking;
use meridian_topology::{RowIter, RowKey, RowRange, Rows};
use parking_lot::RwLock;

use super::{
    StoredRows,
    codec::{RowCodec, shared_bytes},
};

/// The first error after which a replica cannot go on with its tree. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Health(Arc<OnceLock<(io::ErrorKind, String)>>);

impl Health {
    pub(crate) fn report(&self, error: &io::Error) {
        self.0.get_or_init(|| (error.kind(), format!("its keys on disk cannot be read: {error}")));
    }

    pub(crate) fn failure(&self) -> Option<io::Error> {
        self.0.get().map(|(kind, text)| io::Error::new(*kind, text.clone()))
    }
}

/// The rows of a tree as one commit has left them.
#[derive(derive_more::Debug)]
#[debug("View")]
pub(crate) struct View {
    /// Locked only to copy or replace the handle.
    stored: RwLock<Arc<dyn StoredRows>>,
    codec: Arc<RowCodec>,
    health: Health,
}

impl View {
    pub(super) fn new(stored: Arc<dyn StoredRows>, codec: Arc<RowCodec>, health: Health) -> View {
        View { stored: RwLock::new(stored), codec, health }
    }

    /// Switches to other files that have the same rows.
    pub(super) fn replace(&self, stored: Arc<dyn StoredRows>) {
        let replaced = std::mem::replace(&mut *self.stored.write(), stored);
        // This may delete files, so the lock is released first.
        drop(replaced);
    }

    fn stored(&self) -> Arc<dyn StoredRows> {
        Arc::clone(&self.stored.read())
    }
}

impl Rows for View {
    fn get(&self, key: &RowKey) -> io::Result<Option<Vec<u8>>> {
        let key = self.codec.encode_key(key);
        blocking::on_disk(|| self.stored().get(&key))?
            .map(|value| self.codec.decode_value(&key, value))
            .transpose()
    }

    fn range(&self, first: &RowKey, range: RowRange) -> RowIter {
        let codec = Arc::clone(&self.codec);
        let mut stored = self.stored().range(codec.encode_key(first), shared_bytes(range));
        Box::new(std::iter::from_fn(move || blocking::on_disk(|| stored.next())).map(move |row| {
            let (key, value) = row?;
            Ok((codec.decode_key(&key)?, codec.decode_value(&key, value)?))
        }))
    }

    fn report(&self, error: &io::Error) {
        self.health.report(error);
    }
}
