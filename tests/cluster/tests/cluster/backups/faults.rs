//! Backups where the destination fails or holds something unexpected.

use std::{fs, time::Duration};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Dev, until};
use serde_json::{Value as Json, json};

use super::{
    backup, command, done, only, refused,
    s3::{BUCKET, S3},
    schedule::{is_all_good, status_when},
};

const OLD: &str = "2020-01-01T00-00-00Z";

#[test]
fn an_older_backup_is_used_only_by_its_name() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().to_str().context("a path")?;
    let dev = Dev::start(&["--nodes", "1"])?;
    backup(&dev, &["create", place])?;
    fs::rename(only(folder.path())?, folder.path().join(OLD))?;
    let newer = folder.path().join("2021-01-01T00-00-00Z");
    fs::create_dir(&newer)?;
    let output = command(&dev, &["restore", place])?.output()?;
    ensure!(refused(&output, 0)?.contains("2021-01-01T00-00-00Z is skipped"), "{output:?}");
    ensure!(done(output)?.starts_with(&format!("using the backup {OLD}")));
    for (manifest, complaint) in [(r#"{"format":3,"meridian":"0.2.0"}"#, "later version"), ("{", "damaged")] {
        fs::write(newer.join("manifest.json"), manifest)?;
        for verb in ["verify", "restore"] {
            let said = refused(&command(&dev, &[verb, place])?.output()?, 1)?;
            ensure!(said.contains(complaint) && said.contains("add its name"), "{said}");
            ensure!(backup(&dev, &[verb, place, OLD])?.contains(OLD));
        }
    }
    Ok(())
}

#[test]
fn faults_of_s3_are_retried_or_named() -> Result<()> {
    let s3 = S3::start()?;
    let dev = Dev::start(&["--nodes", "1"])?;
    let run = |verb: &str, prefix: &str, more: &[&str]| {
        let mut command = command(&dev, &[verb, &format!("s3://{BUCKET}/{prefix}")])?;
        command.args(more).envs(s3.environment());
        anyhow::Ok(command)
    };
    s3.state().hanging = 1;
    let output = run("create", "hang", &[])?.env("AWS_TIMEOUT", "1s").output()?;
    ensure!(refused(&output, 0)?.contains("retrying"), "{output:?}");

    s3.state().busy = usize::MAX;
    let said = refused(&run("create", "outage", &["--retry-timeout", "100ms"])?.output()?, 1)?;
    ensure!(said.contains("(SlowDown)"), "{said}");
    s3.state().busy = 0;

    // An archived manifest stops nothing else.
    s3.state().objects.insert(format!("cold/{OLD}/manifest.json"), Vec::new());
    s3.state().denied = vec![("GET", "2020-01-01T00-00-00Z/manifest.json", "InvalidObjectState")];
    done(run("create", "cold", &[])?.output()?)?;
    done(run("verify", "cold", &[])?.output()?)?;
    let listed = done(run("list", "cold", &[])?.output()?)?;
    ensure!(
        ["unreadable", "InvalidObjectState", " complete"].iter().all(|it| listed.contains(it)),
        "{listed}"
    );

    s3.state().denied = vec![("GET HEAD DELETE", "", "AccessDenied")];
    done(run("create", "write-only", &[])?.output()?)?;

    // A part is refused, and so is cleaning up: the first error is the one that counts.
    dev.client()?.call(&["SET", "large", &"v".repeat(17 << 20)])?;
    s3.state().denied.clear();
    s3.state().is_locked = true;
    done(run("create", "locked", &[])?.output()?)?;
    s3.state().denied = vec![("PUT", ".rdb", "QuotaExceeded"), ("DELETE", "", "AccessDenied")];
    let said = refused(&run("create", "full", &[])?.output()?, 1)?;
    ensure!(
        said.contains("default.rdb: Denied (QuotaExceeded)") && said.contains("not be aborted"),
        "{said}"
    );
    ensure!(done(run("list", "full", &[])?.output()?)?.contains("incomplete"));
    Ok(())
}

#[test]
fn an_unmounted_destination_is_reported_gets_no_write_and_loses_no_change() -> Result<()> {
    const REPORTED_WITHIN: Duration = Duration::from_secs(60);
    let folder = tempfile::tempdir()?;
    let [vault, away, file] = ["vault", "away", "restored.rdb"].map(|name| folder.path().join(name));
    let place = vault.to_str().context("a path")?;
    let dev = Dev::start(&["--nodes", "1"])?;
    let status = || {
        let output = command(&dev, &["status", "--json"]).ok()?.output().ok()?;
        serde_json::from_slice::<Json>(&output.stdout).ok()
    };
    let is_lost = || status().is_some_and(|status| status["destination_error"].is_string());
    backup(&dev, &["schedule", place])?;
    status_when(dev.node_address()?, "a good backup", is_all_good)?;

    fs::rename(&vault, &away)?;
    dev.client()?.call(&["SET", "during", "1"])?;
    until(REPORTED_WITHIN, "the report, and a refused upload", || {
        is_lost() && status().is_some_and(|status| status["archive_error"].is_string())
    })?;
    let database = status().context("no status")?["databases"][0].clone();
    ensure!(
        database["restorable_ms"].is_null() && database["problems"][0] == json!("destination_lost"),
        "{database}"
    );
    ensure!(refused(&command(&dev, &["status"])?.output()?, 1)?.contains("not mounted"));
    ensure!(
        refused(&command(&dev, &["schedule", "--at", "02:30"])?.output()?, 1)?.contains("lacks its marker")
    );
    ensure!(!vault.exists(), "something was written to the local disk");

    fs::rename(&away, &vault)?;
    until(REPORTED_WITHIN, "the write in the archive", || {
        status().is_some_and(|status| is_all_good(&status) && status["databases"][0]["lag_ms"] == 0)
    })?;
    let to_file = ["--db", "default", "--at", "latest", "--to-file", file.to_str().context("a path")?];
    ensure!(backup(&dev, &[&["restore", place], &to_file[..]].concat())?.contains("1 keys"));

    fs::remove_dir_all(&vault)?;
    ensure!(refused(&command(&dev, &["schedule", place, "--yes"])?.output()?, 0)?.contains("begin anew"));
    status_when(dev.node_address()?, "a new backup", is_all_good)?;
    backup(&dev, &["verify", place])?;
    Ok(())
}
