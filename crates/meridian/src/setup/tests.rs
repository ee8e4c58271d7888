//! Tests of the files that runs of `meridian setup` leave.

use std::collections::BTreeMap;

use clap::Parser;

use super::*;
use crate::{cluster::profile::Profile, config::Config};

const FIRST: &str = "10.0.0.1=fra 10.0.0.2=ams 10.0.0.3=lon/b --endpoint KV.example.com --backups /mnt/kv";

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    arguments: SetupArguments,
}

fn setup(dir: &Path, line: &str) -> Result<(), String> {
    let words = ["setup", "--dir", dir.to_str().unwrap()].into_iter().chain(line.split_whitespace());
    let Line { arguments } = Line::try_parse_from(words).map_err(|error| error.to_string())?;
    run(&arguments).map_err(|failure| failure.to_string())
}

/// The content of every file below a folder.
fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths
        .flat_map(
            |path| {
                if path.is_dir() { files(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() }
            },
        )
        .collect()
}

fn is_secret(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == "key")
        || path.ends_with("password")
        || path.ends_with("cluster-secret")
}

#[test]
fn another_run_adds_a_node_and_a_name_and_keeps_secrets_and_edits() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("cluster");
    setup(&dir, FIRST).unwrap();
    let node_file = dir.join("10.0.0.1/node.toml");
    let edit =
        "max_clients = 7 # mine\n[[listener]]\nname = \"a\"\nkind = \"proxy\"\nlisten = \"0.0.0.0:1\"\n";
    fs::write(&node_file, fs::read_to_string(&node_file).unwrap() + edit).unwrap();
    let before = files(&dir);
    fs::remove_file(dir.join("admin/backup.key")).unwrap();

    setup(&dir, "fd00::4=fra --endpoint new.example.com --balancer 10.0.0.9").unwrap();
    let after = files(&dir);
    for (path, content) in after.iter().filter(|(path, _)| is_secret(path)) {
        assert!(before.get(path).is_none_or(|old| old == content), "{} has changed", path.display());
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
    }
    let same = |name: &str| after[&dir.join("fd00::4").join(name)] == after[&dir.join("10.0.0.1").join(name)];
    assert_eq!(
        ["backup.key", "password", "cluster-secret", "data.key", "node.key"].map(same),
        [true, true, true, false, false]
    );
    assert!(!after.keys().any(|path| path.ends_with("ca.key") && path.parent() != Some(&dir)));
    for name in ["10.0.0.1", "kv.example.com", "new.example.com"] {
        assert!(authority::is_valid_for(&dir.join("10.0.0.1/node.crt"), name).unwrap(), "{name}");
    }
    let config = Config::of_file(&node_file).unwrap();
    assert_eq!(config.join, ["10.0.0.1:7400", "10.0.0.2:7400", "10.0.0.3:7400", "[fd00::4]:7400"]);
    assert_eq!(config.proxy_protocol_from, ["10.0.0.9"]);
    assert!(fs::read_to_string(&node_file).unwrap().ends_with(edit));
    let profile = Profile::read(&dir.join("admin")).unwrap();
    assert_eq!(profile.addresses, config.join);
    assert_eq!(profile.init.unwrap().backups.unwrap(), "/mnt/kv");
    let haproxy = || fs::read_to_string(dir.join("10.0.0.1/haproxy.cfg")).unwrap();
    for line in
        ["send-proxy-v2", "fra-4 [fd00::4]:8443 tcp-ut 12s\n", "ams-2 10.0.0.2:6380 tcp-ut 12s backup\n"]
    {
        assert!(haproxy().contains(line), "{line}");
    }

    setup(&dir, "--forget fd00::4 --forget 10.0.0.9").unwrap();
    let config = Config::of_file(&node_file).unwrap();
    assert_eq!((config.join.len(), config.proxy_protocol_from.len()), (3, 0));
    assert!(!haproxy().contains("send-proxy") && dir.join("fd00::4/data.key").exists());
}

#[test]
fn a_new_machine_gets_the_s3_variables_and_the_public_certificate_of_the_others() {
    let folder = tempfile::tempdir().unwrap();
    let [dir, issuer] = ["cluster", "issuer"].map(|name| folder.path().join(name));
    setup(&issuer, FIRST).unwrap();
    setup(
        &dir,
        &format!(
            "{FIRST} --tls-cert {0}/10.0.0.1/node.crt --tls-key {0}/10.0.0.1/node.key",
            issuer.display()
        ),
    )
    .unwrap();
    fs::remove_dir_all(&issuer).unwrap();
    fs::write(dir.join("10.0.0.1/environment"), "MERIDIAN_LOG=warn").unwrap();
    fs::write(dir.join("10.0.0.2/environment"), "MERIDIAN_THREADS=2\nAWS_REGION=eu\n").unwrap();
    setup(&dir, "10.0.0.4=sin").unwrap();
    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
    assert_eq!(read("10.0.0.1/environment"), "MERIDIAN_LOG=warn\nAWS_REGION=eu\n");
    assert_eq!(read("10.0.0.4/environment"), "AWS_REGION=eu\n");
    assert_eq!(read("10.0.0.4/clients.crt"), read("10.0.0.1/clients.crt"));
}

#[test]
fn a_refused_run_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("cluster");
    let refuses = |line: &str, reason: &str| {
        let before = files(folder.path());
        let error = setup(&dir, line).expect_err(line);
        assert!(error.contains(reason), "{line}: {error}");
        assert!(files(folder.path()) == before, "{line}");
    };
    refuses("", "name the machines");
    setup(&dir, FIRST).unwrap();
    let public =
        |host: &str| format!("--tls-cert {0}/10.0.0.1/node.crt --tls-key {0}/{host}/node.key", dir.display());
    for (line, reason) in [
        ("10.0.0.4", "write HOST=REGION"),
        ("10.0.0.4:7400=fra", "without a scheme or a port"),
        ("10.0.0.256=fra", "write a host name"),
        ("../up=fra", "write a host name"),
        ("a;b=fra", "write a host name"),
        ("0.0.0.0=fra", "no machine's address"),
        ("a=", "a region or zone"),
        ("a=fra A=ams", "given twice"),
        ("admin=fra", "that name is taken"),
        ("--backups backups", "absolute path"),
        ("--backups /tmp/kv", "the systemd unit hides"),
        ("--forget 10.0.0.7", "no earlier run"),
        (
            &format!("--endpoint other.example.com {}", public("10.0.0.1")),
            "is not valid for other.example.com",
        ),
        (&public("10.0.0.2"), "node.key"),
    ] {
        refuses(line, reason);
    }
    fs::rename(dir.join(PLAN_FILE), dir.join("away")).unwrap();
    refuses(FIRST, "setup.toml is missing");
    fs::rename(dir.join("away"), dir.join(PLAN_FILE)).unwrap();
    fs::remove_file(dir.join("10.0.0.2/data.key")).unwrap();
    refuses("", "data.key is missing");
    setup(&dir, "--forget 10.0.0.2 10.0.0.2=ams --forget kv.example.com --endpoint new.example.com").unwrap();
    assert_eq!(
        Profile::read(&dir.join("admin")).unwrap().init.unwrap().earlier_endpoints,
        ["kv.example.com"]
    );
    fs::remove_file(dir.join("ca.key")).unwrap();
    refuses("10.0.0.4=fra", "ca.key is missing");
    files(&dir)
        .keys()
        .filter(|path| path.ends_with("backup.key"))
        .for_each(|path| fs::remove_file(path).unwrap());
    refuses("", "backup.key is missing");
    assert!(setup(folder.path(), FIRST).unwrap_err().contains("has other files"));
}

#[test]
fn every_region_gets_a_name_and_the_first_is_the_home() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("cluster");
    let init = || Profile::read(&dir.join("admin")).unwrap().init.unwrap();
    setup(&dir, "10.0.0.1=sin 10.0.0.2=FRA 10.0.0.3=FRA/b --endpoint 10.0.0.9").unwrap();
    assert!(init().region_endpoints.is_empty(), "an address has no names below it");
    setup(&dir, "n4.example.com=iad --endpoint kv.example.com").unwrap();
    assert_eq!(init().default_home.as_deref(), Some("sin"));
    let names = init().region_endpoints;
    assert!(
        names.values().all(|name| authority::is_valid_for(&dir.join("10.0.0.1/clients.crt"), name).unwrap())
    );
    let records = instructions::dns_records(&config::read_toml(&dir.join(PLAN_FILE)).unwrap(), &names);
    let expected = [
        "fra.kv.example.com. A 10.0.0.2",
        "fra.kv.example.com. A 10.0.0.3",
        "iad.kv.example.com. CNAME n4.example.com.",
        "sin.kv.example.com. A 10.0.0.1",
    ];
    assert_eq!(records.lines().skip(2).map(str::trim).collect::<Vec<_>>(), expected);
}
