//! Reads the settings from a TOML file.
//!
//! Each value is converted to a string and parsed as the flag of the same name, so the file and the flags accept the
//! same syntax.

use std::{
    fs,
    io::{self, Read},
    path::Path,
};

use clap::{Args, Command, FromArgMatches};
use serde::de::DeserializeOwned;
use toml::de::{DeTable, DeValue};

use super::StartupSettings;
use crate::{complaint, failure::Failure};

/// The longest file that [`read_toml`] accepts, in bytes.
const BYTES_MAX: u64 = 1 << 20;
/// The only setting whose values are tables.
const LISTENER: &str = "listener";
/// The minimum Jaro-Winkler similarity at which a known key is suggested for an unknown one.
const SIMILARITY_MIN: f64 = 0.7;
/// Quotation marks that word processors substitute for straight ones.
const CURLY_QUOTES: [char; 6] = ['“', '”', '„', '‘', '’', '‚'];

/// Parses the file at `path`. `keys` lists all valid setting names.
pub(super) fn read(path: &Path, keys: &[String]) -> Result<StartupSettings, Failure> {
    let name = path.display();
    let bytes = fs::read(path).map_err(|error| Failure::usage(format!("{name}: {error}")))?;
    // Some editors prepend a byte order mark.
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
    // Maps a byte offset to its zero-based line number.
    let line_of = |at: usize| bytes.iter().take(at).filter(|byte| **byte == b'\n').count();
    let wrong =
        |at: usize, reason: &str| Failure::usage(format!("{name}, line {}: {reason}", line_of(at) + 1));
    let text = str::from_utf8(bytes)
        .map_err(|error| wrong(error.valid_up_to(), "invalid UTF-8 text, save the file as UTF-8"))?;
    let table = DeTable::parse(text).map_err(|error| {
        let at = error.span().map_or(0, |span| span.start);
        let line = text.lines().nth(line_of(at)).unwrap_or_default();
        let instead = line.split([' ', '\t', '=']).next().and_then(redis_conf_hint).unwrap_or_default();
        wrong(at, &(error.message().to_owned() + hint(line) + &instead))
    })?;
    let mut settings = StartupSettings::default();
    for (key, value) in table.get_ref() {
        let at = key.span().start;
        let key: &str = key.get_ref();
        if matches!(value.get_ref(), DeValue::Table(_)) {
            if key == LISTENER {
                return Err(wrong(at, "write `[[listener]]`, as there may be several"));
            }
            return Err(wrong(at, &format!("settings have no sections, remove `[{key}]`")));
        }
        if !keys.iter().any(|known| known == key) {
            let similar = || closest(key, keys).map(|key| format!("; did you mean `{key}`?"));
            let hint = redis_conf_hint(key).or_else(similar).unwrap_or_default();
            return Err(wrong(at, &format!("unknown key `{key}`{hint}")));
        }
        let read = texts(key, value.get_ref()).and_then(|values| setting(key, &values));
        settings = settings.over(read.map_err(|reason| wrong(at, &reason))?);
    }
    Ok(settings)
}

/// Parses a TOML file that does not hold startup settings.
///
/// # Errors
/// Fails with the file's name and the line.
pub(crate) fn read_toml<T: DeserializeOwned>(path: &Path) -> Result<T, Failure> {
    let name = path.display();
    let text = fs::File::open(path).and_then(|file| io::read_to_string(file.take(BYTES_MAX + 1)));
    let text = text.map_err(|error| Failure::usage(format!("{name}: {error}")))?;
    if text.len() as u64 > BYTES_MAX {
        return Err(Failure::usage(format!("{name}: it is longer than {BYTES_MAX} bytes")));
    }
    let text = text.trim_start_matches('\u{feff}');
    toml::from_str(text).map_err(|error| {
        let line = text
            .bytes()
            .take(error.span().map_or(0, |span| span.start))
            .filter(|byte| *byte == b'\n')
            .count();
        let hint = text.lines().nth(line).filter(|line| !line.starts_with('[')).map_or("", hint);
        Failure::usage(format!("{name}, line {}: {}{hint}", line + 1, error.message()))
    })
}

/// Returns a hint about the equivalent of a `redis.conf` key, to append to an error message.
fn redis_conf_hint(key: &str) -> Option<String> {
    let key = key.replace('_', "-");
    let setting = match key.as_str() {
        "port" | "bind" => "client_listen",
        "requirepass" => "password",
        "dir" => "data",
        "maxclients" => "max_clients",
        "timeout" => "idle_timeout",
        "loglevel" => "log",
        "proto-max-bulk-len" => "max_value",
        "cluster-enabled" => "cluster_listen",
        "replicaof" | "slaveof" => "join",
        "tls-port" => "client_tls_listen",
        "tls-cert-file" => "tls_cert",
        "tls-key-file" => "tls_key",
        "tls-ca-cert-file" => "tls_client_ca",
        "maxdata" | "maxmemory" | "maxmemory-policy" | "notify-keyspace-events" => {
            return Some(format!("; this setting is stored in the cluster, use `CONFIG SET {key}`"));
        }
        "save" | "appendonly" | "appendfsync" => {
            return Some("; leave it out, every write is in the replicated log".to_owned());
        }
        _ => return None,
    };
    Some(format!("; the equivalent setting is `{setting}`"))
}

/// Returns a hint about the likely TOML mistake in a line that failed to parse, or an empty string.
fn hint(line: &str) -> &'static str {
    if line.contains(CURLY_QUOTES) {
        return "; use straight quotation marks (\") instead of curly ones";
    }
    if line.contains('\u{a0}') {
        return "; the line has a no-break space, replace it by a normal one";
    }
    match line.split_once('=') {
        None => "; write a setting as key = \"value\"",
        Some((_, value)) if !value.contains(['"', '\'']) => {
            "; put text into quotation marks: key = \"value\""
        }
        Some(_) => "",
    }
}

/// Converts a TOML value to the strings that the flag would receive, one per array item.
fn texts(key: &str, value: &DeValue<'_>) -> Result<Vec<String>, String> {
    Ok(match value {
        DeValue::String(text) => vec![text.to_string()],
        DeValue::Integer(number) => vec![number.to_string()],
        DeValue::Float(number) => vec![number.to_string()],
        DeValue::Boolean(yes) => vec![yes.to_string()],
        DeValue::Datetime(moment) => vec![moment.to_string()],
        DeValue::Array(items) => {
            let items = items.iter().map(|item| texts(key, item.get_ref()));
            items.collect::<Result<Vec<_>, _>>()?.concat()
        }
        DeValue::Table(parts) if key == LISTENER => {
            let parts = parts.iter().map(|(part, value)| {
                let value = texts(part.get_ref(), value.get_ref())?.join(" ");
                Ok(format!("{}={value}", part.get_ref()))
            });
            vec![parts.collect::<Result<Vec<String>, String>>()?.join(",")]
        }
        DeValue::Table(_) => return Err("the value of a setting cannot be a table".to_owned()),
    })
}

/// Parses one setting with the parser of its flag.
fn setting(key: &str, values: &[String]) -> Result<StartupSettings, String> {
    if values.is_empty() && key == "roles" {
        return Err("roles: write [\"node\"], [\"proxy\"] or both".to_owned());
    }
    let flag = format!("--{}", key.replace('_', "-"));
    let command = StartupSettings::augment_args(Command::new("settings").no_binary_name(true));
    let matches = command.try_get_matches_from(values.iter().map(|value| format!("{flag}={value}")));
    let settings = matches.and_then(|matches| StartupSettings::from_arg_matches(&matches));
    settings.map_err(|error| complaint::line(&error, |_| Some(key.to_owned())))
}

/// Returns the known name most similar to `name`, if it is similar enough to suggest.
fn closest<'a>(name: &str, known: &'a [String]) -> Option<&'a String> {
    let name = name.replace('-', "_");
    let scored = known.iter().map(|candidate| (strsim::jaro_winkler(&name, candidate), candidate));
    let best = scored.max_by(|(left, _), (right, _)| left.total_cmp(right));
    best.filter(|(similarity, _)| *similarity >= SIMILARITY_MIN).map(|(_, candidate)| candidate)
}
