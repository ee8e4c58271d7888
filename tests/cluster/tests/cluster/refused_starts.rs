//! A node that refuses to start leaves its data directory as it was, whatever the reason.

use std::{
    collections::BTreeMap,
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Setup, binary};

use crate::{
    WITHIN,
    damaged_logs::{refused, segments},
    read_back, write,
};

/// A digest of the permissions, the time of modification and the contents of a folder and of all that is in it.
fn digests(path: &Path) -> Result<BTreeMap<PathBuf, u64>> {
    let mut all = BTreeMap::new();
    let found = fs::metadata(path)?;
    let mut hasher = DefaultHasher::new();
    (found.permissions().mode(), found.modified()?).hash(&mut hasher);
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            all.extend(digests(&entry?.path())?);
        }
    } else {
        fs::read(path)?.hash(&mut hasher);
    }
    all.insert(path.to_owned(), hasher.finish());
    Ok(all)
}

fn refused_unchanged(cluster: &mut Cluster, node: usize, says: &str) -> Result<()> {
    let before = digests(cluster.node(node).data())?;
    refused(cluster, node, &[says])?;
    let after = digests(cluster.node(node).data())?;
    ensure!(before == after, "the refusal `{says}` has changed {before:#?} to {after:#?}");
    Ok(())
}

/// Replaces or removes files of a node, demands a refusal, and puts them back.
fn refused_with(
    cluster: &mut Cluster,
    node: usize,
    files: &[(&Path, Option<&[u8]>)],
    says: &str,
) -> Result<()> {
    let kept = files.iter().map(|(path, _)| fs::read(path)).collect::<Result<Vec<_>, _>>()?;
    for (path, bytes) in files {
        bytes.map_or_else(|| fs::remove_file(path), |bytes| fs::write(path, bytes))?;
    }
    refused_unchanged(cluster, node, says)?;
    Ok(files.iter().zip(kept).try_for_each(|((path, _), bytes)| fs::write(path, bytes))?)
}

/// Restarts a node with a master key, which also begins a log segment.
fn restart_encrypted(cluster: &mut Cluster, node: usize, key: &Path) -> Result<()> {
    cluster.node(node).stop(WITHIN)?;
    cluster.node(node).set_environment([("MERIDIAN_KEY_FILE", key)]);
    cluster.start_node(node)?;
    cluster.wait_ready()
}

fn create_key(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    let path = cluster.nodes()[0].folder().join(name);
    let output = Command::new(binary()?).args(["key", "create"]).arg(&path).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(path)
}

#[test]
fn no_refusal_changes_the_data_directory() {
    Setup::new(1).run(|cluster| {
        write(&mut cluster.client(0)?, "a", 100)?;
        cluster.node(0).kill();
        let data = cluster.node(0).data().to_owned();
        // A start that goes on writes its first data key, deletes this file, creates the lock and restricts the folder.
        let key = create_key(cluster, "node.key")?;
        cluster.node(0).set_environment([("MERIDIAN_KEY_FILE", &key)]);
        fs::write(data.join("snapshots/0000000001-0000000000000000.tmp"), "")?;
        fs::remove_file(data.join("lock"))?;
        fs::set_permissions(&data, fs::Permissions::from_mode(0o755))?;
        let newest = segments(&data)?.pop().context("the log has no segment")?;
        let garbage = Some(b"garbage\n".as_slice());
        for (name, bytes, says) in [
            ("identity", Some(b"meridian data directory, format 99\n".as_slice()), "has format 99"),
            ("identity", garbage, "not a valid identity"),
            ("identity", None, "though the directory holds replicas"),
            ("map", garbage, "map is damaged"),
            ("log/head", None, "head: missing or damaged"),
            ("log/head", garbage, "head: missing or damaged"),
            ("audit.log", garbage, "audit_log: "),
        ] {
            refused_with(cluster, 0, &[(&data.join(name), bytes)], says)?;
        }
        refused_with(cluster, 0, &[(&newest, garbage)], "invalid log segment header")?;
        refused_with(cluster, 0, &[(&newest, None), (&data.join("map"), None)], "the log is incomplete")?;
        let snapshot = data.join("snapshots/0000000001-0000000000000099.snapshot");
        fs::write(&snapshot, "garbage")?;
        refused_unchanged(cluster, 0, "99.snapshot: damaged")?;
        fs::remove_file(snapshot)?;
        let key = key.display().to_string();
        let client_listen = cluster.node(0).client_listen().to_string();
        for (variable, value, says) in [
            ("MERIDIAN_AUDIT_LOG", "/dev/null/audit.log", "audit_log: "),
            ("MERIDIAN_HTTP_LISTEN", client_listen.as_str(), "is given to two listeners"),
        ] {
            cluster.node(0).set_environment([("MERIDIAN_KEY_FILE", key.as_str()), (variable, value)]);
            refused_unchanged(cluster, 0, says)?;
        }
        cluster.node(0).set_environment([("MERIDIAN_KEY_FILE", key)]);
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        read_back(&mut cluster.client(0)?, "a", 100)
    });
}

#[test]
fn a_node_with_other_replicas_refuses_foreign_keys_and_an_incomplete_log() {
    Setup::new(3).run(|cluster| {
        let key = create_key(cluster, "node.key")?;
        restart_encrypted(cluster, 1, &key)?;
        restart_encrypted(cluster, 0, &key)?;
        write(&mut cluster.client(0)?, "a", 100)?;
        restart_encrypted(cluster, 0, &key)?;
        cluster.node(0).stop(WITHIN)?;
        let data = cluster.node(0).data().to_owned();
        let foreign = fs::read(cluster.node(1).data().join("keys"))?;
        refused_with(cluster, 0, &[(&data.join("keys"), Some(&foreign))], "`keys.copy` differ")?;
        let newest = segments(&data)?.pop().context("the log has no segment")?;
        refused_with(cluster, 0, &[(&newest, None)], "the log is incomplete")?;
        refused_with(cluster, 0, &[(&newest, None), (&data.join("log/head"), None)], "head: missing")?;
        let other = create_key(cluster, "other.key")?;
        cluster.node(0).set_environment([("MERIDIAN_KEY_FILE", &other)]);
        refused_unchanged(cluster, 0, "not among the given keys")?;
        cluster.node(0).set_environment([("MERIDIAN_KEY_FILE", &key)]);
        fs::remove_file(data.join("keys"))?;
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        read_back(&mut cluster.client(0)?, "a", 100)
    });
}
