//! Makes one replica differ, for the tests of the consistency check. Only a build with debug assertions can.

use std::sync::LazyLock;

use bytes::Bytes;

const MARK: &[u8] = b"corrupt-me";

/// The entry that this replica applies. With the variable `CORRUPT_REPLICA`, it has `corrupt-mE` in place of `corrupt-me`.
pub(super) fn corrupted(payload: &Bytes) -> Option<Bytes> {
    static IS_ON: LazyLock<bool> = LazyLock::new(|| std::env::var_os("CORRUPT_REPLICA").is_some());
    if !cfg!(debug_assertions) || !*IS_ON {
        return None;
    }
    let at = payload.windows(MARK.len()).position(|bytes| bytes == MARK)?;
    let mut changed = payload.to_vec();
    changed[at + MARK.len() - 1] = b'E';
    Some(changed.into())
}
