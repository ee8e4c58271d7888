//! Runs scripts and functions, in the log or outside it: EVAL, EVALSHA, FCALL and their read-only forms.

use std::sync::Arc;

use meridian_command::{
    Args, ReplyError, ReplyWriter, Stop,
    acl::{Grant, ScriptReport},
    number::parse_i64,
    wire::ReceiverCounts,
};
use meridian_script::{
    Call, Program, RunOptions, ScriptFlags, call_function, eval as run_script, last_run_limit, last_run_work,
};
use meridian_topology::{Feature, Format};

use super::{
    function::LibraryCounts,
    host::{ExecutionTarget, ShardHost},
    script::{compile, remember},
    slots::Slots,
};
use crate::{
    family::Outcome,
    keyspace::{Reader, Writer},
    local::Local,
    running::FunctionCall,
    trial,
};

/// The cost of preparing a run, in units of work.
const RUN: u64 = 300;
/// The maximum length of any value, in bytes.
const TEXT_BYTES_MAX: usize = 512 << 20;

/// The slots and permissions of a script call, and whether it is monitored.
struct ScriptBounds {
    slots: Slots,
    /// The ACL permissions of the calling user; `None` if unrestricted.
    grant: Option<Grant>,
    /// Whether the proxy wants the script's calls reported for MONITOR.
    is_monitored: bool,
}

impl ScriptBounds {
    /// Parses `slots` or `slots|grant`. A leading `!` marks the call as monitored.
    fn of(text: &[u8]) -> Result<ScriptBounds, ReplyError> {
        let bare = text.strip_prefix(b"!");
        let text = bare.unwrap_or(text);
        let is_monitored = bare.is_some();
        let Some(bar) = text.iter().position(|byte| *byte == b'|') else {
            return Ok(ScriptBounds { slots: Slots::parse(text)?, grant: None, is_monitored });
        };
        let grant = Grant::decode(&text[bar + 1..]).ok_or(ReplyError::INTERNAL_MALFORMED)?;
        Ok(ScriptBounds { slots: Slots::parse(&text[..bar])?, grant: Some(grant), is_monitored })
    }
}

/// The arguments of a script or function call. The bounds come first, then the source, SHA-1 or function name, then
/// `numkeys key... arg...`.
struct ScriptCallParts<'a> {
    bounds: ScriptBounds,
    what: &'a [u8],
    keys: &'a [&'a [u8]],
    args: &'a [&'a [u8]],
}

impl<'a> ScriptCallParts<'a> {
    fn of(args: Args<'a>, no_number: ReplyError) -> Result<ScriptCallParts<'a>, ReplyError> {
        let [bounds, what, count, rest @ ..] = args.as_slice() else {
            return Err(ReplyError::INTERNAL_MALFORMED);
        };
        let count = parse_i64(count).ok_or(no_number)?;
        if count > rest.len() as i64 {
            return Err(ReplyError::SCRIPT_KEYS_MANY);
        }
        let count = usize::try_from(count).map_err(|_| ReplyError::SCRIPT_KEYS_NEGATIVE)?;
        let (keys, args) = rest.split_at(count);
        Ok(ScriptCallParts { bounds: ScriptBounds::of(bounds)?, what, keys, args })
    }
}

/// Returns the script source in the arguments of EVAL, or `None` if the call would be rejected before the script is
/// cached.
pub(super) fn text_of<'a>(args: &Args<'a>) -> Option<&'a [u8]> {
    ScriptCallParts::of(*args, ReplyError::NOT_AN_INTEGER).ok().map(|parts| parts.what)
}

/// Builds the options of a run: the configured script limits, capped by the command's remaining budget.
pub(super) fn terms(reader: &Reader<'_>, format: Format, seed: u64) -> RunOptions {
    let settings = reader.settings();
    let meter = reader.meter();
    let instructions = match settings.max_instructions(format) {
        limit if limit == u64::MAX || reader.has_max_work() => meter.limits().work,
        limit => limit,
    };
    let memory = meter.limits().memory;
    RunOptions {
        format,
        seed,
        // While little of the budget is spent, as for the first script's arguments, grant the full limit, so that a
        // script that exceeds it gets an error with the configured figure.
        instructions: if meter.work() < instructions / 16 {
            instructions.min(meter.limits().work)
        } else {
            instructions.min(meter.left())
        },
        memory_bytes: settings.max_script_bytes(format, memory),
        text_bytes: memory.min(TEXT_BYTES_MAX),
        log: reader.script_log(),
        kill: None,
    }
}

/// Runs the script `name` and charges the command for it. The commands that it calls are counted in the script's own work.
///
/// # Errors Returns the script's error. Also fails if it has run into a limit and caught that error.
fn metered(
    host: &mut ShardHost<'_, '_>,
    terms: &RunOptions,
    name: &str,
    reply: &mut ReplyWriter<'_>,
    run: impl FnOnce(&mut ShardHost<'_, '_>, &RunOptions, &mut ReplyWriter<'_>) -> Outcome,
) -> Outcome {
    let meter = host.meter();
    let before = meter.work();
    let mut outcome = run(host, terms, reply);
    // The charge of a refused pattern search may wrap: see `legacy/matcher.rs` of the crate `script`.
    meter.note(RUN.wrapping_add(last_run_work().saturating_sub(meter.work() - before)));
    if meter.format().has(Feature::AtomicStops) && reply.is_over() {
        meter.out_of_memory();
    }
    if let Some(limit) = last_run_limit() {
        meter.refuse(limit, outcome.clone().err().unwrap_or(ReplyError::SCRIPT_CAUGHT_LIMIT));
    }
    if let Some((limit, error)) = meter.refusal() {
        host.report.stop = Some(Stop::new(limit, name));
        outcome = Err(error);
    }
    host.tell_error(outcome.as_ref().err());
    outcome
}

/// Whether the script's commands that may need more memory must be rejected. Fails if the script as a whole is
/// rejected because memory is full.
fn refusal(writer: &Writer<'_>, flags: ScriptFlags) -> Result<bool, ReplyError> {
    let allowed = flags.intersects(ScriptFlags::ALLOW_OOM | ScriptFlags::NO_WRITES);
    if writer.is_full() && !allowed && !flags.contains(ScriptFlags::COMPAT) {
        return Err(writer.refuse_for_memory(ReplyError::SCRIPT_OUT_OF_MEMORY));
    }
    Ok(writer.is_full() && !allowed)
}

/// Returns whether a script runs read-only. Fails if a read-only command calls a script whose flags declare that it
/// may write.
fn admitted(flags: ScriptFlags, only_reads: bool) -> Result<bool, ReplyError> {
    let no_writes = flags.contains(ScriptFlags::NO_WRITES);
    if only_reads && !no_writes && !flags.contains(ScriptFlags::COMPAT) {
        return Err(ReplyError::SCRIPT_RO_WRITES);
    }
    Ok(only_reads || no_writes)
}

/// Like [`admitted`], for functions. A lenient client may call any function read-only; the function then fails at its
/// first write.
fn admitted_function(flags: ScriptFlags, only_reads: bool, lenient: bool) -> Result<bool, ReplyError> {
    if lenient && only_reads { Ok(true) } else { admitted(flags, only_reads) }
}

/// `RECEIVERS counts`.
pub(crate) fn receivers(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    writer.give_receivers(ReceiverCounts::decode(&args[0]).ok_or(ReplyError::INTERNAL_MALFORMED)?);
    reply.ok();
    Ok(())
}

pub(crate) fn eval(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    by_text(writer, args, reply, false)
}

/// EVAL_RO in a log entry: inside a transaction, or from a client that tracks its scripts' reads for client-side
/// caching.
pub(crate) fn eval_ro_logged(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    by_text(writer, args, reply, true)
}

fn by_text(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    only_reads: bool,
) -> Outcome {
    let parts = ScriptCallParts::of(args, ReplyError::NOT_AN_INTEGER)?;
    let program = remember(writer, parts.what, false)?;
    script(writer, parts, &program, only_reads, reply)
}

pub(crate) fn evalsha(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    by_sha(writer, args, reply, false)
}

/// EVALSHA_RO in a log entry, in the same cases as [`eval_ro_logged`].
pub(crate) fn evalsha_ro_logged(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    by_sha(writer, args, reply, true)
}

fn by_sha(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, only_reads: bool) -> Outcome {
    let parts = sha_parts(args)?;
    let program = writer.scripts().script(parts.what).cloned().ok_or(ReplyError::NO_SCRIPT)?;
    script(writer, parts, &program, only_reads, reply)
}

/// Parses the arguments of EVALSHA. A digest of the wrong length gives NOSCRIPT before the other arguments are
/// checked.
fn sha_parts(args: Args<'_>) -> Result<ScriptCallParts<'_>, ReplyError> {
    if args.get(1).is_none_or(|sha| sha.len() != 40) {
        return Err(ReplyError::NO_SCRIPT);
    }
    ScriptCallParts::of(args, ReplyError::NOT_AN_INTEGER)
}

fn script(
    writer: &mut Writer<'_>,
    parts: ScriptCallParts<'_>,
    program: &Program,
    only_reads: bool,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let flags = program.flags()?;
    let read_only = admitted(flags, only_reads)?;
    let full = refusal(writer, flags)?;
    let call = Call { program, name: program.sha(), keys: parts.keys, args: parts.args, read_only };
    in_log(writer, parts.bounds, &call, full, reply, |host, terms, reply| {
        let start = reply.position();
        let outcome = run_script(host, terms, &call, reply);
        let error =
            outcome.as_ref().err().map(ReplyError::line).or_else(|| reply.since(start).strip_prefix(b"-"));
        // A proxy repeats a call whose whole reply is the shard's NOSCRIPT. A report before it shows that the script has run.
        if error.is_some_and(|line| line.starts_with(ReplyError::NO_SCRIPT.line()))
            && terms.format.has(Feature::Trials)
        {
            host.report.add_errors(ReplyError::NO_SCRIPT.code(), 0);
        }
        outcome
    })
}

/// Runs a script or function in a log entry, and afterwards restores the writer's selected database.
fn in_log(
    writer: &mut Writer<'_>,
    ScriptBounds { slots, grant, is_monitored }: ScriptBounds,
    call: &Call<'_>,
    full: bool,
    reply: &mut ReplyWriter<'_>,
    run: impl FnOnce(&mut ShardHost<'_, '_>, &RunOptions, &mut ReplyWriter<'_>) -> Outcome,
) -> Outcome {
    let may_write = !call.read_only;
    let db_index = writer.db_index();
    let slots = if writer.is_scratch() { Slots::all() } else { slots };
    writer.note_script(true);
    let outcome = writer.meter().with_script_budget(|| {
        let terms = terms(&writer.reader(), writer.format(), writer.random().next());
        trial::if_wanted(writer, may_write, |writer| {
            let (outcome, report) = writer.without_blocking(|writer| {
                let report = ScriptReport::default();
                let place = ExecutionTarget::Log(writer);
                let error = None;
                let mut host =
                    ShardHost { place, slots, grant, is_monitored, report, error, db_index, may_write, full };
                (metered(&mut host, &terms, call.name, reply, run), host.report)
            });
            writer.tell(report);
            writer.select(db_index);
            outcome
        })
    });
    writer.note_script(false);
    outcome
}

pub(crate) fn fcall(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    function(writer, args, reply, false)
}

/// FCALL_RO in a log entry, in the same cases as [`eval_ro_logged`].
pub(crate) fn fcall_ro_logged(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    function(writer, args, reply, true)
}

fn function(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    only_reads: bool,
) -> Outcome {
    let name = String::from_utf8_lossy(args.get(1).unwrap_or_default()).into_owned();
    let found = writer.scripts().libraries().function(&name);
    let (info, library) = found.ok_or(ReplyError::FUNCTION_NOT_FOUND)?;
    let flags = info.flags;
    let name = info.name.clone();
    let program = Arc::clone(&library.program);
    let parts = ScriptCallParts::of(args, ReplyError::FUNCTION_KEYS)?;
    let read_only = admitted_function(flags, only_reads, reply.is_lenient())?;
    let full = refusal(writer, flags)?;
    let call = Call { program: &program, name: &name, keys: parts.keys, args: parts.args, read_only };
    in_log(writer, parts.bounds, &call, full, reply, |host, terms, reply| {
        call_function(host, terms, &call, reply)
    })
}

/// EVAL_RO outside the log. A script that is not cached yet is sent through the log, so that every replica caches it.
pub(crate) fn eval_ro(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let parts = ScriptCallParts::of(args, ReplyError::NOT_AN_INTEGER)?;
    let Some(program) = reader.scripts().and_then(|known| known.by_text(parts.what)) else {
        let program = compile(reader.meter(), parts.what, Program::script)?;
        if reader.replaces_log() {
            return script_outside(reader, parts, &program, reply);
        }
        reader.ask_for_log();
        return Ok(());
    };
    script_outside(reader, parts, program, reply)
}

pub(crate) fn evalsha_ro(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let parts = sha_parts(args)?;
    let known = reader.scripts().and_then(|known| known.script(parts.what));
    let program = known.ok_or(ReplyError::NO_SCRIPT)?;
    script_outside(reader, parts, program, reply)
}

fn script_outside(
    reader: &Reader<'_>,
    parts: ScriptCallParts<'_>,
    program: &Program,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let read_only = admitted(program.flags()?, !reader.is_dry_run)?;
    let call = Call { program, name: program.sha(), keys: parts.keys, args: parts.args, read_only };
    outside(reader, parts.bounds, &call, None, reply, |host, terms, reply| {
        run_script(host, terms, &call, reply)
    })
}

pub(crate) fn fcall_ro(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let name = String::from_utf8_lossy(args.get(1).unwrap_or_default()).into_owned();
    let found = reader.scripts().and_then(|known| known.libraries().function(&name));
    let (info, library) = found.ok_or(ReplyError::FUNCTION_NOT_FOUND)?;
    let parts = ScriptCallParts::of(args, ReplyError::FUNCTION_KEYS)?;
    let read_only = admitted_function(info.flags, !reader.is_dry_run, reply.is_lenient())?;
    let program = &library.program;
    let name = info.name.as_str();
    let shown = FunctionCall::new(args.from(1).iter(), reader.now_ms(), LibraryCounts::of(reader));
    let call = Call { program, name, keys: parts.keys, args: parts.args, read_only };
    outside(reader, parts.bounds, &call, Some(shown), reply, |host, terms, reply| {
        call_function(host, terms, &call, reply)
    })
}

/// Runs a script or function outside the log, where SCRIPT KILL or FUNCTION KILL can stop it.
fn outside(
    reader: &Reader<'_>,
    ScriptBounds { slots, grant, is_monitored }: ScriptBounds,
    call: &Call<'_>,
    function: Option<FunctionCall>,
    reply: &mut ReplyWriter<'_>,
    run: impl FnOnce(&mut ShardHost<'_, '_>, &RunOptions, &mut ReplyWriter<'_>) -> Outcome,
) -> Outcome {
    #[expect(clippy::disallowed_methods, reason = "this script runs outside the log")]
    let (running, database) = reader.running(Local::unobservable());
    let guard = running.begin(database, function);
    let mut inner = reader.again();
    let db_index = inner.db_index();
    let place = ExecutionTarget::Read(&mut inner);
    let report = ScriptReport::default();
    let error = None;
    let may_write = !call.read_only;
    let full = false;
    let mut host = ShardHost { place, slots, grant, is_monitored, report, error, db_index, may_write, full };
    let outcome = reader.meter().with_script_budget(|| {
        let kill = Some(Arc::clone(&guard.kill));
        let terms = RunOptions { kill, ..terms(reader, Format::NEWEST, reader.random().next()) };
        metered(&mut host, &terms, call.name, reply, run)
    });
    if guard.finish() && outcome.is_err() {
        reader.note_killed();
    }
    if reader.is_dry_run && outcome.is_err() {
        reader.ask_for_log();
    }
    reader.tell(host.report);
    reader.absorb(&inner);
    outcome
}
