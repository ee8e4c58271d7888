//! Names the *staging keys*, in which restores and imports build a large value before they rename it.
//!
//! No search index covers them, and their writes are synced with every durability.

/// The beginning of a restore's staging key.
pub const RESTORE_PREFIX: &str = "meridian-restore:";
/// The end of an import's staging key, except for a short hash tag.
pub const IMPORT_SUFFIX: &[u8] = b":meridian-import:";

/// The longest such tag, with its braces.
const TAG_BYTES_MAX: usize = 10;

/// Whether a key has one of these forms. It takes constant time.
#[inline]
pub fn is_staging_key(key: &[u8]) -> bool {
    let tag_bytes = match key.last() {
        Some(b'}') => {
            key.iter().rev().take(TAG_BYTES_MAX).position(|byte| *byte == b'{').map_or(0, |at| at + 1)
        }
        _ => 0,
    };
    key.starts_with(RESTORE_PREFIX.as_bytes()) || key[..key.len() - tag_bytes].ends_with(IMPORT_SUFFIX)
}
