//! Makes one replica differ, for the tests of the consistency check. Only a build with debug assertions can.

use std::sync::LazyLock;

use bytes::Bytes;

const CORRUPTION_MARKER: &[u8] = b"corrupt-me";

/// The entry that this replica applies. With the variable `CORRUPT_REPLICA`, it has `corrupt-mE` in place of `corrupt-me`.
pub(super) fn corrupted(payload: &Bytes) -> Option<Bytes> {
    static IS_CORRUPTION_ENABLED: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os("CORRUPT_REPLICA").is_some());
    if !cfg!(debug_assertions) || !*IS_CORRUPTION_ENABLED {
        return None;
    }
    let at = payload.windows(CORRUPTION_MARKER.len()).position(|bytes| bytes == CORRUPTION_MARKER)?;
    let mut changed = payload.to_vec();
    changed[at + CORRUPTION_MARKER.len() - 1] = b'E';
    Some(changed.into())
}
