//! Search indexes and their queries, without I/O, threads or a clock.
//!
//! A node feeds an [`Index`] with copies of documents, and runs each [`Request`] on it. A proxy merges the shards'
//! results, and [edits](edit) the catalog.

mod aggregate;
mod budget;
mod changes;
mod counts;
mod cursor;
pub mod edit;
mod evaluate;
mod execute;
mod index;
mod info;
mod merge;
mod query;
mod request;
mod schema;
mod score;
mod shard;
#[cfg(test)]
mod tests;
mod text;
mod value;
mod vector;
mod words;

pub use budget::{Budget, SearchError};
pub use counts::WordCounts;
pub use cursor::{KeyList, Stage};
pub use execute::{Receiver, Selection, Source};
pub use index::Index;
pub use info::{BuildState, IndexInfo};
pub use merge::{Merged, Part, write_rows};
pub use request::{CursorOptions, Request};
pub use schema::Schema;
pub use shard::{IndexPoint, Operation, QueryOptions, ShardReply, ShardRequest};
pub use value::{Row, Value};
