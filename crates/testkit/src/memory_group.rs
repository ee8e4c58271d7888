//! Memory cgroups, which limit a process and its page cache together, as a small machine does.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use rand::{RngExt, rng};

/// Each command line gets a cgroup of its own, so that a process that is started again finds the pages that it has cached.
const ENTER: &str = r#"own=$0/$(echo "$@" | cksum | cut -d ' ' -f 1) && mkdir -p "$own" && (cd "$own" && LIMITS) &&
echo $$ > "$own/cgroup.procs" && exec "$@""#;

/// A folder of cgroups of one size, without swap. Its processes must end before it is dropped.
#[derive(Debug)]
pub struct MemoryGroups {
    folder: PathBuf,
    script: String,
}

impl MemoryGroups {
    /// # Errors
    /// Without the right to create cgroups, which usually only root has.
    pub fn create(bytes: u64) -> Result<MemoryGroups> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let name = format!("meridian-{:08x}", rng().random::<u32>());
        let root = Path::new("/sys/fs/cgroup");
        let version_1 = own.lines().find_map(|line| line.split_once(":memory:/"));
        let (folder, limits) = match version_1 {
            Some((_, path)) => (
                root.join("memory").join(path).join(name),
                format!("echo {bytes} > memory.limit_in_bytes && echo 0 > memory.swappiness"),
            ),
            // In version 2, a cgroup that has processes cannot have limited ones below it.
            None => (root.join(name), format!("echo {bytes} > memory.max && echo 0 > memory.swap.max")),
        };
        fs::create_dir(&folder).with_context(|| format!("creating the cgroup {}", folder.display()))?;
        let groups = MemoryGroups { folder, script: ENTER.replace("LIMITS", &limits) };
        if version_1.is_none() {
            fs::write(groups.folder.join("cgroup.subtree_control"), "+memory")
                .context("the memory controller")?;
        }
        Ok(groups)
    }

    /// The words before a command that run it in a cgroup, without a fork.
    pub fn wrapper(&self) -> [&str; 4] {
        ["sh", "-c", &self.script, self.folder.to_str().expect("the path was made of text")]
    }
}

impl Drop for MemoryGroups {
    fn drop(&mut self) {
        let groups = self.folder.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
        for group in groups.filter(|path| path.is_dir()).chain([self.folder.clone()]) {
            if let Err(error) = fs::remove_dir(&group) {
                eprintln!("the cgroup {} is left: {error}", group.display());
            }
        }
    }
}
