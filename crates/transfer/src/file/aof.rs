//! Append-only files of Redis. Their commands run in an engine of this process, so the target gets only the final state.

use std::{
    collections::BTreeSet,
    io::{BufRead, Read},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use meridian_command::{Command, EngineCommand, Protocol, resolve};
use meridian_engine::{Engine, Overflow};
use meridian_resp::{Progress, RequestLimits, RequestParser};
use meridian_rt::clock::wall_ms;
use meridian_topology::{DatabaseId, Slot};

use super::snapshot::{InputFile, VerifiedSnapshot, spool};
use crate::{BareEngine, TransferError, overflow_in, replay_memory_bytes};

/// The engine's time. As in Redis, no key expires during the replay: a later command may still change or persist it.
const REPLAY_TIME_MS: u64 = 1;
/// Expiry times below this, in 2001, come from a relative time in a command, which counts from the replay as in Redis.
const RELATIVE_BELOW_MS: u64 = 1_000_000_000_000;
/// Bytes that are read, or copied out of the engine, at once.
const CHUNK_BYTES: usize = 1 << 20;
const MANIFEST_BYTES_MAX: u64 = 1 << 20;
const ADVICE: &str = "nothing was imported: load the file into a Redis, and import from that server";

/// A replicated setting for the engine that replays an append-only file.
#[derive(Clone, Copy, Debug)]
pub struct ReplaySetting {
    /// Its name in CONFIG SET.
    pub name: &'static str,
    /// Its value.
    pub value: &'static str,
}

/// As in Redis, a command of a file may take any work and memory. Only an endless script must end.
const NO_LIMITS: [ReplaySetting; 4] = {
    let value = "9223372036854775807";
    [
        ReplaySetting { name: "batch-max-work", value },
        ReplaySetting { name: "command-max-work", value },
        ReplaySetting { name: "command-max-memory", value },
        ReplaySetting { name: "script-max-instructions", value: "5000000000" },
    ]
};

/// Whether a file that begins with these bytes begins with a snapshot.
pub(super) fn has_preamble(head: &[u8]) -> bool {
    head.starts_with(b"REDIS") || head.starts_with(b"VALKEY")
}

/// The files to replay, if `path` is a folder of append-only files, its parent, or its manifest.
///
/// # Errors
/// If it is another folder, or only one of the files of a manifest.
pub(super) fn parts(path: &Path) -> Result<Option<Vec<PathBuf>>, TransferError> {
    let shown = path.display();
    if path.is_dir() {
        return match &[manifests(path), manifests(&path.join("appendonlydir"))].concat()[..] {
            [manifest] => listed(manifest).map(Some),
            [] => Err(TransferError::invalid(format!(
                "{shown} is a folder without a manifest of append-only files: name a file"
            ))),
            _ => Err(TransferError::invalid(format!("{shown} has several manifests: name one"))),
        };
    }
    if is_manifest(path) {
        return listed(path).map(Some);
    }
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // An unreadable manifest beside the file says nothing about it.
    let mut siblings = manifests(folder).into_iter().filter_map(|manifest| listed(&manifest).ok());
    if siblings.any(|parts| parts.len() > 1 && parts.iter().any(|part| part.file_name() == path.file_name()))
    {
        return Err(TransferError::invalid(format!(
            "{shown} holds only a part of the data: import the folder {}",
            folder.display()
        )));
    }
    Ok(None)
}

fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "manifest")
}

fn manifests(folder: &Path) -> Vec<PathBuf> {
    let paths = folder.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| is_manifest(path)).collect()
}

/// The base file of a manifest, then its incremental files.
fn listed(manifest: &Path) -> Result<Vec<PathBuf>, TransferError> {
    let failed =
        |error: &dyn std::fmt::Display| TransferError::invalid(format!("{}: {error}", manifest.display()));
    let mut text = Vec::new();
    let read =
        std::fs::File::open(manifest).and_then(|file| file.take(MANIFEST_BYTES_MAX).read_to_end(&mut text));
    read.map_err(|error| failed(&error))?;
    let names = parse_aof_manifest(&text).map_err(|error| failed(&error))?;
    Ok(names.iter().map(|name| manifest.with_file_name(name)).collect())
}

/// The file names in a manifest of append-only files: the base file, then the incremental ones.
///
/// # Errors
/// [`TransferError::Invalid`] if the text is not such a manifest, or lists no files.
pub fn parse_aof_manifest(text: &[u8]) -> Result<Vec<String>, TransferError> {
    let text = [text, b"\n"].concat();
    // Its lines are quoted like inline commands.
    let mut parser = RequestParser::new();
    let mut parts = Vec::new();
    while parser.parse(&text, &RequestLimits::default()).map_err(TransferError::invalid)? == Progress::Command
    {
        let words: Vec<&[u8]> = parser.args(&text).collect();
        if words.first().is_none_or(|word| word.starts_with(b"#")) {
            continue;
        }
        let field =
            |name: &[u8]| words.as_chunks::<2>().0.iter().find(|pair| pair[0] == name).map(|pair| pair[1]);
        let name =
            field(b"file").and_then(|name| std::str::from_utf8(name).ok()).filter(|name| !name.contains('/'));
        match (name, field(b"type")) {
            (Some(name), Some(b"b")) => parts.insert(0, name.to_owned()),
            (Some(name), Some(b"i")) => parts.push(name.to_owned()),
            (Some(_), Some(b"h")) => {}
            _ => return Err(TransferError::invalid("this is not a manifest of append-only files")),
        }
    }
    if parts.is_empty() { Err(TransferError::invalid("the manifest lists no files")) } else { Ok(parts) }
}

/// The state after all commands of the files, written into the empty file `scratch`.
///
/// # Errors
/// If a file is damaged or cut short, or one of its commands fails here.
pub(super) fn replay(
    scratch: InputFile,
    parts: &[InputFile],
    settings: &[ReplaySetting],
) -> Result<VerifiedSnapshot, TransferError> {
    let mut replay = AofReplay {
        bare: BareEngine { engine: Engine::new(0) },
        overflow: overflow_in(std::env::temp_dir(), replay_memory_bytes()),
        db: 0,
        is_in_transaction: false,
        has_search: false,
    };
    let now = wall_ms();
    replay.bare.engine.load_foreign_log(now);
    for ReplaySetting { name, value } in NO_LIMITS.iter().chain(settings) {
        replay
            .execute(EngineCommand::Setting, &[name.as_bytes(), value.as_bytes()])
            .map_err(|error| scratch.failed(error))?;
    }
    let mut modules = Vec::new();
    for part in parts {
        let mut reader = part.reader()?;
        if has_preamble(reader.fill_buf().map_err(|error| part.failed(error))?) {
            drop(reader);
            let contents;
            (contents, reader) = part.read_snapshot(|key| {
                let db = key.db.to_string();
                let at = key.expires_at.unwrap_or(0).to_string();
                let restored = replay.call(&[b"SELECT", db.as_bytes()]);
                let restored = restored.and_then(|()| {
                    replay.call(&[b"RESTORE", &key.name, at.as_bytes(), &key.payload, b"ABSTTL"])
                });
                restored.map_err(|error| {
                    part.failed(format!("the key \"{}\": {error}; {ADVICE}", key.name.escape_ascii()))
                })
            })?;
            for library in &contents.libraries {
                replay
                    .call(&[b"FUNCTION", b"LOAD", library])
                    .map_err(|error| part.failed(format!("{error}; {ADVICE}")))?;
            }
            modules.extend(contents.modules);
        }
        replay.db = 0;
        replay.commands(reader).map_err(|error| part.failed(error))?;
    }
    modules.extend(replay.has_search.then(|| "search".to_owned()));
    let mut state = replay.into_snapshot(scratch)?.with_relative_times(RELATIVE_BELOW_MS, now);
    state.contents.modules = modules;
    Ok(state)
}

struct AofReplay {
    bare: BareEngine,
    overflow: Overflow,
    db: u8,
    is_in_transaction: bool,
    /// Whether a command about search indexes was skipped.
    has_search: bool,
}

impl AofReplay {
    fn commands(&mut self, mut reader: impl Read) -> Result<(), String> {
        let limits =
            RequestLimits { bulk: u32::MAX as usize, args: i32::MAX as usize, ..RequestLimits::default() };
        let mut parser = RequestParser::new();
        let mut buffer = Vec::new();
        while (&mut reader)
            .take(CHUNK_BYTES as u64)
            .read_to_end(&mut buffer)
            .map_err(|error| error.to_string())?
            > 0
        {
            while parser.parse(&buffer, &limits).map_err(|error| format!("the file is damaged: {error}"))?
                == Progress::Command
            {
                let words: Vec<&[u8]> = parser.args(&buffer).collect();
                let Some(name) = words.first().filter(|name| !name.starts_with(b"#")) else { continue };
                let name = name[..name.len().min(64)].escape_ascii();
                self.call(&words).map_err(|error| format!("the command {name} fails: {error}; {ADVICE}"))?;
            }
            buffer.drain(..parser.take_consumed());
        }
        if buffer.is_empty() && !self.is_in_transaction {
            return Ok(());
        }
        Err("the file ends inside a command or transaction: cut that off with redis-check-aof --fix"
            .to_owned())
    }

    fn call(&mut self, words: &[&[u8]]) -> Result<(), String> {
        match (&words[0].to_ascii_uppercase()[..], &words[1..]) {
            (b"SELECT", [number]) => {
                let number = std::str::from_utf8(number).ok().and_then(|number| number.parse().ok());
                self.db = number
                    .filter(|number| *number < crate::DB_INDEX_COUNT)
                    .ok_or("meridian has the databases 0 to 15")?;
            }
            (b"MULTI", []) => self.is_in_transaction = true,
            (b"EXEC", []) => self.is_in_transaction = false,
            _ if crate::follow::is_search_command(words) => self.has_search = true,
            _ if crate::changes_nothing(words) => {}
            _ => match resolve(words).map_err(|error| error.text().into_owned())? {
                (Command::Engine(command), name_len) => return self.execute(command, &words[name_len..]),
                (Command::Proxy(_), _) => return Err("it is not a data command".to_owned()),
            },
        }
        Ok(())
    }

    fn execute(&mut self, command: EngineCommand, args: &[&[u8]]) -> Result<(), String> {
        let record = BareEngine::record(command, Protocol::Resp2, self.db, args);
        match &self.bare.apply(&record, REPLAY_TIME_MS).map_err(|error| error.to_string())?.reply[..] {
            [b'-', error @ ..] => Err(String::from_utf8_lossy(error).trim_end().to_owned()),
            _ => self.bare.engine.overflow_into(&mut self.overflow).map_err(|error| error.to_string()),
        }
    }

    fn into_snapshot(mut self, scratch: InputFile) -> Result<VerifiedSnapshot, TransferError> {
        let name = scratch.name.clone();
        let slots: BTreeSet<Slot> = Slot::all().collect();
        let copying = self.bare.engine.begin_copy(DatabaseId::DEFAULT, 0, &slots, 1);
        let copying = copying.ok_or_else(|| scratch.failed("the replayed data cannot be copied"))?;
        let libraries: Vec<Bytes> = copying.libraries.iter().cloned().map(Bytes::from).collect();
        spool(scratch, &libraries, |add| {
            while let Some(mut copied) = self
                .bare
                .engine
                .copied(&copying, CHUNK_BYTES)
                .map_err(|error| TransferError::input(&name, error))?
            {
                while let Some(items) = copied.next_items(&slots) {
                    add(&items.map_err(|error| TransferError::input(&name, error))?.0)?;
                }
            }
            Ok(())
        })
    }
}
