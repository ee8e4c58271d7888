//! FUNCTION and its subcommands, which manage a database's function libraries.

use std::sync::Arc;

use meridian_command::{Args, ReplyError, ReplyWriter};
use meridian_script::{LibraryInfo, Program, RunOptions, last_run_work, library_head, load_library};
use meridian_topology::Feature;

use super::{
    payload,
    run::terms,
    script::{check_mode, compile, kill_running},
};
use crate::{
    budget::Meter,
    family::Outcome,
    keyspace::{Reader, Writer},
    local::Local,
    running::FunctionCall,
    scripts::{Libraries, Library, Loadable, generated_bytes},
};

/// The instruction limit for a library's code while it registers its functions. `LOAD_BYTES` is the memory limit.
const LOAD_INSTRUCTIONS: u64 = 10_000_000;
const LOAD_BYTES: usize = 64 << 20;

/// The run options and the budget for loading libraries.
struct Loader<'m> {
    terms: RunOptions,
    meter: &'m Meter,
}

impl<'m> Loader<'m> {
    fn of(writer: &Writer<'m>) -> Loader<'m> {
        let terms = terms(&writer.reader(), writer.format(), 0);
        Loader {
            terms: RunOptions { instructions: LOAD_INSTRUCTIONS, memory_bytes: LOAD_BYTES, ..terms },
            meter: writer.meter(),
        }
    }
}

pub(crate) fn load(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let (replace, text) = match args.as_slice() {
        [text] => (false, *text),
        [option, text] if option.eq_ignore_ascii_case(b"REPLACE") => (true, *text),
        [option, ..] if option.eq_ignore_ascii_case(b"REPLACE") => {
            return Err(ReplyError::unknown_option_given(&args[1]));
        }
        [option, ..] => return Err(ReplyError::unknown_option_given(option)),
        [] => return Err(ReplyError::INTERNAL_MALFORMED),
    };
    let loader = Loader::of(writer);
    // The budget must not refuse the command once it counts as a change.
    let library = prepare(writer.scripts().libraries(), text, replace, &loader, ReplyError::library_exists)?;
    let scripts = writer.scripts_to_load(Loadable::Library(library.info.name.clone()));
    let name = library.add_to(scripts.libraries_mut())?;
    writer.record_functions();
    reply.bulk(name.as_bytes());
    Ok(())
}

/// A library that has been compiled and run.
struct PreparedLibrary {
    name: String,
    program: Program,
    info: LibraryInfo,
}

impl PreparedLibrary {
    /// Registers the library, and returns its name.
    fn add_to(self, libraries: &mut Libraries) -> Result<String, ReplyError> {
        let inserted = libraries.insert(Arc::new(self.program), self.info);
        inserted.map_err(|function| ReplyError::function_exists(&function))?;
        Ok(self.name)
    }
}

/// Compiles and runs a library. `exists` builds the error for a name that is taken when `replace` is not set.
fn prepare(
    libraries: &Libraries,
    text: &[u8],
    replace: bool,
    loader: &Loader<'_>,
    exists: fn(&str) -> ReplyError,
) -> Result<PreparedLibrary, ReplyError> {
    let head = library_head(text)?;
    if !replace && libraries.contains(&head.name) {
        return Err(exists(&head.name));
    }
    loader.meter.grow(text.len())?;
    let program = compile(loader.meter, text, Program::library)?;
    let info = load_library(&program, &loader.terms);
    loader.meter.note(last_run_work());
    let info = info?;
    if loader.meter.format().has(Feature::MeteredData) {
        loader.meter.grow(generated_bytes(&program, &info.functions))?;
    }
    Ok(PreparedLibrary { name: head.name, program, info })
}

pub(crate) fn delete(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let name = String::from_utf8_lossy(&args[0]);
    if !writer.scripts_mut().libraries_mut().remove(&name) {
        return Err(ReplyError::LIBRARY_NOT_FOUND);
    }
    writer.record_functions();
    reply.ok();
    Ok(())
}

pub(crate) fn flush(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    if args.len() > 1 {
        return Err(ReplyError::subcommand_syntax(b"flush", "FUNCTION"));
    }
    check_mode(args, ReplyError::FUNCTION_FLUSH_MODE)?;
    *writer.scripts_mut().libraries_mut() = Libraries::default();
    writer.record_functions();
    reply.ok();
    Ok(())
}

pub(crate) fn dump(reader: &Reader<'_>, _: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let known = reader.scripts().map(|known| known.libraries());
    let texts = known.into_iter().flat_map(Libraries::iter).map(|(_, library)| library.program.text());
    reply.bulk(&payload::encode(texts));
    Ok(())
}

pub(crate) fn restore(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    if args.len() > 2 {
        return Err(ReplyError::subcommand_syntax(b"restore", "FUNCTION"));
    }
    let (flush, replace) = match args.get(1) {
        None => (false, false),
        Some(policy) if policy.eq_ignore_ascii_case(b"APPEND") => (false, false),
        Some(policy) if policy.eq_ignore_ascii_case(b"REPLACE") => (false, true),
        Some(policy) if policy.eq_ignore_ascii_case(b"FLUSH") => (true, false),
        Some(_) => return Err(ReplyError::FUNCTION_POLICY),
    };
    let texts = payload::decode(&args[0])?;
    writer.meter().spend(writer.scripts().libraries().function_count() * 50)?;
    let mut libraries = if flush { Libraries::default() } else { writer.scripts().libraries().clone() };
    for text in &texts {
        prepare(&libraries, text, replace, &Loader::of(writer), ReplyError::restored_library_exists)?
            .add_to(&mut libraries)?;
    }
    *writer.scripts_mut().libraries_mut() = libraries;
    writer.record_functions();
    reply.ok();
    Ok(())
}

pub(crate) fn list(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let mut pattern = None;
    let mut with_code = false;
    let mut words = args.iter();
    while let Some(word) = words.next() {
        if !with_code && word.eq_ignore_ascii_case(b"WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && word.eq_ignore_ascii_case(b"LIBRARYNAME") {
            pattern = Some(words.next().ok_or(ReplyError::LIBRARY_NAME_MISSING)?);
        } else {
            return Err(ReplyError::function_list_argument(word));
        }
    }
    let known = reader.scripts().map(|known| known.libraries());
    let all = known.into_iter().flat_map(Libraries::iter);
    let found: Vec<_> = reader.meter().matching(|steps| {
        all.filter(|(name, _)| pattern.is_none_or(|pattern| steps.glob(pattern, name.as_bytes(), true)))
            .collect()
    })?;
    reply.array(found.len());
    for (name, library) in found {
        describe(name, library, with_code, reply);
    }
    Ok(())
}

fn describe(name: &str, library: &Library, with_code: bool, reply: &mut ReplyWriter<'_>) {
    reply.map(if with_code { 4 } else { 3 });
    reply.bulk(b"library_name");
    reply.bulk(name.as_bytes());
    reply.bulk(b"engine");
    reply.bulk(b"LUA");
    reply.bulk(b"functions");
    reply.array(library.functions.len());
    for function in &library.functions {
        reply.map(3);
        reply.bulk(b"name");
        reply.bulk(function.name.as_bytes());
        reply.bulk(b"description");
        reply.bulk_or_null(function.description.as_deref());
        reply.bulk(b"flags");
        let flags = function.flags.names();
        reply.set(flags.len());
        for flag in flags {
            reply.simple(flag);
        }
    }
    if with_code {
        reply.bulk(b"library_code");
        reply.bulk(library.program.text());
    }
}

/// The number of a database's libraries and functions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LibraryCounts {
    libraries: usize,
    functions: usize,
}

impl LibraryCounts {
    pub(super) fn of(reader: &Reader<'_>) -> LibraryCounts {
        let known = reader.scripts();
        LibraryCounts {
            libraries: known.map_or(0, |known| known.libraries().iter().len()),
            functions: known.map_or(0, |known| known.libraries().function_count()),
        }
    }
}

pub(crate) fn stats(local: Local, reader: &Reader<'_>, _: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let (running, database) = reader.running(local);
    write_stats(running.function(database).as_ref(), LibraryCounts::of(reader), reader.now_ms(), reply);
    Ok(())
}

/// Writes the reply to FUNCTION STATS at the shard's time `now_ms`.
pub(crate) fn write_stats(
    running: Option<&FunctionCall>,
    counts: LibraryCounts,
    now_ms: u64,
    reply: &mut ReplyWriter<'_>,
) {
    reply.map(2);
    reply.bulk(b"running_script");
    match running {
        None => reply.null(),
        Some(call) => {
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(&call.words[1]);
            reply.bulk(b"command");
            reply.array(call.words.len());
            call.words.iter().for_each(|word| reply.bulk(word));
            reply.bulk(b"duration_ms");
            reply.integer(now_ms.saturating_sub(call.began_ms).cast_signed());
        }
    }
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.integer(counts.libraries as i64);
    reply.bulk(b"functions_count");
    reply.integer(counts.functions as i64);
}

pub(crate) fn kill(local: Local, reader: &Reader<'_>, _: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    kill_running(local, reader, true, reply)
}
