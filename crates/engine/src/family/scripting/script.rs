//! Manages the script cache: SCRIPT LOAD, EXISTS, FLUSH and KILL, and the internal commands that copy a script to a
//! shard that lacks it.

use std::sync::Arc;

use meridian_command::{Args, EngineCommand, Protocol, ReplyError, ReplyWriter, wire::Head};
use meridian_script::Program;
use meridian_topology::DatabaseId;

use crate::{
    budget::Meter,
    family::Outcome,
    keyspace::{Reader, Writer},
    local::Local,
    scripts::Loadable,
};

/// The cost of creating the compiler's Lua state, in units of work.
const COMPILE: usize = 3000;
/// Compiling needs about this many bytes of memory per byte of source.
const COMPILED_TIMES: usize = 8;

/// Finds or compiles a script, and records in the cache that it was loaded or run. A database that is over its memory
/// quota does not cache new scripts.
///
/// # Errors
/// Fails if the script is invalid, or compiling it exceeds the budget.
pub(super) fn remember(
    writer: &mut Writer<'_>,
    text: &[u8],
    loaded: bool,
) -> Result<Arc<Program>, ReplyError> {
    let program = match writer.scripts().by_text(text) {
        Some(known) => Arc::clone(known),
        None => {
            let program = Arc::new(compile(writer.meter(), text, Program::script)?);
            if writer.is_over_quota() {
                return Ok(program);
            }
            writer.meter().grow(text.len())?;
            program
        }
    };
    if loaded {
        writer.scripts_to_load(Loadable::Script(program.sha().to_owned())).learn(&program, true);
    } else {
        // A redo repeats the commands of a script, but not the EVAL that has cached it.
        writer.begin_call();
        writer.scripts_mut().learn(&program, false);
        let head = Head { command: EngineCommand::ScriptLearn, protocol: Protocol::Resp2, db_index: 0 };
        writer.end_call(head, false, Args::new(&[b"0", text]), b"+OK\r\n");
    }
    Ok(program)
}

/// Compiles a script or a library, and charges the budget for it.
///
/// # Errors
/// Fails if the source is invalid, or compiling it exceeds the budget.
pub(super) fn compile(meter: &Meter, text: &[u8], kind: fn(&[u8]) -> Program) -> Result<Program, ReplyError> {
    meter.spend(COMPILE + text.len())?;
    meter.reserve(text.len().saturating_mul(COMPILED_TIMES))?;
    let program = kind(text);
    meter.note(program.compile_work());
    program.flags()?;
    Ok(program)
}

pub(crate) fn load(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    if writer.is_over_quota() && writer.scripts().by_text(&args[0]).is_none() {
        return Err(writer.refuse_for_memory(ReplyError::OUT_OF_MEMORY));
    }
    let program = remember(writer, &args[0], true)?;
    reply.bulk(program.sha().as_bytes());
    Ok(())
}

pub(crate) fn exists(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    reply.array(args.len());
    for sha in args.iter() {
        let known = reader.scripts().and_then(|known| known.script(sha));
        reply.integer(i64::from(known.is_some()));
    }
    Ok(())
}

pub(crate) fn flush(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    check_mode(args, ReplyError::SCRIPT_FLUSH_MODE)?;
    writer.scripts_mut().forget_scripts();
    reply.ok();
    Ok(())
}

/// Validates the flush mode. `ASYNC` and `SYNC` behave the same: the reply is sent once the log entry is applied.
pub(super) fn check_mode(args: Args<'_>, error: ReplyError) -> Outcome {
    match args.as_slice() {
        [] => Ok(()),
        [mode] if mode.eq_ignore_ascii_case(b"ASYNC") || mode.eq_ignore_ascii_case(b"SYNC") => Ok(()),
        _ => Err(error),
    }
}

/// SCRIPT KILL. Only a script outside the log can be running: one in a log entry is bounded, and has finished before
/// this executes.
pub(crate) fn kill(local: Local, reader: &Reader<'_>, _: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    kill_running(local, reader, false, reply)
}

pub(super) fn kill_running(
    local: Local,
    reader: &Reader<'_>,
    functions: bool,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let (running, database) = reader.running(local);
    if !running.kill(DatabaseId(database), functions) {
        return Err(ReplyError::NOT_BUSY);
    }
    reply.ok();
    Ok(())
}

/// SCRIPT-TEXT: replies with whether a script was explicitly loaded, and with its source, so that it can be copied to
/// a shard that lacks it.
pub(crate) fn text(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    match reader.scripts().and_then(|known| known.source_of(&args[0])) {
        Some((loaded, text)) => {
            reply.array(2);
            reply.integer(i64::from(loaded));
            reply.bulk(text);
        }
        None => reply.null_array(),
    }
    Ok(())
}

/// `SCRIPT-LEARN loaded text`: caches a script from another shard, as if it had been loaded or run here too.
pub(crate) fn learn(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    remember(writer, &args[1], &args[0] == b"1")?;
    reply.ok();
    Ok(())
}
