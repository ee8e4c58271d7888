//! Finds the libraries of functions that meridian would refuse, by loading them.

use std::collections::BTreeSet;

use meridian_command::EngineCommand;
use meridian_transfer::{BareEngine, server::libraries};

use crate::{error::Result, source::Source};

/// A line for each library that cannot be loaded. A source that refuses to list them gets a warning elsewhere.
pub(super) fn refused(source: &Source) -> Result<Vec<String>> {
    let mut client = source.client()?;
    let mut codes = BTreeSet::new();
    for node in client.masters() {
        codes.extend(libraries(&mut client, &node)?.into_iter().flatten());
    }
    let mut bare = BareEngine::without_budgets();
    let refusals = codes.iter().filter_map(|code| {
        let error = bare.call(EngineCommand::FunctionLoad, 0, &[b"REPLACE", code]).err()?;
        let head = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
        Some(format!("meridian refuses the library of functions \"{}\": {error}", head.escape_ascii()))
    });
    Ok(refusals.collect())
}
