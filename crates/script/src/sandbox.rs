//! Creates the sandboxed Lua state in which scripts run, and resets it for reuse between runs.

use std::{
    any::Any,
    cell::Cell,
    marker::PhantomData,
    panic::{self, AssertUnwindSafe},
    rc::Rc,
    sync::LazyLock,
};

use meridian_command::{Limit, ReplyError};
use meridian_topology::Feature;
use mlua::{ChunkMode, Function, Lua, LuaOptions, MultiValue, StdLib, Table, Value};

use crate::{
    RunOptions, api, bits,
    budget::Budget,
    bytecode,
    call::Gate,
    json,
    library::{self, Registered, Registry},
    pack, pattern,
    raise::{self, positioned, positioned_at},
    random::Random,
    stage::{Given, Returned, Stage},
    structs, work,
};

/// How many stack levels are searched for the position of an error. Finding one walks all those above it.
const LEVELS_MAX: usize = 64;

/// The prelude, compiled once. Empty if that failed, which the tests rule out.
static PRELUDE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let lua = Lua::new_with(StdLib::NONE, LuaOptions::new());
    let compiled = lua.and_then(|lua| Ok(prelude_text(&lua)?.dump(true)));
    compiled.ok().and_then(|code| bytecode::stripped(&code)).unwrap_or_default()
});

fn prelude_text(lua: &Lua) -> mlua::Result<Function> {
    lua.load(include_str!("prelude.lua")).set_name(PRELUDE_NAME).set_mode(ChunkMode::Text).into_function()
}

const PRELUDE_NAME: &str = "=prelude";

/// The first serial number of objects created by a run, above those of a new state's objects.
const FIRST_SERIAL_OF_RUN: u32 = 1 << 16;

/// The maximum number of Lua values referenced from Rust at once. `mlua` has room for slightly more.
pub(crate) const VALUES_MAX: usize = 7000;

/// Runs `body`, which uses a Lua state, and converts `mlua`'s reference exhaustion to an error. A panic discards the
/// state.
///
/// `mlua` panics when Rust holds more references to Lua values than it has room for. A script can cause that
/// (`bit.bor(unpack(t))`), identically on every replica, and gets an error reply. Any other panic is propagated.
/// `is_binding` returns whether the panic came from outside the host's code.
pub(crate) fn contained<T>(
    body: impl FnOnce() -> mlua::Result<Result<T, ReplyError>>,
    is_binding: impl FnOnce() -> bool,
) -> mlua::Result<Result<T, ReplyError>> {
    match panic::catch_unwind(AssertUnwindSafe(body)) {
        Ok(done) => done,
        Err(payload) if is_binding() && is_exhaustion(&*payload) => {
            work::exceed(Limit::Values);
            Ok(Err(ReplyError::SCRIPT_VALUES))
        }
        Err(payload) => panic::resume_unwind(payload),
    }
}

/// Whether a panic is `mlua` running out of references.
fn is_exhaustion(payload: &dyn Any) -> bool {
    payload.downcast_ref::<String>().is_some_and(|text| text.starts_with("cannot create a Lua reference"))
}

/// The maximum number of garbage collections to reset a state. One is not enough after a run that allocated a lot:
/// objects with finalizers need two, and buffers only halve with each. Creating a new state takes as long as twenty.
const COLLECTIONS: usize = 8;

/// The garbage collector's pause: a collection starts when memory use reaches this percentage of its level after the
/// previous one.
const PAUSE: i32 = 200;

/// The pause before the first collection in a batch. It is long, so that the garbage of short scripts is collected
/// only at the batch's end.
const PAUSE_IDLE: i32 = 1000;

/// A new state reserves room for this many references from Rust, because room that is added later is never freed.
const VALUES_HELD: usize = 256;

/// Within a batch, more garbage than this is collected immediately after the run, because it counts against the next
/// run's memory limit.
const GARBAGE_BYTES: usize = 256 << 10;

thread_local! {
    /// The state of the last run on this thread, kept for reuse.
    static IDLE: Cell<Option<Box<Sandbox>>> = const { Cell::new(None) };
    /// The current batch on this thread, if any.
    static BATCH: Cell<Option<Runs>> = const { Cell::new(None) };
}

/// Whether any run of the batch has left garbage to collect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Runs {
    None,
    Some,
}

/// A guard for a sequence of runs that every replica executes in full and in the same order: those of one log entry.
///
/// Their garbage is collected once, at the end of the batch, because a collection takes half the time of a short
/// script. Each run then inherits the garbage of its predecessors, which determines when the collector runs next. That
/// is deterministic only if all replicas start the batch with the same run. Outside a batch, garbage is collected
/// after every run.
#[derive(Debug)]
pub struct RunBatch {
    /// Ties the batch to its thread, by making it `!Send`.
    _here: PhantomData<Rc<()>>,
}

impl RunBatch {
    /// Begins a batch on this thread. Batches must not be nested.
    ///
    /// `on_long` is called at most once, when a run or a compilation may take milliseconds. It affects no result.
    pub fn begin(on_long: Option<fn()>) -> RunBatch {
        work::on_long(on_long);
        BATCH.set(Some(Runs::None));
        RunBatch { _here: PhantomData }
    }
}

impl Drop for RunBatch {
    fn drop(&mut self) {
        work::on_long(None);
        if BATCH.take() == Some(Runs::Some)
            && let Some(sandbox) = IDLE.take()
        {
            sandbox.rest();
        }
    }
}

/// A Lua state that is reused across runs, because creating one takes ten times as long as a short script.
///
/// Every run must find the same state, regardless of earlier runs: a script can change nothing that outlasts its run,
/// and its garbage is collected before the next run or batch. The collector's schedule and the memory limit depend on
/// the allocated bytes, so the state is discarded if collection does not restore exactly the byte count of a new
/// state.
pub(crate) struct Sandbox {
    pub(crate) lua: Lua,
    pub(crate) gate: Rc<Gate>,
    pub(crate) budget: Budget,
    random: Rc<Random>,
    json: json::SharedConfig,
    registry: Rc<Registry>,
    prelude: Prelude,
    /// The coroutine in which scripts run. It is dropped when the state is reset.
    stage: Option<Stage>,
    /// The SHA-1 of the script loaded in the stage. Within a batch the next script is usually the same, and need not
    /// be reloaded, because no run can modify it.
    loaded: String,
    /// The memory use of a new state after garbage collection, in bytes.
    new_bytes: usize,
    /// The run's memory limit, in bytes. It takes effect only when the script's own code starts, so no allocation
    /// fails before then and `mlua` need not guard against that.
    memory_bytes: usize,
    dialect: Dialect,
}

/// The properties of a state that follow from the format of its log entries.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Dialect {
    /// The value of `redis.REDIS_VERSION`.
    version: &'static str,
    hashes_whole_strings: bool,
    /// Whether `server` is a second name of `redis`, as in Valkey.
    has_server: bool,
}

/// The values that `prelude.lua` returns.
struct Prelude {
    script_env: Table,
    /// Creates the coroutine for runs, and returns it with the values for the bottom of its stack.
    stage: Function,
    library_env: Table,
    /// Selects the globals that library code sees, until `leave` is called.
    enter: Function,
    leave: Function,
    /// Releases the prelude's references to values of the last run.
    rest: Function,
}

impl Sandbox {
    /// Takes this thread's idle state, or creates one, and prepares it for a run.
    pub(crate) fn ready(terms: &RunOptions) -> mlua::Result<Box<Sandbox>> {
        let dialect = Dialect {
            version: api::version(terms.format),
            hashes_whole_strings: terms.format.has(Feature::FullStringHashes),
            has_server: terms.format.has(Feature::ScriptServer),
        };
        let mut sandbox = match IDLE.take().filter(|idle| idle.dialect == dialect) {
            Some(sandbox) => sandbox,
            None => Box::new(Sandbox::new(dialect)?),
        };
        sandbox.random.begin(terms.seed);
        work::number_objects_from(FIRST_SERIAL_OF_RUN);
        sandbox.gate.log.replace(terms.log.clone());
        sandbox.json.take();
        sandbox.budget.begin(terms);
        sandbox.memory_bytes = terms.memory_bytes;
        Ok(sandbox)
    }

    fn new(dialect: Dialect) -> mlua::Result<Sandbox> {
        // Compiles the prelude first. That happens once per process, and must not consume the serial numbers of this
        // state's objects.
        LazyLock::force(&PRELUDE);
        work::number_objects_from(0);
        let options = LuaOptions::new().catch_rust_panics(false);
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua =
            work::hashing_whole_strings(dialect.hashes_whole_strings, || Lua::new_with(libraries, options))?;
        // Makes every collection a full cycle. An incremental collector would carry its debt over from run to run.
        lua.gc_set_step_multiplier(0);
        let budget = Budget::default();
        let gate = Rc::new(Gate::new(&budget));
        let random = Rc::<Random>::default();
        let json = json::SharedConfig::default();
        budget.watch(&lua)?;
        let native = native(&lua, &budget, &random, &json)?;
        native.raw_set("redis", api::table(&lua, &gate, dialect.version)?)?;
        if dialect.has_server {
            native.raw_set("has_server", true)?;
        }
        let registry = Rc::<Registry>::default();
        native.raw_set("register_function", library::register_function(&lua, &registry)?)?;
        let chunk = if PRELUDE.is_empty() {
            prelude_text(&lua)?
        } else {
            lua.load(&PRELUDE[..]).set_name(PRELUDE_NAME).set_mode(ChunkMode::Binary).into_function()?
        };
        let (script_env, stage, library_env, enter, leave, rest) = chunk.call(native)?;
        drop(chunk);
        let prelude = Prelude { script_env, stage, library_env, enter, leave, rest };
        let held: mlua::Result<Vec<Table>> = (0..VALUES_HELD).map(|_| lua.create_table()).collect();
        drop(held?);
        let mut sandbox = Sandbox {
            lua,
            gate,
            budget,
            random,
            json,
            registry,
            prelude,
            loaded: String::new(),
            stage: None,
            new_bytes: 0,
            memory_bytes: 0,
            dialect,
        };
        for _ in 0..COLLECTIONS {
            sandbox.collect()?;
        }
        sandbox.new_bytes = sandbox.lua.used_memory();
        Ok(sandbox)
    }

    fn collect(&mut self) -> mlua::Result<()> {
        self.loaded.clear();
        self.stage = None;
        work::forget_crowd();
        self.prelude.rest.call::<()>(())?;
        self.lua.gc_set_pause(PAUSE_IDLE);
        // With a step multiplier of 0, one step is a full collection. `gc_collect` would sweep everything twice.
        let collected = self.lua.gc_step().map(drop);
        self.lua.gc_set_pause(PAUSE);
        collected
    }

    /// Ends a run, and keeps the state for reuse if possible. Whether it can be reused must not affect the run's
    /// result.
    pub(crate) fn end(self: Box<Self>) {
        work::end();
        self.gate.end();
        self.registry.take();
        // Resetting the state is not subject to the memory limit.
        if let Err(error) = self.lua.set_memory_limit(0) {
            tracing::debug!(%error, "a Lua state is given up");
            return;
        }
        let is_little = self.lua.used_memory() < self.new_bytes + GARBAGE_BYTES;
        if BATCH.get().is_some() && is_little {
            BATCH.set(Some(Runs::Some));
            IDLE.set(Some(self));
        } else {
            self.rest();
        }
    }

    /// Collects the garbage of earlier runs, and keeps the state for reuse if it is then equivalent to a new one.
    fn rest(mut self: Box<Self>) {
        match self.clean() {
            Ok(true) => IDLE.set(Some(self)),
            Ok(false) => {}
            Err(error) => tracing::debug!(%error, "a Lua state is given up"),
        }
    }

    /// Collects garbage, and returns whether memory use is back at that of a new state.
    fn clean(&mut self) -> mlua::Result<bool> {
        for _ in 0..COLLECTIONS {
            self.collect()?;
            if self.lua.used_memory() == self.new_bytes {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn load(&self, code: &[u8], env: &Table) -> mlua::Result<Function> {
        let chunk = self.lua.load(code).set_name("=").set_mode(ChunkMode::Binary);
        chunk.set_environment(env.clone()).into_function()
    }

    /// Runs a script, identified by its SHA-1. Returns its first result or its error.
    pub(crate) fn run_script(
        &mut self,
        sha: &str,
        code: &[u8],
        keys: &[&[u8]],
        args: &[&[u8]],
    ) -> mlua::Result<Ran> {
        if self.loaded != sha {
            let script = self.load(code, &self.prelude.script_env)?;
            self.choose(script)?;
            sha.clone_into(&mut self.loaded);
        }
        self.budget.start();
        self.run(Given::AsGlobals(keys, args))
    }

    /// Runs a library's code. Returns the functions that it registered, or its error.
    pub(crate) fn run_library(
        &mut self,
        code: &[u8],
    ) -> mlua::Result<Result<Vec<Registered>, ScriptFailure>> {
        let library = self.load(code, &self.prelude.library_env)?;
        self.registry.open();
        self.budget.start();
        let ran = self.run_in_library(library, Given::Nothing, false)?;
        Ok(ran.map(|_| self.registry.take()))
    }

    /// Calls a function of the library that was just run. Returns its first result or its error.
    pub(crate) fn run_function(
        &mut self,
        function: Function,
        keys: &[&[u8]],
        args: &[&[u8]],
    ) -> mlua::Result<Ran> {
        self.run_in_library(function, Given::AsArguments(keys, args), true)
    }

    fn run_in_library(
        &mut self,
        function: Function,
        given: Given<'_>,
        with_commands: bool,
    ) -> mlua::Result<Ran> {
        self.choose(function)?;
        self.prelude.enter.call::<()>(with_commands)?;
        let ran = self.run(given)?;
        self.prelude.leave.call::<()>(())?;
        Ok(ran)
    }

    /// Sets the function to run, and creates the stage first if there is none.
    fn choose(&mut self, function: Function) -> mlua::Result<()> {
        self.loaded.clear();
        if self.stage.is_none() {
            let (thread, describe, globals) = self.prelude.stage.call(())?;
            self.stage = Some(Stage::new(&self.lua, thread, describe, globals)?);
        }
        self.stage.as_ref().map_or(Ok(()), |stage| stage.set_function(&self.lua, function))
    }

    /// Runs the selected function under the run's memory limit.
    fn run(&self, given: Given<'_>) -> mlua::Result<Ran> {
        let Some(stage) = &self.stage else { return Err(mlua::Error::runtime("there is nothing to run")) };
        self.lua.set_memory_limit(self.memory_bytes)?;
        Ok(stage.run(&self.lua, given)?.map_err(|problem| ScriptFailure::of(&problem)))
    }
}

/// The outcome of a run.
pub(crate) type Ran = Result<Returned, ScriptFailure>;

/// The error that ended a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScriptFailure {
    /// The message, starting with the error code.
    pub(crate) text: Vec<u8>,
    /// The source name and line number of the error.
    pub(crate) place: Option<(String, i64)>,
}

impl ScriptFailure {
    fn of(problem: &Value) -> ScriptFailure {
        let Value::Table(table) = problem else {
            let text = match problem {
                Value::String(text) => text.as_bytes().to_vec(),
                Value::Error(error) => raise::text_of(error),
                other => other.type_name().as_bytes().to_vec(),
            };
            return ScriptFailure { text: with_code(text), place: None };
        };
        let text = match table.raw_get("err") {
            Ok(Value::String(text)) => text.as_bytes().to_vec(),
            _ => b"ERR unknown error".to_vec(),
        };
        let place = match (table.raw_get::<Option<String>>("source"), table.raw_get::<Option<i64>>("line")) {
            (Ok(Some(source)), Ok(Some(line))) => Some((source, line)),
            _ => None,
        };
        ScriptFailure { text, place }
    }
}

fn with_code(text: Vec<u8>) -> Vec<u8> {
    [b"ERR ", &text[..]].concat()
}

/// Builds the table of Rust functions and libraries that is passed to the prelude.
fn native(
    lua: &Lua,
    budget: &Budget,
    random: &Rc<Random>,
    config: &json::SharedConfig,
) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("bit", bits::library(lua)?)?;
    table.raw_set("struct", structs::library(lua)?)?;
    table.raw_set("cmsgpack", pack::library(lua)?)?;
    table.raw_set("cjson", json::library(lua, config)?)?;
    table.raw_set("math", maths(lua, random)?)?;
    let clock = budget.clone();
    table.raw_set("clock", lua.create_function(move |_, ()| Ok(clock.clock()))?)?;
    let own = budget.clone();
    table
        .raw_set("search", lua.create_function(move |lua, strings| pattern::guarded(lua, &own, &strings))?)?;
    let own = budget.clone();
    let weigh = move |lua: &Lua, args: MultiValue| pattern::weigh(lua, &own, "gsub", &args);
    table.raw_set("weigh_gsub", lua.create_function(weigh)?)?;
    let over = budget.clone();
    table.raw_set("over", lua.create_function(move |_, ()| Ok(over.is_over()))?)?;
    table.raw_set("plain", lua.create_function(raise::plain)?)?;
    table.raw_set("describe", lua.create_function(describe)?)?;
    let readonly = |lua: &Lua, _: MultiValue| -> mlua::Result<()> {
        Err(positioned(lua, "Attempt to modify a readonly table"))
    };
    table.raw_set("readonly", lua.create_function(readonly)?)?;
    let missing = |lua: &Lua, (_, name): (Value, Value)| -> mlua::Result<()> {
        let mut text = b"Script attempted to access nonexistent global variable '".to_vec();
        match lua.coerce_string(name)? {
            Some(name) => text.extend_from_slice(&name.as_bytes()),
            None => text.push(b'?'),
        }
        text.push(b'\'');
        Err(positioned(lua, text))
    };
    table.raw_set("missing", lua.create_function(missing)?)?;
    // Prelude functions call this to raise an error at their caller's position.
    let bad = |lua: &Lua, text: mlua::String| -> mlua::Result<()> { Err(outside(lua, &text.as_bytes())) };
    table.raw_set("bad", lua.create_function(bad)?)?;
    Ok(table)
}

/// Creates an error at the position of the innermost Lua function outside the prelude.
pub(crate) fn outside(lua: &Lua, text: &[u8]) -> mlua::Error {
    // A tail call removes the caller's frame, so there may be no position to report.
    let nowhere = i32::MAX as usize;
    let level = (1..).take(8).find(|level| place(lua, *level).is_some_and(|place| place.is_some()));
    positioned_at(lua, level.unwrap_or(nowhere), text)
}

/// The source and line of a stack level. Returns `None` past the end of the stack, and `Some(None)` for a frame in C,
/// in the prelude or without a position.
fn place(lua: &Lua, level: usize) -> Option<Option<(String, i64)>> {
    lua.inspect_stack(level, |frame| {
        let source = frame.source();
        let name = source.source.unwrap_or_default().into_owned();
        let line = i64::try_from(frame.current_line()?).ok()?;
        (source.what != "C" && !name.starts_with("=prelude") && !name.starts_with("=?"))
            .then_some((name, line))
    })
}

/// Converts an error that ends a script to a table with its message, source and line, as Redis does.
fn describe(lua: &Lua, problem: Value) -> mlua::Result<Value> {
    let table = match raise::plain(lua, problem)? {
        Value::Table(table) => table,
        other => {
            let text = match lua.coerce_string(other.clone())? {
                Some(text) => text.as_bytes().to_vec(),
                None => other.type_name().as_bytes().to_vec(),
            };
            let table = lua.create_table()?;
            table.raw_set("err", lua.create_string(with_code(text))?)?;
            table
        }
    };
    let levels = if work::format().has(Feature::ScriptBounds) { LEVELS_MAX } else { usize::MAX };
    for level in 1..levels {
        match place(lua, level) {
            None => break,
            Some(None) => {}
            Some(Some((source, line))) => {
                table.raw_set("source", source)?;
                table.raw_set("line", line)?;
                break;
            }
        }
    }
    Ok(Value::Table(table))
}

/// Creates `math.random` and `math.randomseed`.
fn maths(lua: &Lua, random: &Rc<Random>) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let own = Rc::clone(random);
    let draw = move |lua: &Lua, args: MultiValue| {
        let drawn = own.next();
        let bound = |index: usize| match lua.coerce_number(args.get(index).cloned().unwrap_or(Value::Nil))? {
            Some(number) => Ok(number.floor()),
            None => {
                let given = args.get(index).map_or("no value", Value::type_name);
                let text = format!("bad argument #{} to 'random' (number expected, got {given})", index + 1);
                Err(positioned(lua, text))
            }
        };
        match args.len() {
            0 => Ok(drawn),
            1 => match bound(0)? {
                upper if upper >= 1.0 => Ok((drawn * upper).floor() + 1.0),
                _ => Err(positioned(lua, "bad argument #1 to 'random' (interval is empty)")),
            },
            2 => {
                let lower = bound(0)?;
                let upper = bound(1)?;
                if lower > upper {
                    return Err(positioned(lua, "bad argument #2 to 'random' (interval is empty)"));
                }
                Ok((drawn * (upper - lower + 1.0)).floor() + lower)
            }
            _ => Err(positioned(lua, "wrong number of arguments")),
        }
    };
    table.raw_set("random", lua.create_function(draw)?)?;
    let own = Rc::clone(random);
    let reseed = move |lua: &Lua, args: MultiValue| match lua
        .coerce_number(args.front().cloned().unwrap_or(Value::Nil))?
    {
        Some(number) => {
            own.seed(crate::float::truncated(number));
            Ok(())
        }
        None => {
            let given = args.front().map_or("no value", Value::type_name);
            Err(positioned(lua, format!("bad argument #1 to 'randomseed' (number expected, got {given})")))
        }
    };
    table.raw_set("randomseed", lua.create_function(reseed)?)?;
    Ok(table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Program;

    fn run(text: &str) -> String {
        let terms = RunOptions { instructions: 1_000_000, memory_bytes: 4 << 20, ..crate::tests::terms() };
        let program = Program::script(text.as_bytes());
        let mut sandbox = Sandbox::ready(&terms).unwrap();
        let answer = match sandbox.run_script(program.sha(), program.code().unwrap(), &[b"key"], &[]).unwrap()
        {
            Ok(value) => format!("{value:?}"),
            Err(failure) => String::from_utf8_lossy(&failure.text).into_owned(),
        };
        let done = work::done();
        sandbox.end();
        format!("{answer} after {done}")
    }

    /// Scripts that leave much garbage, and scripts whose results reveal the available memory or the collector's
    /// timing.
    const TEXTS: [&str; 12] = [
        "return 1",
        "return nothing",
        "return redis.sha1hex('a') .. ('b'):rep(1000)",
        "local t = {} for i = 1, 5000 do t[i] = 'text ' .. i end return #t",
        "local function f(n) if n == 0 then return 0 end return 1 + f(n - 1) end return f(150)",
        "return select('#', unpack({1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20}))",
        "cjson.decode_max_depth(1) return tostring({}) .. tostring(cjson.encode({1, {2}}))",
        "return coroutine.running() == nil and coroutine.wrap(function() return coroutine.running() ~= nil end)()",
        "local n = 0 local ok = pcall(function() local t = {} while true do n = n + 1 t[n] = ('x'):rep(n) end end) return n",
        "local n = 0 local ok = pcall(function() local s = 'x' while true do n = n + 1 s = s .. n .. s:sub(1, 999) end end) return n",
        "local t = setmetatable({}, {__mode = 'v'}) t[1] = {} for i = 1, 1e5 do local _ = {i} if not t[1] then return i end end",
        "return math.random() .. select(2, pcall(cjson.decode, '[[[1]]]'))[1][1][1]",
    ];

    #[test]
    fn a_run_is_independent_of_earlier_runs() {
        let on_new_states: Vec<String> =
            TEXTS.iter().map(|text| std::thread::spawn(|| run(text)).join().unwrap()).collect();
        for before in TEXTS {
            for (text, expected) in TEXTS.iter().zip(&on_new_states) {
                run(before);
                assert_eq!(&run(text), expected, "{text}, after {before}");
            }
        }
    }

    #[test]
    fn a_batch_is_independent_of_earlier_runs() {
        let all = || {
            let _batch = RunBatch::begin(None);
            TEXTS.iter().cycle().take(3 * TEXTS.len()).map(|text| run(text)).collect::<Vec<_>>()
        };
        let on_new_states = std::thread::spawn(all).join().unwrap();
        for before in TEXTS {
            run(before);
            assert_eq!(all(), on_new_states, "after {before}");
        }
    }

    #[test]
    fn a_state_is_used_again() {
        let is_idle = || {
            let sandbox = IDLE.take();
            let found = sandbox.is_some();
            IDLE.set(sandbox);
            found
        };
        for text in &TEXTS[..8] {
            run(text);
            assert!(is_idle(), "after {text}");
        }
    }
}
