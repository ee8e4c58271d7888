//! The files of `meridian import` and `meridian export`.
//!
//! Every format is read into a [`snapshot`] file of Redis and checked to its end before the first key is used.

pub(crate) mod aof;
pub(crate) mod jsonl;
pub(crate) mod open;
pub(crate) mod snapshot;

use std::{collections::HashSet, fmt};

use crate::{failure::Failure, output};

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Key {
    /// Its numbered database.
    pub(crate) db: u64,
    pub(crate) name: Vec<u8>,
    /// As DUMP gives it.
    pub(crate) payload: Vec<u8>,
    /// In milliseconds since 1970.
    pub(crate) expires_at: Option<u64>,
}

/// The keys and other data that were left out. Each is named once, on standard error.
#[derive(Debug, Default)]
pub(crate) struct Omissions {
    keys: HashSet<(u64, Vec<u8>)>,
    first_key: Option<String>,
    others: Vec<String>,
}

impl Omissions {
    pub(crate) fn key(&mut self, db: u64, name: &[u8], reason: impl fmt::Display) {
        if self.keys.insert((db, name.to_vec())) {
            let place = if db == 0 { String::new() } else { format!(" of database {db}") };
            let line = format!("\"{}\"{place}: {reason}", name.escape_ascii());
            output::note(&format!("left out: {line}"));
            self.first_key.get_or_insert(line);
        }
    }

    /// Data that is no key, such as a library of functions.
    pub(crate) fn other(&mut self, line: String) {
        if !self.others.contains(&line) {
            output::note(&format!("left out: {line}"));
            self.others.push(line);
        }
    }

    pub(crate) fn has(&self, key: &Key) -> bool {
        !self.keys.is_empty() && self.keys.contains(&(key.db, key.name.clone()))
    }

    /// # Errors
    /// If anything was left out.
    pub(crate) fn into_result(self) -> Result<(), Failure> {
        match (self.first_key, self.others.first()) {
            (Some(first), _) => {
                Err(Failure::running(format!("{} keys are not taken. The first is {first}", self.keys.len())))
            }
            (None, Some(first)) => Err(Failure::running(format!("not everything is taken: {first}"))),
            (None, None) => Ok(()),
        }
    }
}
