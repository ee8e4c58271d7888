//! Statistics that a process collects from the cluster or reports to it. No command depends on them for its result.

pub(crate) mod activity;
pub(crate) mod load_report;
mod process_reports;
pub(crate) mod queries;
pub(crate) mod shards;
pub(crate) mod usage;
pub(crate) mod usage_relay;
pub(crate) mod warnings;
