//! The hash of the product's sources: the files that Cargo has read to build the binary, the manifests, the shipped files
//! and the compiler's version. Tests and pages are not among them.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};

use crate::process::{files, output, root};

/// Files and folders that shape the product or its packages, but are not among Cargo's inputs.
const OTHER_SOURCES: [&str; 6] = [
    "Cargo.toml",
    "Cargo.lock",
    ".cargo",
    "deploy",
    "crates/xtask/src/package.rs",
    "crates/xtask/src/release.rs",
];
/// The beginning of a file's unit tests. Clippy allows no item after them.
const UNIT_TESTS: &str = "\n#[cfg(test)]\nmod tests {";

/// Hashes the sources as they are now. `inputs` is Cargo's dep-info file of a build: a new source can enter the product only
/// through a change of one that it lists.
pub(super) fn hash(inputs: &Path) -> Result<String> {
    let root = root()?.canonicalize()?;
    let list = fs::read_to_string(inputs).with_context(|| inputs.display().to_string())?;
    hash_files(&root, files(&root)?, &list, &output(Command::new("rustc").arg("-vV"))?)
}

fn hash_files(root: &Path, mut files: Vec<PathBuf>, list: &str, compiler: &str) -> Result<String> {
    // A listed file that is gone changes the hash by its absence.
    let inputs: Vec<PathBuf> = listed(list).filter_map(|path| root.join(path).canonicalize().ok()).collect();
    ensure!(
        inputs.iter().any(|input| input.starts_with(root)),
        "the binary was built in another checkout: use --restart"
    );
    let is_input = |path: &Path| inputs.iter().any(|input| path.starts_with(input));
    let has_input = |folder: &Path| inputs.iter().any(|input| input.starts_with(folder));
    let mut hash = Sha256::new_with_prefix(compiler);
    files.sort();
    for file in files {
        let path = root.join(&file);
        let is_manifest = path.ends_with("Cargo.toml") && path.parent().is_some_and(has_input);
        let is_other = OTHER_SOURCES.iter().any(|name| file.starts_with(name))
            && file.extension().is_none_or(|ending| ending != "md");
        if (is_manifest || is_other || is_input(&path)) && path.is_file() {
            let content = fs::read(&path).with_context(|| path.display().to_string())?;
            let code = str::from_utf8(&content).ok().and_then(|text| text.split_once(UNIT_TESTS));
            hash.update(file.as_os_str().as_encoded_bytes());
            hash.update(Sha256::digest(code.map_or(&content[..], |(code, _)| code.as_bytes())));
        }
    }
    Ok(hash.finalize().iter().take(8).map(|byte| format!("{byte:02x}")).collect())
}

/// The paths after the colon of a rule of make, in which a backslash escapes a space.
fn listed(rule: &str) -> impl Iterator<Item = String> {
    let inputs = rule.split_once(": ").map_or("", |(_, inputs)| inputs).replace("\\ ", "\0");
    inputs.split_whitespace().map(|path| path.replace('\0', " ")).collect::<Vec<_>>().into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_product_counts() {
        let folder = tempfile::Builder::new().prefix("with space").tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        let files = [
            ("a/src/lib.rs", "fn a() {}\n#[cfg(test)]\nmod tests { old }", false),
            ("a/src/main.rs", "old\n#[cfg(test)]\nmod tests {}", true),
            ("a/src/tests.rs", "old", false),
            ("a/Cargo.toml", "old", true),
            ("proto/a.proto", "old", true),
            ("Cargo.lock", "old", true),
            ("deploy/a.service", "old", true),
            ("deploy/README.md", "old", false),
            ("README.md", "old", false),
            ("tests/Cargo.toml", "old", false),
        ];
        for (name, text, _) in files {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), text).unwrap();
        }
        let escaped = root.display().to_string().replace(' ', "\\ ");
        let list = format!("{escaped}/meridian: {escaped}/a/src/lib.rs a/src/main.rs {escaped}/a/../proto\n");
        let hash =
            || hash_files(&root, files.iter().map(|file| file.0.into()).collect(), &list, "rustc").unwrap();
        for (name, text, counts) in files {
            let before = hash();
            fs::write(root.join(name), text.replace("old", "new")).unwrap();
            assert_eq!(hash() != before, counts, "{name}");
        }
    }
}
