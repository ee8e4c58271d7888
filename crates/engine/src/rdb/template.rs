//! Reads the hashes of Redis 8.10 that share their field names in a *template*.

use super::{Corrupt, PlainField, input::Input, kind};

/// How a payload lists the field names: in a listpack, or as a count and strings.
const PACKED_NAMES: u64 = 0;
const PLAIN_NAMES: u64 = 1;

/// Reads a payload's hash: the field names, and then the values.
pub(super) fn read(kind: u8, input: &mut Input<'_>) -> Result<Vec<PlainField>, Corrupt> {
    let names = match input.length()? {
        PACKED_NAMES => input.listpack()?,
        PLAIN_NAMES => (0..input.count()?).map(|_| input.text()).collect::<Result<_, _>>()?,
        _ => return Err(Corrupt::Value),
    };
    let values = match kind {
        // The first entry is the number of the template in the server that wrote it.
        kind::HASH_TEMPLATE_LISTPACK => input.listpack()?.into_iter().skip(1).collect(),
        _ => names.iter().map(|_| input.text()).collect::<Result<Vec<_>, _>>()?,
    };
    if names.len() != values.len() {
        return Err(Corrupt::Value);
    }
    Ok(names.into_iter().zip(values).map(|(name, value)| (name, value, None)).collect())
}
