//! Deletes the oldest rotated files of the audit log, as the operator's limits demand.

use std::{
    fs, io,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use meridian_rt::{clock::wall_ms, disk::Disk};

use crate::{
    AuditLimits,
    file::{full, rotated},
};

/// Deletes rotated files of the log at `path`, oldest first, so that the remaining ones stay a chain. Calls `deleted` with
/// the number of each file's last record.
///
/// # Errors
/// If a file cannot be inspected or deleted. The later files then stay.
pub(crate) fn prune(
    disk: &dyn Disk,
    path: &Path,
    limits: &AuditLimits,
    mut deleted: impl FnMut(u64),
) -> io::Result<()> {
    let mut numbers = rotated(disk, path)?;
    numbers.sort_unstable();
    let size = |last: &u64| disk.open(&full(path, *last), false)?.len();
    let sizes = numbers.iter().map(size).collect::<io::Result<Vec<u64>>>()?;
    let mut total: u64 = sizes.iter().sum();
    for (last, size) in numbers.into_iter().zip(sizes) {
        let file = full(path, last);
        let is_due = limits.keep_bytes > 0 && total > limits.keep_bytes
            || !limits.keep_for.is_zero() && age(&file)? > limits.keep_for;
        if !is_due {
            break;
        }
        disk.remove(&file)?;
        total -= size;
        deleted(last);
    }
    Ok(())
}

/// The time since a file was last written. Its records may be encrypted, so their own times cannot be used.
fn age(file: &Path) -> io::Result<Duration> {
    let written = fs::metadata(file)?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(Duration::from_millis(wall_ms()).saturating_sub(written))
}
