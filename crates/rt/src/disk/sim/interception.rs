//! Lets a test watch the changes of a simulated disk, and inject a fault at a chosen one.

use std::path::Path;

/// A change of a file or a folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskChange {
    /// It is created. A folder may exist already.
    Create,
    /// Bytes are written.
    Write,
    /// Its length is set.
    Resize,
    /// Its contents, or the names in it, become durable.
    Sync,
    /// It gets another name.
    Rename,
    /// It is deleted.
    Remove,
}

/// A fault that replaces a change of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// It fails without any effect.
    Error,
    /// The disk [crashes](super::SimDisk::crash).
    PowerCut,
}

/// Is called before each change with the path, which for an open file is the one that it was opened by. It runs under the disk's
/// lock, so it must not use the disk.
pub type Interceptor = Box<dyn FnMut(DiskChange, &Path) -> Option<DiskFault> + Send>;
