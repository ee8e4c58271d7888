//! Opens the file of a process's audit log.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use meridian_audit::{Audit, AuditOpenError};
use meridian_rt::{blocking, disk::RealDisk};

/// The name of the audit log in a data directory.
const FILE: &str = "audit.log";

/// The file of the audit log cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("audit_log: {0}")]
pub struct AuditLogError(AuditOpenError);

/// The place and size of an audit log.
#[derive(Clone, Copy, Debug)]
pub struct AuditLogOptions<'a> {
    /// The data directory, which holds the log unless `path` is set.
    pub data: &'a Path,
    pub path: Option<&'a Path>,
    /// The maximum size of a file, in bytes.
    pub limit: u64,
    /// The client port of a proxy without a node.
    pub port: Option<u16>,
}

/// Opens the audit log file.
///
/// A node has locked its data directory by now, but standalone proxies may share one. A proxy that finds the default
/// file in use writes to `audit-PORT.log` instead.
pub fn open<'a>(audit: &'a Audit, options: AuditLogOptions<'a>) -> BoxFuture<'a, Result<(), AuditLogError>> {
    Box::pin(async move {
        let AuditLogOptions { data, path, limit, port } = options;
        let file = path.map_or_else(|| data.join(FILE), Path::to_owned);
        let opened = match (open_file(audit, file, limit).await, port) {
            (Err(AuditOpenError::InUse { .. }), Some(port)) if path.is_none() => {
                open_file(audit, data.join(format!("audit-{port}.log")), limit).await
            }
            (opened, _) => opened,
        };
        opened.map_err(AuditLogError)
    })
}

async fn open_file(audit: &Audit, path: PathBuf, limit: u64) -> Result<(), AuditOpenError> {
    let audit = audit.clone();
    blocking::offload(move || audit.open(Arc::new(RealDisk), &path, limit)).await
}
