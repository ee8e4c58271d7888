//! The keys and other data that an import or export has left out.

use std::{collections::HashSet, fmt};

use crate::{DumpedKey, TransferError, TransferEvent, TransferReporter};

/// The keys and other data that were left out. Each is reported once.
#[must_use = "the transfer is complete only if `into_result` succeeds"]
pub struct Omissions {
    reporter: TransferReporter,
    keys: HashSet<(u64, Vec<u8>)>,
    first_key: Option<String>,
    others: Vec<String>,
}

impl Omissions {
    pub(crate) fn new(reporter: TransferReporter) -> Omissions {
        Omissions { reporter, keys: HashSet::new(), first_key: None, others: Vec::new() }
    }

    pub(crate) fn key(&mut self, db: u64, name: &[u8], reason: impl fmt::Display) {
        if self.keys.insert((db, name.to_vec())) {
            let place = if db == 0 { String::new() } else { format!(" of database {db}") };
            let line = format!("\"{}\"{place}: {reason}", name.escape_ascii());
            (self.reporter)(TransferEvent::Note(format!("left out: {line}")));
            self.first_key.get_or_insert(line);
        }
    }

    /// Reports omitted data other than a key, such as a library of functions.
    pub(crate) fn other(&mut self, line: String) {
        if !self.others.contains(&line) {
            (self.reporter)(TransferEvent::Note(format!("left out: {line}")));
            self.others.push(line);
        }
    }

    pub(crate) fn has(&self, key: &DumpedKey) -> bool {
        !self.keys.is_empty() && self.keys.contains(&(key.db, key.name.clone()))
    }

    /// Converts the omissions into the result of the transfer.
    ///
    /// # Errors
    /// If anything was left out.
    pub fn into_result(self) -> Result<(), TransferError> {
        match (self.first_key, self.others.first()) {
            (Some(first), _) => Err(TransferError::KeysOmitted { count: self.keys.len(), first }),
            (None, Some(first)) => Err(TransferError::DataOmitted(first.clone())),
            (None, None) => Ok(()),
        }
    }
}
