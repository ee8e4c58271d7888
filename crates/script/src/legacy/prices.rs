//! The prices that older formats do not charge. Today's formats charge all of them.

use meridian_topology::{Feature, Format};

use crate::work::{self, Over, add, spend};

/// The switches of the patched Lua's prices (`luai_setprices`).
pub(crate) fn switches(format: Format) -> [bool; 3] {
    [Feature::ScriptFullPrices, Feature::ScriptBounds, Feature::AtomicStops]
        .map(|feature| format.has(feature))
}

/// Like [`spend`], for work that counts only with [`Feature::ScriptFullPrices`].
///
/// # Errors
/// If the run has exhausted its budget.
pub(crate) fn spend_if_full_prices(count: usize) -> Result<(), Over> {
    if work::format().has(Feature::ScriptFullPrices) { spend(count) } else { Ok(()) }
}

/// Like [`add`], for work that counts only with [`Feature::ScriptFullPrices`].
pub(crate) fn add_if_full_prices(count: usize) {
    if work::format().has(Feature::ScriptFullPrices) {
        add(count);
    }
}

/// Like [`spend`], for work that counts only with [`Feature::ScriptBounds`].
///
/// # Errors
/// If the run has exhausted its budget.
pub(crate) fn spend_if_bounded(count: usize) -> Result<(), Over> {
    if work::format().has(Feature::ScriptBounds) { spend(count) } else { Ok(()) }
}

/// Like [`add`], for work that counts only with [`Feature::ScriptBounds`].
pub(crate) fn add_if_bounded(count: usize) {
    if work::format().has(Feature::ScriptBounds) {
        add(count);
    }
}

/// Like [`add`], for work that counts only with [`Feature::AtomicStops`]. A run may then take seconds, so no function may
/// take much longer per unit than the others.
pub(crate) fn add_if_long_runs(count: usize) {
    if work::format().has(Feature::AtomicStops) {
        add(count);
    }
}
