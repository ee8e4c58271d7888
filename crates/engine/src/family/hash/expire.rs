//! Makes the fields of a hash [`Expirable`].

use meridian_command::{Args, ReplyError};

use super::record::record_fields;
use crate::{
    budget::tally,
    changes::ShortForm,
    effect::EventClass,
    family::expiring::{Expirable, Terms},
    keyspace::{Key, Writer},
    settings::EngineSettings,
    value::Hash,
};

impl Expirable for Hash {
    const TERMS: Terms = Terms {
        keyword: b"FIELDS",
        class: EventClass::Hash,
        expire_event: "hexpire",
        persist_event: "hpersist",
        remove_event: "hdel",
        conditions: [b"FNX", b"FXX"],
        keyword_twice: ReplyError::FIELDS_TWICE,
        keyword_absent: ReplyError::FIELDS_ABSENT,
        keyword_alone: ReplyError::FIELDS_EMPTY,
        keyword_misplaced: ReplyError::FIELDS_MISSING,
        count_mismatch: ReplyError::NUMFIELDS_MISMATCH,
        count_of_expire: ReplyError::NUMFIELDS_NOT_POSITIVE,
        count_of_ttl: ReplyError::FIELD_COUNT_NOT_POSITIVE,
        count_of_exchange: ReplyError::INVALID_FIELD_COUNT,
    };

    fn expiry_of(&self, name: &[u8], at_ms: u64) -> Option<Option<u64>> {
        self.get(name, at_ms).map(|field| field.expiry)
    }

    fn set_expiry(&mut self, name: &[u8], expiry: Option<u64>, settings: &EngineSettings) {
        Hash::set_expiry(self, name, expiry, settings);
    }

    fn remove(&mut self, name: &[u8]) {
        Hash::remove(self, name);
    }

    fn record_expiries(&self, form: &mut ShortForm<'_>, names: Args<'_>) {
        record_fields(form, self, names.iter(), false);
    }

    fn afford_expiries(writer: &mut Writer<'_>, key: Key<'_>, names: Args<'_>) {
        afford_rewrite(writer, key, names);
    }
}

/// Charges for copying the values of these fields, as a change of their expiry does, before anything changes. Returns an
/// upper bound on the bytes that they take in a reply, or 0 for a command without a budget.
pub(super) fn afford_rewrite(writer: &mut Writer<'_>, key: Key<'_>, names: Args<'_>) -> usize {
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
