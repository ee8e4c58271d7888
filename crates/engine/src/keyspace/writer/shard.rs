//! The state of the whole shard that the leader's own commands change: consistency checks, durability and the archive.

use super::Writer;
use crate::{archive::ArchiveOrder, chain::Chain, verdict::Verdict};

impl Writer<'_> {
    /// The rolling hash of the outcomes.
    pub(crate) fn chain(&mut self) -> &mut Chain {
        &mut self.shared.chain
    }

    /// Makes every replica compute a digest once this entry is applied.
    pub(crate) fn begin_check(&mut self, id: u64) {
        self.shared.check = Some(id);
    }

    /// Records the result of consistency checks.
    pub(crate) fn set_verdict(&mut self, verdict: Verdict) {
        // A backup may hold the data of a diverged replica, under the same revisions as those of the others.
        self.shared.revises_all |= verdict.quarantined != self.shared.verdict.quarantined;
        self.shared.verdict = verdict;
    }

    pub(crate) fn durability(&mut self) -> &mut crate::DurabilityState {
        &mut self.shared.durability
    }

    /// Whether the shard has an archive.
    pub(crate) fn is_archived(&self) -> bool {
        self.shared.archive.is_on()
    }

    pub(crate) fn order_archive(&mut self, order: ArchiveOrder) {
        self.shared.archive_orders.push(order);
    }
}
