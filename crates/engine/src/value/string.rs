//! The string type: a growable string value, and the encoding name that Redis would report for any string.

use meridian_command::number::parse_i64;

/// The part of a string's encoding that its bytes do not determine. Clients can observe it, so it is replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StringForm {
    /// `int`, `embstr` or `raw`, depending on the bytes. This is the form of a value that was set as a whole.
    Auto,
    /// `raw` regardless of size, because the string was modified in place.
    Raw,
    /// Like `Auto`, but never `int`. This is the form of the result of a float increment.
    Text,
}

/// The longest string that Redis keeps in one allocation with its header.
const EMBEDDED_BYTES_MAX: usize = 44;

impl StringForm {
    pub(crate) const fn number(self) -> u8 {
        match self {
            StringForm::Auto => 0,
            StringForm::Raw => 1,
            StringForm::Text => 2,
        }
    }

    /// Decodes a form from the lowest two bits of `number`. An unassigned value means `Auto`.
    pub(crate) const fn of(number: u8) -> StringForm {
        match number & 3 {
            1 => StringForm::Raw,
            2 => StringForm::Text,
            _ => StringForm::Auto,
        }
    }

    /// The integer that Redis would keep instead of the bytes.
    pub(crate) fn integer(self, bytes: &[u8]) -> Option<i64> {
        if self == StringForm::Auto { parse_i64(bytes) } else { None }
    }

    pub(crate) fn encoding_name(self, bytes: &[u8]) -> &'static str {
        match self {
            StringForm::Raw => "raw",
            StringForm::Auto if self.integer(bytes).is_some() => "int",
            _ if bytes.len() <= EMBEDDED_BYTES_MAX => "embstr",
            _ => "raw",
        }
    }
}

/// A string that was modified in place. It keeps spare capacity for further appends.
#[derive(Debug)]
pub(crate) struct StringValue {
    bytes: Vec<u8>,
    form: StringForm,
}

/// The state of a [`StringValue`] besides its bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StringShape {
    form: StringForm,
    length: usize,
    capacity: usize,
}

impl StringValue {
    pub(crate) fn new(bytes: Vec<u8>, form: StringForm) -> StringValue {
        StringValue { bytes, form }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn form(&self) -> StringForm {
        self.form
    }

    pub(super) fn heap_size(&self) -> usize {
        self.bytes.capacity()
    }

    pub(crate) fn append(&mut self, tail: &[u8]) {
        self.form = StringForm::Raw;
        self.bytes.extend_from_slice(tail);
    }

    /// The bytes for in-place modification, which makes the encoding `raw`.
    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        self.form = StringForm::Raw;
        &mut self.bytes
    }

    /// Takes back an edit: restores the `shape` from before it, and the bytes that it has overwritten, by their offsets.
    pub(crate) fn revert(&mut self, shape: StringShape, overwritten: &[(usize, Box<[u8]>)]) {
        self.form = shape.form;
        self.bytes.truncate(shape.length);
        self.bytes.shrink_to(shape.capacity);
        for (offset, bytes) in overwritten {
            self.bytes[*offset..][..bytes.len()].copy_from_slice(bytes);
        }
    }

    pub(crate) fn shape(&self) -> StringShape {
        StringShape { form: self.form, length: self.bytes.len(), capacity: self.bytes.capacity() }
    }

    /// Pads the string with zero bytes to at least `length_min` bytes.
    pub(crate) fn grow(&mut self, length_min: usize) {
        if self.bytes.len() < length_min {
            self.bytes.resize(length_min, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_that_of_redis() {
        let long = [b'x'; 45];
        assert_eq!(StringForm::Auto.encoding_name(b"12"), "int");
        assert_eq!(StringForm::Auto.encoding_name(&long[..44]), "embstr");
        assert_eq!(StringForm::Auto.encoding_name(&long), "raw");
        assert_eq!(StringForm::Text.encoding_name(b"12"), "embstr");
        assert_eq!(StringForm::Raw.encoding_name(b"12"), "raw");
    }
}
