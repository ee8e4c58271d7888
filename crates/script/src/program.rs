//! Scripts and libraries, compiled once for all their runs.

use std::sync::OnceLock;

use meridian_command::{
    ReplyError,
    shebang::{ScriptFlags, library_head, script_head},
};
use mlua::{ChunkMode, Lua, LuaOptions, StdLib};

use crate::{raise, run::with_stack, sha1_hex, work};

/// The compiler gives up after this much work, about a second: some texts take time that grows with their square.
const COMPILE_WORK_MAX: u64 = 100_000_000;

/// The text of a script or of a library.
///
/// It is compiled when that is first needed, outside of every run. So a run takes the same memory whether it is the first
/// or not, and a long script costs little more than a short one.
#[derive(Debug)]
pub struct Program {
    text: Box<[u8]>,
    sha: String,
    kind: ProgramKind,
    /// With the work that it took.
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
    /// What Lua's own `string.dump` makes, with all that errors tell.
    code: Vec<u8>,
}

impl Program {
    /// A script. Whether it can be run, [`Program::flags`] tells.
    pub fn script(text: &[u8]) -> Program {
        Program::of(ProgramKind::Script, text)
    }

    /// A library of functions.
    pub fn library(text: &[u8]) -> Program {
        Program::of(ProgramKind::Library, text)
    }

    fn of(kind: ProgramKind, text: &[u8]) -> Program {
        Program { text: text.into(), sha: sha1_hex(text), kind, compiled: OnceLock::new() }
    }

    /// As it was given.
    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// The name by which a script is known: the SHA-1 of its text in hexadecimal, in lower case.
    pub fn sha(&self) -> &str {
        &self.sha
    }

    /// What a script says of itself; nothing of a library.
    ///
    /// # Errors
    /// What is wrong with its first line or its syntax: it cannot be run.
    pub fn flags(&self) -> Result<ScriptFlags, ReplyError> {
        self.compiled().map(|compiled| compiled.flags)
    }

    /// For Lua to load.
    pub(crate) fn code(&self) -> Result<&[u8], ReplyError> {
        self.compiled().map(|compiled| &compiled.code[..])
    }

    /// The work of compiling it, in instructions of Lua. Follows from the text alone.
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
