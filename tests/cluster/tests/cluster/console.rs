//! `tests/console`: the web console of `meridian dev`, in Chromium.

use std::{fs, os::unix::fs::symlink, path::Path, process::Command};

use anyhow::Result;
use meridian_testkit::{Dev, External, binary, client_folder};

use crate::{WITHIN, clients::missing};

const SUITE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../console");
const CHROMIUM: &str = "/usr/bin/chromium";

/// Runs the suite in a copy, because Node.js looks for packages beside the files that import them.
#[test]
fn the_console_works_in_a_browser() -> Result<()> {
    let packages = client_folder()?.join("node/node_modules");
    if !packages.join("playwright-core").exists() {
        return missing("playwright-core");
    }
    if !Path::new(CHROMIUM).exists() {
        return missing("chromium");
    }
    let copy = tempfile::tempdir()?;
    for file in fs::read_dir(SUITE)? {
        let file = file?;
        fs::copy(file.path(), copy.path().join(file.file_name()))?;
    }
    symlink(packages, copy.path().join("node_modules"))?;

    let dev = Dev::start(&[])?;
    let mut command = Command::new("node");
    command.current_dir(&copy).args(["--test-reporter=spec", "run.mjs"]);
    command.env("CONSOLE_URL", dev.said("console")?).env("NODE_ADDRESS", dev.node_address()?);
    command.env("BINARY", std::path::absolute(binary()?)?).env("CHROMIUM", CHROMIUM);
    External::start(&mut command)?.finish(8 * WITHIN)?;
    Ok(())
}
