//! Lists the Redis modules whose commands are built in.
//!
//! Clients and tools check for a module by name before they use its commands.

/// A module as `MODULE LIST`, `HELLO` and `INFO modules` report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Module {
    /// Its name.
    pub name: &'static str,
    /// Its version: `major * 10000 + minor * 100 + patch`.
    pub version: u32,
}

/// All built-in modules.
pub const MODULES: &[Module] = &[
    // Provides the commands of the group `json`. The version is the one that ships with the reported Redis version.
    Module { name: "ReJSON", version: 20_800 },
];
