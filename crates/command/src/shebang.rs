//! Parses the shebang line of scripts and libraries: `#!lua name=... flags=...`.

use std::ops::Range;

use crate::{ReplyError, quotes::unquote};
use bitflags::bitflags;

bitflags! {
    /// The flags that a script declares.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct ScriptFlags: u8 {
        /// The script does not write.
        const NO_WRITES = 1 << 0;
        /// The script may run when memory is full.
        const ALLOW_OOM = 1 << 1;
        /// The script may run on a stale replica.
        const ALLOW_STALE = 1 << 2;
        /// The script must not run in cluster mode.
        const NO_CLUSTER = 1 << 3;
        /// The script may use keys of several slots.
        const CROSS_SLOT = 1 << 4;
        /// Upstash's flag for a script that locks only its own keys.
        const KEY_LOCKING = 1 << 5;
        /// The script has no shebang, so Redis' rules for scripts without flags apply.
        const COMPAT = 1 << 6;
    }
}

/// Names of flags, in the order in which they are shown.
const NAMES: &[(&str, ScriptFlags)] = &[
    ("no-writes", ScriptFlags::NO_WRITES),
    ("allow-oom", ScriptFlags::ALLOW_OOM),
    ("allow-stale", ScriptFlags::ALLOW_STALE),
    ("no-cluster", ScriptFlags::NO_CLUSTER),
    ("allow-cross-slot-keys", ScriptFlags::CROSS_SLOT),
    ("allow-key-locking", ScriptFlags::KEY_LOCKING),
];

impl ScriptFlags {
    /// The flag of that name.
    pub fn named(name: &[u8]) -> Option<ScriptFlags> {
        NAMES.iter().find(|(known, _)| known.as_bytes() == name).map(|(_, flag)| *flag)
    }

    /// The names of the flags that are set.
    pub fn names(self) -> Vec<&'static str> {
        NAMES.iter().filter(|(_, flag)| self.contains(*flag)).map(|(name, _)| *name).collect()
    }
}

/// The parsed shebang of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptHead {
    /// The flags that the script declares.
    pub flags: ScriptFlags,
    /// The offset of the code. It includes the shebang's newline, so that line numbers are preserved.
    pub code: usize,
}

/// Parses a script's shebang, if it has one.
///
/// # Errors
/// Fails if the shebang is invalid.
pub fn script_head(text: &[u8]) -> Result<ScriptHead, ReplyError> {
    if !text.starts_with(b"#!") {
        return Ok(ScriptHead { flags: ScriptFlags::COMPAT, code: 0 });
    }
    let end = text.iter().position(|byte| *byte == b'\n').ok_or(ReplyError::SHEBANG_INVALID)?;
    let (bytes, words) = words(&text[..end]).ok_or(ReplyError::SHEBANG_ENGINE_INVALID)?;
    let mut words = words.into_iter().map(|word| &bytes[word]);
    match words.next() {
        Some(b"#!lua") => {}
        engine => return Err(ReplyError::shebang_engine(engine.unwrap_or_default())),
    }
    let mut flags = ScriptFlags::empty();
    for word in words {
        let list = word.strip_prefix(b"flags=").ok_or_else(|| ReplyError::shebang_option(word))?;
        for name in list.split(|byte| *byte == b',').filter(|name| !name.is_empty()) {
            flags |= ScriptFlags::named(name).ok_or_else(|| ReplyError::shebang_flag(name))?;
        }
    }
    Ok(ScriptHead { flags, code: end })
}

/// The parsed shebang of a library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LibraryHead {
    /// The library's name.
    pub name: String,
    /// The offset of the code.
    pub code: usize,
}

/// Parses a library's shebang.
///
/// # Errors
/// Fails if the shebang is missing or invalid, or has no valid name.
pub fn library_head(text: &[u8]) -> Result<LibraryHead, ReplyError> {
    if !text.starts_with(b"#!") {
        return Err(ReplyError::LIBRARY_NO_METADATA);
    }
    let end = text.iter().position(|byte| *byte == b'\n').ok_or(ReplyError::LIBRARY_INVALID_METADATA)?;
    let (bytes, words) = words(&text[..end]).ok_or(ReplyError::LIBRARY_INVALID_METADATA)?;
    let mut words = words.into_iter().map(|word| &bytes[word]);
    let engine = words.next().and_then(|word| word.strip_prefix(b"#!")).unwrap_or_default();
    let mut name = None;
    for word in words {
        let given = word.strip_prefix(b"name=").ok_or_else(|| ReplyError::library_metadata(word))?;
        if name.replace(given).is_some() {
            return Err(ReplyError::LIBRARY_NAME_TWICE);
        }
    }
    let name = name.ok_or(ReplyError::LIBRARY_NO_NAME)?;
    if !is_name(name) {
        return Err(ReplyError::LIBRARY_NAME);
    }
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(ReplyError::library_engine(engine));
    }
    Ok(LibraryHead { name: String::from_utf8_lossy(name).into_owned(), code: end })
}

/// Whether `name` is a valid library or function name.
pub fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// The words of a line, without quotes.
fn words(line: &[u8]) -> Option<(Vec<u8>, Vec<Range<usize>>)> {
    let mut ranges = Vec::new();
    unquote(line, &mut ranges).map(|bytes| (bytes, ranges))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn library(line: &str) -> Result<String, String> {
        let head = library_head(format!("{line}\nreturn 1").as_bytes());
        head.map(|head| head.name).map_err(|error| error.text().into_owned())
    }

    #[test]
    fn words_may_stand_in_quotes() {
        assert_eq!(library("#!lua name=\"a\"").as_deref(), Ok("a"));
        assert_eq!(library("#!'lua' 'name=a'").as_deref(), Ok("a"));
        assert_eq!(library("#!lua name=\"a"), Err("ERR Invalid library metadata".into()));
        assert_eq!(library("#! name=a"), Err("ERR Engine '' not found".into()));
        assert_eq!(library("#!lua"), Err("ERR Library name was not given".into()));
        let flags = |text: &[u8]| script_head(text).map(|head| head.flags);
        assert_eq!(flags(b"#!lua \"flags=no-writes\"\nreturn 1"), Ok(ScriptFlags::NO_WRITES));
        // Only Upstash has `allow-key-locking`.
        let text = b"#!lua flags=allow-key-locking,allow-oom\nreturn 1";
        assert_eq!(flags(text), Ok(ScriptFlags::KEY_LOCKING | ScriptFlags::ALLOW_OOM));
        assert_eq!(flags(b"#!lua flags=\"no-writes\nreturn 1"), Err(ReplyError::SHEBANG_ENGINE_INVALID));
    }
}
