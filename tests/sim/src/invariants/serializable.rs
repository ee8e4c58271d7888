//! The transactions on lists have one serial order, which agrees with real time.

use meridian_testkit::{ListTransaction, check_lists};

use super::Violation;

/// Judges the history of a whole run.
pub(crate) fn judge(history: &[ListTransaction]) -> Result<(), Violation> {
    check_lists(history).map_err(|anomaly| {
        let named =
            anomaly.transactions().into_iter().map(|index| format!("\n    {index}: {:?}", history[index]));
        Violation::new("strictly serializable", format!("{anomaly}{}", named.collect::<String>()))
    })
}
