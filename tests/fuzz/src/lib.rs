//! Fuzz targets for the parsers of requests, files and tokens. `cargo xtask fuzz` runs them; see README.md.

mod files;
mod index;
mod round_trip;
mod samples;
mod shard;
mod targets;

pub use targets::{FuzzTarget, TARGETS};
