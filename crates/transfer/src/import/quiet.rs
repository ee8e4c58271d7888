//! Shows from their counters that nobody else has written to the source or the target during the copy. Every key that meridian
//! has acknowledged is then still equal on both sides, and need not be read again.
//!
//! A failover, a reset of the counters and a command that meridian does not know each count as a write.

use std::collections::BTreeMap;

use meridian_client::{RoutedRequest, ServerAddress, ServerClient, info_field};
use meridian_command::lookup;

use super::scan::command_calls;
use crate::TransferError;

/// The text of sections of INFO at a node. A refusal has no fields.
fn info(server: &mut ServerClient, node: &ServerAddress, sections: &[&str]) -> Result<String, TransferError> {
    let mut text = String::new();
    // Before Redis 7.0, INFO takes one section.
    let requests: Vec<_> =
        sections.iter().map(|name| RoutedRequest::at(node, &[b"INFO", name.as_bytes()])).collect();
    for reply in server.run(0, &requests)? {
        text.extend([reply.value.as_str().unwrap_or_default(), "\r\n"]);
    }
    Ok(text)
}

fn number(info: &str, name: &str) -> Option<u64> {
    info_field(info, name)?.parse().ok()
}

/// The counters of a running source.
#[derive(Debug)]
pub(super) struct SourceCounters {
    /// For each master: its unsaved changes, and the calls of each command that may write.
    writes: BTreeMap<ServerAddress, (u64, BTreeMap<String, u64>)>,
    dumps: u64,
}

impl SourceCounters {
    /// `None` if the counters miss writes: a replica may load a snapshot, and meridian counts commands by process.
    pub(super) fn read(source: &mut ServerClient) -> Result<Option<SourceCounters>, TransferError> {
        if source.is_meridian() {
            return Ok(None);
        }
        let mut counters = SourceCounters { writes: BTreeMap::new(), dumps: 0 };
        for node in source.masters() {
            let text = info(source, &node, &["replication", "persistence", "commandstats"])?;
            let changes = number(&text, "rdb_changes_since_last_save");
            let (Some(changes), Some("master")) = (changes, info_field(&text, "role")) else {
                return Ok(None);
            };
            let mut writes = BTreeMap::new();
            for (name, calls) in command_calls(&text) {
                counters.dumps += if name == "dump" { calls } else { 0 };
                if lookup(name.as_bytes()).is_none_or(|command| command.spec().is_write()) {
                    writes.insert(name.to_owned(), calls);
                }
            }
            counters.writes.insert(node, (changes, writes));
        }
        Ok(Some(counters))
    }

    /// Whether the source has had no write since. It must have counted the `read_keys` of the import, which a service with
    /// made-up statistics has not.
    pub(super) fn is_unchanged(
        &self,
        source: &mut ServerClient,
        read_keys: u64,
    ) -> Result<bool, TransferError> {
        let now = SourceCounters::read(source)?;
        Ok(now.is_some_and(|now| now.writes == self.writes && now.dumps >= self.dumps + read_keys.max(1)))
    }
}

/// The counters of a meridian target, as they must be if only the import has written.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TargetCounters {
    /// The commands that have changed the database.
    changes: u64,
    evicted: u64,
}

impl TargetCounters {
    /// `None` for another kind of server, which may lose or alter what it has acknowledged.
    pub(super) fn read(target: &mut ServerClient) -> Result<Option<TargetCounters>, TransferError> {
        if !target.is_meridian() {
            return Ok(None);
        }
        let mut sum = TargetCounters { changes: 0, evicted: 0 };
        for node in target.masters() {
            let text = info(target, &node, &["persistence", "stats"])?;
            let counts = number(&text, "rdb_changes_since_last_save").zip(number(&text, "evicted_keys"));
            let Some((changes, evicted)) = counts else { return Ok(None) };
            sum = TargetCounters { changes: sum.changes + changes, evicted: sum.evicted + evicted };
        }
        Ok(Some(sum))
    }

    /// Counts a RESTORE of the import that has succeeded.
    pub(super) fn add_restore(&mut self) {
        self.changes += 1;
    }

    /// Whether the target has had no other change.
    pub(super) fn is_unchanged(&self, target: &mut ServerClient) -> Result<bool, TransferError> {
        Ok(TargetCounters::read(target)?.as_ref() == Some(self))
    }
}
