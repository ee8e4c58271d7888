//! The health of this node and the cluster: heartbeats to the meta leader, clock skew, disk space, alerts and status.

pub(crate) mod alerts;
pub(crate) mod clock;
pub(crate) mod conditions;
pub(crate) mod disk;
pub(crate) mod heartbeat;
pub(crate) mod load_report;
pub(crate) mod monitor;
pub(crate) mod stall;
pub(crate) mod status;
