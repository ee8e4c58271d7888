//! Paths in settings. No shell expands the `~` in a file, a variable or `--flag=~/name`, so it is done here.

use std::path::{Path, PathBuf};

/// The path with the home directory in the place of a leading `~`.
///
/// # Errors
/// If it begins with `~user/`, or the home directory is not known.
pub(crate) fn expanded(text: &str) -> Result<String, String> {
    // A node that has its data in a folder named `~` must not start again without it.
    if text.starts_with('~') && Path::new(text).exists() {
        return Ok(text.to_owned());
    }
    in_home(text, std::env::var("HOME").ok().filter(|home| !home.is_empty()))
}

fn in_home(text: &str, home: Option<String>) -> Result<String, String> {
    match text.strip_prefix('~') {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => {
            Ok(home.ok_or("HOME is not set, so ~ has no meaning: write the whole path")? + rest)
        }
        Some(rest) if rest.contains('/') => Err("only ~/ is expanded: write the whole path".to_owned()),
        _ => Ok(text.to_owned()),
    }
}

/// The name of a file. An empty text is none.
pub(crate) fn path(text: &str) -> Result<PathBuf, String> {
    expanded(text).map(PathBuf::from)
}

/// The name of a directory, which is not empty.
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
