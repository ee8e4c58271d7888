//! Tells a new process of the source from an unrelated server at its address, by the ids that outlast a process.
//!
//! A restart from an RDB file and a promotion both keep the earlier replication id as the second one. A node of a Redis
//! Cluster keeps its node id.

use meridian_client::info_field;
use serde::{Deserialize, Serialize};

use crate::{
    error::Result,
    source::{Source, SourceNode, master_in},
};

/// A server keeps this many of its latest ids, because it may restart from an older file.
const IDS_MAX: usize = 4;

/// The ids of one server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Lineage(Vec<String>);

impl Lineage {
    /// Adds the id of a process that belongs to the source. A replica may have the replication id of an unrelated master.
    pub(super) fn learn(&mut self, source: &Source, node: &mut SourceNode) -> Result<()> {
        let text = ids_text(source, node)?;
        if source.is_cluster {
            let own = text.lines().find(|line| line.contains("myself"));
            self.add(own.and_then(|line| line.split(' ').next()));
        } else if master_in(&text).is_none() {
            self.add(info_field(&text, "master_replid"));
        }
        Ok(())
    }

    pub(super) fn add(&mut self, id: Option<&str>) {
        if let Some(id) = id.filter(|id| !id.is_empty() && !self.0.iter().any(|known| known == id)) {
            self.0.insert(0, id.to_owned());
            self.0.truncate(IDS_MAX);
        }
    }
}

/// The text with a server's replication ids, or with the node ids of its cluster.
fn ids_text(source: &Source, node: &mut SourceNode) -> Result<String> {
    if source.is_cluster { node.text(&["CLUSTER", "NODES"]) } else { node.info("replication") }
}

/// Whether a server continues the data of one of these lineages, or is in a cluster with one.
pub(super) fn descends<'l>(
    source: &Source,
    node: &mut SourceNode,
    lineages: impl IntoIterator<Item = &'l Lineage>,
) -> Result<bool> {
    let text = ids_text(source, node)?;
    Ok(lineages.into_iter().flat_map(|lineage| &lineage.0).any(|id| text.contains(id)))
}

/// Whether a server has no keys, and is not loading any.
pub(super) fn is_empty(node: &mut SourceNode) -> Result<bool> {
    Ok(info_field(&node.info("persistence")?, "loading") == Some("0")
        && !node.info("keyspace")?.contains("keys="))
}
