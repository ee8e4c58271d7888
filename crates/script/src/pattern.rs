//! Computes the cost of a pattern search before Lua's string library performs it.
//!
//! That library counts its own steps. For a malformed or too complex pattern, a [port of its matcher](matcher) finds out whether the
//! search reaches the fault, so that the error has the position of the calling script.

use std::borrow::Cow;

use meridian_topology::Feature;
use mlua::{Function, Lua, MultiValue, Table, Value};

use crate::{
    budget::Budget,
    legacy::{
        matcher::{self, PatternSearch},
        prices,
    },
    raise::positioned,
    sandbox::outside,
    work,
};

/// The characters that distinguish a pattern from a plain string.
const SPECIALS: &[u8] = b"^$*+?.([%-";
/// Bytes that a plain substring search scans for the cost of one instruction.
const BYTES_PER_STEP: usize = 16;
/// The fixed cost of a search, in instructions: its arguments and results pass through two functions.
const CALL: usize = 100;
type Guarded = (Function, Function, Function, Function);

/// Wraps `rep`, `find`, `match` and `gmatch` so that each is charged before it runs.
pub(crate) fn guarded(lua: &Lua, budget: &Budget, strings: &Table) -> mlua::Result<Guarded> {
    let repeat: Function = strings.raw_get("rep")?;
    let own = budget.clone();
    let repeat = lua.create_function(move |lua, args: MultiValue| {
        let text = lua.coerce_string(args.front().cloned().unwrap_or(Value::Nil))?;
        let text = text.ok_or_else(|| wrong(lua, None, &args, 1, "string"))?;
        if lua.coerce_number(args.get(1).cloned().unwrap_or(Value::Nil))?.is_none() {
            return Err(wrong(lua, None, &args, 2, "number"));
        }
        own.charge(1)?;
        // Lua would append the empty string the requested number of times, which can take arbitrarily long.
        if text.as_bytes().is_empty() {
            return Ok(Value::String(text));
        }
        repeat.call(args)
    })?;
    let search = |name: &'static str| {
        let search: Function = strings.raw_get(name)?;
        let own: Budget = budget.clone();
        lua.create_function(move |lua, args: MultiValue| {
            weigh(lua, &own, name, &args)?;
            search.call::<MultiValue>(args)
        })
    };
    Ok((repeat, search("find")?, search("match")?, search("gmatch")?))
}

/// Creates an error at the position of the calling script. `name` is set if the call came through a wrapper in the
/// prelude, whose frame is skipped.
fn problem(lua: &Lua, name: Option<&str>, text: &str) -> mlua::Error {
    if name.is_some() { outside(lua, text.as_bytes()) } else { positioned(lua, text) }
}

/// Creates Lua's standard error for an argument of the wrong type.
fn wrong(lua: &Lua, name: Option<&str>, args: &MultiValue, position: usize, wanted: &str) -> mlua::Error {
    let given = match args.get(position - 1) {
        None => "no value",
        Some(Value::Integer(_)) => "number",
        Some(other) => other.type_name(),
    };
    let given = if wanted.contains('/') { String::new() } else { format!(", got {given}") };
    let called = || lua.inspect_stack(0, |function| function.names().name.map(Cow::into_owned)).flatten();
    let known = name.map(str::to_owned).or_else(called).unwrap_or_else(|| "?".to_owned());
    problem(lua, name, &format!("bad argument #{position} to '{known}' ({wanted} expected{given})"))
}

/// Checks the arguments of `find`, `match`, `gmatch` or `gsub`, and charges for the search.
pub(crate) fn weigh(lua: &Lua, budget: &Budget, name: &str, args: &MultiValue) -> mlua::Result<()> {
    prices::add_if_full_prices(CALL);
    let behind = (name == "gsub").then_some("gsub");
    let wrong = |position: usize, wanted: &str| wrong(lua, behind, args, position, wanted);
    let text = |position: usize| {
        let text = lua.coerce_string(args.get(position - 1).cloned().unwrap_or(Value::Nil))?;
        text.ok_or_else(|| wrong(position, "string"))
    };
    let number = |position: usize| match args.get(position - 1) {
        None | Some(Value::Nil) => Ok(None),
        Some(value) => lua.coerce_number(value.clone())?.map(Some).ok_or_else(|| wrong(position, "number")),
    };
    let (text, pattern) = (text(1)?, text(2)?);
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    // The scans for special characters, and for the end of a set that has none.
    prices::spend_if_bounded(pattern.len() / 4)?;
    let search = match name {
        "gmatch" => PatternSearch::EveryPlain,
        "gsub" => {
            let replacement = args.get(2).unwrap_or(&Value::Nil);
            let fits = replacement.is_string()
                || replacement.is_number()
                || replacement.is_integer()
                || replacement.is_function()
                || replacement.is_table();
            if !fits {
                return Err(wrong(3, "string/function/table"));
            }
            PatternSearch::Every(number(4)?.map_or(usize::MAX, |most| most as usize))
        }
        _ => {
            let first = number(3)?.unwrap_or(1.0);
            let first = if work::format().has(Feature::ScriptBounds) { as_c_integer(first) } else { first };
            let first = if first < 0.0 { first + text.len() as f64 } else { first - 1.0 };
            let plain = args.get(3).is_some_and(|plain| !matches!(plain, Value::Nil | Value::Boolean(false)))
                || !pattern.iter().take_while(|byte| **byte != 0).any(|byte| SPECIALS.contains(byte));
            if name == "find" && plain {
                prices::add_if_long_runs(pattern.len() / 2);
                return budget.charge((text.len() / BYTES_PER_STEP) as u64);
            }
            PatternSearch::First(first.max(0.0) as usize)
        }
    };
    prices::spend_if_bounded(pattern.len() / 2)?;
    if work::format().has(Feature::ScriptBounds) && matcher::is_valid(&text, &pattern, search) {
        return Ok(());
    }
    matcher::charge(budget, &text, &pattern, search, |text| problem(lua, behind, text))
}

/// Converts a number as Lua's library does on x86-64.
fn as_c_integer(number: f64) -> f64 {
    if number < i64::MAX as f64 { number.trunc() } else { i64::MIN as f64 }
}
