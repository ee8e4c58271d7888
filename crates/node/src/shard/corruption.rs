//! Makes one replica diverge, to test the consistency checks. Works only in builds with debug assertions.

use std::sync::LazyLock;

use bytes::Bytes;

const CORRUPTION_MARKER: &[u8] = b"corrupt-me";

/// If the environment variable `CORRUPT_REPLICA` is set, returns `payload` with its first `corrupt-me` changed to
/// `corrupt-mE`.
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
