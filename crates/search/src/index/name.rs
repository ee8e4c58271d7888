//! Keeps short keys, terms and lists of terms inline, so that reading one follows no pointer.

use std::{borrow::Borrow, cmp::Ordering, ops::Deref, sync::Arc};

const INLINE_BYTES: usize = 22;

/// An immutable list. Clones of a long one share its memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Inline<T, const N: usize> {
    /// The length, and the elements padded with zeros.
    Short(u8, [T; N]),
    Long(Arc<[T]>),
}

/// Bytes that compare like a slice.
pub(crate) type Name = Inline<u8, INLINE_BYTES>;

impl<T: Copy + Default, const N: usize> Default for Inline<T, N> {
    fn default() -> Self {
        Inline::Short(0, [T::default(); N])
    }
}

impl<T: Copy + Default, const N: usize> From<&[T]> for Inline<T, N> {
    fn from(list: &[T]) -> Self {
        let mut elements = [T::default(); N];
        let Some(used) = elements.get_mut(..list.len()) else { return Inline::Long(list.into()) };
        used.copy_from_slice(list);
        Inline::Short(list.len() as u8, elements)
    }
}

impl<T, const N: usize> Deref for Inline<T, N> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        match self {
            Inline::Short(length, elements) => &elements[..usize::from(*length)],
            Inline::Long(list) => list,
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
