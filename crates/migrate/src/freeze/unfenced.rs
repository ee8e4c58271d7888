//! Recognizes a source without a fence, so that its way back never changes an unrelated server.
//!
//! The user of a fenced source's way back exists nowhere else. Without a fence, the way back logs in as the user of the URL,
//! so its clients are pinned to the processes that the last check has recognized.

use std::collections::BTreeMap;

use meridian_client::ServerAddress;
use serde::{Deserialize, Serialize};

use super::lineage::{Lineage, descends, is_empty};
use crate::{
    error::Result,
    source::{Source, SourceNode},
    way_back::bookkeeping::has_marker,
};

/// The masters of a source when they were last recognized. It is empty after a cutover by an earlier version, and for a
/// service, which shows no lasting ids and is known by its URL.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct UnfencedSource {
    /// The id of each process, by its address.
    masters: BTreeMap<String, String>,
    lineage: Lineage,
}

impl UnfencedSource {
    /// Takes the current masters for the source.
    pub(crate) fn of(source: &Source) -> Result<UnfencedSource> {
        let mut known = UnfencedSource::default();
        if !source.is_service {
            known.learn(source, &mut masters(source)?)?;
        }
        Ok(known)
    }

    /// Returns the first master that cannot be shown to belong to the source, or else learns the current ones. `spool_id` is
    /// that of the way back. If it `adopts`, any process at a master's known address counts as the source.
    pub(super) fn check(
        &mut self,
        source: &Source,
        spool_id: &str,
        adopts: bool,
    ) -> Result<Option<ServerAddress>> {
        if self.is_service(source) {
            return Ok(None);
        }
        let mut nodes = masters(source)?;
        for node in &mut nodes {
            let has_known_address = if self.masters.is_empty() {
                source.addresses().contains(&node.address)
            } else {
                self.masters.contains_key(&node.address.to_string())
            };
            let run_id = node.run_id()?;
            let is_own = self.masters.values().any(|known| *known == run_id)
                || descends(source, node, [&self.lineage])?
                || has_marker(node, spool_id)?
                || has_known_address && (adopts || is_empty(node)?);
            if !is_own {
                return Ok(Some(node.address.clone()));
            }
        }
        self.learn(source, &mut nodes).map(|()| None)
    }

    /// The same source, whose clients reach only the masters that were recognized.
    pub(super) fn pin(&self, source: Source) -> Source {
        if self.is_service(&source) {
            source
        } else {
            source.pinned_to(self.masters.values().cloned().collect())
        }
    }

    fn is_service(&self, source: &Source) -> bool {
        source.is_service && self.masters.is_empty()
    }

    fn learn(&mut self, source: &Source, nodes: &mut [SourceNode]) -> Result<()> {
        let masters = nodes.iter_mut().map(|node| Ok((node.address.to_string(), node.run_id()?)));
        self.masters = masters.collect::<Result<_>>()?;
        // Every node of a cluster lists the ids of all others.
        nodes.first_mut().map_or(Ok(()), |node| self.lineage.learn(source, node))
    }
}

fn masters(source: &Source) -> Result<Vec<SourceNode>> {
    source.servers()?.iter().map(|server| source.master_of(&server.address)).collect()
}
