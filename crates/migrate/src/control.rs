//! Hands a request of another command to the runner.
//!
//! The runner listens on the loopback interface, and requires the secret in the migration's record. Each side sends lines of
//! JSON: the caller one request, and the runner notes, progress and then the result. A caller that hangs up cancels its
//! request, unless the writes are already paused.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use meridian_admin::{MigratedDatabase, credentials::generate_password};
use meridian_command::acl::password_hash;
use meridian_rt::{Backoff, Retry};
use meridian_topology::{LiveRunner, LiveStep};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::{
    ComparisonReport, MigrateEvent, MigrateReporter, StopSignal, TargetCluster,
    error::{MigrateError, Result},
    folder::Folder,
    record::{FOLDER, HOST, ID, MigrationRecord},
    settle::{Session, check_finish, end},
};

const REQUEST_BYTES_MAX: u64 = 4096;
/// How long a caller may take to send its request, or to read a line.
const CALLER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a runner that holds its folder may take to listen.
const RUNNER_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(20));
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// How the source gets the database's changes after a cutover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WayBackKind {
    /// It is the runner's replica.
    Replica,
    /// The runner writes to it as a client.
    Client,
    /// It does not, so there is no rollback.
    None,
}

/// The settings of a cutover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutoverOptions {
    /// `None` chooses the best that the source allows.
    pub way_back: Option<WayBackKind>,
    /// The operator has stopped all writers, so the source need not be frozen.
    pub writers_stopped: bool,
    /// The longest pause of writes, after which the source is given back. `None` is 5 seconds with PSYNC, and else unlimited.
    pub pause_max: Option<Duration>,
    /// Go on although keys differ.
    pub accepts_differences: bool,
}

/// The settings of a rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackOptions {
    /// The longest pause of writes, after which the database is opened again.
    pub pause_max: Duration,
    /// Go on although keys differ.
    pub accepts_differences: bool,
}

/// A command on a running migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Compare all keys.
    Compare,
    /// Move the writes to the database.
    Cutover(CutoverOptions),
    /// Move them back to the source.
    Rollback(RollbackOptions),
    /// End the migration; with `abandon` even before its cutover.
    Finish { abandon: bool },
}

/// The result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The comparison is complete. Keys may differ.
    Compared(ComparisonReport),
    /// Only the database takes writes. There is no pause if an earlier request has done that.
    CutOver { pause: Option<Duration>, way_back: WayBackKind },
    /// Only the source takes writes. There is no pause if an earlier request has done that.
    RolledBack { pause: Option<Duration> },
    /// The migration has ended. Unless the database is open, it is read-only.
    Finished { is_open: bool },
}

#[derive(Serialize, Deserialize)]
enum Message {
    Note(String),
    Read { done: u64, total: u64 },
    Done(Outcome),
    Invalid(String),
    Failed(String),
}

fn send(mut socket: &TcpStream, message: &impl Serialize) -> io::Result<()> {
    socket.write_all(&[serde_json::to_vec(message)?, b"\n".to_vec()].concat())
}

/// The runner's listener.
#[derive(Debug)]
pub(crate) struct ControlListener {
    listener: TcpListener,
    pub(crate) runner: LiveRunner,
}

impl ControlListener {
    pub(crate) fn bind() -> Result<ControlListener> {
        let bind = || -> io::Result<ControlListener> {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            listener.set_nonblocking(true)?;
            let runner =
                LiveRunner { address: listener.local_addr()?.to_string(), secret: generate_password() };
            Ok(ControlListener { listener, runner })
        };
        bind().map_err(|error| {
            MigrateError::failed(format!("cannot listen on the loopback interface: {error}"))
        })
    }

    /// The next request that is waiting. A connection without the secret is closed.
    pub(crate) fn accept(&self, stop: &StopSignal) -> Option<(Request, Caller)> {
        let (socket, _) = self.listener.accept().ok()?;
        let read = || -> io::Result<(String, Request)> {
            socket.set_nonblocking(false)?;
            socket.set_nodelay(true)?;
            socket.set_read_timeout(Some(CALLER_TIMEOUT))?;
            socket.set_write_timeout(Some(CALLER_TIMEOUT))?;
            let mut line = String::new();
            BufReader::new((&socket).take(REQUEST_BYTES_MAX)).read_line(&mut line)?;
            Ok(serde_json::from_str(&line)?)
        };
        // Comparing hashes does not leak the secret through timing.
        let is_own = |secret: &String| {
            password_hash(secret.as_bytes()) == password_hash(self.runner.secret.as_bytes())
        };
        let (_, request) = read().ok().filter(|(secret, _)| is_own(secret))?;
        Some((
            request,
            Caller { socket: Arc::new(socket), stop: stop.clone(), shown: Mutex::new(Instant::now()) },
        ))
    }
}

/// The command that waits for the runner's answer.
#[derive(Debug)]
pub(crate) struct Caller {
    socket: Arc<TcpStream>,
    stop: StopSignal,
    shown: Mutex<Instant>,
}

impl Caller {
    /// Fails if the caller has hung up, or the runner must stop.
    pub(crate) fn check(&self) -> Result<()> {
        self.stop.check()?;
        let peeked = self.socket.set_nonblocking(true).and_then(|()| self.socket.peek(&mut [0]));
        let is_waiting = peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        if is_waiting && self.socket.set_nonblocking(false).is_ok() {
            Ok(())
        } else {
            Err(MigrateError::Interrupted)
        }
    }

    /// Shows the progress of a comparison. A caller that is gone or does not read misses it.
    pub(crate) fn show(&self, done: u64, total: u64) {
        let mut shown = self.shown.lock();
        if shown.elapsed() >= PROGRESS_INTERVAL {
            let has_read = send(&self.socket, &Message::Read { done, total }).is_ok();
            *shown = Instant::now() + if has_read { Duration::ZERO } else { RUNNER_TIMEOUT };
        }
    }

    /// Shows the progress, and fails as [`Caller::check`] does.
    pub(crate) fn progress(&self, done: u64, total: u64) -> Result<()> {
        self.show(done, total);
        self.check()
    }

    /// A reporter that gives notes to the caller as well.
    pub(crate) fn reporter(&self, own: &MigrateReporter) -> MigrateReporter {
        let socket = Arc::clone(&self.socket);
        let own = Arc::clone(own);
        Arc::new(move |event| {
            if let MigrateEvent::Note(line) = &event {
                // The runner's own output has the note in any case.
                drop(send(&socket, &Message::Note(line.clone())));
            }
            own(event);
        })
    }

    /// Sends the result. A caller that is gone learns of it by repeating its command.
    pub(crate) fn answer(&self, result: &Result<Outcome>) {
        let message = match result {
            Ok(outcome) => Message::Done(outcome.clone()),
            Err(MigrateError::Invalid(reason)) => Message::Invalid(reason.clone()),
            Err(error) => Message::Failed(error.to_string()),
        };
        drop(send(&self.socket, &message));
    }
}

/// Carries out a request on the migration of the database `name`. If the runner is dead, an interrupted switch is settled here.
///
/// # Errors
/// If the request fails, or needs a runner and there is none on this machine. The message says which side takes writes if that
/// is in doubt.
pub fn request(
    cluster: &TargetCluster,
    name: &str,
    request: Request,
    reporter: &MigrateReporter,
) -> Result<Outcome> {
    let mut retry = Retry::within(RETRY_BACKOFF, RUNNER_TIMEOUT);
    loop {
        let Some(seen) = MigrationRecord::read(cluster, name)? else {
            return without_migration(cluster, name, request);
        };
        let detail = |name| seen.migration.details.get(name).map(String::as_str).unwrap_or_default();
        let path = Path::new(detail(FOLDER));
        let Some(state) = Folder::state(path)?.filter(|state| state.id == detail(ID)) else {
            let place = format!("run this on {}, as the user of `meridian migrate start`", detail(HOST));
            return without_runner(&MigrationRecord::new(cluster, seen.clone()), request, reporter, &place);
        };
        if let Some(folder) = Folder::lock(path)? {
            // The runner may have made another change before it died.
            let Some(now) = MigrationRecord::read(cluster, name)?
                .filter(|now| now.migration.runner == seen.migration.runner)
            else {
                continue;
            };
            let state = Folder::state(path)?.unwrap_or(state);
            return in_place_of_runner(
                Session::new(MigrationRecord::new(cluster, now), folder, state, None),
                request,
                reporter,
            );
        }
        let begun = Instant::now();
        let error = match converse(&seen, request, reporter) {
            Ok(result) => return result,
            Err(error) => error,
        };
        retry.postpone(begun.elapsed());
        if retry.wait_blocking().is_err() {
            return Err(MigrateError::failed(format!("`meridian migrate start` does not answer: {error}")));
        }
    }
}

fn converse(
    seen: &MigratedDatabase,
    request: Request,
    reporter: &MigrateReporter,
) -> io::Result<Result<Outcome>> {
    let LiveRunner { address, secret } = seen.migration.runner.clone().unwrap_or_default();
    let socket = TcpStream::connect(address)?;
    send(&socket, &(secret, request))?;
    for line in BufReader::new(socket).lines() {
        match serde_json::from_str(&line?)? {
            Message::Note(line) => reporter(MigrateEvent::Note(line)),
            Message::Read { done, total } => reporter(MigrateEvent::Read { done, total }),
            Message::Done(outcome) => return Ok(Ok(outcome)),
            Message::Invalid(reason) => return Ok(Err(MigrateError::Invalid(reason))),
            Message::Failed(reason) => return Ok(Err(MigrateError::Failed(reason))),
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}

fn without_migration(cluster: &TargetCluster, name: &str, request: Request) -> Result<Outcome> {
    let Request::Finish { .. } = request else {
        return Err(MigrateError::invalid(format!(
            "{name} has no migration: begin one with `meridian migrate start`"
        )));
    };
    let listed = cluster.runtime.block_on(Box::pin(cluster.admin.database(name)))?;
    Ok(Outcome::Finished { is_open: listed.database.fence.is_open() })
}

fn in_place_of_runner(mut session: Session, request: Request, reporter: &MigrateReporter) -> Result<Outcome> {
    match session.settle(reporter) {
        Err(error) if request == (Request::Finish { abandon: true }) => {
            reporter(MigrateEvent::Note(error.to_string()))
        }
        settled => settled?,
    }
    if let Request::Finish { abandon } = request {
        check_finish(&session.record, abandon)?;
    }
    if matches!(request, Request::Finish { .. }) || session.record.step() == LiveStep::RolledBack {
        session.clean_up(reporter)?;
    }
    let advice = "`meridian migrate start` is not running: start it again, and repeat this";
    without_runner(&session.record, request, reporter, advice)
}

/// Answers the requests that need no runner. `advice` is for the others.
fn without_runner(
    record: &MigrationRecord,
    request: Request,
    reporter: &MigrateReporter,
    advice: &str,
) -> Result<Outcome> {
    if let Request::Finish { abandon } = request {
        check_finish(record, abandon)?;
        return end(record, reporter);
    }
    if let Some(outcome) = done_before(record, request)? {
        return Ok(outcome);
    }
    let state = match record.step() {
        LiveStep::Copying | LiveStep::Following => "the source takes the writes",
        LiveStep::CutOver => "meridian takes the writes",
        _ => "a switch is incomplete, and possibly neither side takes writes",
    };
    Err(MigrateError::failed(format!("{state}; {advice}")))
}

/// The outcome of a switch that is already complete.
///
/// # Errors
/// If the migration's step rules the request out.
pub(crate) fn done_before(record: &MigrationRecord, request: Request) -> Result<Option<Outcome>> {
    let name = record.name();
    match (request, record.step()) {
        (Request::Cutover(_), LiveStep::CutOver) => {
            record.await_mode()?;
            Ok(Some(Outcome::CutOver { pause: None, way_back: record.plan()?.way_back }))
        }
        (Request::Rollback(_), LiveStep::RolledBack) => Ok(Some(Outcome::RolledBack { pause: None })),
        (Request::Rollback(_), LiveStep::Copying | LiveStep::Following) => {
            Err(MigrateError::invalid(format!("{name} is not cut over, and the source takes the writes")))
        }
        (Request::Compare | Request::Cutover(_), LiveStep::RolledBack) => Err(MigrateError::invalid(
            format!("the migration was rolled back: end it with `meridian migrate finish {name}`"),
        )),
        _ => Ok(None),
    }
}
