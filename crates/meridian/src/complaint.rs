//! Condenses clap's argument errors into one-line messages.

use clap::error::{ContextKind, ContextValue};

/// Returns the error message and clap's suggestion, without the usage text. `source` maps a flag to the origin of its
/// value, such as an environment variable, which then replaces the flag in the message.
pub(crate) fn line(error: &clap::Error, source: impl FnOnce(&str) -> Option<String>) -> String {
    let text = error.render().to_string();
    let said = text.split("\n\nUsage:").next().unwrap_or_default();
    let said = said.split("\n\nFor more information").next().unwrap_or_default();
    let said = said.strip_prefix("error: ").unwrap_or(said).replace("\n\n  tip: ", "; ");
    let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg) else { return said };
    let name = flag.split_whitespace().next().unwrap_or_default();
    match source(name) {
        Some(source) => said.replace(flag.as_str(), &source),
        None => said,
    }
}
