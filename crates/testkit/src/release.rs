//! Binaries of earlier releases, for tests with two of them.

use std::{
    env,
    fs::{self, File},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::skip;

/// The binary of an earlier release. It goes with this.
#[derive(Debug)]
pub struct Release {
    binary: PathBuf,
    _folder: TempDir,
}

impl Release {
    /// The name of the newest release, 0.7.
    pub const NEWEST: &str = "5a31a91";

    /// Unpacks `meridian-NAME-x86_64-linux.xz`, or the file for this kind of machine, from the folder that `MERIDIAN_RELEASES`
    /// names or from below it. `None`, after a [`skip()`], if there is no such file.
    ///
    /// # Errors
    /// If the folder or the file cannot be read.
    pub fn find(name: &str) -> Result<Option<Release>> {
        let file = format!("meridian-{name}-{}-{}.xz", env::consts::ARCH, env::consts::OS);
        let found = env::var_os("MERIDIAN_RELEASES").map(|folder| {
            search(Path::new(&folder), &file)
                .with_context(|| format!("MERIDIAN_RELEASES: {}", folder.display()))
        });
        match found.transpose()?.flatten() {
            Some(path) => Release::unpack(&path).map(Some),
            None => skip(format!("MERIDIAN_RELEASES names no folder with {file}")).map(|()| None),
        }
    }

    /// What can be run.
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    fn unpack(path: &Path) -> Result<Release> {
        let folder = tempfile::tempdir()?;
        let binary = folder.path().join("meridian");
        let mut xz = Command::new("xz");
        xz.args(["--decompress", "--stdout"]).arg(path).stdout(Stdio::from(File::create(&binary)?));
        ensure!(xz.status().context("cannot run xz")?.success(), "{} is no binary", path.display());
        fs::set_permissions(&binary, fs::Permissions::from_mode(0o755))?;
        Ok(Release { binary, _folder: folder })
    }
}

/// The first file with this name in a folder or below it.
fn search(folder: &Path, file: &str) -> io::Result<Option<PathBuf>> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let found = if path.is_dir() { search(&path, file)? } else { path.ends_with(file).then_some(path) };
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}
