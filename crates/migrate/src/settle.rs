//! Brings an interrupted cutover or rollback to a state in which exactly one side takes writes, and ends a migration.
//!
//! A switch that has not recorded its last step is undone, and one that has is completed. The runner does this after every
//! failure and at its start. So does another command that finds the runner dead.

use meridian_topology::LiveStep;

use crate::{
    MigrateEvent, MigrateReporter, Outcome, WayBackKind,
    error::{MigrateError, Result},
    folder::{Folder, FolderState},
    freeze::{CutoverPlan, FrozenServers, Lifting, SourceFreeze},
    record::{MigrationRecord, known_servers},
    source::Source,
    way_back::{WayBack, bookkeeping::delete_digests, delete_bookkeeping},
};

/// The means to change both sides. Only the holder of the folder's lock has them.
pub(crate) struct Session {
    pub(crate) record: MigrationRecord,
    pub(crate) folder: Folder,
    pub(crate) state: FolderState,
    /// Whether a request to open the database may be under way.
    pub(crate) may_open: bool,
    /// The connections of a cutover that has failed.
    pub(crate) frozen: Option<FrozenServers>,
    source: Option<Source>,
}

impl Session {
    pub(crate) fn new(
        record: MigrationRecord,
        folder: Folder,
        state: FolderState,
        source: Option<Source>,
    ) -> Session {
        Session { record, folder, state, may_open: true, frozen: None, source }
    }

    /// The source, which is contacted only when it is needed: it may be gone by the end of a migration.
    pub(crate) fn source(&mut self) -> Result<Source> {
        let known = || Source::open(&self.state.source, known_servers(&self.record.seen().migration));
        let source = self.source.take().map_or_else(known, Ok)?;
        Ok(self.source.insert(source).clone())
    }

    /// Leaves the migration at a step that is not part of a switch. The way back must not be running at `promoting`.
    pub(crate) fn settle(&mut self, reporter: &MigrateReporter) -> Result<()> {
        while self.record.step().is_switching() {
            let before = self.record.step();
            match self.settle_step(before, reporter) {
                // A change with an unknown outcome has taken effect after all.
                Err(_) if self.record.step() != before => {}
                settled => settled?,
            }
        }
        self.frozen = None;
        Ok(())
    }

    fn settle_step(&mut self, step: LiveStep, reporter: &MigrateReporter) -> Result<()> {
        let (lifting, next) = match step {
            LiveStep::Pausing => (Lifting::Prepared, LiveStep::Following),
            LiveStep::Demoting => (Lifting::Imposed, LiveStep::Following),
            LiveStep::Promoting => (Lifting::Rollback, LiveStep::RolledBack),
            _ => return self.record.set_step(LiveStep::CutOver),
        };
        if step == LiveStep::Demoting && self.may_open {
            // The new revision voids a request that is still under way.
            self.record.set_step(step)?;
            self.may_open = false;
        }
        // A balancer may refuse new connections to a server that is a replica.
        let warning = match self.frozen.take().map(|mut servers| servers.lift(&self.state, lifting)) {
            Some(Ok(warning)) => warning,
            None | Some(Err(_)) => self.lift_anew(lifting)?,
        };
        for line in warning.into_iter() {
            reporter(MigrateEvent::Note(line));
        }
        if next == LiveStep::Following
            && let Err(error) = self.delete_digests()
        {
            reporter(MigrateEvent::Note(format!(
                "the source may keep the keys meridian:way-back:*: {error}"
            )));
        }
        self.record.set_step(next)
    }

    /// Deletes the digests that a failed cutover may have stored at a source without a fence.
    fn delete_digests(&mut self) -> Result<()> {
        match self.record.plan()? {
            CutoverPlan { freeze: SourceFreeze::Operator, way_back: WayBackKind::Client, .. } => {
                delete_digests(&mut self.source()?.only_master()?.client()?)
            }
            _ => Ok(()),
        }
    }

    /// Lifts the freeze over new connections. Returns a warning if that will not outlast a restart.
    fn lift_anew(&mut self, lifting: Lifting) -> Result<Option<String>> {
        let plan = self.record.plan()?;
        let source = self.source()?;
        let mut servers = plan.freeze.connect_own(&source)?;
        if lifting == Lifting::Rollback && plan.way_back == WayBackKind::Client {
            servers.prepare(&self.state)?;
            self.end_way_back(&plan, &source)?;
        }
        servers.lift(&self.state, lifting)
    }

    fn end_way_back(&self, plan: &CutoverPlan, source: &Source) -> Result<()> {
        WayBack::end(&self.folder.way_back())?;
        delete_bookkeeping(&mut plan.freeze.frozen_source(source, &self.state)?.client()?)
    }

    /// Deletes the folder, and the keys and the user that the way back has at the source. The source stays frozen.
    pub(crate) fn clean_up(&mut self, reporter: &MigrateReporter) -> Result<()> {
        if self.record.step() == LiveStep::CutOver
            && let Err(error) = self.clean_source()
        {
            reporter(MigrateEvent::Note(format!(
                "the source may keep the user meridian-migrate and the keys meridian:way-back:*: {error}"
            )));
        }
        self.folder.remove()
    }

    fn clean_source(&mut self) -> Result<()> {
        let plan = self.record.plan()?;
        if plan.way_back == WayBackKind::Replica {
            return Ok(());
        }
        let source = self.source()?;
        let mut servers = plan.freeze.connect_own(&source)?;
        if plan.way_back == WayBackKind::Client {
            servers.prepare(&self.state)?;
            self.end_way_back(&plan, &source)?;
        }
        servers.remove_runner()?;
        // A source that cannot save its users has had that warning at the cutover.
        servers.save().map(drop)
    }
}

/// Refuses to end a migration that has no result, unless the operator abandons it.
pub(crate) fn check_finish(record: &MigrationRecord, abandon: bool) -> Result<()> {
    match record.step() {
        LiveStep::CutOver | LiveStep::RolledBack => Ok(()),
        _ if abandon => Ok(()),
        step => Err(MigrateError::invalid(format!(
            "the migration of {} is at the step {step}: complete it, or give it up with --abandon",
            record.name()
        ))),
    }
}

/// Removes the record. A switch that could not be settled is given up, with a warning.
pub(crate) fn end(record: &MigrationRecord, reporter: &MigrateReporter) -> Result<Outcome> {
    let step = record.step();
    let (next, warning) = match step {
        LiveStep::Pausing | LiveStep::Demoting => (LiveStep::Following, true),
        LiveStep::Draining => (LiveStep::CutOver, false),
        LiveStep::Promoting => (LiveStep::RolledBack, true),
        step => (step, false),
    };
    if warning {
        reporter(MigrateEvent::Note(
            "the source may still refuse writes: check its role and its ACL users".to_owned(),
        ));
    }
    if next != step {
        record.set_step(next)?;
    }
    if let (LiveStep::CutOver, Ok(CutoverPlan { freeze: SourceFreeze::Acl(freeze), .. })) =
        (next, record.plan())
    {
        reporter(MigrateEvent::Note(freeze.instructions()));
    }
    record.end()?;
    Ok(Outcome::Finished { is_open: next == LiveStep::CutOver })
}
