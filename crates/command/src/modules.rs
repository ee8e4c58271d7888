//! Lists the Redis modules whose commands are built in.
//!
//! Clients and tools check for a module by name before they use its commands.

use meridian_topology::{Feature, Format};

/// A module as `MODULE LIST`, `HELLO` and `INFO modules` report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Module {
    /// Its name.
    pub name: &'static str,
    /// Its version: `major * 10000 + minor * 100 + patch`.
    pub version: u32,
}

/// All built-in modules, each with the first format that has it.
const MODULES: &[(Module, Format)] = &[
    // Provides the commands of the group `json`. The version is the one that ships with the reported Redis version.
    (Module { name: "ReJSON", version: 20_800 }, Format::FIRST),
    // Libraries compare error texts with those of this version.
    (Module { name: "search", version: 21_005 }, Feature::Search.format()),
    (Module { name: "bf", version: 20_802 }, Feature::BloomFilters.format()),
];

/// The modules of a cluster with this format.
pub fn modules(format: Format) -> impl Iterator<Item = Module> {
    MODULES.iter().filter(move |(_, first)| format.includes(*first)).map(|(module, _)| *module)
}
