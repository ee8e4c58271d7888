//! Answers `COMMAND`, its subcommands and every `HELP` from the command table.
//!
//! The handlers take the arguments after the subcommand name and write one reply. Replies have Redis' structure in
//! both protocols; only the descriptions differ.

mod docs;
mod help;
mod history;
mod info;
mod keys;
mod legacy;

pub use docs::docs;
pub use help::help;
pub(crate) use help::syntax;
pub use info::{all, info};
pub use keys::{keys, keys_and_flags};
use legacy::{has_options, is_in};

use meridian_topology::Format;

use crate::{
    Args, Categories, CommandSpec, ReplyError, ReplyWriter, glob_match,
    table::{find, rows, rows_below},
};

/// `COMMAND COUNT`.
pub fn count(_: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), ReplyError> {
    reply.integer(top_level(reply.format()).count() as i64);
    Ok(())
}

/// `COMMAND LIST`, with an optional filter.
///
/// # Errors
/// Fails if the filter is malformed.
pub fn list(args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), ReplyError> {
    list_of(args, reply, |_| true)
}

/// Like [`list`], for a port that has only the commands for which `exists` is true.
///
/// # Errors
/// Fails if the filter is malformed.
pub fn list_of(
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    exists: fn(&CommandSpec) -> bool,
) -> Result<(), ReplyError> {
    let format = reply.format();
    let filter = Filter::parse(args)?;
    let chosen: Vec<_> =
        rows().filter(|spec| is_in(format, spec) && exists(spec) && filter.admits(spec)).collect();
    reply.array(chosen.len());
    for spec in chosen {
        reply.bulk(shown_name(spec).as_bytes());
    }
    Ok(())
}

enum Filter<'a> {
    All,
    /// Matches no command: the filter is a module or an unknown category.
    None,
    Category(Categories),
    Pattern(&'a [u8]),
}

impl<'a> Filter<'a> {
    fn parse(args: Args<'a>) -> Result<Filter<'a>, ReplyError> {
        let [word, kind, value] = args.as_slice() else {
            return if args.is_empty() { Ok(Filter::All) } else { Err(ReplyError::SYNTAX) };
        };
        if !word.eq_ignore_ascii_case(b"FILTERBY") {
            Err(ReplyError::SYNTAX)
        } else if kind.eq_ignore_ascii_case(b"MODULE") {
            Ok(Filter::None)
        } else if kind.eq_ignore_ascii_case(b"ACLCAT") {
            Ok(Categories::named(value).map_or(Filter::None, Filter::Category))
        } else if kind.eq_ignore_ascii_case(b"PATTERN") {
            Ok(Filter::Pattern(value))
        } else {
            Err(ReplyError::SYNTAX)
        }
    }

    fn admits(&self, spec: &CommandSpec) -> bool {
        match self {
            Filter::All => true,
            Filter::None => false,
            Filter::Category(category) => spec.acl_categories().contains(*category),
            Filter::Pattern(pattern) => glob_match(pattern, spec.name.as_bytes(), true),
        }
    }
}

/// The rows that are not subcommands.
fn top_level(format: Format) -> impl Iterator<Item = &'static CommandSpec> + Clone {
    rows_below(None).filter(move |spec| is_in(format, spec))
}

/// The subcommands of a row; empty unless it is a container.
fn subcommands(format: Format, spec: &CommandSpec) -> impl Iterator<Item = &'static CommandSpec> + Clone {
    rows_below(Some(spec)).filter(move |sub| is_in(format, sub))
}

/// Looks up a command or container by its case-insensitive name.
fn row(format: Format, name: &[u8]) -> Option<&'static CommandSpec> {
    find(name).map(|entry| entry.spec()).filter(|spec| is_in(format, spec))
}

/// The command name in lower case, as Redis prints it.
fn shown_name(spec: &CommandSpec) -> String {
    spec.name.to_ascii_lowercase()
}

fn key(reply: &mut ReplyWriter<'_>, name: &str) {
    reply.bulk(name.as_bytes());
}

fn text_pair(reply: &mut ReplyWriter<'_>, name: &str, value: &str) {
    key(reply, name);
    reply.bulk(value.as_bytes());
}

fn integer_pair(reply: &mut ReplyWriter<'_>, name: &str, value: impl Into<i64>) {
    key(reply, name);
    reply.integer(value.into());
}

fn simple_set(reply: &mut ReplyWriter<'_>, names: impl Iterator<Item = &'static str> + Clone) {
    reply.set(names.clone().count());
    for name in names {
        reply.simple(name);
    }
}

#[cfg(test)]
mod tests;
