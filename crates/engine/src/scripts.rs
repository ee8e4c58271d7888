//! Stores the scripts and function libraries of the shard's databases, as replicated state.
//!
//! A script that was only run, not loaded, is evicted once [`RUN_ONLY_MAX`] other such scripts have run after it. One
//! loaded by SCRIPT LOAD stays until SCRIPT FLUSH. A library is stored as its source code, with the functions that it
//! registered.

use std::{collections::BTreeMap, sync::Arc};

use meridian_script::{FunctionInfo, LibraryInfo, Program, ScriptFlags, sha1_hex};

use crate::{
    local::Local,
    running::RunningScripts,
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
    stats::ScriptStats,
};

/// Maximum number of cached scripts that were run but not loaded, as in Redis.
const RUN_ONLY_MAX: usize = 500;

/// Overhead of a script or function in bytes, besides its source code.
const FRAME_BYTES: usize = 256;

/// The scripts and functions of all databases.
#[derive(Debug, Default)]
pub(crate) struct Scripts {
    databases: BTreeMap<u32, DatabaseScripts>,
    /// The running scripts. They are replica-local, not replicated state.
    pub(crate) running: Arc<RunningScripts>,
}

/// The scripts and functions of one database.
#[derive(Clone, Debug, Default)]
pub(crate) struct DatabaseScripts {
    scripts: BTreeMap<String, Script>,
    /// The most recently loaded or run script. It is usually the next one too, and comparing source code is faster
    /// than hashing it.
    latest: Option<Arc<Program>>,
    libraries: Libraries,
    /// Counts the runs of scripts that were given as source code.
    runs: u64,
    /// The scripts that were only run, keyed by the number of their last run. All others were loaded.
    run_only: BTreeMap<u64, String>,
    /// Bytes of source code of all scripts.
    script_bytes: usize,
}

#[derive(Clone, Debug)]
struct Script {
    program: Arc<Program>,
    /// Loaded by SCRIPT LOAD.
    loaded: bool,
    /// The number of the last run in which the script was given as source code.
    run: u64,
}

/// The libraries of a database.
#[derive(Clone, Debug, Default)]
pub(crate) struct Libraries {
    by_name: BTreeMap<String, Library>,
    /// Maps function names to library names. Lookups are case-insensitive, so the keys are in lower case.
    functions: BTreeMap<String, String>,
    /// Bytes of source code of all libraries.
    text_bytes: usize,
    /// The sum of their [`generated_bytes`].
    generated_bytes: usize,
}

/// One library.
#[derive(Clone, Debug)]
pub(crate) struct Library {
    pub(crate) program: Arc<Program>,
    pub(crate) functions: Vec<FunctionInfo>,
}

/// The bytes by which the names and descriptions of a library's functions exceed its code, which can compute them.
pub(crate) fn generated_bytes(program: &Program, functions: &[FunctionInfo]) -> usize {
    // The index of functions has a copy of each name.
    let bytes = |one: &FunctionInfo| 2 * one.name.len() + one.description.as_ref().map_or(0, Vec::len);
    functions.iter().map(bytes).sum::<usize>().saturating_sub(program.text().len())
}

impl Libraries {
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    /// All libraries, ordered by name.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &Library)> {
        self.by_name.iter().map(|(name, library)| (name.as_str(), library))
    }

    pub(crate) fn function_count(&self) -> usize {
        self.functions.len()
    }

    /// Finds a function and its library by case-insensitive name.
    pub(crate) fn function(&self, name: &str) -> Option<(&FunctionInfo, &Library)> {
        let library = self.by_name.get(self.functions.get(&name.to_ascii_lowercase())?)?;
        let function = library.functions.iter().find(|function| function.name.eq_ignore_ascii_case(name))?;
        Some((function, library))
    }

    /// Adds a library, replacing one of the same name. Fails with the name of a function that another library already
    /// defines.
    pub(crate) fn insert(&mut self, program: Arc<Program>, info: LibraryInfo) -> Result<(), String> {
        let known = |name: &str| self.functions.get(&name.to_ascii_lowercase());
        let taken = info
            .functions
            .iter()
            .find(|function| known(&function.name).is_some_and(|library| *library != info.name));
        if let Some(taken) = taken {
            return Err(taken.name.clone());
        }
        self.remove(&info.name);
        for function in &info.functions {
            self.functions.insert(function.name.to_ascii_lowercase(), info.name.clone());
        }
        self.text_bytes += program.text().len();
        self.generated_bytes += generated_bytes(&program, &info.functions);
        self.by_name.insert(info.name, Library { program, functions: info.functions });
        Ok(())
    }

    pub(crate) fn remove(&mut self, name: &str) -> bool {
        let Some(library) = self.by_name.remove(name) else { return false };
        self.text_bytes -= library.program.text().len();
        self.generated_bytes -= generated_bytes(&library.program, &library.functions);
        for function in &library.functions {
            self.functions.remove(&function.name.to_ascii_lowercase());
        }
        true
    }
}

/// A script by its SHA-1, or a library by its name.
#[derive(Debug)]
pub(crate) enum Loadable {
    Script(String),
    Library(String),
}

impl DatabaseScripts {
    pub(crate) fn has(&self, loadable: &Loadable) -> bool {
        match loadable {
            Loadable::Script(sha) => self.scripts.contains_key(sha),
            Loadable::Library(name) => self.libraries.contains(name),
        }
    }

    /// Undoes the loading of something new.
    pub(crate) fn unload(&mut self, loadable: &Loadable) {
        match loadable {
            Loadable::Script(sha) => {
                self.script_bytes -= self.scripts.remove(sha).map_or(0, |script| script.program.text().len());
                self.latest = None;
            }
            Loadable::Library(name) => _ = self.libraries.remove(name),
        }
    }

    /// Bytes that count against the memory limit of the database.
    pub(crate) fn bytes(&self) -> usize {
        let frames = self.scripts.len() + self.libraries.function_count();
        self.script_bytes + self.libraries.text_bytes + frames * FRAME_BYTES
    }

    /// Further bytes, which count in the default database too: a short library can compute megabytes. Earlier releases
    /// do not count them.
    pub(crate) fn generated_bytes(&self, _: Local) -> usize {
        self.libraries.generated_bytes
    }

    /// The number of scripts and functions.
    pub(crate) fn entries(&self) -> usize {
        self.scripts.len() + self.libraries.function_count()
    }

    pub(crate) fn libraries(&self) -> &Libraries {
        &self.libraries
    }

    pub(crate) fn libraries_mut(&mut self) -> &mut Libraries {
        &mut self.libraries
    }

    /// Finds a script by its SHA-1, ignoring case.
    pub(crate) fn script(&self, sha: &[u8]) -> Option<&Arc<Program>> {
        self.known(sha).map(|script| &script.program)
    }

    /// Finds a script by its source code.
    pub(crate) fn by_text(&self, text: &[u8]) -> Option<&Arc<Program>> {
        let latest = self.latest.as_ref().filter(|latest| latest.text() == text);
        latest.or_else(|| self.scripts.get(&sha1_hex(text)).map(|script| &script.program))
    }

    /// Whether a script was loaded, and its source code, by its SHA-1, ignoring case.
    pub(crate) fn source_of(&self, sha: &[u8]) -> Option<(bool, &[u8])> {
        self.known(sha).map(|script| (script.loaded, script.program.text()))
    }

    fn known(&self, sha: &[u8]) -> Option<&Script> {
        let sha = std::str::from_utf8(sha).ok()?;
        self.scripts.get(sha).or_else(|| self.scripts.get(&sha.to_ascii_lowercase()))
    }

    /// Caches a script that was loaded, or run from its source code.
    pub(crate) fn learn(&mut self, program: &Arc<Program>, loaded: bool) {
        self.runs += u64::from(!loaded);
        let run = self.runs;
        match self.scripts.get_mut(program.sha()) {
            Some(script) => {
                let sha = if script.loaded { None } else { self.run_only.remove(&script.run) };
                script.loaded |= loaded;
                if !loaded {
                    script.run = run;
                }
                if !script.loaded {
                    self.run_only.insert(run, sha.unwrap_or_else(|| program.sha().to_owned()));
                }
            }
            None => {
                self.insert(Script { program: Arc::clone(program), loaded, run });
                self.forget_oldest();
            }
        }
        self.latest = Some(Arc::clone(program));
    }

    /// Adds a script that is not cached yet.
    fn insert(&mut self, script: Script) {
        let sha = script.program.sha();
        if !script.loaded {
            self.run_only.insert(script.run, sha.to_owned());
        }
        self.script_bytes += script.program.text().len();
        self.scripts.insert(sha.to_owned(), script);
    }

    fn forget_oldest(&mut self) {
        if self.run_only.len() > RUN_ONLY_MAX
            && let Some((_, sha)) = self.run_only.pop_first()
            && let Some(script) = self.scripts.remove(&sha)
        {
            self.script_bytes -= script.program.text().len();
        }
    }

    /// Whether there are no scripts and no libraries.
    pub(crate) fn is_empty(&self) -> bool {
        self.scripts.is_empty() && self.libraries.by_name.is_empty()
    }

    pub(crate) fn forget_scripts(&mut self) {
        self.scripts.clear();
        self.run_only.clear();
        self.script_bytes = 0;
        self.latest = None;
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.runs);
        put_varint(out, self.scripts.len() as u64);
        for script in self.scripts.values() {
            out.push(u8::from(script.loaded));
            put_varint(out, script.run);
            put_bytes(out, script.program.text());
        }
        put_varint(out, self.libraries.by_name.len() as u64);
        for (name, library) in self.libraries.iter() {
            put_bytes(out, name.as_bytes());
            put_bytes(out, library.program.text());
            put_varint(out, library.functions.len() as u64);
            for function in &library.functions {
                put_bytes(out, function.name.as_bytes());
                out.push(function.flags.bits());
                out.push(u8::from(function.description.is_some()));
                put_bytes(out, function.description.as_deref().unwrap_or_default());
            }
        }
    }

    /// Decodes and adds the output of [`DatabaseScripts::encode`].
    fn decode(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        self.runs = input.varint()?;
        for _ in 0..input.varint()? {
            let loaded = input.byte()? != 0;
            let run = input.varint()?;
            let text = input.bytes()?;
            self.insert(Script { program: Arc::new(Program::script(text)), loaded, run });
        }
        for _ in 0..input.varint()? {
            let name = text(input)?;
            let program = Arc::new(Program::library(input.bytes()?));
            let mut functions = Vec::new();
            for _ in 0..input.varint()? {
                let name = text(input)?;
                let flags = ScriptFlags::from_bits(input.byte()?).ok_or(CorruptSnapshot::Malformed)?;
                let described = input.byte()? != 0;
                let description = input.bytes()?;
                let description = described.then(|| description.to_vec());
                functions.push(FunctionInfo { name, description, flags });
            }
            let inserted = self.libraries.insert(program, LibraryInfo { name, functions });
            inserted.map_err(|_| CorruptSnapshot::Malformed)?;
        }
        Ok(())
    }
}

impl Scripts {
    /// A database's scripts and functions, if it has ever had any.
    pub(crate) fn of(&self, database: u32) -> Option<&DatabaseScripts> {
        self.databases.get(&database)
    }

    pub(crate) fn of_mut(&mut self, database: u32) -> &mut DatabaseScripts {
        self.databases.entry(database).or_default()
    }

    /// Statistics of a database's scripts and functions.
    pub(crate) fn stats(&self, database: u32) -> ScriptStats {
        let mut stats = ScriptStats::default();
        if let Some(known) = self.databases.get(&database) {
            stats.loaded += known.scripts.len() - known.run_only.len();
            stats.run += known.run_only.len();
            stats.libraries += known.libraries.by_name.len();
            stats.functions += known.libraries.function_count();
            stats.script_bytes += known.script_bytes;
            stats.library_bytes += known.libraries.text_bytes + known.libraries.generated_bytes;
        }
        stats
    }

    pub(crate) fn databases(&self) -> impl Iterator<Item = u32> {
        self.databases.keys().copied()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.databases.is_empty()
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.databases.len() as u64);
        for (database, known) in &self.databases {
            put_varint(out, u64::from(*database));
            known.encode(out);
        }
    }

    /// Appends one database's scripts and functions; nothing if it has never had any.
    pub(crate) fn encode_of(&self, database: u32, out: &mut Vec<u8>) {
        if let Some(known) = self.databases.get(&database) {
            known.encode(out);
        }
    }

    /// Replaces a database's scripts and functions with the output of [`Scripts::encode_of`].
    pub(crate) fn decode_of(&mut self, database: u32, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        self.forget(database);
        if !input.is_empty() {
            self.of_mut(database).decode(input)?;
        }
        Ok(())
    }

    /// Adds the scripts that [`Scripts::encode_of`] wrote to the database's existing ones.
    pub(crate) fn merge_of(&mut self, database: u32, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        if input.is_empty() {
            return Ok(());
        }
        let mut other = DatabaseScripts::default();
        other.decode(input)?;
        let mut scripts: Vec<Script> = other.scripts.into_values().collect();
        scripts.sort_by_key(|script| script.run);
        let known = self.of_mut(database);
        for script in scripts.iter() {
            known.learn(&script.program, script.loaded);
        }
        Ok(())
    }

    /// Removes a database's scripts and functions.
    pub(crate) fn forget(&mut self, database: u32) {
        self.databases.remove(&database);
    }

    pub(crate) fn decode(input: &mut Input<'_>) -> Result<Scripts, CorruptSnapshot> {
        let mut scripts = Scripts::default();
        for _ in 0..input.varint()? {
            let database = u32::try_from(input.varint()?).map_err(|_| CorruptSnapshot::Malformed)?;
            scripts.of_mut(database).decode(input)?;
        }
        Ok(scripts)
    }
}

fn text(input: &mut Input<'_>) -> Result<String, CorruptSnapshot> {
    String::from_utf8(input.bytes()?.to_vec()).map_err(|_| CorruptSnapshot::Malformed)
}
