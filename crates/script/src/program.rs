//! Compiles scripts and libraries, once for all their runs.

use std::sync::OnceLock;

use meridian_command::{
    ReplyError,
    shebang::{ScriptFlags, library_head, script_head},
};
use mlua::{ChunkMode, Lua, LuaOptions, StdLib};

use crate::{raise, run::with_stack, sha1_hex, work};

/// The compiler aborts after this much work, about a second, because some sources take quadratic time.
const COMPILE_WORK_MAX: u64 = 100_000_000;

/// The source of a script or library, with its cached bytecode.
///
/// It is compiled on first use, outside any run. The first run therefore needs the same memory as later ones, and a
/// long script costs little more than a short one.
#[derive(Debug)]
pub struct Program {
    text: Box<[u8]>,
    sha: String,
    kind: ProgramKind,
    /// The result of compilation, and its cost in instructions.
    compiled: OnceLock<(Result<Compiled, ReplyError>, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProgramKind {
    Script,
    Library,
}

#[derive(Debug)]
struct Compiled {
    flags: ScriptFlags,
    /// The bytecode as Lua's `string.dump` produces it, including the debug information for error messages.
    code: Vec<u8>,
}

impl Program {
    /// Creates a script without checking it. [`Program::flags`] reports whether it can be run.
    pub fn script(text: &[u8]) -> Program {
        Program::of(ProgramKind::Script, text)
    }

    /// Creates a function library without checking it.
    pub fn library(text: &[u8]) -> Program {
        Program::of(ProgramKind::Library, text)
    }

    fn of(kind: ProgramKind, text: &[u8]) -> Program {
        Program { text: text.into(), sha: sha1_hex(text), kind, compiled: OnceLock::new() }
    }

    /// The source, unchanged.
    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// The script's identifier: the SHA-1 of its source in lowercase hexadecimal.
    pub fn sha(&self) -> &str {
        &self.sha
    }

    /// The flags in a script's shebang line; empty for a library.
    ///
    /// # Errors
    /// If the shebang line or the syntax is invalid, so that the program cannot be run.
    pub fn flags(&self) -> Result<ScriptFlags, ReplyError> {
        self.compiled().map(|compiled| compiled.flags)
    }

    /// The bytecode for Lua to load.
    pub(crate) fn code(&self) -> Result<&[u8], ReplyError> {
        self.compiled().map(|compiled| &compiled.code[..])
    }

    /// The cost of compilation, in Lua instructions. It depends only on the source.
    pub fn compile_work(&self) -> u64 {
        self.outcome().1
    }

    fn compiled(&self) -> Result<&Compiled, ReplyError> {
        self.outcome().0.as_ref().map_err(ReplyError::clone)
    }

    fn outcome(&self) -> &(Result<Compiled, ReplyError>, u64) {
        self.compiled.get_or_init(|| work::compiling(COMPILE_WORK_MAX, || self.compile()))
    }

    fn compile(&self) -> Result<Compiled, ReplyError> {
        let (flags, start, name) = match self.kind {
            ProgramKind::Script => {
                let head = script_head(&self.text)?;
                (head.flags, head.code, "@user_script")
            }
            ProgramKind::Library => (ScriptFlags::empty(), library_head(&self.text)?.code, "@user_function"),
        };
        let compiled = with_stack(|| {
            let lua = Lua::new_with(StdLib::NONE, LuaOptions::new())?;
            let chunk = lua.load(&self.text[start..]).set_name(name).set_mode(ChunkMode::Text);
            chunk.into_function().map(|function| function.dump(false))
        });
        let code = compiled.map_err(|error| {
            let text = raise::text_of(&error);
            match self.kind {
                ProgramKind::Script => ReplyError::script_syntax(&text),
                ProgramKind::Library => {
                    ReplyError::from_bytes([b"ERR Error compiling function: ", &text[..]].concat())
                }
            }
        })?;
        Ok(Compiled { flags, code })
    }
}
