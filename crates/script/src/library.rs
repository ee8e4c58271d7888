//! Loads function libraries (`FUNCTION LOAD`): runs their code and collects the functions that it registers.

use std::{cell::RefCell, rc::Rc};

use meridian_command::{
    ReplyError,
    shebang::{ScriptFlags, is_name, library_head},
};
use mlua::{Function, Lua, MultiValue, Table, Value};

use crate::{
    Program, RunOptions,
    legacy::prices,
    order::{OrderedKey, sorted_keys},
    raise,
    run::with_stack,
    sandbox::{Sandbox, contained},
    work,
};

/// The metadata of a library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LibraryInfo {
    /// The library's name.
    pub name: String,
    /// The library's functions, sorted by name.
    pub functions: Vec<FunctionInfo>,
}

/// The metadata of a function.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FunctionInfo {
    /// The function's name.
    pub name: String,
    /// The description given at registration.
    pub description: Option<Vec<u8>>,
    /// The flags given at registration, such as `no-writes`.
    pub flags: ScriptFlags,
}

/// A registered function with its Lua callback.
#[derive(Clone, Debug)]
pub(crate) struct Registered {
    pub(crate) info: FunctionInfo,
    pub(crate) callback: Function,
}

/// Runs a library's code and returns the metadata of the functions that it registers.
///
/// # Errors
/// If the shebang line is invalid, the code fails to compile or run, a registration is invalid, or no function is
/// registered.
pub fn load_library(library: &Program, terms: &RunOptions) -> Result<LibraryInfo, ReplyError> {
    work::begin();
    let head = library_head(library.text())?;
    let run = || {
        let mut sandbox = Sandbox::ready(terms)?;
        let registered = register(&mut sandbox, library);
        let infos = registered.map(|found| found.map(infos));
        sandbox.end();
        infos
    };
    let registered = with_stack(|| contained(run, || true));
    let mut functions = registered.unwrap_or_else(|error| Err(registering(&raise::text_of(&error))))?;
    if functions.is_empty() {
        return Err(ReplyError::LIBRARY_EMPTY);
    }
    functions.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(LibraryInfo { name: head.name, functions })
}

fn infos(found: Vec<Registered>) -> Vec<FunctionInfo> {
    found.into_iter().map(|function| function.info).collect()
}

fn registering(text: &[u8]) -> ReplyError {
    ReplyError::from_bytes([b"ERR Error registering functions: ", text].concat())
}

/// Runs a library's code and returns the functions that it registered.
pub(crate) fn register(
    sandbox: &mut Sandbox,
    library: &Program,
) -> mlua::Result<Result<Vec<Registered>, ReplyError>> {
    let code = match library.code() {
        Ok(code) => code,
        Err(error) => return Ok(Err(error)),
    };
    Ok(sandbox.run_library(code)?.map_err(|failure| {
        let timeout: &[u8] = b"ERR FUNCTION LOAD timeout";
        registering(if sandbox.budget.is_over() { timeout } else { &failure.text })
    }))
}

/// Collects the functions that a library registers. It is open only while the library's code runs.
#[derive(Debug, Default)]
pub(crate) struct Registry(RefCell<Option<Vec<Registered>>>);

impl Registry {
    pub(crate) fn open(&self) {
        self.0.replace(Some(Vec::new()));
    }

    /// Closes the registry and returns the registered functions.
    pub(crate) fn take(&self) -> Vec<Registered> {
        self.0.take().unwrap_or_default()
    }

    fn add(&self, function: Registered) -> Result<(), &'static str> {
        let mut functions = self.0.borrow_mut();
        // A library may have kept a reference to `redis.register_function` and call it after loading.
        let functions = functions
            .as_mut()
            .ok_or("ERR redis.register_function can only be called on FUNCTION LOAD command")?;
        prices::add_if_bounded(functions.len() * function.info.name.len() / 128);
        if functions.iter().any(|other| other.info.name == function.info.name) {
            return Err("ERR Function already exists in the library");
        }
        functions.push(function);
        Ok(())
    }
}

/// Creates `redis.register_function`.
pub(crate) fn register_function(lua: &Lua, registry: &Rc<Registry>) -> mlua::Result<Function> {
    let registry = Rc::clone(registry);
    lua.create_function(move |lua, args: MultiValue| {
        let function = read(lua, &args);
        // Reading also fails when the budget runs out.
        prices::spend_if_bounded(0)?;
        let function = function.map_err(|text| raise::table([b"ERR ", &text[..]].concat()))?;
        registry.add(function).map_err(raise::table)
    })
}

fn read(lua: &Lua, args: &MultiValue) -> Result<Registered, Vec<u8>> {
    match (args.len(), args.front(), args.get(1)) {
        (1, Some(Value::Table(table)), _) => named(lua, table),
        (1, ..) => {
            Err(b"calling redis.register_function with a single argument is only applicable to Lua table \
            (representing named arguments)."
                .to_vec())
        }
        (2, Some(name), Some(callback)) => {
            let Some(name) = text(lua, name) else {
                return Err(b"first argument to redis.register_function must be a string".to_vec());
            };
            let Value::Function(callback) = callback else {
                return Err(b"second argument to redis.register_function must be a function".to_vec());
            };
            made(name, None, ScriptFlags::empty(), callback.clone())
        }
        _ => Err(b"wrong number of arguments to redis.register_function".to_vec()),
    }
}

fn text(lua: &Lua, value: &Value) -> Option<Vec<u8>> {
    let text = lua.coerce_string(value.clone()).ok().flatten()?;
    prices::spend_if_bounded(work::VALUE + text.as_bytes().len()).ok()?;
    Some(text.as_bytes().to_vec())
}

fn made(
    name: Vec<u8>,
    description: Option<Vec<u8>>,
    flags: ScriptFlags,
    callback: Function,
) -> Result<Registered, Vec<u8>> {
    if !is_name(&name) {
        return Err(ReplyError::LIBRARY_NAME.line()[4..].to_vec());
    }
    let name = String::from_utf8_lossy(&name).into_owned();
    Ok(Registered { info: FunctionInfo { name, description, flags }, callback })
}

fn named(lua: &Lua, table: &Table) -> Result<Registered, Vec<u8>> {
    let keys = sorted_keys(table).ok().flatten().unwrap_or_default();
    let mut name = None;
    let mut description = None;
    let mut flags = ScriptFlags::empty();
    let mut callback = None;
    for key in &keys {
        let OrderedKey::Text(key_text) = key else {
            return Err(b"named argument key given to redis.register_function is not a string".to_vec());
        };
        let value: &Value = &table.raw_get(key).unwrap_or(Value::Nil);
        match &key_text[..] {
            b"function_name" => {
                name = Some(
                    text(lua, value).ok_or_else(|| argument("function_name argument given", "a string"))?,
                );
            }
            b"description" => {
                description =
                    Some(text(lua, value).ok_or_else(|| argument("description argument given", "a string"))?);
            }
            b"callback" => match value {
                Value::Function(function) => callback = Some(function.clone()),
                _ => return Err(argument("callback argument given", "a function")),
            },
            b"flags" => match value {
                Value::Table(list) => flags = read_flags(lua, list)?,
                _ => return Err(argument("flags argument", "a table representing function flags")),
            },
            _ => return Err(b"unknown argument given to redis.register_function".to_vec()),
        }
    }
    let name = name.ok_or(b"redis.register_function must get a function name argument")?;
    let callback = callback.ok_or(b"redis.register_function must get a callback argument")?;
    made(name, description, flags, callback)
}

fn argument(name: &str, kind: &str) -> Vec<u8> {
    format!("{name} to redis.register_function must be {kind}").into_bytes()
}

fn read_flags(lua: &Lua, list: &Table) -> Result<ScriptFlags, Vec<u8>> {
    let mut flags = ScriptFlags::empty();
    for index in 1_i64.. {
        let value: Value = list.raw_get(index).unwrap_or(Value::Nil);
        if value.is_nil() {
            break;
        }
        let name = text(lua, &value).ok_or(b"unknown flag given")?;
        flags |= ScriptFlags::named(&name).ok_or(b"unknown flag given")?;
    }
    Ok(flags)
}
