//! Keeps short keys and terms inline, so that comparing one follows no pointer.

use std::{borrow::Borrow, cmp::Ordering, ops::Deref, sync::Arc};

const INLINE_BYTES: usize = 22;

/// Bytes that compare like a slice. Clones of a long name share its memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Name {
    /// The length, and the bytes padded with zeros.
    Short(u8, [u8; INLINE_BYTES]),
    Long(Arc<[u8]>),
}

impl Default for Name {
    fn default() -> Name {
        Name::Short(0, [0; INLINE_BYTES])
    }
}

impl From<&[u8]> for Name {
    fn from(text: &[u8]) -> Name {
        let mut bytes = [0; INLINE_BYTES];
        let Some(used) = bytes.get_mut(..text.len()) else { return Name::Long(text.into()) };
        used.copy_from_slice(text);
        Name::Short(text.len() as u8, bytes)
    }
}

impl Deref for Name {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Name::Short(length, bytes) => &bytes[..usize::from(*length)],
            Name::Long(text) => text,
        }
    }
}

impl Borrow<[u8]> for Name {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl Ord for Name {
    #[inline]
    fn cmp(&self, other: &Name) -> Ordering {
        // The padding sorts first, and the length tells it from zeros.
        let key = |length: u8, bytes: &[u8; INLINE_BYTES]| {
            (
                bytes.first_chunk().copied().map(u128::from_be_bytes),
                bytes.last_chunk().copied().map(u64::from_be_bytes),
                length,
            )
        };
        match (self, other) {
            (Name::Short(length, bytes), Name::Short(other_length, other)) => {
                key(*length, bytes).cmp(&key(*other_length, other))
            }
            _ => self[..].cmp(&other[..]),
        }
    }
}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Name) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_names_compare_like_their_bytes() {
        let texts: Vec<Vec<u8>> = (0..30).flat_map(|length| [vec![0; length], vec![7; length]]).collect();
        for one in &texts {
            let name = Name::from(&one[..]);
            assert_eq!(name[..], one[..]);
            for other in &texts {
                assert_eq!(name.cmp(&other[..].into()), one.cmp(other));
                assert_eq!(name == other[..].into(), one == other);
            }
        }
    }
}
