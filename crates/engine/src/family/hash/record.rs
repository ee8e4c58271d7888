//! Writes the short forms of changes to hash fields. They state each field's outcome, because conditions and relative
//! times would have another result on replay.

use meridian_command::EngineCommand;
use smallvec::SmallVec;

use crate::{
    changes::ShortForm,
    value::{Field, Hash},
};

/// Records the state of the named fields: their absence or expiry, and if `with_values`, their values.
pub(crate) fn record_fields<'n>(
    form: &mut ShortForm<'_>,
    hash: &Hash,
    names: impl Iterator<Item = &'n [u8]>,
    with_values: bool,
) {
    let fields = names.map(|name| (name, hash.get(name, 0)));
    let fields: SmallVec<_, 4> = fields.collect();
    let outcome = |field: &Option<Field<'_>>| field.as_ref().map(|field| field.expiry);
    // Values come first, so that the hash is never empty in between, which would drop the key's expiry.
    if with_values && fields.iter().any(|(_, field)| field.is_some()) {
        form.command(EngineCommand::Hset);
        for field in fields.iter().filter_map(|(_, field)| field.as_ref()) {
            form.arg(&field.name).arg(&field.value);
        }
    }
    for run in fields.chunk_by(|(_, one), (_, other)| outcome(one) == outcome(other)) {
        let form = match outcome(&run[0].1) {
            None => form.command(EngineCommand::Hdel),
            Some(None) if with_values => continue,
            Some(None) => form.command(EngineCommand::Hpersist).arg(b"FIELDS").number(run.len()),
            Some(Some(at_ms)) => {
                form.command(EngineCommand::Hpexpireat).expiry(at_ms).arg(b"FIELDS").number(run.len())
            }
        };
        form.args(run.iter().map(|(name, _)| *name));
    }
}

/// Records that one field was set.
pub(super) fn record_field(form: &mut ShortForm<'_>, name: &[u8], value: &[u8], expiry: Option<u64>) {
    form.command(EngineCommand::Hset).arg(name).arg(value);
    if let Some(at_ms) = expiry {
        form.command(EngineCommand::Hpexpireat).expiry(at_ms).arg(b"FIELDS").arg(b"1").arg(name);
    }
}
