//! Finds the writes that the source of a live migration lacks.
//!
//! A Redis replica skips a command that it does not know, and continues. A database whose source must be able to take
//! over again therefore refuses them. The results are replicated, so a change of these rules needs a new format.

use meridian_command::{EngineCommand, Group, ReplyError};
use meridian_topology::{Feature, Format, ServerVersion};

use crate::rdb;

/// A major and a minor version.
type Version = [u8; 2];

/// Valkey has the commands of Redis up to this version.
const FORK: Version = [7, 2];

/// The error for a write that `server` lacks, or whose option or value it lacks.
pub(super) fn refusal(
    server: ServerVersion,
    format: Format,
    command: EngineCommand,
    args: &[&[u8]],
) -> Option<ReplyError> {
    if server.is_valkey
        && server.version >= [9, 2]
        && format.has(Feature::Redis812)
        && is_new_in_valkey_92(command, args)
    {
        return None;
    }
    let name = || command.spec().name.replace('|', " ");
    let lacking = match args {
        _ if !has_command(server, command) => name(),
        [_, _, payload, ..]
            if command == EngineCommand::Restore
                && rdb::command_for(payload).is_some_and(|needed| !has_command(server, needed)) =>
        {
            "this type of value".to_owned()
        }
        [.., code]
            if command == EngineCommand::FunctionLoad
                && !server.is_valkey
                && format.has(Feature::ScriptServer)
                && library_needs_valkey(code) =>
        {
            "the name `server` in libraries".to_owned()
        }
        _ => {
            let (option, ..) =
                newer_option(command, args).filter(|(_, redis, valkey)| !has(server, *redis, *valkey))?;
            format!("the option {option} of {}", name())
        }
    };
    Some(ReplyError::source_lacks(&server.to_string(), &lacking))
}

/// Whether a library registers its functions through `server`, so that Redis cannot load it.
pub fn library_needs_valkey(code: &[u8]) -> bool {
    const CALL: &[u8] = b"server.register_function";
    code.windows(CALL.len()).any(|window| window == CALL)
}

/// Whether Valkey 9.2 has added this write.
fn is_new_in_valkey_92(command: EngineCommand, args: &[&[u8]]) -> bool {
    match command {
        EngineCommand::Xackdel | EngineCommand::Xdelex | EngineCommand::Increx | EngineCommand::Delex => true,
        EngineCommand::Set => newer_option(command, args).is_some_and(|(option, ..)| option == "IFNE"),
        _ => false,
    }
}

/// Whether a server has a feature of this version of Redis, which Valkey may have added on its own.
fn has(server: ServerVersion, redis: Version, valkey: Option<Version>) -> bool {
    if server.is_valkey {
        redis <= FORK || valkey.is_some_and(|since| since <= server.version)
    } else {
        redis <= server.version
    }
}

fn has_command(server: ServerVersion, command: EngineCommand) -> bool {
    use EngineCommand as C;
    let spec = command.spec();
    let valkey = match command {
        _ if spec.group == Group::Json => return server.has_json,
        _ if spec.group == Group::Bloom => return server.has_bloom,
        // The source gets no definitions of indexes, and deleted documents as DEL.
        C::SetCatalog | C::RestoreCatalog | C::UnlinkDocuments => return true,
        C::Delifeq => return server.is_valkey && server.version >= [9, 0],
        C::Hexpire | C::Hpexpire | C::Hexpireat | C::Hpexpireat | C::Hpersist | C::Hgetex | C::Hsetex => {
            Some([9, 0])
        }
        C::Hgetdel | C::Msetex => Some([9, 1]),
        _ => None,
    };
    let mut numbers = spec.docs.since.split('.').map(|number| number.parse().unwrap_or(0));
    has(server, [0; 2].map(|_| numbers.next().unwrap_or(0)), valkey)
}

/// The newest option of a call that came after Redis 6.2 and after its command, with its versions in Redis and Valkey.
fn newer_option(command: EngineCommand, args: &[&[u8]]) -> Option<(&'static str, Version, Option<Version>)> {
    use EngineCommand as C;
    let from = |at: usize| args.get(at..).unwrap_or_default();
    let find = |words: &[&[u8]], names: &[&'static str], redis| {
        let is_given = |name: &&str| words.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        names.iter().copied().find(is_given).map(|name| (name, redis, None))
    };
    match command {
        C::Set => find(from(2), &["IFNE", "IFDEQ", "IFDNE"], [8, 4])
            .or_else(|| find(from(2), &["IFEQ"], [8, 4]).map(|(name, redis, _)| (name, redis, Some([8, 1])))),
        C::Expire | C::Pexpire | C::Expireat | C::Pexpireat => {
            find(from(2), &["NX", "XX", "GT", "LT"], [7, 0])
        }
        C::Bitop => find(args.get(..1)?, &["DIFF", "DIFF1", "ANDOR", "ONE"], [8, 2]),
        C::Zunionstore | C::Zinterstore => {
            let keys: usize = std::str::from_utf8(args.get(1)?).ok()?.parse().ok()?;
            find(from(keys.saturating_add(2)), &["COUNT"], [8, 8])
        }
        C::Xadd | C::Xtrim => {
            let options = stream_options(from(1));
            find(options, &["IDMP", "IDMPAUTO"], [8, 6])
                .or_else(|| find(options, &["KEEPREF", "DELREF", "ACKED"], [8, 2]))
        }
        C::Xreadgroup => {
            let mut before_keys = from(3).split(|word| word.eq_ignore_ascii_case(b"STREAMS"));
            find(before_keys.next()?, &["CLAIM"], [8, 4])
        }
        C::Xsetid => find(from(2), &["ENTRIESADDED", "MAXDELETEDID"], [7, 0]),
        C::XgroupCreate | C::XgroupSetid => find(from(3), &["ENTRIESREAD"], [7, 0]),
        _ => None,
    }
}

/// The words of XADD or XTRIM after the key, up to the id of the entry or the first value of IDMP.
fn stream_options<'a>(words: &'a [&'a [u8]]) -> &'a [&'a [u8]] {
    let mut at = 0;
    while let Some(word) = words.get(at).filter(|word| word.first().is_some_and(u8::is_ascii_alphabetic)) {
        let has_value =
            ["MAXLEN", "MINID", "LIMIT"].iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
        let has_operator = words.get(at + 1).is_some_and(|next| matches!(*next, b"=" | b"~"));
        at += 1 + if has_value { 1 + usize::from(has_operator) } else { 0 };
    }
    &words[..at.min(words.len())]
}
