//! Defines the Redis commands: which exist, their arguments, and the encodings of calls and replies.
//!
//! The crate has only data and codecs, and does no I/O. Each command is one row of the command [`table`]. Lookup,
//! arity check, key extraction, routing, ACL categories and the replies of `COMMAND` are derived from that row.

pub mod acl;
mod args;
pub mod doc;
pub mod document;
mod error;
pub mod fieldset;
mod glob;
pub mod introspect;
mod keys;
mod modules;
pub mod number;
pub mod quotes;
pub mod rdb;
mod refusal;
mod repetition;
mod reply;
pub mod search;
pub mod settings;
pub mod shebang;
mod spec;
pub mod staging;
mod stop;
pub mod table;
pub mod token;
mod wait;
pub mod wire;

pub use acl::Categories;
pub use args::Args;
pub use error::ReplyError;
pub use glob::{Steps, glob_match};
pub use keys::{Begin, Find, KeyFlags, KeyParser, KeyPositions, KeySpec, Narrow};
pub use modules::{Module, modules};
pub use refusal::Refusal;
pub use repetition::Repetition;
pub use reply::{Protocol, ReplyWriter};
pub use spec::{Access, Arity, CURSOR_HASH_BITS, Channels, CommandSpec, Flags, Group, Merge, Route};
pub use stop::{Limit, Stop};
pub use table::{Command, Container, EngineCommand, ProxyCommand, lookup, resolve, rows};
pub use wait::Wait;

/// The Redis version reported to clients and scripts, which use it to detect features.
pub const REDIS_VERSION: &str = "8.10.0";
