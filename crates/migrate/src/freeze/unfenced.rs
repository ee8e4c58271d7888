//! Recognizes a source without a fence, so that its way back never writes to an unrelated server at its address.
//!
//! The user of a fenced source's way back exists nowhere else. Without a fence, the way back logs in as the user of the URL.

use meridian_client::ServerAddress;
use serde::{Deserialize, Serialize};

use super::lineage::{Lineage, descends, is_empty};
use crate::{error::Result, source::Source, way_back::bookkeeping::has_marker};

/// The ids that the masters of a source have shown. A service shows none, and is known by its URL and password.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct UnfencedSource {
    run_id: String,
    lineage: Lineage,
}

impl UnfencedSource {
    /// Accepts the current masters as the source.
    pub(crate) fn learn(&mut self, source: &Source) -> Result<()> {
        if !source.is_service {
            let node = &mut source.master_of(&source.servers()?[0].address)?;
            self.run_id = node.run_id()?;
            self.lineage.learn(source, node)?;
        }
        Ok(())
    }

    /// The first master that cannot be shown to belong to the source, whose way back has the spool `spool_id`.
    pub(crate) fn foreign_master(&self, source: &Source, spool_id: &str) -> Result<Option<ServerAddress>> {
        if *self == UnfencedSource::default() {
            return Ok(None);
        }
        for server in source.servers()? {
            let node = &mut source.master_of(&server.address)?;
            let is_own = node.run_id()? == self.run_id
                || descends(source, node, [&self.lineage])?
                || has_marker(node, spool_id)?
                || is_empty(node)?;
            if !is_own {
                return Ok(Some(node.address.clone()));
            }
        }
        Ok(None)
    }
}
