//! Reads the events and findings of this replica, and records findings.

use meridian_proto::{
    admin::{ListEventsRequest, ListEventsResponse},
    meta::{RecordFindings, RecordedFinding, command::Kind},
};

use super::{Control, ControlError};

impl Control {
    /// The events that this replica has applied. It needs no leader.
    pub fn events(&self, request: &ListEventsRequest) -> ListEventsResponse {
        self.shared.machine.with_journal(|journal| journal.list(request))
    }

    /// The findings that this replica has applied.
    pub fn findings(&self) -> Vec<RecordedFinding> {
        self.shared.machine.with_journal(|journal| journal.findings().to_vec())
    }

    /// The time of the latest event about a finding that this replica has applied, in Unix milliseconds; 0 if there is none.
    pub fn last_finding_ms(&self) -> u64 {
        self.shared.machine.with_journal(|journal| journal.last_finding_ms())
    }

    /// Records the findings that hold, unless they are recorded already .
    ///
    /// # Errors
    /// As [`Control::propose`].
    pub async fn record_findings(&self, record: RecordFindings) -> Result<(), ControlError> {
        self.check_leads()?;
        if self.shared.machine.with_journal(|journal| journal.differs_from(&record)) {
            self.propose(Kind::RecordFindings(record)).await?;
        }
        Ok(())
    }
}
