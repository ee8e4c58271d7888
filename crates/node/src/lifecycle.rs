//! The life of nodes and replicas: bootstrap, reconciliation with the map, membership changes, restart and decommission.

pub(crate) mod backfill;
pub(crate) mod bootstrap;
pub(crate) mod decommission;
pub(crate) mod format;
pub(crate) mod membership;
pub(crate) mod reconcile;
pub(crate) mod restart;
