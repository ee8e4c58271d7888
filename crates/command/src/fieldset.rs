//! Encodes the fields that a proxy passes to `HIMPORT SET` in place of their fieldset's name.
//!
//! Each field is `length u32 | bytes`, in little endian. No bytes stand for a name that the connection has not prepared.

/// Encodes fields, each of which is shorter than 4 GB.
pub fn encode<'a>(fields: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut encoded = Vec::new();
    for field in fields {
        encoded.extend((field.len() as u32).to_le_bytes());
        encoded.extend_from_slice(field);
    }
    encoded
}

/// Decodes the output of [`encode`]. Returns `None` for other bytes.
pub fn decode(mut encoded: &[u8]) -> Option<Vec<&[u8]>> {
    let mut fields = Vec::new();
    while !encoded.is_empty() {
        let (length, rest) = encoded.split_first_chunk()?;
        let field;
        (field, encoded) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        fields.push(field);
    }
    Some(fields)
}
