//! Copies the definitions of search indexes, which neither the source's stream nor the way back carries.

use meridian_client::ServerClient;
use meridian_engine::RdbItem;
use meridian_router::search::SearchClient;
use meridian_transfer::SearchIndexes;

use super::Runner;
use crate::{
    MigrateEvent, MigrateReporter,
    error::{MigrateError, Result},
    target::Correction,
};

impl Runner {
    /// Replaces the database's definitions with the source's. Returns a line for each omission.
    pub(super) fn copy_indexes(&self, source: &mut ServerClient) -> Result<Vec<String>> {
        let Some(SearchIndexes { catalog, omitted, is_incomplete, .. }) = SearchIndexes::read(source)? else {
            return Ok(Vec::new());
        };
        let record = &self.session.record;
        // A refusal does not show that the definitions of an earlier copy are gone.
        let is_unknown = is_incomplete && catalog.indexes().is_empty();
        if !is_unknown {
            self.target().correct(
                record.token(),
                0,
                vec![Correction::Item(RdbItem::Catalog(catalog.encode()))],
            )?;
        }
        Ok(omitted.iter().map(|line| format!("not migrated: {line}")).collect())
    }

    /// Names the definitions that a rollback loses. A failure to compare them does not prevent it.
    pub(super) fn report_lost_indexes(&self, source: &mut ServerClient, reporter: &MigrateReporter) {
        let lines = self
            .lost_indexes(source)
            .unwrap_or_else(|error| vec![format!("the search indexes were not compared: {error}")]);
        for line in lines.into_iter() {
            reporter(MigrateEvent::Note(line));
        }
    }

    fn lost_indexes(&self, source: &mut ServerClient) -> Result<Vec<String>> {
        let record = &self.session.record;
        let router = &record.cluster.router;
        let client = SearchClient { router, database: record.database(), permitted: &[], freshness: None };
        let own = record
            .cluster
            .runtime
            .block_on(client.catalog())
            .map_err(|error| MigrateError::server("meridian", error.text()))?;
        let there = SearchIndexes::read(source)?.unwrap_or_default().catalog;
        let lost = own.indexes().iter().filter(|index| there.find(&index.name) != Some(*index));
        Ok(lost
            .map(|index| {
                let name = index.name.escape_ascii();
                format!("the search index \"{name}\" is new or has changed, and is not copied to the source")
            })
            .collect())
    }
}
