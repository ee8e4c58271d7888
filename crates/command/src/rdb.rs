//! The framing of Redis' RDB format.

mod file;

pub use file::RdbWriter;
