//! The checks that a command passes before it is executed, in this order. The first that refuses it or makes it wait decides.
//!
//! 0. [`quota`]: the size of the request.
//! 1. [`gate`]: the command exists, and the connection's user and mode allow it. A Sentinel listener has [`sentinel_port`]
//!    in front of it.
//! 2. Format: all nodes know the command.
//! 3. [`quota`]: the other limits of the database. A command that 0 to 2 refuse is charged too, and a limit takes precedence
//!    over their errors, so that refusals cause no more work and no more records than the quota allows.
//! 4. [`redirect`]: `MOVED` and `CROSSSLOT` on cluster listeners, `READONLY` on monitored ones.
//! 5. [`revocation`]: waits while this process may have missed a change of users.
//! 6. [`paused`]: waits for the end of `CLIENT PAUSE`.
//! 7. [`audit`]: waits for the record in the audit log. A command that the user's rules deny gets a record too.
//!
//! A command that `MULTI` queues skips 5 to 7: `EXEC` waits in its place. After a wait the checks start again at 0, because the
//! user or the slot's leader may have changed. [`AdmissionStage`] ensures that the quota is charged, and the record written,
//! only once.

pub(crate) mod audit;
pub(crate) mod gate;
pub(crate) mod pause;
pub(crate) mod paused;
pub(crate) mod quota;
pub(crate) mod redirect;
pub(crate) mod rejection;
pub(crate) mod revocation;
mod sentinel_port;
#[cfg(test)]
mod tests;

use meridian_command::{Command, ReplyError};
use meridian_router::RoutingTable;
use meridian_rt::clock::Instant;
use meridian_topology::{Format, ReadLevel, Slot};

use crate::{DatabaseState, session::Session, transaction::queues};
use audit::AuditRecord;
use gate::{AdmittedCall, GateRefusal};
use paused::PausedCall;
use quota::QuotaRole;

/// The progress that a command had made through admission when it had to wait. Each stage includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AdmissionStage {
    /// The command has not been checked yet.
    New,
    /// The command has been charged to the quota.
    Charged,
    /// The pause in force does not apply: the scripts of the command only read.
    PauseExempt,
    /// The command has its record in the audit log, or needs none.
    Audited,
    /// All earlier commands of the connection have been answered.
    Settled,
}

/// The outcome of one attempt to admit a command.
#[derive(Debug)]
pub(crate) enum AdmissionDecision<'a> {
    /// The command may run. On a cluster listener, the slot of its keys is included.
    Admit(AdmittedCall<'a>, Option<Slot>),
    Refuse(GateRefusal),
    Wait(AdmissionWait),
}

/// The event that a command waits for before the next attempt.
#[derive(Debug)]
pub(crate) enum AdmissionWait {
    /// Confirmation that this process's user list is up to date. The wait fails at the given deadline.
    Revocation(Instant),
    Pause(PausedCall),
    Audit(AuditRecord),
}

/// Admission state for the commands that a connection has received together.
#[derive(Debug)]
pub(crate) struct Admission {
    /// The stage at which the next attempt starts, or the error of a failed wait.
    resume: Result<AdmissionStage, ReplyError>,
    /// The deadline for confirming that the user list is up to date; `None` if it is confirmed.
    unconfirmed: Option<Instant>,
}

impl Admission {
    pub(crate) fn new(db: &DatabaseState) -> Admission {
        let unconfirmed = (!revocation::is_confirmed(db)).then(|| db.process.router.deadline());
        Admission { resume: Ok(AdmissionStage::New), unconfirmed }
    }

    /// Begins an attempt: for the command that has waited, otherwise for the next one.
    #[inline]
    pub(crate) fn next_attempt(&mut self, db: &DatabaseState) -> AdmissionAttempt {
        let resume = std::mem::replace(&mut self.resume, Ok(AdmissionStage::New));
        let is_before = |later| resume.as_ref().is_ok_and(|stage| *stage < later);
        AdmissionAttempt {
            is_paused: is_before(AdmissionStage::PauseExempt) && db.pause.is_on(),
            unconfirmed: if is_before(AdmissionStage::Audited) { self.unconfirmed } else { None },
            resume,
        }
    }

    /// Ends a wait. The next attempt retries the same command from `stage`.
    pub(crate) fn resume(&mut self, stage: AdmissionStage) {
        self.resume = Ok(stage);
    }

    /// Ends [`AdmissionWait::Revocation`], for the later commands too.
    pub(crate) fn confirm_users(&mut self) {
        self.unconfirmed = None;
        self.resume(AdmissionStage::Charged);
    }

    /// Ends a wait that has failed: the next attempt refuses the same command.
    pub(crate) fn refuse(&mut self, error: ReplyError) {
        self.resume = Err(error);
    }
}

/// One pass of a command through the checks.
#[derive(Debug)]
pub(crate) struct AdmissionAttempt {
    resume: Result<AdmissionStage, ReplyError>,
    is_paused: bool,
    unconfirmed: Option<Instant>,
}

impl AdmissionAttempt {
    /// Whether the connection has to read the command from its input first. That is the case if the command is new, or
    /// was put back to wait for a pause or a revocation check.
    pub(crate) fn reads_command(&self) -> bool {
        self.resume.as_ref().is_ok_and(|stage| *stage < AdmissionStage::Audited)
    }

    /// Whether the attempt may end in a wait that puts the command back into the connection's input.
    pub(crate) fn may_be_put_back(&self) -> bool {
        self.is_paused || self.unconfirmed.is_some()
    }

    pub(crate) fn is_settled(&self) -> bool {
        matches!(self.resume, Ok(AdmissionStage::Settled))
    }

    /// Runs the checks. `words` is the whole call, and `reads` is its read consistency level.
    #[inline]
    pub(crate) fn decide<'a>(
        self,
        session: &mut Session,
        db: &DatabaseState,
        table: &RoutingTable,
        reads: ReadLevel,
        words: &'a [&'a [u8]],
    ) -> AdmissionDecision<'a> {
        let may_wait = self.reads_command();
        let checked = match self.resume {
            Ok(stage) => check(session, db, table, stage, words),
            Err(error) => Err(GateRefusal::of(error, gate::intended_command(words))),
        };
        let (call, slot) = match checked {
            Ok(admitted) => admitted,
            Err(refusal) => {
                refusal.command.iter().for_each(|command| session.client().set_command(*command));
                let record = may_wait.then(|| audit::before_refusal(session, db, &refusal, words)).flatten();
                return record.map_or(AdmissionDecision::Refuse(refusal), |record| {
                    AdmissionDecision::Wait(AdmissionWait::Audit(record))
                });
            }
        };
        session.client().set_command(call.command);
        if !may_wait || session.transaction().is_some() && queues(call.command) {
            return AdmissionDecision::Admit(call, slot);
        }
        if let Some(deadline) = self.unconfirmed
            && revocation::must_wait(session, db, call.command, reads)
        {
            return AdmissionDecision::Wait(AdmissionWait::Revocation(deadline));
        }
        if self.is_paused
            && let Some(held) = PausedCall::of(session, &db.pause, &call)
        {
            return AdmissionDecision::Wait(AdmissionWait::Pause(held));
        }
        match db.process.audit.scope().and_then(|scope| audit::before_call(session, db, scope, &call, words))
        {
            Some(record) => AdmissionDecision::Wait(AdmissionWait::Audit(record)),
            None => AdmissionDecision::Admit(call, slot),
        }
    }
}

/// The checks that never wait: gate, format, quota and redirect.
fn check<'a>(
    session: &mut Session,
    db: &DatabaseState,
    table: &RoutingTable,
    stage: AdmissionStage,
    words: &'a [&'a [u8]],
) -> Result<(AdmittedCall<'a>, Option<Slot>), GateRefusal> {
    let is_limited = stage == AdmissionStage::New && db.limiter.is_on() && session.authenticated();
    let refuse = |refusal| if is_limited { charge_refusal(db, words, refusal) } else { refusal };
    if is_limited && let Err(error) = db.limiter.check_size(words) {
        return Err(refuse(over_limit(error, words)));
    }
    let mut call = if session.listener().is_sentinel() {
        sentinel_port::admit(session, db, words).map_err(refuse)?
    } else {
        gate::admit(session, words).map_err(refuse)?
    };
    let command = call.command;
    let spec = command.spec();
    // Most commands exist in every format, so the cluster map is rarely consulted.
    if spec.format != Format::FIRST && !db.process.router.map().format.includes(spec.format) {
        return Err(refuse(GateRefusal::of(ReplyError::command_too_early(spec), Some(command))));
    }
    if is_limited {
        db.limiter.charge(quota_role(session, command)).map_err(|error| over_limit(error, words))?;
    }
    let slot = redirect::check(session, db, table, &mut call, words)
        .map_err(|error| GateRefusal::of(error, Some(command)))?;
    Ok((call, slot))
}

fn quota_role(session: &mut Session, command: Command) -> QuotaRole {
    match command {
        Command::Proxy(command)
            if session.listener().is_sentinel() && sentinel_port::is_discovery(command) =>
        {
            QuotaRole::Setup
        }
        command => QuotaRole::of(command, session.transaction().map(|transaction| &*transaction)),
    }
}

/// Charges a refused call to the quota. Returns the refusal, or that of a limit which the call exceeds.
#[cold]
fn charge_refusal(db: &DatabaseState, words: &[&[u8]], refusal: GateRefusal) -> GateRefusal {
    db.limiter.charge(QuotaRole::Alone).map_or_else(|error| over_limit(error, words), |()| refusal)
}

#[cold]
fn over_limit(error: ReplyError, words: &[&[u8]]) -> GateRefusal {
    GateRefusal { is_for_limit: true, ..GateRefusal::of(error, gate::intended_command(words)) }
}
