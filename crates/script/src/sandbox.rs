//! A Lua state for one run.

use std::{
    any::Any,
    cell::Cell,
    marker::PhantomData,
    panic::{self, AssertUnwindSafe},
    rc::Rc,
    sync::LazyLock,
};

use meridian_command::ReplyError;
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

/// Objects of a run are numbered from here on, above those of a new state.
const FIRST_SERIAL_OF_RUN: u32 = 1 << 16;

/// So many values may be held outside Lua at once; the binding has room for somewhat more.
pub(crate) const VALUES_MAX: usize = 7000;

/// Runs what works with a state, which is gone afterwards. The binding panics when more values are held outside Lua than
/// it has room for; a script can bring that about (`bit.bor(unpack(t))`), on every replica alike, and gets an error. Any
/// other panic goes on: `is_binding` says whether none of the host's code was running.
pub(crate) fn contained<T>(
    body: impl FnOnce() -> mlua::Result<Result<T, ReplyError>>,
    is_binding: impl FnOnce() -> bool,
) -> mlua::Result<Result<T, ReplyError>> {
    match panic::catch_unwind(AssertUnwindSafe(body)) {
        Ok(done) => done,
        Err(payload) if is_binding() && is_exhaustion(&*payload) => Ok(Err(ReplyError::SCRIPT_VALUES)),
        Err(payload) => panic::resume_unwind(payload),
    }
}

/// Whether the binding had no room for another value.
fn is_exhaustion(payload: &dyn Any) -> bool {
    payload.downcast_ref::<String>().is_some_and(|text| text.starts_with("cannot create a Lua reference"))
}

/// After a run that has made much, one collection is not enough: what has a destructor goes with the second, and buffers
/// halve with each. To make another state takes as long as twenty.
const COLLECTIONS: usize = 8;

/// The collector's next run begins when a script needs so many percent of what was left after the last.
const PAUSE: i32 = 200;

/// The same for the first in a batch: what short scripts leave is collected at the batch's end.
const PAUSE_IDLE: i32 = 1000;

/// A state has room from the beginning for so many values that are held outside Lua at once: what is made later stays.
const VALUES_HELD: usize = 256;

/// Within a batch, a run that leaves more garbage than this is cleaned up after at once: the limit of memory counts it.
const GARBAGE_BYTES: usize = 256 << 10;

thread_local! {
    /// What the last run on this thread has left.
    static IDLE: Cell<Option<Box<Sandbox>>> = const { Cell::new(None) };
    /// The batch under way, if there is one.
    static BATCH: Cell<Option<Runs>> = const { Cell::new(None) };
}

/// Whether anything has run in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Runs {
    None,
    Some,
}

/// Runs that happen one after the other on every replica, from the first to the last: those of one log entry.
///
/// They clean up together, at the end of the batch, which is half the time that a short script takes. A run finds the
/// garbage of those before it then, and where the collector's next step is follows from it; that is the same on every
/// replica only if all of them begin with the same run. Outside a batch every run cleans up after itself.
#[derive(Debug)]
pub struct RunBatch {
    /// It belongs to its thread.
    _here: PhantomData<Rc<()>>,
}

impl RunBatch {
    /// Begins a batch on this thread. There must be none under way.
    pub fn begin() -> RunBatch {
        BATCH.set(Some(Runs::None));
        RunBatch { _here: PhantomData }
    }
}

impl Drop for RunBatch {
    fn drop(&mut self) {
        if BATCH.take() == Some(Runs::Some)
            && let Some(sandbox) = IDLE.take()
        {
            sandbox.rest();
        }
    }
}

/// A Lua state, during a run and between runs. To make one takes ten times as long as a short script does.
///
/// Every run must find the same state, whatever ran in it before: a script can change nothing that outlasts its run, and the
/// garbage of the last run is collected before the next. Where that does not lead back to the very number of bytes with
/// which the state was new, as the collector's next steps and the limit of memory follow from it, the state is not used
/// again.
pub(crate) struct Sandbox {
    pub(crate) lua: Lua,
    pub(crate) gate: Rc<Gate>,
    pub(crate) budget: Budget,
    random: Rc<Random>,
    json: json::SharedConfig,
    registry: Rc<Registry>,
    prelude: Prelude,
    /// Where runs happen until the state rests.
    stage: Option<Stage>,
    /// The script that is chosen there, by its SHA-1. In a batch it is mostly the next one too, and need not be loaded again:
    /// nothing that runs can change it.
    loaded: String,
    /// What it takes after a collection, as long as it is as good as new.
    new_bytes: usize,
    /// What the run may take. It counts from when the script's own code begins: until then nothing can fail for want of
    /// memory, which the binding need not watch for.
    memory_bytes: usize,
}

/// What the prelude gives.
struct Prelude {
    script_env: Table,
    /// Makes a coroutine for runs, and what is to stand at the bottom of its stack.
    stage: Function,
    library_env: Table,
    /// Chooses what libraries see, until `leave`.
    enter: Function,
    leave: Function,
    /// Lets go of what belongs to the last run.
    rest: Function,
}

impl Sandbox {
    /// A state made ready for one run.
    pub(crate) fn ready(terms: &RunOptions) -> mlua::Result<Box<Sandbox>> {
        let mut sandbox = match IDLE.take() {
            Some(sandbox) => sandbox,
            None => Box::new(Sandbox::new()?),
        };
        sandbox.random.begin(terms.seed);
        work::number_objects_from(FIRST_SERIAL_OF_RUN);
        sandbox.gate.log.replace(terms.log.clone());
        sandbox.json.take();
        sandbox.budget.begin(terms);
        sandbox.memory_bytes = terms.memory_bytes;
        Ok(sandbox)
    }

    fn new() -> mlua::Result<Sandbox> {
        // Once per process, and not in the middle of the objects that are numbered here.
        LazyLock::force(&PRELUDE);
        work::number_objects_from(0);
        let options = LuaOptions::new().catch_rust_panics(false);
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, options)?;
        // Every collection goes to its end: one in steps keeps an account over all runs of how far behind it is.
        lua.gc_set_step_multiplier(0);
        let budget = Budget::default();
        let gate = Rc::new(Gate::new(&budget));
        let (random, json) = (Rc::<Random>::default(), json::SharedConfig::default());
        budget.watch(&lua)?;
        let native = native(&lua, &budget, &random, &json)?;
        native.raw_set("redis", api::table(&lua, &gate)?)?;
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
        // One step is a whole collection, as the multiplier says. `gc_collect` would sweep everything twice.
        let collected = self.lua.gc_step().map(drop);
        self.lua.gc_set_pause(PAUSE);
        collected
    }

    /// Ends a run. Whether the state can be used again must not change what came of it.
    pub(crate) fn end(self: Box<Self>) {
        work::end();
        self.gate.end();
        self.registry.take();
        // What readies the state for the next run has no limit.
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

    /// Collects what runs have left, and keeps the state for the next if that finds it as new.
    fn rest(mut self: Box<Self>) {
        match self.clean() {
            Ok(true) => IDLE.set(Some(self)),
            Ok(false) => {}
            Err(error) => tracing::debug!(%error, "a Lua state is given up"),
        }
    }

    /// Whether the state is as good as new.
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

    /// Runs a script, named by its SHA-1: what it returned first, or its error.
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

    /// Runs the code of a library: what it has registered, or its error.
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

    /// Calls a function of the library that was run: what it returned first, or its error.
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

    /// Chooses what runs, on a stage that is made for it if there is none.
    fn choose(&mut self, function: Function) -> mlua::Result<()> {
        self.loaded.clear();
        if self.stage.is_none() {
            let (thread, describe, globals) = self.prelude.stage.call(())?;
            self.stage = Some(Stage::new(&self.lua, thread, describe, globals)?);
        }
        self.stage.as_ref().map_or(Ok(()), |stage| stage.set_function(&self.lua, function))
    }

    /// Runs what was chosen. Its code may take as much memory as the terms say.
    fn run(&self, given: Given<'_>) -> mlua::Result<Ran> {
        let Some(stage) = &self.stage else { return Err(mlua::Error::runtime("there is nothing to run")) };
        self.lua.set_memory_limit(self.memory_bytes)?;
        Ok(stage.run(&self.lua, given)?.map_err(|problem| ScriptFailure::of(&problem)))
    }
}

/// What became of a run.
pub(crate) type Ran = Result<Returned, ScriptFailure>;

/// Why a script ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScriptFailure {
    /// Code first.
    pub(crate) text: Vec<u8>,
    /// Source and line.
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

/// What the prelude takes its parts from.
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
    // Called by functions of the prelude for their own callers.
    let bad = |lua: &Lua, text: mlua::String| -> mlua::Result<()> { Err(outside(lua, &text.as_bytes())) };
    table.raw_set("bad", lua.create_function(bad)?)?;
    Ok(table)
}

/// An error positioned at the innermost function that is not the prelude's.
pub(crate) fn outside(lua: &Lua, text: &[u8]) -> mlua::Error {
    // A call in the place of a return leaves nothing of its caller.
    let nowhere = i32::MAX as usize;
    let level = (1..).take(8).find(|level| place(lua, *level).is_some_and(|place| place.is_some()));
    positioned_at(lua, level.unwrap_or(nowhere), text)
}

/// Where a level of the stack stands: `None` past its end, `Some(None)` in C, in the prelude, or nowhere.
fn place(lua: &Lua, level: usize) -> Option<Option<(String, i64)>> {
    lua.inspect_stack(level, |frame| {
        let source = frame.source();
        let name = source.source.unwrap_or_default().into_owned();
        let line = i64::try_from(frame.current_line()?).ok()?;
        (source.what != "C" && !name.starts_with("=prelude") && !name.starts_with("=?"))
            .then_some((name, line))
    })
}

/// Makes the table that Redis makes of an error that ends a script: its text and where it happened.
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
    for level in 1.. {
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

/// `math.random` and `math.randomseed`.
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
                let (lower, upper) = (bound(0)?, bound(1)?);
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
        let (program, mut sandbox) = (Program::script(text.as_bytes()), Sandbox::ready(&terms).unwrap());
        let answer = match sandbox.run_script(program.sha(), program.code().unwrap(), &[b"key"], &[]).unwrap()
        {
            Ok(value) => format!("{value:?}"),
            Err(failure) => String::from_utf8_lossy(&failure.text).into_owned(),
        };
        let done = work::done();
        sandbox.end();
        format!("{answer} after {done}")
    }

    /// Scripts that leave much behind, and scripts that tell where memory ends or when the collector ran.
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
    fn a_run_finds_the_same_state_whatever_ran_before() {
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
    fn a_batch_is_the_same_whatever_ran_before() {
        let all = || {
            let _batch = RunBatch::begin();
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
