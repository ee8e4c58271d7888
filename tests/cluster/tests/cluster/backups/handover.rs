//! A change of the archive's destination.

use std::{fs, path::Path, thread};

use anyhow::{Context, Result, ensure};
use meridian_rt::clock::{rfc3339, wall_ms};
use meridian_testkit::{Dev, Value, until};
use serde_json::{Value as Json, json};

use super::{
    backup, command, refused,
    schedule::{is_all_good, status_when},
};
use crate::WITHIN;

/// Separates a moment from the writes around it.
const MARGIN_MS: u64 = 20;

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("a path")
}

fn status(dev: &Dev) -> Option<Json> {
    serde_json::from_slice(&command(dev, &["status", "--json"]).ok()?.output().ok()?.stdout).ok()
}

/// Sets the only key to a value that names `number`, and returns a moment at which it has that value.
fn mark(dev: &Dev, number: usize) -> Result<String> {
    let mut client = dev.client()?;
    ensure!(client.call(&["SET", "key", &format!("<{number}>")])? == Value::Simple("OK".into()));
    let moment_ms = wall_ms() + MARGIN_MS;
    until(WITHIN, "the end of the margin", || wall_ms() > moment_ms + MARGIN_MS)?;
    Ok(rfc3339(moment_ms * 1000))
}

#[test]
fn one_of_the_destinations_restores_every_moment_and_the_first_can_be_used_again() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [old, new, file] = ["old", "new", "out.rdb"].map(|name| folder.path().join(name));
    let dev = Dev::start(&["--nodes", "1"])?;
    backup(&dev, &["schedule", text(&old)?])?;
    status_when(dev.node_address()?, "a good backup", is_all_good)?;
    let mut moments = Vec::new();
    for place in [&new, &old] {
        moments.push(mark(&dev, moments.len())?);
        thread::scope(|scope| {
            let changed = scope.spawn(|| backup(&dev, &["schedule", text(place)?]));
            while !changed.is_finished()
                || status(&dev).is_none_or(|status| status["databases"][0]["backup"].is_null())
            {
                moments.push(mark(&dev, moments.len())?);
                ensure!(moments.len() < 1000, "no backup is made");
            }
            changed.join().expect("it does not panic")
        })?;
        let has_ended = |status: Json| is_all_good(&status) && status["former_destinations"] == json!([]);
        until(3 * WITHIN, "the end of the handover", || status(&dev).is_some_and(has_ended))?;
    }
    for (number, moment) in moments.iter().enumerate() {
        let restores = |place: &Path| -> Result<bool> {
            let restore =
                ["restore", text(place)?, "--db", "default", "--at", moment, "--to-file", text(&file)?];
            let is_restored = command(&dev, &restore)?.output()?.status.success();
            if is_restored {
                let found = String::from_utf8_lossy(&fs::read(&file)?).into_owned();
                ensure!(found.contains(&format!("<{number}>")), "{number} at {moment}: {found:?}");
                fs::remove_file(&file)?;
            }
            Ok(is_restored)
        };
        ensure!(restores(&old)? | restores(&new)?, "neither restores {number} at {moment}");
    }
    Ok(())
}

#[test]
fn a_destination_that_is_lost_is_given_up_only_with_consent() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [old, new, away] = ["old", "new", "away"].map(|name| folder.path().join(name));
    let dev = Dev::start(&["--nodes", "1"])?;
    backup(&dev, &["schedule", text(&old)?])?;
    status_when(dev.node_address()?, "a good backup", is_all_good)?;
    fs::rename(&old, away)?;
    let said = refused(&command(&dev, &["schedule", text(&new)?])?.output()?, 2)?;
    ensure!(said.contains("cannot be restored") && said.contains("--yes"), "{said}");
    backup(&dev, &["schedule", text(&new)?, "--yes"])?;
    let (status, _) = status_when(dev.node_address()?, "a good backup", is_all_good)?;
    ensure!(status["former_destinations"] == json!([]) && !old.exists(), "{status}");
    Ok(())
}
