//! Writes the reply of `COMMAND DOCS`.

use super::{
    has_options, history::history, integer_pair, key, row, shown_name, simple_set, subcommands, text_pair,
    top_level,
};
use crate::{
    Args, CommandSpec, ReplyError, ReplyWriter,
    doc::{Arg, ArgFlags, ArgKind},
};

/// `COMMAND DOCS` for the named commands, or for all if none is named. Unknown names are skipped.
pub fn docs(names: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), ReplyError> {
    let format = reply.format();
    if names.is_empty() {
        write_rows(reply, top_level(format));
    } else {
        write_rows(reply, names.iter().filter_map(|name| row(format, name)));
    }
    Ok(())
}

fn write_rows(reply: &mut ReplyWriter<'_>, rows: impl Iterator<Item = &'static CommandSpec> + Clone) {
    reply.map(rows.clone().count());
    for spec in rows {
        reply.bulk(shown_name(spec).as_bytes());
        write_row(reply, spec);
    }
}

fn write_row(reply: &mut ReplyWriter<'_>, spec: &'static CommandSpec) {
    let docs = &spec.docs;
    let subcommands = subcommands(reply.format(), spec);
    let has_subcommands = subcommands.clone().next().is_some();
    let doc_flags = docs.system.then_some("syscmd").into_iter().chain(docs.deprecated.map(|_| "deprecated"));
    let has_flags = doc_flags.clone().next().is_some();
    let mut history = history(docs);
    history.retain(|(since, _)| has_options(reply.format(), since));
    let optional = [has_flags, !history.is_empty(), !docs.args.is_empty(), has_subcommands];
    let deprecation = if docs.deprecated.is_some() { 2 } else { 0 };
    reply.map(4 + deprecation + optional.into_iter().filter(|present| *present).count());
    text_pair(reply, "summary", docs.summary);
    text_pair(reply, "since", docs.since);
    text_pair(reply, "group", spec.group.into_str());
    text_pair(reply, "complexity", docs.complexity);
    if has_flags {
        key(reply, "doc_flags");
        simple_set(reply, doc_flags);
    }
    if let Some((since, replaced_by)) = docs.deprecated {
        text_pair(reply, "deprecated_since", since);
        text_pair(reply, "replaced_by", replaced_by);
    }
    if !history.is_empty() {
        key(reply, "history");
        reply.set(history.len());
        for (since, change) in history {
            reply.array(2);
            reply.bulk(since.as_bytes());
            reply.bulk(change.as_bytes());
        }
    }
    if !docs.args.is_empty() {
        key(reply, "arguments");
        write_args(reply, docs.args);
    }
    if has_subcommands {
        key(reply, "subcommands");
        write_rows(reply, subcommands);
    }
}

fn write_args(reply: &mut ReplyWriter<'_>, args: &[Arg]) {
    let format = reply.format();
    let args = args.iter().filter(|arg| arg.since.is_none_or(|since| has_options(format, since)));
    reply.array(args.clone().count());
    for arg in args {
        write_arg(reply, arg);
    }
}

fn write_arg(reply: &mut ReplyWriter<'_>, arg: &Arg) {
    let key_spec = match arg.kind {
        ArgKind::Key(index) | ArgKind::KeyPattern(index) => Some(index),
        _ => None,
    };
    let is_shown = !matches!(arg.kind, ArgKind::OneOf | ArgKind::Block);
    let optional = [
        is_shown,
        key_spec.is_some(),
        arg.token.is_some(),
        arg.since.is_some(),
        arg.deprecated_since.is_some(),
        !arg.flags.is_empty(),
        !arg.parts.is_empty(),
    ];
    reply.map(2 + optional.into_iter().filter(|present| *present).count());
    text_pair(reply, "name", arg.name);
    text_pair(reply, "type", arg.kind.redis());
    if is_shown {
        text_pair(reply, "display_text", arg.name);
    }
    if let Some(index) = key_spec {
        integer_pair(reply, "key_spec_index", index);
    }
    for (name, value) in
        [("token", arg.token), ("since", arg.since), ("deprecated_since", arg.deprecated_since)]
    {
        if let Some(value) = value {
            text_pair(reply, name, value);
        }
    }
    if arg.flags != ArgFlags::empty() {
        key(reply, "flags");
        simple_set(reply, arg.flags.names());
    }
    if !arg.parts.is_empty() {
        key(reply, "arguments");
        write_args(reply, arg.parts);
    }
}
