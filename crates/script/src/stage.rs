//! Provides the stage: the coroutine in which scripts run, which lives until the Lua state is reset.
//!
//! A coroutine's stack is freed with it, whereas the main stack would keep the size to which a run has grown it. The
//! values that every run needs stay at the bottom of the coroutine's stack, and are used through Lua's C API. The safe
//! `mlua` API would take longer than a short script: it tracks every value that it returns and protects every
//! operation separately, where one protected call is enough.
#![expect(unsafe_code, reason = "scripts take a third less time: the benchmark EVAL of the engine")]

use std::{ffi::c_int, ptr, slice};

use mlua::{Function, Lua, Table, Thread, Value, ffi};

use crate::{budget::begin_step, work};

/// Indexes of the values at the bottom of the stack. Index 1 holds the coroutine's own function, which is never
/// called.
const START: c_int = 2;
const DESCRIBE: c_int = 3;
const GLOBALS: c_int = 4;
const FUNCTION: c_int = 5;

/// Returned strings longer than this many bytes are not copied out of Lua.
const TEXT_COPIED: usize = 4096;

/// The coroutine in which scripts run.
#[derive(Debug)]
pub(crate) struct Stage {
    /// Keeps the coroutine that `state` points to alive.
    thread: Thread,
    state: *mut ffi::lua_State,
}

/// How a run receives its keys and arguments.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Given<'a> {
    /// As the globals `KEYS` and `ARGV`, for a script.
    AsGlobals(&'a [&'a [u8]], &'a [&'a [u8]]),
    /// As two arguments, for a function.
    AsArguments(&'a [&'a [u8]], &'a [&'a [u8]]),
    /// Not at all, for a library's own code.
    Nothing,
}

/// The value that a run returned.
#[derive(Debug)]
pub(crate) enum Returned {
    Number(f64),
    Text(Vec<u8>),
    Other(Value),
}

impl Stage {
    /// Creates a stage from a new coroutine. `describe` is the error handler, and `globals` is the table of globals
    /// that scripts see.
    pub(crate) fn new(lua: &Lua, thread: Thread, describe: Function, globals: Table) -> mlua::Result<Stage> {
        let mut state = ptr::null_mut();
        let found = &raw mut state;
        // SAFETY: a new coroutine has stack space for 40 values. The closure captures nothing that needs to be dropped
        // if Lua exits it with `longjmp`.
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

    /// Sets the function to run.
    pub(crate) fn set_function(&self, lua: &Lua, function: Function) -> mlua::Result<()> {
        // SAFETY: the coroutine's stack has room for the moved value, which then replaces an existing one.
        unsafe {
            lua.exec_raw((&self.thread, function), |state| {
                let stage = ffi::lua_tothread(state, 1);
                ffi::lua_xmove(state, stage, 1);
                ffi::lua_replace(stage, FUNCTION);
            })
        }
    }

    /// Runs the selected function. Returns its first result, or its error as converted by `describe`.
    pub(crate) fn run(&self, lua: &Lua, given: Given<'_>) -> mlua::Result<Result<Returned, Value>> {
        let stage = self.state;
        // SAFETY: the coroutine lives as long as `thread`. Nothing allocates before the protected call, so nothing can
        // fail there, and `given` outlives that call. Nothing inside it needs to be dropped.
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
            // SAFETY: this pops only the result, which is above `FUNCTION`.
            unsafe { ffi::lua_settop(stage, FUNCTION) };
            return Ok(Ok(returned));
        }
        // SAFETY: as in `set_function`, the target stack has room for the moved value.
        let value: Value = unsafe {
            lua.exec_raw(&self.thread, |state| {
                ffi::lua_xmove(ffi::lua_tothread(state, 1), state, 1);
                ffi::lua_remove(state, 1);
            })?
        };
        Ok(if ended == ffi::LUA_OK { Ok(Returned::Other(value)) } else { Err(value) })
    }
}

/// Copies the value at the top of the stack, if it is a number or a short string.
///
/// # Safety
/// The stack must not be empty.
unsafe fn plain(state: *mut ffi::lua_State) -> Option<Returned> {
    // SAFETY: the stack is not empty, and the value is read as a string only if it is one.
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

/// Runs a function with its keys and arguments. Lua calls it with the globals, the function, and a pointer to a
/// [`Given`].
///
/// # Safety
/// Lua may exit it with `longjmp` at any time, so it must hold nothing that needs to be dropped.
unsafe extern "C-unwind" fn start(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: `Stage::run` passes a pointer that outlives this call. A C function has stack space for 20 values.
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

/// The error handler of a run, which converts the error with the function in its upvalue. That call is protected,
/// because if it fails, the handler must not be invoked again.
///
/// # Safety
/// Lua may exit it with `longjmp` at any time, so it must hold nothing that needs to be dropped.
unsafe extern "C-unwind" fn describe_safely(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: a C function has stack space for 20 values. The call leaves one error value on the stack, whether it
    // succeeds or fails.
    unsafe {
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_insert(state, 1);
        ffi::lua_pcall(state, 1, 1, 0);
        1
    }
}

/// Pushes an array of strings onto the stack.
///
/// # Safety
/// The stack must have room for two values. Lua may exit this function with `longjmp`.
unsafe fn push_list(state: *mut ffi::lua_State, words: &[&[u8]]) {
    let length = c_int::try_from(words.len()).unwrap_or(c_int::MAX);
    // SAFETY: the caller guarantees the stack space, and nothing here needs to be dropped.
    unsafe {
        ffi::lua_createtable(state, length, 0);
        for (word, index) in words.iter().zip(1..) {
            push_text(state, word);
            ffi::lua_rawseti(state, -2, index);
        }
    }
}

/// Pushes a string onto the stack.
///
/// # Safety
/// The stack must have room for one value. Lua may exit this function with `longjmp`.
pub(crate) unsafe fn push_text(state: *mut ffi::lua_State, text: &[u8]) {
    // SAFETY: the caller guarantees the stack space, and Lua copies the bytes.
    unsafe { ffi::lua_pushlstring(state, text.as_ptr().cast(), text.len()) };
}

/// Borrows the string at a stack index.
///
/// # Safety
/// There must be a string at `index`, and it must stay there while the result is in use.
pub(crate) unsafe fn string_at<'a>(state: *mut ffi::lua_State, index: c_int) -> &'a [u8] {
    let mut length = 0;
    // SAFETY: the caller guarantees that the value is a string. Reading it then needs no allocation, so it cannot
    // fail.
    unsafe {
        let start = ffi::lua_tolstring(state, index, &raw mut length);
        slice::from_raw_parts(start.cast(), length)
    }
}
