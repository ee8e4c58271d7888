//! Carries errors between Rust and Lua.
//!
//! An error raised in Rust passes through Lua as this module's error type. When a script catches it, it is converted
//! to the value that Redis would have raised: a string with the caller's position, or a table with the field `err`.

use mlua::{Error, Lua, Value};

use crate::legacy::prices;

/// The error of a function that would return too many values.
pub(crate) const TOO_MANY_RESULTS: &str = "too many results to unpack";

/// An error raised by a Rust function that scripts call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", String::from_utf8_lossy(text))]
pub(crate) struct Raised {
    pub(crate) text: Vec<u8>,
    /// Whether scripts see the error as a table instead of a string.
    pub(crate) table: bool,
}

/// Creates an error whose message starts with the caller's source position, as Lua's own libraries do.
pub(crate) fn positioned(lua: &Lua, text: impl AsRef<[u8]>) -> Error {
    positioned_at(lua, 1, text)
}

/// Creates an error whose message starts with the source position of the caller at stack level `level`.
pub(crate) fn positioned_at(lua: &Lua, level: usize, text: impl AsRef<[u8]>) -> Error {
    // The copy stays outside the script's memory until Lua collects the error.
    prices::add_if_bounded(text.as_ref().len());
    let mut whole = Vec::new();
    lua.inspect_stack(level, |caller| {
        if let Some(line) = caller.current_line() {
            let source = caller.source();
            whole.extend_from_slice(format!("{}:{line}: ", source.short_src.unwrap_or_default()).as_bytes());
        }
    });
    whole.extend_from_slice(text.as_ref());
    Error::external(Raised { text: whole, table: false })
}

/// Creates an error that scripts see as a table.
pub(crate) fn table(text: impl Into<Vec<u8>>) -> Error {
    Error::external(Raised { text: text.into(), table: true })
}

/// Extracts this module's error from an `mlua` error, if it contains one.
pub(crate) fn raised(error: &Error) -> Option<&Raised> {
    match error {
        Error::CallbackError { cause, .. } => raised(cause),
        Error::WithContext { cause, .. } => raised(cause),
        Error::ExternalError(error) => error.downcast_ref(),
        _ => None,
    }
}

/// The message of any error.
pub(crate) fn text_of(error: &Error) -> Vec<u8> {
    if let Some(raised) = raised(error) {
        return raised.text.clone();
    }
    match error {
        Error::CallbackError { cause, .. } | Error::WithContext { cause, .. } => text_of(cause),
        Error::RuntimeError(text) | Error::SyntaxError { message: text, .. } => text.clone().into_bytes(),
        Error::MemoryError(_) => b"not enough memory".to_vec(),
        other => other.to_string().into_bytes(),
    }
}

/// Converts a caught error to the value that the script sees.
pub(crate) fn plain(lua: &Lua, problem: Value) -> mlua::Result<Value> {
    let Value::Error(error) = problem else { return Ok(problem) };
    let text = lua.create_string(text_of(&error))?;
    match raised(&error) {
        Some(Raised { table: true, .. }) => error_table(lua, text),
        _ => Ok(Value::String(text)),
    }
}

/// Creates `{err = text}`, with the marker field that Redis sets on command errors.
pub(crate) fn error_table(lua: &Lua, text: mlua::String) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    table.raw_set("err", text)?;
    table.raw_set("ignore_error_stats_update", true)?;
    Ok(Value::Table(table))
}
