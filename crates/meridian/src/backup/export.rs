//! `meridian backup export`: writes one database of a backup to a plain RDB file, without a cluster.

use std::{
    fs::File,
    io::{self, BufWriter},
    path::{Path, PathBuf},
};

use meridian_backup::{BackupError, BackupReporter, choose_backups};
use tempfile::NamedTempFile;

use super::{
    KeyArguments,
    source::{Source, SourceArguments},
};
use crate::{failure::Failure, output};

#[derive(Debug, clap::Args)]
pub(super) struct BackupExportArguments {
    #[command(flatten)]
    source: SourceArguments,
    /// Name of the backup, as shown by `meridian backup list` [default: the one with the database's newest good copy]
    backup: Option<String>,
    /// Use only the backups of the cluster whose id begins like this, if several share the destination
    #[arg(long, value_name = "ID", conflicts_with = "backup")]
    cluster: Option<String>,
    /// Database to export
    #[arg(long = "db", value_name = "NAME", default_value = "default")]
    database: String,
    /// Output file. It appears only once the whole backup file is verified
    #[arg(long, value_name = "FILE", value_parser = crate::config::path)]
    to: PathBuf,
    #[command(flatten)]
    key: KeyArguments,
}

pub(super) async fn run(arguments: &BackupExportArguments, reporter: BackupReporter) -> Result<(), Failure> {
    let to = &arguments.to;
    let names = std::slice::from_ref(&arguments.database);
    check_output("--to", to)?;
    let Source { store, backup, .. } =
        arguments.source.open(arguments.backup.as_deref(), &arguments.key, reporter).await?;
    let mut backup =
        choose_backups(&store, backup.as_deref(), arguments.cluster.as_deref(), names).await?.remove(0);
    let saved = backup.manifest.databases.remove(0);
    write_whole(to, |out| meridian_backup::export(&store, &backup.name, &saved, Box::new(out))).await?;
    output::print(&format!(
        "{} keys of {} exported from {} to {}\n",
        saved.keys,
        arguments.database,
        backup.name,
        to.display()
    ))
}

/// Refuses a device or a link, which [`write_whole`] would replace.
pub(super) fn check_output(flag: &str, to: &Path) -> Result<(), Failure> {
    if to.symlink_metadata().is_ok_and(|there| !there.is_file()) {
        return Err(Failure::usage(format!("{flag} {}: this is not a regular file", to.display())));
    }
    Ok(())
}

/// Writes a file that gets its name only once it is complete and durable.
pub(super) async fn write_whole<T, W: Future<Output = Result<T, BackupError>>>(
    to: &Path,
    write: impl FnOnce(BufWriter<File>) -> W,
) -> Result<T, Failure> {
    let failed = |error: io::Error| Failure::running(format!("{}: {error}", to.display()));
    let folder = to.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let partial = NamedTempFile::new_in(folder).map_err(failed)?;
    let written = Box::pin(write(BufWriter::new(partial.reopen().map_err(failed)?))).await?;
    partial.as_file().sync_all().map_err(failed)?;
    partial.persist(to).map_err(|error| failed(error.error))?;
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed)?;
    Ok(written)
}
