//! The rules that only replay the scripts of log entries before format 7. They decide the results of released entries, so they
//! never change.

pub(crate) mod matcher;
pub(crate) mod prices;
