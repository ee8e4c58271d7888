//! Scripts in log entries before format 5 may call `COMMAND` and `HELP`, and then see the table as it was in the release of that
//! format.

use meridian_topology::{Feature, Format};

use super::history::numbers;
use crate::CommandSpec;

/// Whether the command existed in the release of `format`.
pub(super) fn is_in(format: Format, spec: &CommandSpec) -> bool {
    /// The commands of [`Feature::ProxyCommands`]. Their rows name no format, because they never appear in a log.
    const PROXY_COMMANDS: [&str; 5] =
        ["ACL|GENTOKEN", "ACL|RESTTOKEN", "CLIENT|CONSISTENCY", "CLIENT|IDEMPOTENCY", "HOTKEYS"];
    format.includes(spec.format)
        && (format.has(Feature::ProxyCommands)
            || !PROXY_COMMANDS.iter().any(|name| spec.name.starts_with(name)))
}

/// Whether the release of `format` had the options that Redis added in version `since`.
pub(super) fn has_options(format: Format, since: &str) -> bool {
    format.has(Feature::Redis88) || numbers(since) < [8, 6, 0]
}
