//! Checks the licences of all dependencies, and collects the notices of those in the binary.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use spdx::{Expression, ParseMode};

use crate::process::{cargo, output, root};

/// Permissive licences, which ask for no more than a notice.
const ALLOWED: [&str; 11] = [
    "0BSD",
    "Apache-2.0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "CDLA-Permissive-2.0",
    "ISC",
    "MIT",
    "NCSA",
    "Unicode-3.0",
    "Zlib",
];
/// How the names of files with notices begin, in upper case.
const NOTICE_FILES: [&str; 4] = ["LICEN", "COPYING", "COPYRIGHT", "NOTICE"];
/// The console's build writes the notices of its packages there.
const CONSOLE_NOTICES: &str = "crates/http/console/dist/licenses.txt";
/// The first words of the MIT licence, which all packages of the console have.
const MIT_GRANT: &str = "Permission is hereby granted, free of charge";

/// A package from outside the workspace.
struct Dependency {
    /// As `cargo tree` prints it: `bytes v1.2.3`.
    name: String,
    license: String,
    authors: Vec<String>,
    folder: PathBuf,
}

/// Checks every package of `Cargo.lock`, for all systems, and those of the console.
///
/// # Errors
/// If one has no licence that is allowed.
pub(crate) fn check() -> Result<()> {
    let refused = dependencies()?.into_iter().filter(|one| chosen(&one.license).is_none());
    let refused: Vec<String> = refused.map(|one| format!("{} ({})", one.name, one.license)).collect();
    ensure!(refused.is_empty(), "these packages have no licence that is allowed: {}", refused.join(", "));
    let console: Value = serde_json::from_str(&read(&root()?.join("crates/http/console/package.json"))?)?;
    let packages = console["dependencies"].as_object().context("the console has no dependencies")?.len();
    let grants = read(&root()?.join(CONSOLE_NOTICES))?.matches(MIT_GRANT).count();
    ensure!(grants == packages, "{CONSOLE_NOTICES}: {grants} of {packages} packages have the MIT licence");
    Ok(())
}

/// The notices of all packages that the binary is built from on this system. Equal texts appear once.
///
/// # Errors
/// As [`check`], or if a notice cannot be read.
pub(crate) fn notices() -> Result<String> {
    check()?;
    let tree = ["tree", "--locked", "--package", "meridian", "--edges", "normal,build", "--prefix", "none"];
    let tree = output(&mut cargo(&tree)?)?;
    let used: BTreeSet<String> =
        tree.lines().map(|line| line.split(' ').take(2).collect::<Vec<_>>().join(" ")).collect();
    let mut holders = BTreeMap::<String, BTreeSet<String>>::new();
    for one in dependencies()?.iter().filter(|one| used.contains(&one.name)) {
        for text in texts(one)? {
            holders
                .entry(text.trim().to_owned())
                .or_default()
                .insert(format!("{} ({})", one.name, one.license));
        }
    }
    holders.insert(read(&root()?.join(CONSOLE_NOTICES))?, ["the web console".to_owned()].into());
    let mut sections: Vec<String> = holders
        .into_iter()
        .map(|(text, names)| format!("{}\n{}\n\n{text}\n", "=".repeat(80), Vec::from_iter(names).join("\n")))
        .collect();
    sections.sort();
    Ok(format!("meridian is built from these works of others.\n\n{}", sections.join("\n")))
}

fn dependencies() -> Result<Vec<Dependency>> {
    let metadata: Value =
        serde_json::from_str(&output(&mut cargo(&["metadata", "--locked", "--format-version", "1"])?)?)?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let packages = metadata["packages"].as_array().context("cargo metadata lists no packages")?;
    let foreign = packages.iter().filter(|package| !package["source"].is_null()).map(|package| Dependency {
        name: format!("{} v{}", text(&package["name"]), text(&package["version"])),
        license: text(&package["license"]),
        authors: package["authors"].as_array().into_iter().flatten().map(text).collect(),
        folder: Path::new(&text(&package["manifest_path"])).with_file_name(""),
    });
    Ok(foreign.collect())
}

/// The allowed licences in an SPDX expression, if they are enough to satisfy it.
fn chosen(license: &str) -> Option<Vec<spdx::LicenseId>> {
    let expression = Expression::parse_mode(license, ParseMode::LAX).ok()?;
    let allowed =
        |requirement: &spdx::LicenseReq| requirement.license.id().filter(|id| ALLOWED.contains(&id.name));
    let all = expression.requirements().filter_map(|one| allowed(&one.req)).collect();
    expression.evaluate(|requirement| allowed(requirement).is_some()).then_some(all)
}

/// The package's own notices, also of the code that it bundles. If it has none, the standard texts with its authors.
fn texts(dependency: &Dependency) -> Result<Vec<String>> {
    let mut files = Vec::new();
    collect_notices(&dependency.folder, &mut files)?;
    let mut texts = files.iter().map(|file| read(file)).collect::<Result<Vec<_>>>()?;
    if !files.iter().any(|file| file.with_file_name("") == dependency.folder) {
        let authors = if dependency.authors.is_empty() {
            "its authors".to_owned()
        } else {
            dependency.authors.join(", ")
        };
        let standard = chosen(&dependency.license).unwrap_or_default();
        texts.extend(standard.iter().map(|id| format!("Copyright {authors}\n\n{}", id.text())));
    }
    // Lua has its notice at the end of its header.
    if dependency.name.starts_with("lua-src ") {
        let header = read(&dependency.folder.join("lua-5.1.5/lua.h"))?;
        let notice = header
            .rsplit_once("/*****")
            .and_then(|(_, rest)| rest.split_once("*/"))
            .context("Lua has no notice")?
            .0;
        texts.push(
            notice.lines().map(|line| line.trim_start_matches(['*', ' '])).collect::<Vec<_>>().join("\n"),
        );
    }
    Ok(texts)
}

fn collect_notices(folder: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    for entry in fs::read_dir(folder).with_context(|| folder.display().to_string())? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_uppercase();
        if entry.file_type()?.is_dir() {
            collect_notices(&entry.path(), files)?;
        } else if NOTICE_FILES.iter().any(|start| name.starts_with(start)) && !name.ends_with(".RS") {
            files.push(entry.path());
        }
    }
    Ok(())
}

fn read(file: &Path) -> Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(file).with_context(|| file.display().to_string())?).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_allowed_alternative_is_enough_and_no_licence_is_not() {
        for allowed in [
            "MIT/Apache-2.0",
            "Apache-2.0 / MIT",
            "MIT OR LGPL-2.1-or-later",
            "Apache-2.0 WITH LLVM-exception",
        ] {
            assert!(chosen(allowed).is_some(), "{allowed}");
        }
        for refused in ["", "GPL-3.0-only", "MIT AND AGPL-3.0-only", "see the file"] {
            assert!(chosen(refused).is_none(), "{refused}");
        }
    }
}
