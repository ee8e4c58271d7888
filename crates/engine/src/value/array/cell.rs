//! The eight-byte representation of one array element.

use crate::value::Item;

/// The tag (first byte) of an integer. The tag of a short string is its length.
const INTEGER: u8 = 8;
/// The tag of a string that is stored outside the cell.
const ELSEWHERE: u8 = 9;
/// The maximum length in bytes of a string that is stored inline, after the tag.
const SHORT_MAX: usize = 7;

/// A string of up to seven bytes, an integer that fits in seven bytes, or an index into the slice's list of long
/// strings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cell([u8; 8]);

impl Cell {
    /// Builds a cell that stores `text` inline, or returns `None` if it does not fit.
    pub(super) fn of(text: &[u8]) -> Option<Cell> {
        let mut bytes = [0; 8];
        match Item::of(text) {
            Item::Integer(number) if number << 8 >> 8 == number => {
                bytes = (number << 8).to_le_bytes();
                bytes[0] = INTEGER;
            }
            Item::Text(text) if text.len() <= SHORT_MAX => {
                bytes[0] = text.len() as u8;
                bytes[1..=text.len()].copy_from_slice(text);
            }
            _ => return None,
        }
        Some(Cell(bytes))
    }

    /// Builds a cell that refers to the slice's long string at index `place`.
    pub(super) fn elsewhere(place: usize) -> Cell {
        let place = u32::try_from(place).expect("a slice has fewer texts than positions");
        let [a, b, c, d] = place.to_le_bytes();
        Cell([ELSEWHERE, 0, 0, 0, a, b, c, d])
    }

    /// The index into the slice's long strings, or `None` if the element is stored inline.
    pub(super) fn place(&self) -> Option<usize> {
        let Cell([ELSEWHERE, _, _, _, place @ ..]) = self else { return None };
        Some(u32::from_le_bytes(*place) as usize)
    }

    /// Decodes the element. `texts` are the long strings of the cell's slice.
    pub(super) fn item<'a>(&'a self, texts: &'a [Box<[u8]>]) -> Item<'a> {
        match self.0[0] {
            INTEGER => Item::Integer(i64::from_le_bytes(self.0) >> 8),
            ELSEWHERE => Item::of(self.place().and_then(|place| texts.get(place)).map_or(&[], |text| text)),
            length => Item::Text(&self.0[1..=usize::from(length)]),
        }
    }
}
