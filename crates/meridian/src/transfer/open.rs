//! Finds out from its contents which format a file, a folder or standard input has.

use std::{
    fs::File,
    io::{self, IsTerminal, Read},
    path::Path,
};

use super::{
    aof, jsonl,
    snapshot::{Input, Verified, no_room, temporary},
};
use crate::failure::Failure;

/// Reads and checks `from`; `-` is standard input.
///
/// # Errors
/// If it cannot be read, is damaged, or has no known format.
pub(crate) fn open(from: &str) -> Result<Verified, Failure> {
    let input = if from == "-" {
        if io::stdin().is_terminal() {
            return Err(Failure::usage("standard input is a terminal: pipe a file into the command"));
        }
        copied("standard input", io::stdin().lock())?
    } else if let Some(parts) = aof::parts(Path::new(from))? {
        return aof::replay(from, &parts.iter().map(|part| input(part)).collect::<Result<Vec<_>, _>>()?);
    } else {
        input(Path::new(from))?
    };
    let mut head = Vec::new();
    input.reader()?.take(256).read_to_end(&mut head).map_err(|error| input.failed(error))?;
    let name = input.name.clone();
    if aof::has_preamble(&head) {
        return Verified::check(input)?.or_else(|input| aof::replay(&name, &[input]));
    }
    match head.strip_prefix(jsonl::BOM).unwrap_or(&head).trim_ascii_start() {
        [b'*', b'0'..=b'9', ..] | [b'#', b'T', b'S', b':', ..] => aof::replay(&name, &[input]),
        [b'{', ..] => jsonl::read(&input),
        [] => Err(Failure::usage(format!("{name} is empty"))),
        _ => Err(Failure::usage(format!(
            "{name}: this is no snapshot file of Redis or Valkey, no append-only file, and no JSON Lines in UTF-8"
        ))),
    }
}

fn input(path: &Path) -> Result<Input, Failure> {
    let name = path.display().to_string();
    let file = File::open(path).map_err(|error| {
        let advice = if name.contains(':') { "; a server is written as redis://host:port" } else { "" };
        Failure::usage(format!("{name}: {error}{advice}"))
    })?;
    // A pipe, such as `<(zstdcat dump.rdb.zst)`, can be read only once.
    if file.metadata().is_ok_and(|file| file.is_file()) {
        Ok(Input { name, file })
    } else {
        copied(&name, file)
    }
}

fn copied(name: &str, mut from: impl Read) -> Result<Input, Failure> {
    let mut file = temporary()?;
    io::copy(&mut from, &mut file)
        .map_err(|error| Failure::running(format!("{name}: {}", no_room(error))))?;
    Ok(Input { name: name.to_owned(), file })
}
