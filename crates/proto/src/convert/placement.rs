//! Converts [`Placement`] to and from its message.

use meridian_topology::{Durability, Placement, Region, Survive};

use crate::meta;

impl From<&Placement> for meta::Placement {
    fn from(placement: &Placement) -> Self {
        let survive = match placement.survive {
            Survive::Zone => meta::Survive::Unspecified,
            Survive::Region => meta::Survive::Region,
        };
        meta::Placement {
            home: placement.home.as_ref().map_or_else(String::new, Region::to_string),
            survive: survive.into(),
            read_regions: placement.read_regions.iter().map(Region::to_string).collect(),
            in_memory: placement.durability == Durability::Memory,
            voters: placement.voters,
        }
    }
}

impl From<meta::Placement> for Placement {
    fn from(placement: meta::Placement) -> Self {
        let survive = match placement.survive() {
            meta::Survive::Unspecified => Survive::Zone,
            meta::Survive::Region => Survive::Region,
        };
        let region = |name: String| Region(name.into());
        Placement {
            home: (!placement.home.is_empty()).then(|| region(placement.home)),
            survive,
            read_regions: placement.read_regions.into_iter().map(region).collect(),
            durability: if placement.in_memory { Durability::Memory } else { Durability::Disk },
            voters: placement.voters,
        }
    }
}

/// Builds the message for a placement, or returns `None` for the default placement, which is the only one that the
/// early formats support.
pub(super) fn unless_default(placement: &Placement) -> Option<meta::Placement> {
    (*placement != Placement::default()).then(|| placement.into())
}
