//! Derives the `history` field of `COMMAND DOCS` from the versions of a command's arguments.

use std::collections::BTreeMap;

use crate::doc::{Arg, Docs};

/// The versions that added options, oldest first, each with a sentence that lists them.
pub(super) fn history(docs: &Docs) -> Vec<(&'static str, String)> {
    let mut added = BTreeMap::new();
    gather(docs.args, docs.since, docs.since, &mut added);
    added.into_values().map(|(since, names)| (since, sentence(&names))).collect()
}

/// Maps a parsed version to its text and the options that it added.
type Added = BTreeMap<[u32; 3], (&'static str, Vec<&'static str>)>;

/// Collects the options that are newer than the command's version `came`. An option without a version inherits `with`,
/// the version of its enclosing argument.
fn gather(args: &[Arg], came: &'static str, with: &'static str, added: &mut Added) {
    for arg in args {
        let since = arg.since.unwrap_or(with);
        let is_word = arg.token.is_some() || arg.parts.is_empty();
        if is_word && numbers(since) > numbers(came) {
            let (_, names) = added.entry(numbers(since)).or_insert((since, Vec::new()));
            names.push(arg.token.unwrap_or(arg.name));
        }
        if arg.token.is_none() {
            gather(arg.parts, came, since, added);
        }
    }
}

pub(super) fn numbers(version: &str) -> [u32; 3] {
    let mut parts = version.split('.').map(|part| part.parse().unwrap_or(0));
    std::array::from_fn(|_| parts.next().unwrap_or(0))
}

fn sentence(names: &[&str]) -> String {
    let quoted: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
    match quoted.split_last() {
        Some((last, [])) => format!("Added {last}."),
        Some((last, others)) => format!("Added {} and {last}.", others.join(", ")),
        None => String::new(),
    }
}
