//! `tests/rest`: applications and published packages, with the variables that `meridian dev` prints.

use std::{fs, os::unix::fs::symlink, path::Path, process::Command};

use anyhow::{Result, ensure};
use meridian_testkit::{Dev, External, client_folder};

use super::missing;
use crate::WITHIN;

const PROGRAMS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../rest");

#[test]
fn patterns_of_applications_on_one_shard() -> Result<()> {
    with_node("1", "app")
}

#[test]
fn patterns_of_applications_on_eight_shards() -> Result<()> {
    with_node("8", "app")
}

#[test]
fn upstash_and_vercel() -> Result<()> {
    with_node("8", "packages")
}

#[test]
fn upstash_for_python() -> Result<()> {
    let python = client_folder()?.join("python/bin/python");
    if !python.exists() {
        return missing("upstash-redis");
    }
    let mut command = Command::new(python);
    run("1", command.arg(Path::new(PROGRAMS).join("packages/upstash_redis_test.py")))
}

/// Runs the tests of a folder in a copy, because Node.js looks for packages beside the files that import them.
fn with_node(shards: &str, folder: &str) -> Result<()> {
    let packages = client_folder()?.join("node/node_modules");
    if !packages.join("@upstash").exists() {
        return missing("@upstash/redis");
    }
    let copy = tempfile::tempdir()?;
    for part in fs::read_dir(PROGRAMS)? {
        let part = part?;
        // A reader may have these, with a database and packages of their own.
        if ![".env", "node_modules"].iter().any(|own| part.file_name() == *own) {
            let copied = Command::new("cp").arg("-R").arg(part.path()).arg(copy.path()).status()?;
            ensure!(copied.success(), "cp: {copied}");
        }
    }
    symlink(packages, copy.path().join("node_modules"))?;
    let mut command = Command::new("node");
    run(shards, command.current_dir(&copy).args(["--test-reporter=spec", "run_tests.js", folder]))
}

/// Runs a program with a database of its own.
fn run(shards: &str, command: &mut Command) -> Result<()> {
    let dev = Dev::start(&["--shards", shards])?;
    let variables: Vec<(&str, &str)> = dev
        .greeting()
        .lines()
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| (name, value.trim_matches('"')))
        .filter(|(name, _)| name.chars().all(|letter| letter.is_ascii_uppercase() || letter == '_'))
        .collect();
    ensure!(variables.len() == 7, "{}", dev.greeting());
    External::start(command.envs(variables))?.finish(2 * WITHIN)?;
    Ok(())
}
