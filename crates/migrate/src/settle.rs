//! Brings an interrupted cutover or rollback to a state in which exactly one side takes writes, and ends a migration.
//!
//! A switch that has not recorded its last step is undone, and one that has is completed. The runner does this after every
//! failure and at its start. So does another command that finds the runner dead.

use std::{io, sync::Arc};

use meridian_client::ServerAddress;
use meridian_topology::LiveStep;

use crate::{
    MigrateEvent, MigrateReporter, Outcome, WayBackKind,
    error::{MigrateError, Result},
    folder::{Folder, FolderState},
    freeze::{CutoverPlan, Lifting, SourceFreeze},
    record::{Record, known_servers},
    source::{Source, master_in},
    way_back::{ClientOptions, ServerKind, WayBack},
};

/// The means to change both sides. Only the holder of the folder's lock has them.
pub(crate) struct Session {
    pub(crate) record: Record,
    pub(crate) folder: Folder,
    pub(crate) state: FolderState,
    /// Whether a request to open the database may be under way.
    pub(crate) may_open: bool,
    source: Option<Source>,
}

impl Session {
    pub(crate) fn new(record: Record, folder: Folder, state: FolderState, source: Option<Source>) -> Session {
        Session { record, folder, state, may_open: true, source }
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
        let plan = self.record.plan()?;
        let source = self.source()?;
        let mut servers = plan.freeze.connect_available(&source)?;
        if lifting == Lifting::Rollback && plan.way_back == WayBackKind::Client {
            servers.prepare(&self.state)?;
            self.end_way_back(&plan, &source)?;
        }
        if let Some(warning) = servers.lift(&self.state, lifting)? {
            reporter(MigrateEvent::Note(warning));
        }
        self.record.set_step(next)
    }

    fn end_way_back(&self, plan: &CutoverPlan, source: &Source) -> Result<()> {
        let client = client_options(&plan.freeze.frozen_source(source, &self.state)?)?;
        Ok(self
            .record
            .cluster
            .runtime
            .block_on(Box::pin(WayBack::end(&self.folder.way_back(), Some(&client))))?)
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
        let mut servers = plan.freeze.connect_available(&source)?;
        if plan.way_back == WayBackKind::Client {
            servers.prepare(&self.state)?;
            self.end_way_back(&plan, &source)?;
        }
        servers.remove_runner()?;
        // A source that cannot save its users has had that warning at the cutover.
        servers.save().map(drop)
    }
}

/// The connections of a way back that writes as a client.
pub(crate) fn client_options(source: &Source) -> Result<ClientOptions> {
    let login = source.login.clone();
    let client = source.client()?;
    let seeds: Vec<ServerAddress> = std::iter::once(client.entry).chain(source.addresses()).collect();
    let is_cluster = source.is_cluster;
    let connect = move |address: Option<(String, u16)>| {
        let addresses =
            address.map_or_else(|| seeds.clone(), |(host, port)| vec![ServerAddress { host, port }]);
        let login = login.clone();
        Box::pin(async move {
            let mut failure = None;
            for address in &addresses {
                let connected = async {
                    let mut client = login.connect(address).await?;
                    // After a failover, another server takes the writes.
                    if !is_cluster {
                        let info = client.call(&[b"INFO", b"replication"]).await?;
                        if info.as_str().and_then(master_in).is_some() {
                            return Err(io::Error::other(format!("{address} is a replica")));
                        }
                    }
                    Ok(client)
                };
                match connected.await {
                    Ok(client) => return Ok(client),
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
            Err(failure.expect("there is an address"))
        }) as futures_util::future::BoxFuture<'static, _>
    };
    let server = ServerKind { is_cluster, is_before_7: source.is_before_7() };
    Ok(ClientOptions { connect: Arc::new(connect), server })
}

/// Refuses to end a migration that has no result, unless the operator abandons it.
pub(crate) fn check_finish(record: &Record, abandon: bool) -> Result<()> {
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
pub(crate) fn end(record: &Record, reporter: &MigrateReporter) -> Result<Outcome> {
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
