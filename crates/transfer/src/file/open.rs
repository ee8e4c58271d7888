//! Opens a file, a folder, a stream or bytes in memory, and detects the format from the contents.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use super::{
    aof::{self, ReplaySetting},
    jsonl,
    snapshot::{InputFile, VerifiedSnapshot, no_room, temporary},
};
use crate::TransferError;

impl VerifiedSnapshot {
    /// Reads and checks a file of any format, or a folder of append-only files.
    pub(crate) fn from_path(path: &Path) -> Result<VerifiedSnapshot, TransferError> {
        let Some(parts) = aof::parts(path)? else { return detect(input(path)?, &[]) };
        let parts = parts.iter().map(|part| input(part)).collect::<Result<Vec<_>, _>>()?;
        aof::replay(InputFile::on_disk(&path.display().to_string(), temporary()?), &parts, &[])
    }

    /// Reads and checks a stream of any format, through a temporary file.
    pub(crate) fn from_stream(name: &str, stream: impl Read) -> Result<VerifiedSnapshot, TransferError> {
        detect(copied(name, stream)?, &[])
    }

    /// Reads and checks an RDB file, an append-only file or JSON Lines, with or without gzip. The disk is not used.
    ///
    /// The commands of an append-only file run without a limit of work or memory, as they do in Redis, unless `settings`
    /// set one.
    ///
    /// # Errors
    /// [`TransferError::Invalid`] if the format is unknown, [`TransferError::Input`] if the data is damaged.
    pub fn from_bytes(bytes: &[u8], settings: &[ReplaySetting]) -> Result<VerifiedSnapshot, TransferError> {
        detect(InputFile::in_memory(bytes), settings)
    }
}

fn detect(input: InputFile, settings: &[ReplaySetting]) -> Result<VerifiedSnapshot, TransferError> {
    let mut head = Vec::new();
    input.reader()?.take(256).read_to_end(&mut head).map_err(|error| input.failed(error))?;
    let name = input.name.clone();
    if aof::has_preamble(&head) {
        return VerifiedSnapshot::check(input)?
            .or_else(|input| aof::replay(input.scratch(&name)?, &[input], settings));
    }
    match head.strip_prefix(jsonl::BOM).unwrap_or(&head).trim_ascii_start() {
        [b'*', b'0'..=b'9', ..] | [b'#', b'T', b'S', b':', ..] => {
            aof::replay(input.scratch(&name)?, &[input], settings)
        }
        [b'{', ..] => jsonl::read(&input),
        [] => Err(TransferError::invalid(format!("{name} is empty"))),
        _ => Err(TransferError::invalid(format!(
            "{name}: unknown format: expected an RDB file, an append-only file or JSON Lines in UTF-8"
        ))),
    }
}

fn input(path: &Path) -> Result<InputFile, TransferError> {
    let name = path.display().to_string();
    let file = File::open(path).map_err(|error| {
        let advice = if name.contains(':') { "; a server is written as redis://host:port" } else { "" };
        TransferError::invalid(format!("{name}: {error}{advice}"))
    })?;
    // A pipe, such as `<(zstdcat dump.rdb.zst)`, can be read only once.
    if file.metadata().is_ok_and(|file| file.is_file()) {
        Ok(InputFile::on_disk(&name, file))
    } else {
        copied(&name, file)
    }
}

fn copied(name: &str, mut from: impl Read) -> Result<InputFile, TransferError> {
    let mut file = temporary()?;
    io::copy(&mut from, &mut file).map_err(|error| TransferError::input(name, no_room(error)))?;
    Ok(InputFile::on_disk(name, file))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(bytes: &[u8]) -> Result<Vec<Vec<u8>>, TransferError> {
        let mut names = Vec::new();
        VerifiedSnapshot::from_bytes(bytes, &[])?.each_key(|key| {
            names.push(key.name);
            Ok(())
        })?;
        Ok(names)
    }

    #[test]
    fn bytes_in_memory_are_read_like_files() {
        let commands = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";
        let line = br#"{"type":"string","key":"k","value":"v"}"#;
        for whole in [&commands[..], line] {
            assert_eq!(keys(whole).unwrap(), [b"k"]);
            assert!(matches!(keys(&whole[..whole.len() - 3]), Err(TransferError::Input { .. })));
        }
        assert!(keys(b"REDIS0009\xff\0\0\0\0\0\0\0\0").unwrap().is_empty());
        assert!(matches!(keys(b"other"), Err(TransferError::Invalid(_))));
    }
}
