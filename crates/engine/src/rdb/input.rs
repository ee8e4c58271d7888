//! Reads RDB lengths, strings and numbers from a payload, within a command's budget.

use meridian_command::rdb::lzf;

use super::Corrupt;
use crate::budget::{
    Meter,
    cost::{ELEMENT, ELEMENT_BYTES},
};

/// The maximum total decompressed size of a payload's strings, in bytes. It equals the size of the largest
/// uncompressed payload.
pub(super) const UNPACKED_MAX: usize = 512 << 20;

/// A cursor over the unread part of a payload.
#[derive(Clone, Debug)]
pub(super) struct Input<'p> {
    rest: &'p [u8],
    /// The number of bytes to which the remaining compressed strings may expand.
    unpacked_left: usize,
    /// The budget of the command that reads the payload.
    meter: Option<&'p Meter>,
    /// Whether the payload is judged [by its content](meridian_topology::Feature::PayloadsByContent).
    pub(super) is_by_content: bool,
}

/// An RDB length prefix: a plain length, or the code of a special string encoding.
enum Length {
    Plain(u64),
    Encoded(u8),
}

impl<'p> Input<'p> {
    pub(super) fn new(rest: &'p [u8]) -> Input<'p> {
        Input { rest, unpacked_left: UNPACKED_MAX, meter: None, is_by_content: true }
    }

    /// Creates an input that charges its work to a command's budget.
    pub(super) fn metered(rest: &'p [u8], meter: &'p Meter) -> Input<'p> {
        Input { meter: Some(meter), ..Input::new(rest) }
    }

    /// Bytes of temporary memory that the budget allows.
    pub(super) fn memory(&self) -> usize {
        self.meter.map_or(usize::MAX, |meter| meter.limits().memory)
    }

    /// Charges for reading and holding `elements` elements with a total of `bytes` bytes.
    pub(super) fn charge(&self, elements: usize, bytes: usize) -> Result<(), Corrupt> {
        let Some(meter) = self.meter else { return Ok(()) };
        let spent = meter.spend(elements.saturating_mul(ELEMENT).saturating_add(bytes / 16));
        spent.and_then(|()| meter.reserve(elements * ELEMENT_BYTES + bytes)).map_err(|_| Corrupt::TooLarge)
    }

    /// Charges units of work that need no memory.
    pub(super) fn spend(&self, units: usize) -> Result<(), Corrupt> {
        self.meter.map_or(Ok(()), |meter| meter.spend(units).map_err(|_| Corrupt::TooLarge))
    }

    /// Reads a string that packs several elements, such as a listpack, and decodes it with `elements`. The elements
    /// are charged separately, because each may take only two bytes when packed.
    pub(super) fn container(
        &mut self,
        elements: impl FnOnce(&[u8]) -> Result<Vec<Vec<u8>>, Corrupt>,
    ) -> Result<Vec<Vec<u8>>, Corrupt> {
        let text = self.text()?;
        self.check_dense(text.len())?;
        let elements = elements(&text)?;
        self.charge(elements.len(), 0)?;
        Ok(elements)
    }

    /// Reads a string that is a listpack, and returns its entries.
    pub(super) fn listpack(&mut self) -> Result<Vec<Vec<u8>>, Corrupt> {
        let takes_short_lengths = self.is_by_content;
        self.container(|pack| super::listpack::entries(pack, takes_short_lengths))
    }

    /// Rejects a packed string so large that its elements could exceed the memory budget before they are counted.
    pub(super) fn check_dense(&self, bytes: usize) -> Result<(), Corrupt> {
        if bytes / 8 > self.memory() / ELEMENT_BYTES { Err(Corrupt::TooLarge) } else { Ok(()) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// How many bytes are left.
    pub(super) fn left(&self) -> usize {
        self.rest.len()
    }

    pub(super) fn take(&mut self, count: usize) -> Result<&'p [u8], Corrupt> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(Corrupt::Value)?;
        self.rest = rest;
        Ok(taken)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Corrupt> {
        let (taken, rest) = self.rest.split_first_chunk::<N>().ok_or(Corrupt::Value)?;
        self.rest = rest;
        Ok(*taken)
    }

    pub(super) fn byte(&mut self) -> Result<u8, Corrupt> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// Reads a Unix time in milliseconds, little endian.
    pub(super) fn time_ms(&mut self) -> Result<u64, Corrupt> {
        self.array().map(u64::from_le_bytes)
    }

    fn any_length(&mut self) -> Result<Length, Corrupt> {
        let first = self.byte()?;
        Ok(match first {
            0..0x40 => Length::Plain(u64::from(first)),
            0x40..0x80 => Length::Plain(u64::from(first & 0x3f) << 8 | u64::from(self.byte()?)),
            0x80 => Length::Plain(u64::from(u32::from_be_bytes(self.array()?))),
            0x81 => Length::Plain(u64::from_be_bytes(self.array()?)),
            0x82..0xc0 => return Err(Corrupt::Value),
            0xc0.. => Length::Encoded(first & 0x3f),
        })
    }

    /// Reads a plain length or number. Fails on a special string encoding.
    pub(super) fn length(&mut self) -> Result<u64, Corrupt> {
        match self.any_length()? {
            Length::Plain(length) => Ok(length),
            Length::Encoded(_) => Err(Corrupt::Value),
        }
    }

    /// Reads an element count. Fails if it is 0.
    pub(super) fn count(&mut self) -> Result<u64, Corrupt> {
        self.length().and_then(|count| if count == 0 { Err(Corrupt::Value) } else { Ok(count) })
    }

    /// Passes over a string without decompressing it.
    pub(super) fn skip_text(&mut self) -> Result<(), Corrupt> {
        let bytes = match self.any_length()? {
            Length::Plain(length) => length,
            Length::Encoded(width @ 0..3) => 1 << width,
            Length::Encoded(3) => (self.length()?, self.length()?).0,
            Length::Encoded(_) => return Err(Corrupt::Value),
        };
        self.take(usize::try_from(bytes).map_err(|_| Corrupt::Value)?).map(drop)
    }

    pub(super) fn text(&mut self) -> Result<Vec<u8>, Corrupt> {
        let size = |length: u64| usize::try_from(length).map_err(|_| Corrupt::Value);
        self.charge(1, 0)?;
        match self.any_length()? {
            Length::Plain(length) => self.take(size(length)?).map(<[u8]>::to_vec),
            Length::Encoded(0) => Ok(decimal(i64::from(self.byte()? as i8))),
            Length::Encoded(1) => Ok(decimal(i64::from(i16::from_le_bytes(self.array()?)))),
            Length::Encoded(2) => Ok(decimal(i64::from(i32::from_le_bytes(self.array()?)))),
            Length::Encoded(3) => {
                let packed = size(self.length()?)?;
                let length = size(self.length()?)?;
                self.unpacked_left = self.unpacked_left.checked_sub(length).ok_or(Corrupt::Value)?;
                self.charge(0, length)?;
                lzf::unpack(self.take(packed)?, length).ok_or(Corrupt::Value)
            }
            Length::Encoded(_) => Err(Corrupt::Value),
        }
    }
}

/// Formats an integer in decimal.
pub(super) fn decimal(value: i64) -> Vec<u8> {
    itoa::Buffer::new().format(value).as_bytes().to_vec()
}
