//! Opens the data directory of the cluster: a temporary one, or that of `--data`.

use std::path::{Path, PathBuf};

use futures_util::future::BoxFuture;
use meridian_audit::{Audit, Scope};
use meridian_server::audit_log::{self, AuditLogError, AuditLogOptions};

use crate::{DevError, DevOptions};

/// The maximum size of an audit log file.
const AUDIT_LOG_BYTES: u64 = 64 << 20;

/// The directory that holds the data of all nodes.
pub struct DataDirectory {
    pub(crate) path: PathBuf,
    /// Set if the directory is temporary. Dropping it deletes the directory.
    temporary: Option<tempfile::TempDir>,
    /// Disabled if the directory is temporary.
    pub audit: Audit,
}

impl DataDirectory {
    /// Creates a temporary directory, or checks the one that `options` name.
    ///
    /// # Errors
    /// Fails if it is unreadable, or holds other files or a larger cluster.
    pub fn open(options: &DevOptions) -> Result<DataDirectory, DevError> {
        let Some(path) = &options.data else {
            let temporary =
                tempfile::Builder::new().prefix("meridian-dev-").tempdir().map_err(DevError::Io)?;
            let path = temporary.path().to_owned();
            return Ok(DataDirectory { path, temporary: Some(temporary), audit: Audit::default() });
        };
        let held = match std::fs::read_dir(path) {
            Ok(entries) => entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            Err(source) => return Err(DevError::DataUnreadable { path: path.clone(), source }),
        };
        let nodes = held.iter().filter(|entry| entry.starts_with("node-")).count() as u64;
        if nodes == 0 && !held.is_empty() {
            return Err(DevError::DataForeign(path.clone()));
        }
        if nodes > options.nodes {
            return Err(DevError::DataLarger { path: path.clone(), nodes });
        }
        Ok(DataDirectory { path: path.clone(), temporary: None, audit: Audit::new(Scope::Administration) })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the directory is deleted when this value is dropped.
    pub fn is_temporary(&self) -> bool {
        self.temporary.is_some()
    }

    /// Opens the file of the audit log. The nodes must have started, because they create the directory.
    pub fn open_audit_log(&self) -> BoxFuture<'_, Result<(), AuditLogError>> {
        audit_log::open(
            &self.audit,
            AuditLogOptions { data: &self.path, path: None, limit: AUDIT_LOG_BYTES, port: None },
        )
    }

    pub(crate) fn node(&self, number: u64) -> PathBuf {
        self.path.join(format!("node-{number}"))
    }
}
