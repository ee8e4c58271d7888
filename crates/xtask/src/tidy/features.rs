//! The package of the test build's features must cover the dependencies of the whole workspace.
//!
//! If it lacks one, a selection of packages resolves other features than the workspace does, and Cargo compiles the
//! dependencies again.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

use super::Finding;
use crate::test_build::FEATURES_PACKAGE;

/// Appends the dependencies that the package lacks.
///
/// # Errors
/// If `metadata` is not the output of `cargo metadata` for this workspace.
pub(super) fn check(metadata: &Value, findings: &mut Vec<Finding>) -> Result<()> {
    let packages = list(&metadata["packages"]);
    let own =
        packages.iter().find(|package| package["name"] == FEATURES_PACKAGE).context(FEATURES_PACKAGE)?;
    let manifest = Path::new(own["manifest_path"].as_str().unwrap_or(FEATURES_PACKAGE));
    let named = |name: &Value| list(&own["dependencies"]).iter().find(|other| other["name"] == *name);
    for package in packages.iter().filter(|package| package["name"] != FEATURES_PACKAGE) {
        // Depending on a library brings in all of its dependencies but those of its tests.
        let is_named = named(&package["name"]).is_some();
        for dependency in list(&package["dependencies"]) {
            let is_covered = (is_named && dependency["kind"] != "dev")
                || named(&dependency["name"]).is_some_and(|other| covers(other, dependency));
            if !is_covered {
                let what = format!(
                    "add {} with the features {}, as in {}",
                    dependency["name"], dependency["features"], package["name"]
                );
                findings.push(Finding::new(manifest, 0, what));
            }
        }
    }
    Ok(())
}

fn covers(own: &Value, other: &Value) -> bool {
    (own["uses_default_features"] == true || other["uses_default_features"] == false)
        && list(&other["features"]).iter().all(|feature| list(&own["features"]).contains(feature))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_feature_that_only_tests_use_must_be_named() {
        let on = |name, kind: Option<&str>, features: &[&str]| json!({"name": name, "kind": kind, "features": features, "uses_default_features": false});
        let count = |own: Vec<Value>| {
            let library = [on("bytes", None, &["std"]), on("tokio", Some("dev"), &["test-util"])];
            let packages = json!([{"name": FEATURES_PACKAGE, "dependencies": own}, {"name": "a", "dependencies": library}]);
            let mut findings = Vec::new();
            check(&json!({ "packages": packages }), &mut findings).unwrap();
            findings.len()
        };
        assert_eq!(count(vec![]), 2);
        assert_eq!(count(vec![on("a", None, &[]), on("tokio", None, &[])]), 1);
        assert_eq!(count(vec![on("a", None, &[]), on("tokio", None, &["test-util"])]), 0);
    }
}
