//! Commands for hashes.

pub(crate) mod exchange;
mod expire;
pub(crate) mod increment;
pub(crate) mod random;
pub(crate) mod read;
pub(crate) mod record;
pub(crate) mod scan;
pub(crate) mod write;

use meridian_command::ReplyError;
use meridian_topology::Feature;

use crate::{
    keyspace::{Key, Writer},
    value::Hash,
};

/// Whether a key holds a hash. Fails if it holds another type.
fn exists(writer: &mut Writer<'_>, key: Key<'_>) -> Result<bool, ReplyError> {
    writer.collection::<Hash>(key).map(|hash| hash.is_some())
}

/// The number of elements by which a command that adds `fields` chooses the encoding in advance.
pub(super) fn expected_fields(writer: &Writer<'_>, fields: usize) -> usize {
    if writer.format().has(Feature::MeteredData) { fields } else { 0 }
}
