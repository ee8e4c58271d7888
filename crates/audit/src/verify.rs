//! Verifies the hash chain across the files of an audit log.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader},
    path::{Path, PathBuf},
};

use crate::chain::ChainLink;

/// The extent of an intact chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerifiedChain {
    /// The numbers of the first and the last record; 0 if there are no records.
    pub first: u64,
    pub last: u64,
    /// The last line has no newline: its record is being written, or the process died while writing it.
    pub is_torn: bool,
}

/// Why the verification failed.
#[derive(Debug, thiserror::Error)]
pub enum ChainError {
    /// A file cannot be read.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The first record that breaks the chain. Either it or its predecessor was modified, or records between them are
    /// missing.
    #[error("{}, line {line}: {found} does not follow record {before}", path.display())]
    Record {
        /// The file.
        path: PathBuf,
        /// The line number, from 1.
        line: u64,
        /// A description of that line, for the message.
        found: String,
        /// The number of the last valid record.
        before: u64,
    },
}

/// Verifies the chain across these files, which may be given in any order. A directory stands for its files whose
/// names begin with `audit.log`. The first record may have any number, because earlier files may have been archived.
///
/// # Errors
/// At the first record that breaks the chain, or if a file cannot be read.
pub fn verify(paths: &[PathBuf]) -> Result<VerifiedChain, ChainError> {
    verify_each(paths, |_, _| Ok(()))
}

/// Like [`verify`], and calls `each` with the file and the line of every record that follows its predecessor, in order.
///
/// # Errors
/// As [`verify`], and the first error of `each`.
pub fn verify_each<E: From<ChainError>>(
    paths: &[PathBuf],
    mut each: impl FnMut(&Path, &[u8]) -> Result<(), E>,
) -> Result<VerifiedChain, E> {
    let mut files = Vec::new();
    for path in paths {
        for path in files_of(path)? {
            // An empty file was just created, and is skipped.
            let mut line = Vec::new();
            if open(&path)?.read_until(b'\n', &mut line).map_err(failed(&path))? > 0 {
                files.push((ChainLink::read(without_end(&line)).map_or(0, |link| link.number), path));
            }
        }
    }
    files.sort();
    files.dedup();
    let mut whole = VerifiedChain { first: 0, last: 0, is_torn: false };
    let mut last = None;
    let count = files.len();
    for (place, (_, path)) in files.into_iter().enumerate() {
        let mut reader = open(&path)?;
        let mut line = Vec::new();
        let mut number = 0;
        while reader.read_until(b'\n', &mut line).map_err(failed(&path))? > 0 {
            number += 1;
            if !line.ends_with(b"\n") && place + 1 == count {
                whole.is_torn = true;
                break;
            }
            let text = without_end(&line);
            let read = ChainLink::read(text);
            let next = match &last {
                // The hash of the first record can be verified only if it is record 1, whose predecessor is fixed.
                None if read.as_ref().is_some_and(|link| link.number > 1) => read.clone(),
                None => ChainLink::default().next(text),
                Some(before) => ChainLink::next(before, text),
            };
            let Some(next) = next else {
                let found =
                    read.map_or("a malformed line".to_owned(), |link| format!("record {}", link.number));
                return Err(ChainError::Record { path, line: number, found, before: whole.last }.into());
            };
            each(&path, text)?;
            whole.last = next.number;
            if whole.first == 0 {
                whole.first = next.number;
            }
            last = Some(next);
            line.clear();
        }
    }
    Ok(whole)
}

fn files_of(path: &Path) -> Result<Vec<PathBuf>, ChainError> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(path).map_err(failed(path))? {
        let entry = entry.map_err(failed(path))?;
        if entry.file_name().to_string_lossy().starts_with("audit.log") {
            files.push(entry.path());
        }
    }
    if files.is_empty() {
        return Err(failed(path)(io::Error::new(io::ErrorKind::NotFound, "there is no audit.log in it")));
    }
    Ok(files)
}

fn open(path: &Path) -> Result<BufReader<File>, ChainError> {
    File::open(path).map(BufReader::new).map_err(failed(path))
}

fn failed(path: &Path) -> impl Fn(io::Error) -> ChainError {
    move |source| ChainError::Io { path: path.to_owned(), source }
}

fn without_end(line: &[u8]) -> &[u8] {
    line.strip_suffix(b"\n").unwrap_or(line)
}
