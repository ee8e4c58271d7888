//! Converts [`NodeInfo`] to and from its message.

use meridian_topology::{NodeInfo, NodeState};

use super::field::Field;
use crate::meta;

enum_twins! { NodeState = meta::NodeState { Active = Unspecified, Drained, Leaving, Lost } }
entries! { Listener { name: String, address: String } }
twins! {
    NodeInfo = meta::Node {
        id, address, region, zone, client_address, version, generation, secret, format, state, listeners
    }
}
