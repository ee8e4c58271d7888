//! Names for staging keys. Import and restore build a large value under such a name and then rename it, which needs both
//! names in one slot.

use std::{collections::BTreeMap, sync::LazyLock};

use meridian_topology::{Slot, slot_of};

/// For each slot, the smallest number whose digits hash to it.
static HASH_TAGS: LazyLock<BTreeMap<Slot, u32>> = LazyLock::new(|| {
    let mut tags = BTreeMap::new();
    let slots = Slot::all().count();
    for number in 0_u32.. {
        tags.entry(slot_of(number.to_string().as_bytes())).or_insert(number);
        if tags.len() == slots {
            break;
        }
    }
    tags
});

/// `prefix` followed by a hash tag of `slot`. The prefix must not contain `{`.
pub fn name_in_slot(prefix: &[u8], slot: Slot) -> Vec<u8> {
    [prefix, format!("{{{}}}", HASH_TAGS[&slot]).as_bytes()].concat()
}
