//! `tests/console`: the web console in Chromium.

use std::{
    fs,
    net::Ipv4Addr,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
    process::Command,
};

use anyhow::{Result, ensure};
use meridian_testkit::{Dev, External, Setup, binary, client_folder};
use tempfile::TempDir;

use crate::{
    WITHIN,
    backups::s3::{BUCKET, S3},
    clients::missing,
    tls,
};

const SUITE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../console");
const CHROMIUM: &str = "/usr/bin/chromium";

/// A copy of the suite, because Node.js looks for packages beside the files that import them.
struct Suite(TempDir);

impl Suite {
    /// `None` if a program is missing, and that may skip the test.
    fn copy() -> Result<Option<Suite>> {
        let packages = client_folder()?.join("node/node_modules");
        if !packages.join("playwright-core").exists() {
            return missing("playwright-core").map(|()| None);
        }
        if !Path::new(CHROMIUM).exists() {
            return missing("chromium").map(|()| None);
        }
        let copy = tempfile::tempdir()?;
        for file in fs::read_dir(SUITE)? {
            let file = file?;
            fs::copy(file.path(), copy.path().join(file.file_name()))?;
        }
        symlink(packages, copy.path().join("node_modules"))?;
        Ok(Some(Suite(copy)))
    }

    /// Runs these files, or else all that `meridian dev` serves for.
    fn run(&self, files: &[&str], variables: &[(&str, &str)]) -> Result<()> {
        let mut command = Command::new("node");
        command.current_dir(&self.0).args(["--test-reporter=spec", "run.mjs"]).args(files);
        command.env("BINARY", std::path::absolute(binary()?)?).env("CHROMIUM", CHROMIUM);
        External::start(command.envs(variables.iter().copied()))?.finish(8 * WITHIN).map(drop)
    }
}

#[test]
fn the_console_works_in_a_browser() -> Result<()> {
    let Some(suite) = Suite::copy()? else { return Ok(()) };
    let dev = Dev::start(&[])?;
    suite.run(&[], &[("CONSOLE_URL", dev.said("console")?), ("NODE_ADDRESS", dev.node_address()?)])
}

#[test]
fn the_console_works_with_tls_and_encrypted_backups_in_s3() -> Result<()> {
    let Some(suite) = Suite::copy()? else { return Ok(()) };
    let key = suite.0.path().join("backup.key");
    fs::write(&key, "a".repeat(64))?;
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600))?;
    let s3 = S3::start_at(Ipv4Addr::LOCALHOST.into())?.with_full_pages();
    let variables = s3.environment().map(|(name, value)| format!("{name}={value}"));
    let wrapper: Vec<&str> =
        ["env", "NO_PROXY=*"].into_iter().chain(variables.iter().map(String::as_str)).collect();
    Setup::new(1).wrapper(&wrapper).setting(&format!("backup_key_file = {key:?}")).run(|cluster| {
        let certificates = tls::with_listeners(cluster, false)?;
        let [_, _, https] = tls::addresses(cluster);
        let node = cluster.nodes()[0].listen().to_string();
        let created =
            cluster.command(&["admin", "token", "create", "ann", "--role", "admin", "--address", &node])?;
        ensure!(created.status.success(), "{created:?}");
        let token = String::from_utf8(created.stdout)?;
        suite.run(
            &["secure.test.mjs"],
            &[
                ("CONSOLE_URL", &format!("https://{https}/console/#token={}", token.trim())),
                ("NODE_ADDRESS", &node),
                ("NODE_EXTRA_CA_CERTS", &certificates.file("ca.crt")),
                ("CERTIFICATE", &certificates.file(&format!("{}/node.crt", https.ip()))),
                ("BUCKET", BUCKET),
            ],
        )
    });
    Ok(())
}
