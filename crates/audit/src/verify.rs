//! Checks files of a log: whether every record follows the one before it.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader},
    path::{Path, PathBuf},
};

use crate::chain::Link;

/// The files hold a whole chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerifiedChain {
    /// Numbers of the first and the last record; 0 if there is none.
    pub first: u64,
    pub last: u64,
    /// The last line has no end: its record is being written, or was when the process died.
    pub is_torn: bool,
}

/// Why the files hold no whole chain.
#[derive(Debug, thiserror::Error)]
pub enum ChainError {
    /// A file cannot be read.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The first record that does not follow the one before it: it or that one was changed, or others between them are missing.
    #[error("{}, line {line}: {found} does not follow record {before}", path.display())]
    Record {
        /// The file.
        path: PathBuf,
        /// Counted from one.
        line: u64,
        /// What is there.
        found: String,
        /// The last record that fits.
        before: u64,
    },
}

/// Checks the files, in whatever order they are named. Of a directory those count whose names begin with `audit.log`. The
/// first record may have any number: earlier files may be elsewhere.
///
/// # Errors
/// At the first record that does not fit, and if a file cannot be read.
pub fn verify(paths: &[PathBuf]) -> Result<VerifiedChain, ChainError> {
    let mut files = Vec::new();
    for path in paths {
        for path in files_of(path)? {
            // One that is empty was just begun.
            let mut line = Vec::new();
            if open(&path)?.read_until(b'\n', &mut line).map_err(failed(&path))? > 0 {
                files.push((Link::read(without_end(&line)).map_or(0, |link| link.number), path));
            }
        }
    }
    files.sort();
    files.dedup();
    let (mut whole, mut last) = (VerifiedChain { first: 0, last: 0, is_torn: false }, None);
    let count = files.len();
    for (place, (_, path)) in files.into_iter().enumerate() {
        let (mut reader, mut line, mut number) = (open(&path)?, Vec::new(), 0);
        while reader.read_until(b'\n', &mut line).map_err(failed(&path))? > 0 {
            number += 1;
            if !line.ends_with(b"\n") && place + 1 == count {
                whole.is_torn = true;
                break;
            }
            let text = without_end(&line);
            let read = Link::read(text);
            let next = match &last {
                // What the first one follows is known only if it is the first of all.
                None if read.as_ref().is_some_and(|link| link.number > 1) => read.clone(),
                None => Link::default().next(text),
                Some(before) => Link::next(before, text),
            };
            let Some(next) = next else {
                let found =
                    read.map_or("what is no record".to_owned(), |link| format!("record {}", link.number));
                return Err(ChainError::Record { path, line: number, found, before: whole.last });
            };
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
