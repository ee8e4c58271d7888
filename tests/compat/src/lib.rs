//! What the comparisons with a real Redis share: the server, the engine alone, and case files.

mod bare;
pub mod case;
mod changing;
pub mod files;
mod redis;

pub use bare::Bare;
pub use changing::CHANGING;
pub use redis::{Client, Redis};
