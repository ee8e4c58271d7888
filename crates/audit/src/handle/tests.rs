use std::{fs, path::PathBuf, time::Duration};

use meridian_cipher::MasterKeys;
use meridian_rt::disk::{RealDisk, SimDisk};

use super::*;
use crate::{ChainError, Decryptor, VerifiedChain, verify, verify_each};

const PATH: &str = "/data/audit.log";

fn event(command: &str, allowed: bool) -> Event {
    Event { user: "bob".into(), via: "redis", command: command.into(), allowed, ..Event::default() }
}

fn open(disk: &SimDisk, limit: u64) -> Result<Audit, AuditOpenError> {
    let audit = Audit::new(Scope::All);
    audit.open(disk.mount(), Path::new(PATH), limit).map(|()| audit)
}

fn read(disk: &dyn Disk, path: &Path) -> Vec<u8> {
    let file = disk.open(path, false).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(&mut bytes, 0).unwrap();
    bytes
}

/// Copies the files of a simulated disk to a real one, for [`verify`].
fn copied(disk: &SimDisk) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let disk = disk.mount();
    for name in disk.list(Path::new("/data")).unwrap() {
        fs::write(folder.path().join(&name), read(&*disk, &Path::new("/data").join(&name))).unwrap();
    }
    folder
}

fn verified(disk: &SimDisk) -> VerifiedChain {
    verify(&[copied(disk).path().to_owned()]).unwrap()
}

#[tokio::test]
async fn acknowledged_records_and_the_hash_chain_survive_crashes() {
    for seed in 0..60 {
        let disk = SimDisk::new(seed);
        let mut answered = 0;
        for life in 0..4 {
            let audit = open(&disk, 2000).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            disk.crash_after(seed % 7 + life * 3);
            for number in 0..20 {
                // This record is not awaited, so a crash may lose it.
                let _ = audit.note(vec![event(&format!("GET {number}"), true)]);
                if audit.record(vec![event(&format!("ACL {life} {number}"), true)]).await.is_err() {
                    break;
                }
                answered += 1;
            }
            disk.crash();
        }
        drop(open(&disk, 2000).unwrap());
        let folder = copied(&disk);
        let mut text = String::new();
        for entry in fs::read_dir(folder.path()).unwrap() {
            text += &fs::read_to_string(entry.unwrap().path()).unwrap();
        }
        let whole =
            verify(&[folder.path().to_owned()]).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!((whole.first, whole.is_torn), (u64::from(whole.last > 0), false), "seed {seed}");
        let written = text.lines().filter(|line| line.contains("\"ACL ")).count();
        assert!(written >= answered, "seed {seed}: {written} of {answered}");
    }
}

#[tokio::test]
async fn encrypted_records_survive_crashes_and_changes_of_the_master_key() {
    let masters = |text: &str| MasterKeys::parse(text.as_bytes()).ok();
    let old = "a".repeat(64);
    let new = "b".repeat(64);
    let both = format!("{new}\n{old}");
    for seed in 0..20 {
        let disk = SimDisk::new(seed);
        let mut answered = Vec::new();
        for (life, key_file) in ["", &old, &old, &both, ""].into_iter().enumerate() {
            let audit = Audit::with_keys(Scope::All, Keyring::new(masters(key_file)));
            audit
                .open(disk.mount(), Path::new(PATH), 2000)
                .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            disk.crash_after(seed + 4);
            for number in 0.. {
                let command =
                    format!("{} {life} {number}", if key_file.is_empty() { "plain" } else { "secret" });
                if audit.record(vec![event(&command, true)]).await.is_err() {
                    break;
                }
                answered.push(command);
            }
            disk.crash();
        }
        let audit = open(&disk, 2000).unwrap();
        let folder = copied(&disk);
        let mut decryptor = Decryptor::new(masters(&both));
        let mut shown = Vec::new();
        let each = |_: &Path, line: &[u8]| {
            assert!(!String::from_utf8_lossy(line).contains("secret "));
            let record: serde_json::Value = serde_json::from_slice(&decryptor.plain(line).unwrap()).unwrap();
            shown.extend(record["command"].as_str().map(str::to_owned));
            Ok::<(), ChainError>(())
        };
        verify_each(&[folder.path().to_owned()], each).unwrap();
        assert!(answered.iter().all(|command| shown.contains(command)), "seed {seed}");
        // Each file opens alone, with the master key that is listed for it.
        for (path, master) in audit.files(&*disk.mount()).unwrap() {
            let keys = [&old, &new]
                .into_iter()
                .filter_map(|key| masters(key))
                .find(|keys| Some(keys.current()) == master);
            let mut decryptor = Decryptor::new(keys);
            let text = read(&*disk.mount(), &path);
            assert!(
                text.trim_ascii_end().split(|byte| *byte == b'\n').all(|line| decryptor.plain(line).is_ok())
            );
            assert!(master.is_none() || !String::from_utf8_lossy(&text).contains("plain "));
        }
    }
}

#[tokio::test]
async fn a_full_disk_refuses_allowed_commands_and_buffers_past_events() {
    let disk = SimDisk::new(1);
    let audit = open(&disk, u64::MAX).unwrap();
    audit.record(vec![event("ACL LIST", true)]).await.unwrap();
    disk.set_capacity(Some(100));
    let error = audit.record(vec![event("ACL SETUSER", true)]).await.unwrap_err().to_string();
    assert!(error.starts_with("the audit log cannot be written: "), "{error}");
    audit.record(vec![event("AUTH", false)]).await.unwrap_err();
    assert!(audit.note(vec![event("GET", true)]).is_err());
    assert!(audit.note_late(vec![event("GET", true)]).await.is_err());
    disk.set_capacity(None);
    audit.record(vec![event("ACL DELUSER", true)]).await.unwrap();
    audit.note(vec![event("GET", true)]).unwrap();
    audit.flush().await;
    let text = String::from_utf8(read(&*disk.mount(), Path::new(PATH))).unwrap();
    let commands = ["ACL LIST", "AUTH", "ACL DELUSER", "GET"];
    assert_eq!(text.lines().count(), commands.len(), "{text}");
    assert!(text.lines().zip(commands).all(|(line, command)| line.contains(command)), "{text}");
    assert_eq!(verified(&disk), VerifiedChain { first: 1, last: 4, is_torn: false });
}

#[tokio::test]
async fn refusals_beyond_a_hundred_a_second_are_counted() {
    let disk = SimDisk::new(1);
    let audit = open(&disk, u64::MAX).unwrap();
    audit.record((0..250).map(|_| event("AUTH", false)).collect()).await.unwrap();
    let counted = tokio::time::timeout(Duration::from_secs(60), async {
        loop {
            let text = String::from_utf8(read(&*disk.mount(), Path::new(PATH))).unwrap();
            if text.contains("\"more_refused\":150") {
                return text;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    assert_eq!(counted.await.unwrap().lines().count(), 101);
}

#[test]
fn a_changed_or_missing_record_is_named_and_a_foreign_file_left_alone() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("audit.log");
    let runtime = tokio::runtime::Builder::new_multi_thread().build().unwrap();
    let write = |count| {
        let audit = Audit::new(Scope::Administration);
        audit.open(Arc::new(RealDisk), &path, 880).unwrap();
        let second = Audit::new(Scope::Administration).open(Arc::new(RealDisk), &path, 880);
        assert!(matches!(second, Err(AuditOpenError::InUse { .. })));
        for _ in 0..count {
            runtime.block_on(audit.record(vec![event("ACL LIST", true)])).unwrap();
        }
    };
    write(9);
    let files = |reverse: bool| {
        let mut files: Vec<PathBuf> =
            fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
        files.sort();
        if reverse {
            files.reverse();
        }
        files
    };
    assert!(files(false).len() > 2, "{:?}", files(false));
    assert_eq!(verify(&files(true)).unwrap(), VerifiedChain { first: 1, last: 9, is_torn: false });
    // The oldest files may be missing, but a gap in the chain is an error.
    let all = files(false);
    assert_eq!(verify(&all[..1]).unwrap().last, 9, "the file without a number is the newest");
    assert!(matches!(verify(&[all[0].clone(), all[1].clone()]), Err(ChainError::Record { .. })));
    let full = &all[1];
    let text = fs::read_to_string(full).unwrap();
    fs::write(full, text.replacen("bob", "eve", 1)).unwrap();
    let error = verify(&all).unwrap_err().to_string();
    assert!(error.contains("line 1: record 1 does not follow record 0"), "{error}");
    fs::write(full, text.split_inclusive('\n').skip(1).collect::<String>()).unwrap();
    assert_eq!(verify(&all).unwrap().first, 2);
    let open = || loop {
        match Audit::new(Scope::Administration).open(Arc::new(RealDisk), &path, 880) {
            // The writer thread of the previous log still holds the lock, and is about to end.
            Err(AuditOpenError::InUse { .. }) => std::thread::yield_now(),
            opened => return opened,
        }
    };
    let last = fs::read_to_string(&path).unwrap();
    fs::write(&path, last.replace("bob", "eve")).unwrap();
    assert!(matches!(open(), Err(AuditOpenError::Damaged { last: 8, .. })));
    fs::write(&path, &last[..last.len() - 9]).unwrap();
    open().unwrap();
    assert!(fs::read_to_string(&path).unwrap().contains("\"cut_bytes\":"));
    fs::write(&path, "root:x:0:0\n").unwrap();
    assert!(matches!(open(), Err(AuditOpenError::Foreign { .. })));
    assert_eq!(fs::read_to_string(&path).unwrap(), "root:x:0:0\n");
}

/// Writes records through several rotations.
async fn rotate_often(audit: &Audit) {
    for number in 0..40 {
        audit.record(vec![event(&format!("ACL {number}"), true)]).await.unwrap();
    }
}

#[tokio::test]
async fn the_oldest_files_are_deleted_by_size_and_by_age() {
    let hour = Duration::from_secs(3600);
    for limits in [
        AuditLimits { keep_bytes: 4000, ..AuditLimits::default() },
        AuditLimits { keep_for: hour, ..AuditLimits::default() },
    ] {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("audit.log.20261229"), "a copy").unwrap();
        let audit = Audit::with_limits(Scope::All, Keyring::default(), limits);
        audit.open(Arc::new(RealDisk), &folder.path().join("audit.log"), 2000).unwrap();
        let files = || audit.files(&RealDisk).unwrap().into_iter().map(|(path, _)| path).collect::<Vec<_>>();
        rotate_often(&audit).await;
        let old = files();
        if limits.keep_bytes == 0 {
            let written = fs::metadata(&old[0]).unwrap().modified().unwrap() - 2 * hour;
            fs::File::open(&old[0]).unwrap().set_modified(written).unwrap();
        }
        rotate_often(&audit).await;
        // The writer prunes between two batches.
        audit.flush().await;
        audit.flush().await;
        let kept = files();
        match limits.keep_bytes {
            0 => assert_eq!(kept[0], old[1]),
            _ => assert_eq!(kept.len(), 3, "{kept:?}"),
        }
        assert!(verify(&kept).unwrap().first > 1);
        assert!(kept.iter().any(|file| fs::read_to_string(file).unwrap().contains("\"deleted_through\":")));
    }
}
