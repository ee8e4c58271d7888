//! Reads the latest records of a running process's log, for the management API. It does not verify the chain.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, BufRead, BufReader},
    path::PathBuf,
    sync::Arc,
};

use meridian_cipher::MasterKeys;
use serde::Deserialize;

use crate::Decryptor;

/// Only this much of the log's end is searched.
const WINDOW_BYTES: u64 = 16 << 20;
/// Only the record of a key has this text: in any other, quotes within values are escaped.
const KEY_FIELD: &str = ",\"master_key\":\"";

/// The records that a reader wants.
#[derive(Clone, Debug, Default)]
pub struct RecordFilter {
    /// The most records.
    pub limit: usize,
    /// Only those before this time, written as in the records.
    pub before: Option<String>,
    /// Only those of this database.
    pub database: Option<String>,
    /// Only those of this user.
    pub user: Option<String>,
}

/// The fields by which records are chosen. A record that is not about a command has no user.
#[derive(Deserialize)]
struct FilteredFields {
    time: String,
    user: Option<String>,
    database: Option<String>,
}

impl RecordFilter {
    fn admits(&self, fields: &FilteredFields) -> bool {
        fields.user.is_some()
            && self.before.as_ref().is_none_or(|before| fields.time < *before)
            && (self.database.is_none() || self.database == fields.database)
            && (self.user.is_none() || self.user == fields.user)
    }
}

/// The last records of commands in `files`, which are given oldest first. Returns plain JSON, newest first.
pub(crate) fn read(
    files: &[PathBuf],
    masters: Option<Arc<MasterKeys>>,
    filter: &RecordFilter,
) -> io::Result<Vec<String>> {
    let mut left = WINDOW_BYTES;
    let mut opened = Vec::new();
    for path in files.iter().rev() {
        if left == 0 {
            break;
        }
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        opened.push((file, length.saturating_sub(left)));
        left = left.saturating_sub(length);
    }
    let mut decryptor = Decryptor::sharing(masters);
    let mut records = VecDeque::new();
    for (file, mut skipped) in opened.into_iter().rev() {
        let mut reader = BufReader::new(file);
        let mut line = String::new();
        // A line without its end is still being written.
        while reader.read_line(&mut line)? > 0 && line.ends_with('\n') {
            let is_wanted = skipped == 0 || line.contains(KEY_FIELD);
            skipped = skipped.saturating_sub(line.len() as u64);
            if is_wanted {
                match decryptor.plain(line.trim_end().as_bytes()) {
                    Ok(plain) if filter.admits(&serde_json::from_slice(&plain)?) => {
                        records.push_front(String::from_utf8_lossy(&plain).into_owned());
                        records.truncate(filter.limit);
                    }
                    Ok(_) => {}
                    // The file is from before a rotation of the master key.
                    Err(crate::DecryptError::MissingKey(_)) => break,
                    Err(error) => return Err(io::Error::other(error)),
                }
            }
            line.clear();
        }
    }
    Ok(records.into())
}
