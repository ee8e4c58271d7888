//! Where scripts run: a coroutine of the state, for as long as the state does not rest.
//!
//! Its stack goes with it; that of the state would keep a size that a run has given it. What every run needs stands at
//! its bottom, and is used without the safe binding, which would take longer than a short script does: it keeps an
//! account of every value that it hands out, and protects every step by itself, where one protected call is enough.
#![expect(unsafe_code, reason = "scripts take a third less time: the benchmark EVAL of the engine")]

use std::{ffi::c_int, ptr, slice};

use mlua::{Function, Lua, Table, Thread, Value, ffi};

use crate::{budget::begin_step, work};

/// What stands at the bottom of the stack, above a function that is never called.
const START: c_int = 2;
const DESCRIBE: c_int = 3;
const GLOBALS: c_int = 4;
const FUNCTION: c_int = 5;

/// Longer texts are not copied out of Lua.
const TEXT_COPIED: usize = 4096;

/// The coroutine.
#[derive(Debug)]
pub(crate) struct Stage {
    /// Keeps what `state` points to.
    thread: Thread,
    state: *mut ffi::lua_State,
}

/// `KEYS` and `ARGV`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Given<'a> {
    /// To a script.
    AsGlobals(&'a [&'a [u8]], &'a [&'a [u8]]),
    /// To a function.
    AsArguments(&'a [&'a [u8]], &'a [&'a [u8]]),
    /// A library gets neither.
    Nothing,
}

/// What a run has returned, or the error that ended it.
#[derive(Debug)]
pub(crate) enum Returned {
    Number(f64),
    Text(Vec<u8>),
    Other(Value),
}

impl Stage {
    /// Makes a stage of a new coroutine. `describe` is asked what errors are to say, and `globals` is what scripts see.
    pub(crate) fn new(lua: &Lua, thread: Thread, describe: Function, globals: Table) -> mlua::Result<Stage> {
        let mut state = ptr::null_mut();
        let found = &raw mut state;
        // SAFETY: a new coroutine has room for 40 values. What is captured need not be dropped if Lua leaves this by a
        // jump.
        unsafe {
            lua.exec_raw::<()>((&thread, describe, globals), |state| {
                let stage = ffi::lua_tothread(state, 1);
                ffi::lua_pushcclosure(state, start, 0);
                ffi::lua_insert(state, 2);
                ffi::lua_pushvalue(state, 3);
                ffi::lua_pushcclosure(state, describe_safely, 1);
                ffi::lua_replace(state, 3);
                ffi::lua_pushnil(state);
                ffi::lua_xmove(state, stage, 4);
                *found = stage;
            })?;
        }
        Ok(Stage { thread, state })
    }

    /// Chooses what runs.
    pub(crate) fn set_function(&self, lua: &Lua, function: Function) -> mlua::Result<()> {
        // SAFETY: the value moves to where there is room for it, and takes the place of another.
        unsafe {
            lua.exec_raw((&self.thread, function), |state| {
                let stage = ffi::lua_tothread(state, 1);
                ffi::lua_xmove(state, stage, 1);
                ffi::lua_replace(stage, FUNCTION);
            })
        }
    }

    /// Runs what was chosen: what it returned first, or what `describe` made of its error.
    pub(crate) fn run(&self, lua: &Lua, given: Given<'_>) -> mlua::Result<Result<Returned, Value>> {
        let stage = self.state;
        // SAFETY: the coroutine lives as long as `thread`. Until the protected call nothing needs memory, so nothing can
        // fail there, and `given` outlives it. Nothing within has to be dropped.
        let (ended, returned) = unsafe {
            begin_step(stage);
            ffi::lua_pushvalue(stage, START);
            ffi::lua_pushvalue(stage, GLOBALS);
            ffi::lua_pushvalue(stage, FUNCTION);
            ffi::lua_pushlightuserdata(stage, (&raw const given).cast_mut().cast());
            (work::run_in(stage, || ffi::lua_pcall(stage, 3, 1, DESCRIBE)), plain(stage))
        };
        if ended == ffi::LUA_OK
            && let Some(returned) = returned
        {
            // SAFETY: the result stood above it.
            unsafe { ffi::lua_settop(stage, FUNCTION) };
            return Ok(Ok(returned));
        }
        // SAFETY: as in `set_function`.
        let value: Value = unsafe {
            lua.exec_raw(&self.thread, |state| {
                ffi::lua_xmove(ffi::lua_tothread(state, 1), state, 1);
                ffi::lua_remove(state, 1);
            })?
        };
        Ok(if ended == ffi::LUA_OK { Ok(Returned::Other(value)) } else { Err(value) })
    }
}

/// What is on the top of the stack, if it is a number or a short text.
///
/// # Safety
/// There must be something.
unsafe fn plain(state: *mut ffi::lua_State) -> Option<Returned> {
    // SAFETY: `string_at` is asked for a text.
    unsafe {
        match ffi::lua_type(state, -1) {
            ffi::LUA_TNUMBER => Some(Returned::Number(ffi::lua_tonumber(state, -1))),
            ffi::LUA_TSTRING => {
                let text = string_at(state, -1);
                (text.len() <= TEXT_COPIED).then(|| Returned::Text(text.to_vec()))
            }
            _ => None,
        }
    }
}

/// Called with globals, a function, and where [`Given`] is: runs the function.
///
/// # Safety
/// Lua may leave it by a jump at any time: nothing in it has to be dropped.
unsafe extern "C-unwind" fn start(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: see `Stage::run`. A function of C has room for 20 values.
    unsafe {
        let given: Given<'_> = *ffi::lua_touserdata(state, 3).cast();
        ffi::lua_settop(state, 2);
        let arguments = match given {
            Given::AsGlobals(keys, args) => {
                for (name, words) in [(b"KEYS", keys), (b"ARGV", args)] {
                    push_text(state, name);
                    push_list(state, words);
                    ffi::lua_rawset(state, 1);
                }
                0
            }
            Given::AsArguments(keys, args) => {
                push_list(state, keys);
                push_list(state, args);
                2
            }
            Given::Nothing => 0,
        };
        ffi::lua_call(state, arguments, 1);
        1
    }
}

/// Called with an error where it happens: asks the function in its upvalue what the error is to say. That may fail
/// itself, and must not be asked again then.
///
/// # Safety
/// Lua may leave it by a jump at any time: nothing in it has to be dropped.
unsafe extern "C-unwind" fn describe_safely(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: a function of C has room for 20 values. What is left on the stack is an error in any case.
    unsafe {
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_insert(state, 1);
        ffi::lua_pcall(state, 1, 1, 0);
        1
    }
}

/// Puts a table of words on the stack.
///
/// # Safety
/// There must be room for two values, and Lua may leave this by a jump.
unsafe fn push_list(state: *mut ffi::lua_State, words: &[&[u8]]) {
    let length = c_int::try_from(words.len()).unwrap_or(c_int::MAX);
    // SAFETY: as above.
    unsafe {
        ffi::lua_createtable(state, length, 0);
        for (word, index) in words.iter().zip(1..) {
            push_text(state, word);
            ffi::lua_rawseti(state, -2, index);
        }
    }
}

/// Puts a text on the stack.
///
/// # Safety
/// There must be room for a value, and Lua may leave this by a jump.
pub(crate) unsafe fn push_text(state: *mut ffi::lua_State, text: &[u8]) {
    // SAFETY: as above.
    unsafe { ffi::lua_pushlstring(state, text.as_ptr().cast(), text.len()) };
}

/// A text on the stack.
///
/// # Safety
/// There must be one, and it must stay there while the answer is used.
pub(crate) unsafe fn string_at<'a>(state: *mut ffi::lua_State, index: c_int) -> &'a [u8] {
    let mut length = 0;
    // SAFETY: as above. Of a text this needs no memory, so it cannot fail.
    unsafe {
        let start = ffi::lua_tolstring(state, index, &raw mut length);
        slice::from_raw_parts(start.cast(), length)
    }
}
