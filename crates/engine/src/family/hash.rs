//! Commands for hashes.

pub(crate) mod exchange;
pub(crate) mod expire;
pub(crate) mod increment;
mod options;
pub(crate) mod random;
pub(crate) mod read;
pub(crate) mod record;
pub(crate) mod scan;
pub(crate) mod write;

use meridian_command::{Args, ReplyError};
use meridian_topology::Feature;

use crate::{
    budget::tally,
    keyspace::{Key, Writer},
    value::Hash,
};

/// Whether a key holds a hash. Fails if it holds another type.
fn exists(writer: &mut Writer<'_>, key: Key<'_>) -> Result<bool, ReplyError> {
    writer.collection::<Hash>(key).map(|hash| hash.is_some())
}

/// The number of fields by which a command that sets `fields` chooses the encoding in advance. Before format 6, it does
/// not.
fn expected_fields(writer: &Writer<'_>, fields: usize) -> usize {
    if writer.format().has(Feature::MeteredData) { fields } else { 0 }
}

/// Charges for copying the values of these fields, as a change of their expiry does, before anything changes. Returns an
/// upper bound on the bytes that they take in a reply, or 0 for a command without a budget.
fn afford_rewrite(writer: &mut Writer<'_>, key: Key<'_>, names: Args<'_>) -> usize {
    const FRAME_BYTES: usize = 16;
    let mut bytes = 0;
    writer.afford(key, |hash: &Hash| {
        let before = tally::work();
        for name in names.iter() {
            let length = hash.get(name, 0).map_or(0, |field| field.value.len());
            tally::charge(tally::copying(length));
            bytes += FRAME_BYTES + length;
        }
        // The change looks each field up four more times.
        usize::try_from(tally::work() - before).unwrap_or(usize::MAX).saturating_mul(4)
    });
    bytes
}
