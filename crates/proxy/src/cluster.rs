//! The cluster as clients see it: the source of its state, and the topology advertised to them.

pub(crate) mod departure;
pub(crate) mod nodes;
pub(crate) mod router_view;
pub(crate) mod sentinel;
pub(crate) mod view;
