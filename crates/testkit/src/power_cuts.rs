//! Power cuts at every sync of a process with one thread, on the real file system.
//!
//! A preloaded library records what each sync has made durable. From that, the folder is rebuilt as each cut would leave it.

use std::{
    collections::BTreeMap,
    env,
    ffi::OsString,
    fs,
    io::Write,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};

use crate::preload::compile;

/// Records the syncs in one folder of a process that is started with its environment.
#[derive(Debug)]
pub struct PowerCuts {
    library: PathBuf,
    root: PathBuf,
    records: PathBuf,
}

/// The entries of a folder, each with the number of its inode; `None` for a folder.
type Listing = Vec<(OsString, Option<u64>)>;

fn list(folder: &Path) -> Result<Listing> {
    let entries = fs::read_dir(folder)?.map(|entry| {
        let entry = entry?;
        let metadata = entry.metadata()?;
        Ok((entry.file_name(), metadata.is_file().then(|| metadata.ino())))
    });
    entries.collect()
}

/// Writes the folder `relative` below `image`. A file that was never synced is empty.
fn rebuild(
    image: &Path,
    relative: &Path,
    listing: &dyn Fn(&Path) -> Result<Listing>,
    contents: &BTreeMap<u64, PathBuf>,
) -> Result<()> {
    fs::create_dir_all(image.join(relative))?;
    for (name, inode) in listing(relative)? {
        let path = relative.join(name);
        match inode.map(|inode| contents.get(&inode)) {
            None => rebuild(image, &path, listing, contents)?,
            Some(data) => fs::write(image.join(path), data.map_or(Ok(Vec::new()), fs::read)?)?,
        }
    }
    Ok(())
}

impl PowerCuts {
    /// Puts what it needs into `folder`.
    ///
    /// # Errors
    /// If there is no C compiler, or the folder cannot be written to.
    pub fn new(folder: &Path) -> Result<PowerCuts> {
        let library = compile(folder, "power_cuts", include_str!("power_cuts/preload.c"))?;
        let folder = folder.canonicalize()?;
        let cuts = PowerCuts { library, root: folder.join("root"), records: folder.join("records") };
        fs::create_dir(&cuts.root)?;
        fs::create_dir(&cuts.records)?;
        Ok(cuts)
    }

    /// What the process has to be started with.
    pub fn environment(&self) -> [(&'static str, &Path); 3] {
        [("LD_PRELOAD", &self.library), ("POWER_ROOT", &self.root), ("POWER_RECORDS", &self.records)]
    }

    /// In that process, the folder whose syncs are recorded.
    pub fn root() -> Option<PathBuf> {
        env::var_os("POWER_ROOT").map(PathBuf::from)
    }

    /// In that process, notes that one more step has been reported as durable.
    ///
    /// # Errors
    /// In any other process, or if the record cannot be written.
    pub fn acknowledge() -> Result<()> {
        let journal = Path::new(&env::var_os("POWER_RECORDS").context("no records")?).join("journal");
        Ok(fs::OpenOptions::new().append(true).create(true).open(journal)?.write_all(b"ack\n")?)
    }

    /// Calls `check` with the folder after a cut at every sync and every acknowledgement, and with the number of those before.
    /// Each cut comes twice: with the names that were synced, and with all. Returns the number of calls.
    ///
    /// # Errors
    /// If `check` fails, or the records cannot be read.
    pub fn check_each(&self, mut check: impl FnMut(&Path, usize) -> Result<()>) -> Result<usize> {
        let mut listings: BTreeMap<PathBuf, Listing> = BTreeMap::new();
        let mut contents = BTreeMap::new();
        let mut names = self.root.clone();
        let mut acknowledged = 0;
        let mut calls = 0;
        for line in fs::read_to_string(self.records.join("journal"))?.lines() {
            match line.strip_prefix("sync ").and_then(|rest| rest.split_once(' ')) {
                None => acknowledged += 1,
                Some((number, path)) => {
                    names = self.records.join(number);
                    let relative = Path::new(path).strip_prefix(&self.root)?;
                    if names.join(relative).is_dir() {
                        listings.insert(relative.to_owned(), list(&names.join(relative))?);
                    } else {
                        contents
                            .insert(fs::metadata(names.join(relative))?.ino(), names.with_extension("data"));
                    }
                }
            }
            let synced = |folder: &Path| Ok(listings.get(folder).cloned().unwrap_or_default());
            let all = |folder: &Path| list(&names.join(folder));
            for listing in [&synced as &dyn Fn(&Path) -> Result<Listing>, &all] {
                let image = tempfile::tempdir()?;
                rebuild(image.path(), Path::new(""), listing, &contents)?;
                check(image.path(), acknowledged).with_context(|| format!("after `{line}`"))?;
                calls += 1;
            }
        }
        Ok(calls)
    }
}
