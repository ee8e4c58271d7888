//! The notes that one job's pruning leaves for the next, in the object `pruning.CLUSTER`.
//!
//! They limit how far a job moves the window, spare it the indexes that earlier jobs have read, and tell the age of the
//! markers of restores. Without them pruning deletes nothing that it would otherwise keep, but reads all indexes once.

use std::collections::BTreeMap;

use meridian_topology::ClusterId;
use serde::{Deserialize, Serialize};

use super::links::Link;
use crate::{BackupError, BackupStore};

const BYTES_MAX: u64 = 256 << 20;

/// The contents of the object. Times are cluster times in Unix milliseconds.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The name of the newest backup when it was written.
    pub(super) backup: String,
    /// The latest end that the window has had.
    pub(super) end_ms: u64,
    /// For each marker of a restore, a time after a job first saw it, on the scale of `end_ms`.
    pub(super) markers: BTreeMap<String, u64>,
    /// The unbroken links between the bases of each database.
    pub(super) links: BTreeMap<u32, Vec<Link>>,
}

fn name(cluster: ClusterId) -> String {
    format!("pruning.{cluster}")
}

impl Ledger {
    /// `None` if there is none, or it is damaged.
    pub(super) async fn read(store: &BackupStore, cluster: ClusterId) -> Result<Option<Ledger>, BackupError> {
        let name = name(cluster);
        let Some(text) = store.get_up_to(&[&name], BYTES_MAX).await? else { return Ok(None) };
        let note = |error: &serde_json::Error| store.reporter.note(&format!("{name} is ignored: {error}"));
        Ok(serde_json::from_slice(&text).inspect_err(note).ok())
    }

    pub(super) async fn write(mut self, store: &BackupStore, cluster: ClusterId) -> Result<(), BackupError> {
        loop {
            let text = serde_json::to_vec(&self).expect("all maps have strings or numbers as keys");
            if text.len() as u64 <= BYTES_MAX || self.links.is_empty() {
                return store.put(&[&name(cluster)], text).await;
            }
            // The links only save requests.
            self.links = self.links.into_iter().skip(1).step_by(2).collect();
        }
    }
}
