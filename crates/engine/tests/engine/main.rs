//! The engine from outside: entries in, replies and effects out.

#![allow(clippy::unwrap_used, reason = "a test may stop where it fails")]

mod arrays;
mod blocking;
mod budgets;
mod changes;
mod collections;
mod databases;
mod digests;
mod dry_run;
mod exactly_once;
mod export;
mod fences;
mod following;
mod golden;
mod grants;
mod growth;
mod idempotency;
mod indexes;
mod keys;
mod lenient;
mod locks;
mod old_prices;
mod properties;
mod receivers;
mod scan;
mod script_budgets;
mod scripts;
mod slot_move;
mod spill;
mod support;
mod transactions;
