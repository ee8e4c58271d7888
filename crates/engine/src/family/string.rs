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

/// The maximum string length in bytes, regardless of settings. A longer string could not be sent to a client.
const STRING_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The maximum length in bytes to which a command may grow a string: `proto-max-bulk-len`, up to the hard limit.
pub(crate) fn longest_string(settings: &EngineSettings) -> usize {
    usize::try_from(settings.proto_max_bulk_len).unwrap_or_default().min(STRING_BYTES_MAX)
}
