//! Implements the writer's access to the catalog of search indexes.

use meridian_command::search::Catalog;

use super::Writer;
use crate::{budget::tally, indexes::IndexedDatabase};

impl Writer<'_> {
    /// The database's catalog, unless it is empty.
    pub(crate) fn indexed(&self) -> Option<&IndexedDatabase> {
        self.shared.catalogs.of(self.database.id).map(|indexed| &**indexed)
    }

    /// Replaces the catalog. It cannot be undone, so no trial may call it.
    pub(crate) fn set_catalog(&mut self, catalog: Catalog) {
        tally::commit();
        if self.shared.catalogs.set(self.database.id, catalog) {
            self.shared.changed = true;
            self.record_catalog();
        }
    }
}
