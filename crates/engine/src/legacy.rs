//! The rules that only replay log entries before format 7. No node writes those, and a replica replaces them by a snapshot
//! once it has applied them.
//!
//! They decide the results of released entries, so they never change.

pub(crate) mod entry;
pub(crate) mod logged_move;
pub(crate) mod payloads;
pub(crate) mod price_list;
pub(crate) mod script_prices;
