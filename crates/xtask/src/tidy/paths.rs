//! The source paths that a page under `crates/` names in backticks must exist.
//!
//! A path may begin at the top of the tree, at the README's folder or its `src`, or with a crate's name and without `src/`
//! (`proxy/gate.rs`). It may also begin beside a path that the README has named before.

use std::path::{Path, PathBuf};

use super::Finding;

const SOURCE_EXTENSIONS: &[&str] = &["rs", "lua", "c", "h", "proto", "md", "txt", "case", "diff", "patch"];

/// Appends the paths of `content` that lead nowhere. `exists` takes a path from the top of the tree.
pub(super) fn check(
    readme: &Path,
    content: &str,
    exists: &dyn Fn(&Path) -> bool,
    findings: &mut Vec<Finding>,
) {
    let folder = readme.parent().unwrap_or(Path::new(""));
    let bases = [PathBuf::new(), folder.to_owned(), folder.join("src"), PathBuf::from("crates")];
    let mut siblings: Vec<PathBuf> = Vec::new();
    let mut is_in_block = false;
    for (index, line) in content.lines().enumerate() {
        is_in_block ^= line.trim_start().starts_with("```");
        if !is_in_block {
            for span in line.split('`').skip(1).step_by(2) {
                let named = span.strip_prefix('/').filter(|rest| rest.starts_with("proto/")).unwrap_or(span);
                if !is_source_path(named, &bases, exists) {
                    continue;
                }
                let in_crate =
                    named.split_once('/').map(|(name, rest)| format!("crates/{name}/src/{rest}").into());
                let mut candidates =
                    bases.iter().chain(&siblings).map(|base| base.join(named)).chain(in_crate);
                let is_there = |path: &PathBuf| {
                    exists(path) || path.extension().is_none() && exists(&path.with_extension("rs"))
                };
                match candidates.find(is_there) {
                    Some(found) => siblings.extend(found.parent().map(Path::to_owned)),
                    None => findings.push(Finding::new(readme, index + 1, format!("there is no `{span}`"))),
                }
            }
        }
    }
}

/// Tells paths from routes, media types and patterns such as `command/table/GROUP.rs`.
fn is_source_path(text: &str, bases: &[PathBuf], exists: &dyn Fn(&Path) -> bool) -> bool {
    let is_plain =
        |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || "_-./".contains(letter);
    if text.starts_with('/') || !(text.chars().all(is_plain) || text.ends_with(".md")) {
        return false;
    }
    let has_extension = Path::new(text)
        .extension()
        .is_some_and(|found| SOURCE_EXTENSIONS.iter().any(|known| found == *known));
    let begins_with_folder = text
        .split_once('/')
        .is_some_and(|(first, rest)| !rest.is_empty() && bases.iter().any(|base| exists(&base.join(first))));
    has_extension || begins_with_folder
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missing(readme: &str, content: &str) -> Vec<String> {
        let files = [
            "crates/a/src/log/batch.rs",
            "crates/a/src/log/read.rs",
            "crates/a/src/x.rs",
            "proto/a/v1/a.proto",
        ];
        let exists = |path: &Path| files.iter().any(|file| Path::new(file).starts_with(path));
        let mut findings = Vec::new();
        check(Path::new(readme), content, &exists, &mut findings);
        findings.into_iter().map(|finding| format!("{}: {}", finding.line, finding.what)).collect()
    }

    #[test]
    fn every_short_form_is_resolved() {
        assert_eq!(
            missing("crates/README.md", "`a/log/batch.rs`, `read.rs`, `a/log`, `a/x`, `/proto/a/v1`"),
            [""; 0]
        );
        assert_eq!(missing("crates/a/README.md", "`x.rs`, `src/x.rs`, `log/read`"), [""; 0]);
    }

    #[test]
    fn paths_that_lead_nowhere_are_found() {
        let found = missing("crates/README.md", "`a/gone.rs`\n`read.rs`\n`a/gone`");
        assert_eq!(
            found,
            ["1: there is no `a/gone.rs`", "2: there is no `read.rs`", "3: there is no `a/gone`"]
        );
    }

    #[test]
    fn other_text_is_no_path() {
        let text = "`/metrics`, `application/json`, `a/GROUP.rs`, `@upstash/redis`\n```\n`a/gone.rs`\n```";
        assert_eq!(missing("crates/README.md", text), [""; 0]);
    }
}
