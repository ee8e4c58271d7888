//! Implements `redis.call` and `redis.pcall`: converts Lua arguments to a command, and its reply to a Lua value.
//!
//! Nearly all scripts spend most of their time here, so this module bypasses the safe `mlua` API, which copies and
//! tracks every value. Arguments are read directly from the Lua stack, and a scalar reply is pushed onto it
//! ([`Scalar`]). Other replies and errors go through `mlua` ([`Gate::finish`]).
#![expect(unsafe_code, reason = "see above, and the benchmark EVAL of the engine")]

use std::{
    any::Any,
    borrow::Cow,
    cell::Cell,
    ffi::c_int,
    panic::{self, AssertUnwindSafe},
    rc::Rc,
};

use meridian_command::{Command, Flags, Protocol, lookup, resolve};
use meridian_topology::{Feature, Format};
use mlua::{Function, Lua, MultiValue, Value, ffi};
use scoped_tls_hkt::scoped_thread_local;
use smallvec::SmallVec;

use crate::{
    Refused, ScriptHost,
    budget::Budget,
    float,
    legacy::prices,
    order, raise,
    reply::{self, Scalar},
    stage::{push_text, string_at},
    work,
};

unsafe extern "C" {
    fn luai_isresultused(state: *mut ffi::lua_State) -> c_int;
}

/// The fixed cost of a call, in instructions. A call was measured at 1 to 2 µs, and an instruction at 10 ns.
const CALL_INSTRUCTIONS: u64 = 150;
/// The cost of converting an error to a table through the safe `mlua` API.
const ERROR_INSTRUCTIONS: usize = 200;
/// The cost of reading one argument from the Lua stack.
const WORD_INSTRUCTIONS: usize = 3;
/// Bytes of arguments and replies that cost one instruction: arguments are copied, and replies are converted to Lua
/// values.
const BYTES_PER_INSTRUCTION: usize = 4;

scoped_thread_local! {
    /// The host of the current run on this thread. The Lua callbacks outlive every host, so they cannot capture it.
    pub(crate) static mut HOST: for<'h> &'h mut (dyn ScriptHost + 'h)
}

/// The inline capacity for a command's words, which is enough for most calls.
const FEW: usize = 6;

type CallWords<'a> = SmallVec<Cow<'a, [u8]>, FEW>;

/// The state through which a script's commands reach the host.
#[derive(Default)]
pub(crate) struct Gate {
    /// The destination of `redis.log`: [`RunOptions::log`](crate::RunOptions::log).
    pub(crate) log: std::cell::RefCell<Option<crate::ScriptLog>>,
    /// The protocol selected by `redis.setresp`.
    pub(crate) protocol: Cell<Protocol>,
    read_only: Cell<bool>,
    /// Set while the host's code is running, so that a panic can be attributed to it.
    host_runs: Cell<bool>,
    budget: Budget,
    /// The reply to the last call. The buffer is reused for the next one.
    reply: Cell<Vec<u8>>,
    /// The failure of the last call, if it produced no reply.
    failure: Cell<Option<CallFailure>>,
}

/// The reason why a call produced no reply.
enum CallFailure {
    /// The command was rejected with this error message, which starts with the error code.
    Refused(Vec<u8>),
    /// The script exceeded its budget and must stop.
    Ended(mlua::Error),
    Panicked(Box<dyn Any + Send>),
}

/// The error for a call without arguments.
pub(crate) const NO_ARGUMENTS: &str = "ERR Please specify at least one argument for this redis lib call";
const BAD_ARGUMENT: &str = "ERR Lua redis lib command arguments must be strings or integers";
const UNKNOWN: &str = "ERR Unknown Redis command called from script";
const WRONG_ARITY: &str = "ERR Wrong number of args calling Redis command from script";
const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
const READ_ONLY: &str = "ERR Write commands are not allowed from read-only scripts.";
/// A reply buffer with more capacity than this, in bytes, is freed when the run ends.
const REPLY_KEPT: usize = 64 << 10;
const MALFORMED: &str = "ERR the reply of the command is malformed";

impl Gate {
    pub(crate) fn new(budget: &Budget) -> Gate {
        Gate { budget: budget.clone(), ..Gate::default() }
    }

    /// Resets the state for a new run.
    pub(crate) fn begin(&self, read_only: bool) {
        self.protocol.set(Protocol::Resp2);
        self.read_only.set(read_only);
        self.host_runs.set(false);
    }

    /// Ends a run, and frees the reply buffer if it is oversized.
    pub(crate) fn end(&self) {
        let reply = self.reply.take();
        if reply.capacity() <= REPLY_KEPT {
            self.reply.set(reply);
        }
    }

    /// Whether the host's code was running when the run ended.
    pub(crate) fn host_runs(&self) -> bool {
        self.host_runs.get()
    }

    fn ask<T>(&self, ask: impl FnOnce(&mut dyn ScriptHost) -> T) -> T {
        self.host_runs.set(true);
        let answer = HOST.with(|host| ask(host));
        self.host_runs.set(false);
        answer
    }

    /// Executes a command and charges for it. Returns true if it produced a reply; otherwise `failure` is set.
    fn call(&self, words: Option<CallWords<'_>>, is_reply_used: bool) -> bool {
        let mut reply = self.reply.take();
        reply.clear();
        let mut work = CALL_INSTRUCTIONS;
        prices::add_if_full_prices(words.as_ref().map_or(0, |words| words.len() * WORD_INSTRUCTIONS));
        let executed = self.execute(words, is_reply_used, &mut work, &mut reply);
        self.reply.set(reply);
        let failure = match (self.budget.charge(work), executed) {
            (Err(error), _) => CallFailure::Ended(error),
            (Ok(()), Err(text)) => CallFailure::Refused(text),
            (Ok(()), Ok(())) => return true,
        };
        self.failure.set(Some(failure));
        false
    }

    /// Converts the outcome of the last call to a Lua value or error. A command's error is raised, or returned as a
    /// table if `protected`.
    fn finish(&self, lua: &Lua, protected: bool) -> mlua::Result<Value> {
        let failed = match self.failure.take() {
            Some(CallFailure::Panicked(payload)) => panic::resume_unwind(payload),
            Some(CallFailure::Ended(error)) => return Err(error),
            Some(CallFailure::Refused(text)) => text,
            None => {
                let reply = self.reply.take();
                match reply.split_first() {
                    Some((b'-', line)) => line.strip_suffix(b"\r\n").unwrap_or(line).to_vec(),
                    _ => match reply::to_lua(lua, &mut &reply[..], self.protocol.get())? {
                        Some(value) => return Ok(value),
                        None => MALFORMED.into(),
                    },
                }
            }
        };
        prices::add_if_full_prices(ERROR_INSTRUCTIONS);
        if protected {
            return raise::error_table(lua, lua.create_string(failed)?);
        }
        Err(raise::table(failed))
    }

    /// Checks and executes a command, and adds its cost in instructions to `work`.
    fn execute(
        &self,
        words: Option<CallWords<'_>>,
        is_reply_used: bool,
        work: &mut u64,
        reply: &mut Vec<u8>,
    ) -> Result<(), Vec<u8>> {
        let words = words.ok_or_else(|| BAD_ARGUMENT.as_bytes().to_vec())?;
        let words: &[&[u8]] = &words.iter().map(|word| &**word).collect::<SmallVec<_, FEW>>();
        let size = |bytes: usize| (bytes / BYTES_PER_INSTRUCTION) as u64;
        *work += size(words.iter().map(|word| word.len()).sum());
        if work::format().has(Feature::ScriptBounds) && *work > self.budget.left() {
            return Err(String::from(work::Over).into_bytes());
        }
        let (command, name) = self.checked(words)?;
        self.ask(|host| host.permit(command, words, name, false))?;
        let spec = command.spec();
        if self.read_only.get() && (spec.is_write() || spec.flags.contains(Flags::MAY_REPLICATE)) {
            return Err(READ_ONLY.into());
        }
        match self.ask(|host| host.execute(command, words, name, self.protocol.get(), is_reply_used, reply)) {
            Ok(own) => {
                *work = work.saturating_add(own).saturating_add(size(reply.len()));
                Ok(())
            }
            Err(Refused::NotFromScripts) => Err(NOT_ALLOWED.into()),
            Err(Refused::Error(text)) => Err(text),
        }
    }
}

/// Creates `redis.call`, or `redis.pcall` if `protected`.
pub(crate) fn function(lua: &Lua, gate: &Rc<Gate>, protected: bool) -> mlua::Result<Function> {
    let own = Rc::clone(gate);
    let finish = lua.create_function(move |lua, ()| own.finish(lua, protected))?;
    let gate = Rc::as_ptr(gate);
    // SAFETY: the closure leaves only the new function on the stack, and captures nothing that needs to be dropped.
    unsafe {
        lua.exec_raw(finish, |state| {
            ffi::lua_pushlightuserdata(state, gate.cast_mut().cast());
            ffi::lua_pushcclosure(state, call, 2);
        })
    }
}

/// The C function behind `redis.call` and `redis.pcall`. Its upvalues are a function that calls [`Gate::finish`], and
/// the gate.
///
/// # Safety
/// Lua raises errors with `longjmp`, which must not cross a value that needs to be dropped. All values that Rust owns
/// are therefore dropped by the time [`Gate::call_from`] returns. Lua functions that can fail, such as those that
/// allocate, are called only after that.
unsafe extern "C-unwind" fn call(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the first upvalue owns the gate, and lives as long as this function. A C function has stack space for 20
    // values.
    unsafe {
        let gate: *const Gate = ffi::lua_touserdata(state, ffi::lua_upvalueindex(2)).cast();
        if (*gate).call_from(state) {
            // The reply buffer is not modified before the next call.
            let reply: &[u8] = &*(*gate).reply.as_ptr();
            if let Some(scalar) = Scalar::take(&mut &*reply, (*gate).protocol.get()) {
                push(state, scalar);
                return 1;
            }
        }
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_call(state, 0, 1);
        1
    }
}

/// Pushes a scalar reply onto the stack.
///
/// # Safety
/// The stack must have room for three values. Lua may exit this function with `longjmp`.
unsafe fn push(state: *mut ffi::lua_State, scalar: Scalar<'_>) {
    // SAFETY: the caller guarantees the stack space, and nothing here needs to be dropped.
    unsafe {
        match scalar {
            Scalar::Number(number) => ffi::lua_pushnumber(state, number),
            Scalar::Text(text) => push_text(state, text),
            Scalar::Status(text) => {
                ffi::lua_createtable(state, 0, 1);
                push_text(state, b"ok");
                push_text(state, text);
                ffi::lua_rawset(state, -3);
            }
            Scalar::False => ffi::lua_pushboolean(state, 0),
        }
    }
}

impl Gate {
    /// Executes the command whose words are the values on the stack. Returns true if it produced a reply.
    ///
    /// # Safety
    /// The stack must be that of a function that Lua has called.
    unsafe fn call_from(&self, state: *mut ffi::lua_State) -> bool {
        let executed = panic::catch_unwind(AssertUnwindSafe(|| {
            // SAFETY: Lua keeps the strings alive while they are on its stack.
            let words = unsafe { (1..=ffi::lua_gettop(state)).map(|at| word_at(state, at)).collect() };
            // SAFETY: it only reads the frames of the running calls.
            self.call(words, unsafe { luai_isresultused(state) } != 0)
        }));
        executed.unwrap_or_else(|payload| {
            self.failure.set(Some(CallFailure::Panicked(payload)));
            false
        })
    }
}

/// Reads one argument of a call. Returns `None` unless it is a string or a number.
///
/// # Safety
/// There must be a value at `index`, and it must stay there while the result is in use.
unsafe fn word_at<'a>(state: *mut ffi::lua_State, index: c_int) -> Option<Cow<'a, [u8]>> {
    // SAFETY: none of these calls allocates for a value of the checked type, so none can fail.
    unsafe {
        match ffi::lua_type(state, index) {
            ffi::LUA_TSTRING => Some(Cow::Borrowed(string_at(state, index))),
            ffi::LUA_TNUMBER => Some(Cow::Owned(number(ffi::lua_tonumber(state, index)))),
            _ => None,
        }
    }
}

fn word(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.as_bytes().to_vec()),
        value => order::number(value).map(number),
    }
}

fn number(number: f64) -> Vec<u8> {
    match float::integer(number) {
        Some(integer) => integer.to_string().into_bytes(),
        None => {
            prices::add_if_bounded(work::NUMBER);
            float::exact(number).into_bytes()
        }
    }
}

impl Gate {
    /// Resolves a command and checks that scripts may call it. Returns the command and the number of words in its
    /// name.
    fn checked(&self, words: &[&[u8]]) -> Result<(Command, usize), Vec<u8>> {
        if words.is_empty() {
            return Err(NO_ARGUMENTS.into());
        }
        let (command, name) = resolve(words).map_err(|error| {
            let arity = error.line().starts_with(b"ERR wrong number of arguments");
            let known = || meant(words).is_some_and(|(command, _)| self.knows(command));
            if arity && known() { WRONG_ARITY.as_bytes().to_vec() } else { UNKNOWN.as_bytes().to_vec() }
        })?;
        if !self.knows(command) {
            return Err(UNKNOWN.into());
        }
        if !command.spec().arity.admits(words.len()) && !self.budget.format().has(Feature::Redis812) {
            return Err(WRONG_ARITY.into());
        }
        let flags = command.spec().flags;
        if flags.intersects(Flags::NOSCRIPT) {
            return Err(NOT_ALLOWED.into());
        }
        Ok((command, name))
    }

    fn knows(&self, command: Command) -> bool {
        // Most commands exist, so the host need not be asked.
        command.spec().format == Format::FIRST || self.ask(|host| host.knows(command))
    }
}

/// Implements `redis.acl_check_cmd`: whether the script's user may run a command.
pub(crate) fn acl_check(gate: &Gate, args: &MultiValue) -> Result<bool, Vec<u8>> {
    if args.is_empty() {
        return Err(NO_ARGUMENTS.into());
    }
    work::add(4 * work::VALUE);
    let bytes: usize = args.iter().filter_map(Value::as_string).map(|text| text.as_bytes().len()).sum();
    prices::spend_if_bounded(args.len() * work::VALUE + bytes).map_err(String::from)?;
    let words =
        args.iter().map(word).collect::<Option<Vec<_>>>().ok_or_else(|| BAD_ARGUMENT.as_bytes().to_vec())?;
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let found = resolve(&words).ok().or_else(|| meant(&words));
    let (command, name) = found.filter(|(command, _)| gate.knows(*command)).ok_or(INVALID)?;
    Ok(gate.ask(|host| host.permit(command, &words, name, true)).is_ok())
}

const INVALID: &[u8] = b"ERR Invalid command passed to redis.acl_check_cmd()";

/// Looks up a command by name, ignoring its arity. Returns the command and the number of words in its name.
fn meant(words: &[&[u8]]) -> Option<(Command, usize)> {
    let name = words.first()?;
    let sub = words.get(1).and_then(|sub| lookup(&[name, &b"|"[..], sub].concat()));
    sub.map(|command| (command, 2)).or_else(|| Some((lookup(name)?, 1)))
}
