//! Follower reads: read levels, session tokens, and access samples for the leaders.

pub(crate) mod access_samples;
pub(crate) mod counters;
pub(crate) mod level;
mod routes;
pub(crate) mod session_token;
