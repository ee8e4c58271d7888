//! Other clients see the writes of a pipeline in order: no id is popped before its job exists, and none twice.

use std::collections::BTreeSet;

use super::Violation;

/// The jobs of a run. A job whose own write has failed may be missing, and its worker may find that before its producer has
/// the reply.
#[derive(Debug, Default)]
pub(crate) struct JobLedger {
    stored: BTreeSet<String>,
    popped: BTreeSet<String>,
    missing: BTreeSet<String>,
}

impl JobLedger {
    /// The write of a job was acknowledged.
    pub(crate) fn stored(&mut self, job: &str) -> Result<(), Violation> {
        self.stored.insert(job.to_owned());
        self.judge(job)
    }

    /// A worker has received the id of a job.
    pub(crate) fn popped(&mut self, job: &str) -> Result<(), Violation> {
        if self.popped.insert(job.to_owned()) {
            return Ok(());
        }
        Err(Violation::new("an element is popped once", job))
    }

    /// The worker has not found the job.
    pub(crate) fn missing(&mut self, job: &str) -> Result<(), Violation> {
        self.missing.insert(job.to_owned());
        self.judge(job)
    }

    fn judge(&self, job: &str) -> Result<(), Violation> {
        if self.stored.contains(job) && self.missing.contains(job) {
            return Err(Violation::new(
                "a pipeline's writes are seen in order",
                format!("{job} was popped before it existed"),
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_early_id_is_found_before_or_after_the_reply_to_its_producer() {
        let mut ledger = JobLedger::default();
        assert_eq!((ledger.stored("a"), ledger.popped("a"), ledger.missing("b")), (Ok(()), Ok(()), Ok(())));
        assert!(ledger.missing("a").is_err());
        assert!(ledger.stored("b").is_err());
        assert!(ledger.popped("a").is_err());
    }
}
