//! Parses the paths in settings and expands `~`, which no shell expands in a file, a variable or `--flag=~/name`.

use std::path::{Path, PathBuf};

/// Replaces a leading `~` with the home directory.
///
/// # Errors
/// Fails if the path starts with `~user/`, or if the home directory is unknown.
pub(crate) fn expanded(text: &str) -> Result<String, String> {
    // An existing path is taken literally, so that a node with its data in a directory named `~` does not restart
    // empty.
    if text.starts_with('~') && Path::new(text).exists() {
        return Ok(text.to_owned());
    }
    in_home(text, std::env::var("HOME").ok().filter(|home| !home.is_empty()))
}

fn in_home(text: &str, home: Option<String>) -> Result<String, String> {
    match text.strip_prefix('~') {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => {
            Ok(home.ok_or("HOME is not set, so ~ cannot be expanded: write the full path")? + rest)
        }
        Some(rest) if rest.contains('/') => Err("only ~/ is expanded: write the full path".to_owned()),
        _ => Ok(text.to_owned()),
    }
}

/// Parses a file path. An empty string means no file.
pub(crate) fn path(text: &str) -> Result<PathBuf, String> {
    expanded(text).map(PathBuf::from)
}

/// Parses a directory path, which must not be empty.
pub(crate) fn directory(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() { Err("the name of the directory is empty".to_owned()) } else { path(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leading_tilde_is_the_home_directory() {
        let home = || Some("/users/a".to_owned());
        for (text, whole) in
            [("~/data", "/users/a/data"), ("~", "/users/a"), ("a/~/b", "a/~/b"), ("~a", "~a"), ("", "")]
        {
            assert_eq!(in_home(text, home()).as_deref(), Ok(whole));
        }
        assert!(in_home("~bob/data", home()).is_err() && in_home("~/data", None).is_err());
    }
}
