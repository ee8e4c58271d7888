//! Converts [`Placement`] to and from its message.

use meridian_topology::{Durability, Placement, Survive};

use super::field::Field;
use crate::meta;

enum_twins! { Survive = meta::Survive { Zone = Unspecified, Region } }
twins! {
    Placement = meta::Placement { home, survive, read_regions, voters }
    encodes |placement| { in_memory: placement.durability == Durability::Memory }
    decodes |message| { durability: if message.in_memory { Durability::Memory } else { Durability::Disk } }
}
