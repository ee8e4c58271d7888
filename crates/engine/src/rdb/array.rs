//! Encodes and decodes arrays in RDB: the element count, the last insertion index, then each element with its index
//! and type tag.

use meridian_command::rdb::{put_length, put_text};

use super::{
    Corrupt, PlainArray,
    input::{Input, decimal},
};
use crate::value::{
    Item,
    array::{INDEX_MAX, float::double},
};

/// Redis' type tags for array elements.
mod kept {
    pub(super) const LONG_TEXT: u64 = 0;
    pub(super) const INTEGER: u64 = 1;
    pub(super) const DOUBLE: u64 = 2;
    pub(super) const SHORT_TEXT: u64 = 3;
}

/// The maximum length of a short string, in bytes.
const SHORT_MAX: usize = 7;
/// An integer gets the integer tag if it fits in this many bits.
const INTEGER_BITS: u32 = 62;

/// Appends an array.
pub(super) fn write(out: &mut Vec<u8>, array: &PlainArray) {
    write_head(out, array.elements.len() as u64, array.next);
    for (index, text) in &array.elements {
        write_element(out, *index, text);
    }
}

pub(super) fn write_head(out: &mut Vec<u8>, count: u64, next: u64) {
    put_length(out, count);
    match next.checked_sub(1) {
        Some(last) => {
            put_length(out, 1);
            put_length(out, last);
        }
        None => put_length(out, 0),
    }
}

pub(super) fn write_element(out: &mut Vec<u8>, index: u64, text: &[u8]) {
    put_length(out, index);
    let unused = i64::BITS - INTEGER_BITS;
    match (Item::of(text), double(text)) {
        (Item::Integer(number), _) if number << unused >> unused == number => {
            put_length(out, kept::INTEGER);
            out.extend(number.to_le_bytes());
        }
        (_, Some(number)) => {
            put_length(out, kept::DOUBLE);
            out.extend(number.to_le_bytes());
        }
        _ => {
            put_length(out, if text.len() <= SHORT_MAX { kept::SHORT_TEXT } else { kept::LONG_TEXT });
            put_text(out, text);
        }
    }
}

/// Reads an array.
pub(super) fn read(input: &mut Input<'_>) -> Result<PlainArray, Corrupt> {
    let count = input.count()?;
    let next = match input.length()? {
        0 => 0,
        1 => input.length()?.checked_add(1).ok_or(Corrupt::Value)?,
        _ => return Err(Corrupt::Value),
    };
    let mut elements = Vec::new();
    for _ in 0..count {
        let index = input.length()?;
        let text = match input.length()? {
            kept::INTEGER => decimal(i64::from_le_bytes(input.array()?)),
            kept::DOUBLE => text_of(f64::from_le_bytes(input.array()?))?,
            kept::SHORT_TEXT | kept::LONG_TEXT => input.text()?,
            _ => return Err(Corrupt::Value),
        };
        if index > INDEX_MAX {
            return Err(Corrupt::Value);
        }
        elements.push((index, text));
    }
    Ok(PlainArray { next, elements })
}

/// Formats a double as the text that it was parsed from, which always has a decimal point.
fn text_of(number: f64) -> Result<Vec<u8>, Corrupt> {
    let mut text = number.to_string();
    if !number.is_finite() {
        return Err(Corrupt::Value);
    }
    if !text.contains('.') {
        text.push_str(".0");
    }
    Ok(text.into_bytes())
}
