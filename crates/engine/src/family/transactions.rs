//! Internal commands that proxies send to shards for transactions, WATCH, idempotency keys and blocked clients.
//! Clients cannot call them.

pub(crate) mod exec;
pub(crate) mod once;
pub(crate) mod timeout;
pub(crate) mod waiting;
pub(crate) mod watch;
