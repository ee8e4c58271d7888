//! Checks that the data of a source fits, by the admission of a restore.

use std::sync::Arc;

use meridian_admin::admission::Footprint;
use meridian_backup::{BackupError, BackupEvent, BackupReporter, admit_keys};
use meridian_topology::ListedDatabase;
use parking_lot::Mutex;

use crate::{
    TargetCluster,
    error::{MigrateError, Result},
};

/// The limit that the data would exceed, with a line for the operator.
pub(super) enum Shortage {
    Quota(String),
    Node(String),
}

/// Why the data does not fit into the database's quota or the nodes' memory, if it does not. Adds a warning for each node that
/// cannot be checked.
pub(super) fn shortage(
    cluster: &TargetCluster,
    listed: &ListedDatabase,
    footprint: &Footprint,
    warnings: &mut Vec<String>,
) -> Result<Option<Shortage>> {
    let notes = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&notes);
    let reporter = BackupReporter::new(move |event| {
        if let BackupEvent::Note(line) = event {
            noted.lock().push(line.trim_start_matches("warning: ").to_owned());
        }
    });
    let clients = cluster.backup_clients();
    let admitted = cluster.runtime.block_on(admit_keys(&clients, listed.id, footprint, &reporter));
    warnings.append(&mut notes.lock());
    let name = &listed.database.name;
    match admitted {
        Ok(()) => Ok(None),
        Err(BackupError::TooLarge { needed, limit, .. }) => Ok(Some(Shortage::Quota(format!(
            "the data needs more memory than {name} may use, about {needed} bytes of {limit}: raise it with `meridian db alter {name} --total-memory`"
        )))),
        Err(BackupError::NodeTooSmall { node, needed, limit, .. }) => Ok(Some(Shortage::Node(format!(
            "with the data, node {node} needs about {needed} bytes, but its memory, `maxdata` or `maxmemory` is {limit}, of which a twentieth must stay free: raise `maxdata` or `maxmemory`, or add nodes and `meridian db alter {name} --spread`"
        )))),
        Err(error) => Err(MigrateError::failed(error)),
    }
}
