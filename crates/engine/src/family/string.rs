//! Commands for strings.

pub(crate) mod bounded;
pub(crate) mod compare;
mod expiry;
pub(crate) mod increment;
pub(crate) mod lcs;
pub(crate) mod modify;
pub(crate) mod read;
pub(crate) mod set;

use crate::settings::EngineSettings;

/// The longest string whatever is set: a longer one could not be told to a client.
const STRING_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The longest string that a command may make of a shorter one.
pub(crate) fn longest_string(settings: &EngineSettings) -> usize {
    usize::try_from(settings.proto_max_bulk_len).unwrap_or_default().min(STRING_BYTES_MAX)
}
