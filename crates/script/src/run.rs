//! Runs a script or a function, and writes its reply.

use std::{
    rc::Rc,
    sync::{Arc, atomic::AtomicBool},
};

use meridian_command::{Protocol, ReplyError, ReplyWriter};
use meridian_topology::Format;

use crate::{
    Program, ScriptHost, ScriptLog,
    call::HOST,
    float, library, raise, reply,
    sandbox::{Ran, Sandbox, ScriptFailure, contained},
    stage::Returned,
    work,
};

/// Lua may nest C calls 200 deep, some with 8 KiB buffers. If fewer than `STACK_FREE` bytes of stack are free, a new
/// stack of `STACK_NEW` bytes is allocated.
const STACK_FREE: usize = 3 << 20;
const STACK_NEW: usize = 8 << 20;

/// The parameters of a run besides the script. Those that affect its result must be equal on every replica.
#[derive(Clone, Debug)]
pub struct RunOptions {
    /// The format of the log entry that contains the run, which selects how instructions are counted. Runs outside the
    /// log use the newest format.
    pub format: Format,
    /// Seeds `math.random`.
    pub seed: u64,
    /// The script fails after this many Lua instructions.
    pub instructions: u64,
    /// The script fails if its Lua state needs more than this many bytes.
    pub memory_bytes: usize,
    /// The maximum length in bytes of a string encoded from tables. Shared subtables and sparse arrays can expand to
    /// any length.
    pub text_bytes: usize,
    /// Receives the lines of `redis.log`. If `None`, they are dropped.
    pub log: Option<ScriptLog>,
    /// A flag that another thread sets to stop the script (`SCRIPT KILL`). Only for scripts that do not write.
    pub kill: Option<Arc<AtomicBool>>,
}

/// The script or function to call, and its arguments.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// The script or library.
    pub program: &'a Program,
    /// Shown in errors: the script's SHA-1, or the function's name.
    pub name: &'a str,
    /// `KEYS`.
    pub keys: &'a [&'a [u8]],
    /// `ARGV`.
    pub args: &'a [&'a [u8]],
    /// Whether write commands are rejected.
    pub read_only: bool,
}

/// Runs a script and writes its reply.
///
/// # Errors
/// The error reply, if the script fails or returns an error.
pub fn eval(
    host: &mut dyn ScriptHost,
    terms: &RunOptions,
    call: &Call<'_>,
    out: &mut ReplyWriter<'_>,
) -> Result<(), ReplyError> {
    work::begin();
    let sha = call.program.sha();
    let code = call.program.code()?;
    run(host, terms, call, out, |sandbox| sandbox.run_script(sha, code, call.keys, call.args).map(Ok))
}

/// Runs a function of a library and writes its reply.
///
/// # Errors
/// The error reply, if the function does not exist, fails or returns an error.
pub fn call_function(
    host: &mut dyn ScriptHost,
    terms: &RunOptions,
    call: &Call<'_>,
    out: &mut ReplyWriter<'_>,
) -> Result<(), ReplyError> {
    work::begin();
    run(host, terms, call, out, |sandbox| {
        let functions = match library::register(sandbox, call.program)? {
            Ok(functions) => functions,
            Err(error) => return Ok(Err(error)),
        };
        let found = functions.into_iter().find(|function| function.info.name == call.name);
        let Some(found) = found else { return Ok(Err(ReplyError::FUNCTION_NOT_FOUND)) };
        sandbox.run_function(found.callback, call.keys, call.args).map(Ok)
    })
}

fn run(
    host: &mut dyn ScriptHost,
    terms: &RunOptions,
    call: &Call<'_>,
    out: &mut ReplyWriter<'_>,
    body: impl FnOnce(&mut Sandbox) -> mlua::Result<Result<Ran, ReplyError>>,
) -> Result<(), ReplyError> {
    let run = || {
        let mut sandbox = Sandbox::ready(terms)?;
        let gate = Rc::clone(&sandbox.gate);
        gate.begin(call.read_only);
        let run = || {
            let ran = HOST.set(host, || body(&mut sandbox));
            let replied = ran.and_then(|ran| match ran {
                Ok(ran) => finish(ran, call, sandbox.gate.protocol.get(), out),
                Err(error) => Ok(Err(error)),
            });
            sandbox.end();
            replied
        };
        contained(run, || !gate.host_runs())
    };
    with_stack(run).unwrap_or_else(|error| {
        let text = raise::text_of(&error);
        Err(ReplyError::from_bytes([b"ERR ", text.strip_prefix(b"ERR ").unwrap_or(&text)].concat()))
    })
}

/// Calls `run` on a stack that is large enough for Lua's deepest recursion.
pub(crate) fn with_stack<T>(run: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(STACK_FREE, STACK_NEW, run)
}

fn finish(
    ran: Ran,
    call: &Call<'_>,
    spoken: Protocol,
    out: &mut ReplyWriter<'_>,
) -> mlua::Result<Result<(), ReplyError>> {
    match ran {
        Ok(Returned::Number(number)) => {
            out.integer(float::truncated(number));
            Ok(Ok(()))
        }
        Ok(Returned::Text(text)) => {
            out.bulk(&text);
            Ok(Ok(()))
        }
        Ok(Returned::Other(value)) => match reply::error_of(&value)? {
            Some(error) => Ok(Err(error)),
            None => reply::from_lua(&value, spoken, out).map(Ok),
        },
        Err(ScriptFailure { mut text, place }) => {
            if let Some((source, line)) = place {
                text.extend_from_slice(format!(" script: {}, on {source}:{line}.", call.name).as_bytes());
            }
            Ok(Err(ReplyError::from_bytes(text)))
        }
    }
}
