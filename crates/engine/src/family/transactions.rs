//! Internal commands that proxies send to shards for transactions, WATCH, idempotency keys and blocked clients.
//! Clients cannot call them.

pub(crate) mod attempt;
pub(crate) mod exec;
pub(crate) mod once;
pub(crate) mod participant;
pub(crate) mod program;
pub(crate) mod program_writes;
pub(crate) mod remote;
pub(crate) mod scans;
pub(crate) mod timeout;
pub(crate) mod waiting;
pub(crate) mod watch;
