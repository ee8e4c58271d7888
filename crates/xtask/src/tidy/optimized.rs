//! No crate on the path of commands may be among those that a release builds without optimization.

use std::path::Path;

use anyhow::Result;

use super::Finding;
use crate::process::{cargo, output};

/// The crates that receive and execute commands. Their dependencies are the rest of the path.
const ROOTS: [&str; 2] = ["meridian-http", "meridian-node"];

/// Appends the lines of the workspace's `manifest` that name such a crate.
///
/// # Errors
/// If cargo cannot list the dependencies.
pub(super) fn check(manifest: &str, findings: &mut Vec<Finding>) -> Result<()> {
    let mut tree = cargo(&["tree", "--offline", "--edges", "normal,no-proc-macro", "--prefix", "none"])?;
    tree.args(ROOTS.iter().flat_map(|root| ["--package", root]));
    findings.extend(unoptimized(manifest, &output(&mut tree)?));
    Ok(())
}

/// `tree` begins each line with the name of a crate.
fn unoptimized(manifest: &str, tree: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut table = "";
    for (number, line) in (1..).zip(manifest.lines()) {
        if line.starts_with('[') {
            table = line;
        } else if let Some(name) = line.strip_suffix(".opt-level = 0")
            && ["[profile.release.package]", "[profile.production.package]"].contains(&table)
            && tree.lines().any(|used| used.split(' ').next() == Some(name))
        {
            let what = format!("{name} is on the path of commands, and must be optimized");
            findings.push(Finding::new(Path::new("Cargo.toml"), number, what));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_release_must_optimize_the_dependencies_of_commands() {
        let manifest = "[profile.dev.package]\nbytes.opt-level = 0\n[profile.release.package]\nbytes.opt-level = \"s\"\n\
                        clap.opt-level = 0\nstrsim.opt-level = 0\n";
        let findings = unoptimized(manifest, "bytes v1.0.0\nclap_lex v1.0.0\nstrsim v0.11.1\n");
        assert_eq!(findings.iter().map(|finding| finding.line).collect::<Vec<_>>(), [6]);
    }
}
