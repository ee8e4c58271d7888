//! The process that runs a migration: it follows the source or feeds the way back, whichever the step requires, and carries out
//! the requests of other commands one at a time.

mod begin;
mod corrections;
mod cutover;
mod indexes;
mod progress;
mod repair;
mod rollback;
mod way_back;

use std::{
    net::SocketAddr,
    path::PathBuf,
    time::{Duration, Instant},
};

use meridian_cipher::MasterKeys;
use meridian_client::ServerAddress;
use meridian_topology::{LiveMethod, LiveMigration, LiveStep};

use crate::{
    MigrateEvent, MigrateReporter, Outcome, Request, SourceAccess, StopSignal, TargetCluster, WayBackKind,
    compare::Comparison,
    control::{Caller, ControlListener, done_before},
    error::{MigrateError, Result},
    freeze::{Breach, BreachKind, FreezeWatch},
    psync::{CopyGuard, Streams},
    scan::Scanner,
    settle::{Session, check_finish, end},
    target::TargetKeys,
    way_back::WayBack,
};
use progress::ProgressBoard;
use way_back::WayBackTask;

/// How often the runner looks for requests and failures.
const TICK: Duration = Duration::from_millis(20);
/// How often it reads the state of the source, and retries a step that has failed.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// The settings of a runner.
#[derive(Clone)]
pub struct RunnerOptions {
    /// The source.
    pub source: SourceAccess,
    /// The name of the database.
    pub database: String,
    /// The folder for the spools. `None` is the one that the migration has used on this machine, or else `default_folder`.
    pub folder: Option<PathBuf>,
    /// See `folder`.
    pub default_folder: PathBuf,
    /// The name of this machine, for messages.
    pub host: String,
    /// The limit of the spools, without the snapshots.
    pub spool_bytes_max: u64,
    /// Scan the source even if it allows PSYNC.
    pub scans: bool,
    /// The time between two passes over a scanned source; `None` for only one.
    pub rescan: Option<Duration>,
    /// Create the source's ACL users in the database.
    pub brings_users: bool,
    /// Replace the data of the following side by a new copy.
    pub resyncs: bool,
    /// Where the runner listens for the demoted source. The default is a free port of the interface that reaches it.
    pub listen: Option<SocketAddr>,
    /// The address at which the source reaches that listener, if it is another.
    pub advertise: Option<ServerAddress>,
    /// The master keys under which the spools are encrypted.
    pub keys: Option<MasterKeys>,
}

/// Why a runner has ended without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunnerEnd {
    /// The migration has ended.
    Finished,
    /// The source takes the writes again.
    RolledBack,
    /// It was asked to stop. Another runner continues the migration.
    Stopped,
}

/// The work that the current step requires.
enum Activity {
    Idle,
    Streams(Streams),
    Scanner(Scanner),
    WayBack(WayBackTask),
}

struct Runner {
    session: Session,
    options: RunnerOptions,
    reporter: MigrateReporter,
    activity: Activity,
    /// The streams that need a new copy when following begins again.
    displaced: Vec<u16>,
    /// The last comparison without differences, when it ended, and the number of copies that the streams had made.
    compared: Option<(Comparison, Instant, u64)>,
    watch: FreezeWatch,
    board: ProgressBoard,
    stop: StopSignal,
}

/// Begins or continues the migration of a database, and runs it until it ends or `stop` is raised.
///
/// # Errors
/// [`MigrateError::Invalid`] if it cannot begin. Otherwise an error that no retry overcomes, such as a key that meridian
/// cannot hold. The migration's record stays, and another runner continues it.
pub fn run(
    cluster: &TargetCluster,
    options: RunnerOptions,
    reporter: &MigrateReporter,
    stop: &StopSignal,
) -> Result<RunnerEnd> {
    let control = ControlListener::bind()?;
    let Some(session) = begin::begin(cluster, &options, &control.runner, reporter)? else {
        return Ok(RunnerEnd::RolledBack);
    };
    let displaced =
        if options.resyncs { (0..).take(LiveMigration::STREAMS_MAX).collect() } else { Vec::new() };
    let board = ProgressBoard::start(&session.record, reporter);
    let mut runner = Runner {
        session,
        options,
        reporter: reporter.clone(),
        activity: Activity::Idle,
        displaced,
        compared: None,
        watch: FreezeWatch::default(),
        board,
        stop: stop.clone(),
    };
    match runner.serve(&control, stop) {
        Err(MigrateError::Interrupted) => Ok(RunnerEnd::Stopped),
        Err(error) => {
            runner.board.publish_failure();
            Err(error)
        }
        ended => ended,
    }
}

impl Runner {
    fn serve(&mut self, control: &ControlListener, stop: &StopSignal) -> Result<RunnerEnd> {
        let mut watch_at = Instant::now();
        loop {
            let is_due = Instant::now() >= watch_at;
            match self.tick(is_due) {
                Ok(Some(ended)) => return Ok(ended),
                Ok(None) if is_due => self.board.problem.clear(),
                Ok(None) => {}
                Err(error) if error.is_transient() => self.board.problem.set(&error),
                Err(error) => return Err(error),
            }
            if is_due {
                watch_at = Instant::now() + WATCH_INTERVAL;
            }
            let Some((request, caller)) = control.accept(stop) else {
                stop.sleep(TICK)?;
                continue;
            };
            let result = self.carry_out(request, &caller);
            caller.answer(&result);
            match result {
                Ok(Outcome::Finished { .. }) => return Ok(RunnerEnd::Finished),
                _ => watch_at = Instant::now(),
            }
        }
    }

    /// Makes the activity fit the step. Calls to the source are made only if `is_due`.
    fn tick(&mut self, is_due: bool) -> Result<Option<RunnerEnd>> {
        let record = self.session.record.clone();
        // A `FollowWriter` fails if the migration is ended elsewhere, so the record explains its failure.
        let checked = self.check_activity();
        if (checked.is_err() || record.is_outdated()) && !record.refresh()? {
            self.set_activity(Activity::Idle);
            self.session.clean_up(&self.reporter)?;
            return Ok(Some(RunnerEnd::Finished));
        }
        checked?;
        if record.step().is_switching() && is_due {
            self.settle(&self.reporter.clone())?;
        }
        match record.step() {
            LiveStep::RolledBack => {
                self.session.clean_up(&self.reporter)?;
                return Ok(Some(RunnerEnd::RolledBack));
            }
            LiveStep::Copying | LiveStep::Following => self.follow(is_due)?,
            LiveStep::CutOver if is_due => {
                self.keep_way_back()?.first().map_or(Ok(()), |breach| Err(breach.error()))?;
            }
            _ => {}
        }
        Ok(None)
    }

    /// Returns the error with which a thread of the activity has ended. The activity is then started anew, if the runner goes on.
    fn check_activity(&mut self) -> Result<()> {
        let checked = match &mut self.activity {
            Activity::Idle => Ok(()),
            // A cutover with an unknown outcome may have taken the token of the `FollowWriter`.
            _ if self.session.record.step().is_switching() => Ok(()),
            Activity::Streams(Streams { workers, .. }) | Activity::Scanner(Scanner { workers, .. }) => {
                workers.check()
            }
            Activity::WayBack(task) => task.check(),
        };
        checked.inspect_err(|_| self.set_activity(Activity::Idle))
    }

    fn set_activity(&mut self, activity: Activity) {
        match &activity {
            Activity::Idle => self.board.show_nothing(),
            Activity::Streams(streams) => self.board.show(streams.progress()),
            Activity::Scanner(scanner) => self.board.show(scanner.progress()),
            Activity::WayBack(task) => self.board.show(task.progress()),
        }
        (self.activity, self.compared) = (activity, None);
    }

    /// Settles a switch, and stops the activity unless it serves the resulting step.
    fn settle(&mut self, reporter: &MigrateReporter) -> Result<()> {
        if self.session.record.step() == LiveStep::Promoting {
            self.set_activity(Activity::Idle);
        }
        let settled = self.session.settle(reporter);
        let is_cut_over = matches!(self.session.record.step(), LiveStep::CutOver | LiveStep::Draining);
        if matches!(self.activity, Activity::WayBack(_)) != is_cut_over {
            self.set_activity(Activity::Idle);
        }
        settled
    }

    fn follow(&mut self, is_due: bool) -> Result<()> {
        let record = self.session.record.clone();
        let source = self.session.source()?;
        if is_due && matches!(self.activity, Activity::Idle) {
            let activity = match record.seen().migration.method {
                LiveMethod::Scan => Activity::Scanner(Scanner::start(
                    &record,
                    &source,
                    self.options.rescan,
                    self.options.resyncs,
                    &self.reporter,
                )?),
                LiveMethod::Psync | LiveMethod::Cluster => {
                    let folder = &self.session.folder;
                    let limit = self.options.spool_bytes_max;
                    let guard = CopyGuard {
                        target: self.target(),
                        reporter: self.reporter.clone(),
                        is_asked: self.options.resyncs,
                    };
                    Activity::Streams(Streams::start(
                        &record,
                        &source,
                        folder,
                        limit,
                        &self.displaced,
                        &guard,
                    )?)
                }
            };
            (self.displaced, self.options.resyncs) = (Vec::new(), false);
            self.set_activity(activity);
        }
        let is_complete = match &self.activity {
            Activity::Streams(streams) => streams.is_complete(),
            Activity::Scanner(scanner) => scanner.is_complete(),
            Activity::Idle | Activity::WayBack(_) => return Ok(()),
        };
        let step = if is_complete { LiveStep::Following } else { LiveStep::Copying };
        if record.step() != step {
            record.set_step(step)?;
        }
        if let (true, Activity::Streams(streams)) = (is_due, &self.activity)
            && let Some(displaced) = streams.watch(&source)?
        {
            self.note("slots of the source have moved: the affected masters are copied again");
            self.displaced = displaced;
            self.set_activity(Activity::Idle);
            return self.follow(true);
        }
        Ok(())
    }

    /// Runs the way back, and checks the freeze. Returns its breaches, the gravest first.
    fn keep_way_back(&mut self) -> Result<Vec<Breach>> {
        let mut plan = self.session.record.plan()?;
        let source = self.session.source()?;
        let is_client = plan.way_back == WayBackKind::Client;
        if !matches!(self.activity, Activity::WayBack(_)) {
            self.session.folder.remove_streams()?;
        }
        if plan.way_back != WayBackKind::None && !matches!(self.activity, Activity::WayBack(_)) {
            let task = WayBackTask::resume(&self.session, &source, &mut plan, &self.options)?;
            self.options.resyncs &= is_client;
            self.set_activity(Activity::WayBack(task));
        }
        let before = plan.clone();
        let mut note = |line| (self.reporter)(MigrateEvent::Note(line));
        let resyncs = self.options.resyncs;
        let way = if let Activity::WayBack(task) = &self.activity { Some(task.way.clone()) } else { None };
        let spool_id = way.as_ref().map(WayBack::spool_id);
        let state = &self.session.state;
        let checked = self.watch.check(&mut plan, &source, state, spool_id.as_deref(), resyncs, &mut note);
        let hold = |is_held: bool| way.iter().for_each(|way| way.hold(is_client && is_held));
        // A check that has failed may have missed any breach.
        let may_have =
            |kind| checked.as_ref().map_or(true, |all| all.iter().any(|breach| breach.kind == kind));
        let is_detached = may_have(BreachKind::Detached);
        let is_held = is_detached || may_have(BreachKind::Writable);
        hold(is_held);
        if plan != before {
            self.session.record.set_plan(LiveStep::CutOver, &plan)?;
        }
        let breaches = checked?;
        if resyncs && !is_detached {
            if let Some(way) = &way {
                // The password of the way back is new if the folder is.
                plan.freeze.connect_own(&source)?.prepare(&self.session.state)?;
                let frozen = plan.way_back_source(&source, &self.session.state)?;
                way.renew_digests(&mut frozen.client()?, way_back::guard_of(&plan, &source), &|| {
                    self.stop.check()
                })?;
                hold(false);
                let resynced = self.resync(way, &frozen);
                hold(is_held);
                resynced?;
            }
            self.options.resyncs = false;
        }
        way.iter().flat_map(|way| way.take_notes()).for_each(|line| self.note(&line));
        Ok(breaches)
    }

    fn carry_out(&mut self, request: Request, caller: &Caller) -> Result<Outcome> {
        caller.check()?;
        let reporter = caller.reporter(&self.reporter);
        if self.session.record.step().is_switching() {
            match self.settle(&reporter) {
                Err(error) if request == (Request::Finish { abandon: true }) => self.note(&error.to_string()),
                settled => settled?,
            }
        }
        if let Some(outcome) = done_before(&self.session.record, request)? {
            return Ok(outcome);
        }
        match request {
            Request::Compare if self.session.record.step() == LiveStep::CutOver => {
                Ok(Outcome::Compared(self.compare_way_back(caller, &reporter)?))
            }
            Request::Compare => Ok(Outcome::Compared(self.compare_followed(caller)?)),
            Request::Cutover(options) => self.cutover(options, caller, &reporter),
            Request::Rollback(options) => self.rollback(options, caller, &reporter),
            Request::Finish { abandon } => {
                check_finish(&self.session.record, abandon)?;
                // The way back goes on until the record is gone, so a failure leaves the migration as it was.
                let outcome = end(&self.session.record, &reporter)?;
                self.set_activity(Activity::Idle);
                if let Err(error) = self.session.clean_up(&reporter) {
                    reporter(MigrateEvent::Note(format!(
                        "delete the folder of the migration by hand: {error}"
                    )));
                }
                Ok(outcome)
            }
        }
    }

    fn target(&self) -> TargetKeys {
        TargetKeys::new(&self.session.record.cluster, self.session.record.database())
    }

    fn note(&self, line: &str) {
        (self.reporter)(MigrateEvent::Note(line.to_owned()));
    }
}
