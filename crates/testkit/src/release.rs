//! Binaries of earlier releases, for tests with two of them.

use std::{
    env,
    fs::{self, File},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

/// The binary of an earlier release. It goes with this.
#[derive(Debug)]
pub struct Release {
    name: String,
    binary: PathBuf,
    _folder: TempDir,
}

impl Release {
    /// Its version, or the commit that it was built from.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// What can be run.
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    fn unpack(path: &Path, name: &str) -> Result<Release> {
        let folder = tempfile::tempdir()?;
        let binary = folder.path().join("meridian");
        let mut xz = Command::new("xz");
        xz.args(["--decompress", "--stdout"]).arg(path).stdout(Stdio::from(File::create(&binary)?));
        ensure!(xz.status().context("cannot run xz")?.success(), "{} is no binary", path.display());
        fs::set_permissions(&binary, fs::Permissions::from_mode(0o755))?;
        Ok(Release { name: name.to_owned(), binary, _folder: folder })
    }
}

/// The releases for this kind of machine in the folder that `MERIDIAN_RELEASES` names and below it, as `meridian-NAME-x86_64-linux.xz`.
///
/// # Errors
/// If the folder or a file in it cannot be read.
pub fn releases() -> Result<Vec<Release>> {
    let Some(folder) = env::var_os("MERIDIAN_RELEASES") else { return Ok(Vec::new()) };
    let ending = format!("-{}-{}.xz", env::consts::ARCH, env::consts::OS);
    let mut found = Vec::new();
    let mut paths = vec![PathBuf::from(&folder)];
    while let Some(path) = paths.pop() {
        if path.is_dir() || path == folder {
            for entry in
                fs::read_dir(&path).with_context(|| format!("MERIDIAN_RELEASES: {}", path.display()))?
            {
                paths.push(entry?.path());
            }
        }
        let file = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if let Some(name) = file.strip_prefix("meridian-").and_then(|rest| rest.strip_suffix(&ending)) {
            found.push(Release::unpack(&path, name)?);
        }
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(found)
}
