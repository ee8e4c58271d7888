//! The payloads that `RESTORE` accepts in the formats that judge them by their version.

use meridian_topology::{Feature, Format};

use crate::rdb::{VERSION_ARRAY, VERSION_MAX_BEFORE_ARRAYS, VERSION_VALKEY, kind};

/// Whether a format that judges payloads by their version accepts this one.
pub(crate) fn is_known_version(version: u16, format: Format) -> bool {
    let newest = if format.has(Feature::Arrays) { VERSION_ARRAY } else { VERSION_MAX_BEFORE_ARRAYS };
    version <= newest || version == VERSION_VALKEY && format.has(Feature::MoreDumpTypes)
}

/// Whether the format has today's reader for a type. Otherwise it reads the type as one of the classic ones, or refuses it.
pub(crate) fn is_known_type(kind: u8, format: Format) -> bool {
    match kind {
        kind::ARRAY => format.has(Feature::Arrays),
        kind::MODULE_2 => format.has(Feature::BloomFilters),
        kind::HASH_METADATA_EARLY
        | kind::HASH_LISTPACK_EX_EARLY
        | kind::STREAM_LISTPACKS
        | kind::STREAM_LISTPACKS_2
        | kind::STREAM_LISTPACKS_3
        | kind::STREAM_LISTPACKS_4
        | kind::STREAM_LISTPACKS_5 => format.has(Feature::MoreDumpTypes),
        _ => true,
    }
}
