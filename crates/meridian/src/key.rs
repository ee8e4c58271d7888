//! `meridian key`: creates master keys, shows and rotates the keys of the nodes, and decrypts single files.

pub(crate) mod source;
mod status;

use std::{
    fs::File,
    io::{self, BufReader, Write},
    path::{Path, PathBuf},
};

use meridian_admin::keys;
use meridian_cipher::MasterKeys;
use meridian_storage::{Envelope, OpenError};
use tempfile::NamedTempFile;

use self::source::KeyFlags;
use crate::{
    cluster::target::ClusterTarget, config, failure::Failure, output, process, progress::ProgressDisplay,
};

#[derive(Debug, clap::Args)]
pub(crate) struct KeyArguments {
    #[command(subcommand)]
    verb: KeyVerb,
}

#[derive(Debug, clap::Subcommand)]
enum KeyVerb {
    /// Write a new master key or backup key to a file that only its owner can read
    Create {
        /// File to create. It must not exist
        #[arg(value_parser = config::path)]
        file: PathBuf,
    },
    /// Show each node's keys, and the files that are not encrypted or use older keys
    Status {
        #[command(flatten)]
        target: ClusterTarget,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Rewrite the log and the snapshots of one node after the other, with a new data key or without encryption
    Rotate(RotateArguments),
    /// Decrypt a file of salvaged keys (.rdb.enc)
    Decrypt {
        /// Encrypted file
        #[arg(value_parser = config::path)]
        file: PathBuf,
        /// File to create. It must not exist
        #[arg(value_parser = config::path)]
        output: PathBuf,
        #[command(flatten)]
        key: KeyFlags,
    },
}

#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("to").required(true).args(["data", "plain"])))]
struct RotateArguments {
    /// Use a new data key, and destroy the older ones
    #[arg(long)]
    data: bool,
    /// Switch encryption off. Then restart each node without its key; a start with a key encrypts again
    #[arg(long)]
    plain: bool,
    /// Rotate only this node, by its number in `meridian status`
    #[arg(long, value_name = "NODE")]
    node: Option<u64>,
    #[command(flatten)]
    target: ClusterTarget,
}

/// Runs a subcommand of `meridian key`.
pub(crate) fn run(arguments: &KeyArguments) -> Result<(), Failure> {
    match &arguments.verb {
        KeyVerb::Create { file } => create(file),
        KeyVerb::Status { target, json } => process::run_client(status::run(target, *json)),
        KeyVerb::Rotate(arguments) => process::run_client(rotate(arguments)),
        KeyVerb::Decrypt { file, output, key } => decrypt(file, output, key),
    }
}

fn create(path: &Path) -> Result<(), Failure> {
    let line = MasterKeys::generate_line().map_err(Failure::running)?;
    let id = MasterKeys::parse(line.as_bytes()).map_err(Failure::running)?.current();
    write_new(path, |file| {
        file.write_all(line.as_bytes()).map_err(|error| Failure::running(about(path, &error)))
    })?;
    let path = path.display();
    output::print(&format!(
        "created the encryption key {id} in {path}; keep a copy: the data cannot be read without it\n"
    ))
}

fn decrypt(path: &Path, output: &Path, key: &KeyFlags) -> Result<(), Failure> {
    let masters = key.load()?.ok_or_else(|| Failure::usage("--key-file or --key-command is required"))?;
    let input = BufReader::new(File::open(path).map_err(|error| Failure::usage(about(path, &error)))?);
    write_new(output, |file| {
        Envelope::open(path, Some(&masters), input, file).map_err(|error| match error {
            OpenError::WrongMasterKey { .. } => Failure::usage(error),
            _ => Failure::running(error),
        })
    })
}

/// Durably creates a file that only its owner can read. It appears complete or not at all, and replaces no other.
fn write_new(path: &Path, write: impl FnOnce(&mut File) -> Result<(), Failure>) -> Result<(), Failure> {
    let folder = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file =
        NamedTempFile::new_in(folder).map_err(|error| Failure::usage(about(folder, &error.kind().into())))?;
    write(file.as_file_mut())?;
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::AlreadyExists => Failure::usage(format!("{} exists already", path.display())),
        _ => Failure::running(about(path, &error)),
    };
    file.as_file().sync_all().map_err(failed)?;
    file.persist_noclobber(path).map_err(|error| failed(error.error))?;
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed)
}

fn about(path: &Path, error: &io::Error) -> String {
    format!("{}: {error}", path.display())
}

async fn rotate(arguments: &RotateArguments) -> Result<(), Failure> {
    let mut nodes = keys::gather(&arguments.target.connect().await?).await?;
    if let Some(only) = arguments.node {
        nodes.retain(|(keys, _)| keys.node.0 == only);
        if nodes.is_empty() {
            return Err(Failure::usage(format!("there is no node {only}")));
        }
    }
    let mut ready = Vec::new();
    for (keys, status) in nodes {
        let refuse = |reason: &dyn std::fmt::Display| {
            Failure::running(format!(
                "node {}: {reason}; nothing was changed (--node selects one node)",
                keys.node
            ))
        };
        let has_key = !status.map_err(|error| refuse(&error))?.master_key.is_empty();
        if arguments.data && !has_key {
            return Err(refuse(&"it was started without key_file or key_command"));
        }
        ready.push((keys, has_key));
    }
    let progress = ProgressDisplay::new();
    for (keys, has_key) in ready {
        let node = keys.node;
        let mut line = format!("node {node}: not encrypted\n");
        if has_key {
            let show = || progress.show(|| format!("node {node}: rewriting its files"));
            let rotated = keys.rotate(arguments.plain, show).await;
            let status = rotated.map_err(|error| Failure::running(format!("node {node}: {error}")))?;
            line = if arguments.plain {
                format!("node {node}: not encrypted; restart it without its key\n")
            } else {
                format!("node {node}: rewritten with data key {}\n", status.data_key)
            };
        }
        progress.clear();
        output::print(&line)?;
    }
    Ok(())
}
