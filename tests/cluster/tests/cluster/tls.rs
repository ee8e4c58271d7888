//! TLS for clients and between nodes, with the certificates that `meridian cert` makes.

use std::{
    fs,
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Command, Output},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, Load, LoadOptions, RedisServer, Setup, client_folder, until};

use crate::{WITHIN, clients::missing, databases::meridian, faults::around};

/// A listener with TLS has the port of the one without and so much more.
const TLS: u16 = 1000;
const HTTPS: u16 = 2000;

/// Programs that print the answer to PING. They get the address, and the file of the authority.
const REDIS_PY: &str = "
import redis, sys
print(redis.from_url(sys.argv[1], ssl_ca_certs=sys.argv[2]).ping())";
const IOREDIS: &str = "
const client = new (require('ioredis'))(process.argv[1]);
client.ping().then(console.log).finally(() => client.quit());";

/// An authority, and what it has signed.
pub(crate) struct Certificates {
    folder: PathBuf,
}

impl Certificates {
    /// Makes an authority in the cluster's directory.
    fn new(cluster: &Cluster, name: &str) -> Result<Certificates> {
        let folder = cluster.nodes()[0].folder().with_file_name(name);
        let certificates = Certificates { folder };
        certificates.make(cluster, &["ca"])?;
        Ok(certificates)
    }

    /// Runs `meridian cert`.
    fn make(&self, cluster: &Cluster, arguments: &[&str]) -> Result<()> {
        let folder = self.folder.display().to_string();
        succeeds(&cluster.command(&[&["cert"], arguments, &["--dir", &folder]].concat())?).map(drop)
    }

    pub(crate) fn file(&self, name: &str) -> String {
        self.folder.join(name).display().to_string()
    }

    /// The settings with which nodes, or administrators, show a certificate of this directory.
    fn of_node(&self, directory: &str, kind: &str) -> [(&'static str, String); 3] {
        [
            ("MERIDIAN_NODE_CA", self.file("ca.crt")),
            ("MERIDIAN_NODE_CERT", self.file(&format!("{directory}/{kind}.crt"))),
            ("MERIDIAN_NODE_KEY", self.file(&format!("{directory}/{kind}.key"))),
        ]
    }
}

fn succeeds(output: &Output) -> Result<String> {
    let said = String::from_utf8_lossy(&output.stdout);
    let complained = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}\n{said}{complained}", output.status);
    Ok(said.into_owned())
}

/// What a command for administrators complains of.
fn complaint(cluster: &Cluster, arguments: &[&str], environment: &[(&str, String)]) -> Result<String> {
    let mut command = Command::new(meridian_testkit::binary()?);
    command.args(arguments).envs(environment.iter().map(|(name, value)| (name, value)));
    let output = command.output()?;
    ensure!(!output.status.success(), "{arguments:?} at {} nodes: {output:?}", cluster.len());
    Ok(String::from_utf8(output.stderr)?)
}

fn administer(cluster: &mut Cluster, variables: &[(&'static str, String)]) {
    let variables: Vec<(&str, &str)> =
        variables.iter().map(|(name, value)| (*name, value.as_str())).collect();
    cluster.set_environment(&variables);
}

#[test]
fn a_cluster_is_moved_to_tls_node_by_node() {
    Setup::new(3).shards(2).run(|cluster| {
        let ours = Certificates::new(cluster, "ours")?;
        let host = cluster.nodes()[0].listen().ip().to_string();
        for node in ["one", "two", "three"] {
            ours.make(cluster, &["node", node, &host])?;
        }
        ours.make(cluster, &["admin"])?;
        for when in ["prefer", "require"] {
            for (node, name) in ["one", "two", "three"].into_iter().enumerate() {
                let settings = ours.of_node(name, "node").into_iter();
                let settings = settings.chain([("MERIDIAN_NODE_TLS", when.to_owned())]);
                cluster.node(node).set_environment(settings);
                let mut admin = ours.of_node("admin", "admin").to_vec();
                admin.push(("MERIDIAN_NODE_TLS", "prefer".to_owned()));
                administer(cluster, &admin);
                around(cluster, node, |cluster| {
                    let exit = cluster.node(node).stop(WITHIN)?;
                    ensure!(exit.code == Some(0), "exit code {:?}\n{}", exit.code, exit.log);
                    cluster.start_node(node)?;
                    cluster.wait_ready()
                })
                .with_context(|| format!("node {node}: {when}"))?;
            }
        }
        administer(cluster, &ours.of_node("admin", "admin"));
        cluster.wait_ready()?;
        who_does_not_fit_is_told(cluster, &ours)?;
        a_revoked_certificate_is_refused(cluster, &ours)
    });
}

#[test]
fn roles_hold_under_tls() {
    Setup::new(1).run(|cluster| {
        let ours = Certificates::new(cluster, "ours")?;
        ours.make(cluster, &["node", "one", &cluster.nodes()[0].listen().ip().to_string()])?;
        ours.make(cluster, &["admin"])?;
        ours.make(cluster, &["admin", "watcher", "--role", "view"])?;
        let secret = ("MERIDIAN_CLUSTER_SECRET", "a secret of the cluster".to_owned());
        cluster.node(0).stop(WITHIN)?;
        cluster.node(0).set_environment(ours.of_node("one", "node").into_iter().chain([secret.clone()]));
        administer(cluster, &ours.of_node("admin", "admin"));
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        let authority = ("MERIDIAN_NODE_CA", ours.file("ca.crt"));
        let with_token = |role| {
            let token = meridian(cluster, 0, &["admin", "token", "create", role, "--role", role])?;
            anyhow::Ok(vec![authority.clone(), ("MERIDIAN_ADMIN_TOKEN", token.trim().to_owned())])
        };
        let viewer = with_token("view")?;
        let administrator = with_token("admin")?;
        let address = cluster.nodes()[0].listen().to_string();
        let create = ["db", "create", "team", "--address", &address];
        for credential in [viewer, ours.of_node("watcher", "admin").to_vec()] {
            administer(cluster, &credential);
            meridian(cluster, 0, &["status"])?;
            let said = complaint(cluster, &create, &credential)?;
            ensure!(said.contains("this needs the role admin"), "{said}");
        }
        let said = complaint(cluster, &create, &[authority, secret])?;
        ensure!(said.contains("--node-cert is missing"), "{said}");
        administer(cluster, &administrator);
        succeeds(&cluster.command(&create)?)?;
        meridian(cluster, 0, &["backup", "create", &ours.file("backups")]).map(drop)
    });
}

fn a_revoked_certificate_is_refused(cluster: &Cluster, ours: &Certificates) -> Result<()> {
    let address = cluster.nodes()[1].listen().to_string();
    let lost = ours.of_node("lost", "admin");
    let status = ["status", "--address", &address];
    ours.make(cluster, &["admin", "lost"])?;
    let revoke = ["cert", "revoke", &lost[1].1, "--address", &address];
    succeeds(&cluster.command(&revoke)?)?;
    let said = complaint(cluster, &status, &lost)?;
    ensure!(said.contains("the certificate is revoked"), "{said}");
    succeeds(&cluster.command(&status)?).map(drop)
}

/// Administrators without TLS, and with a certificate of somebody else.
fn who_does_not_fit_is_told(cluster: &Cluster, ours: &Certificates) -> Result<()> {
    let address = cluster.nodes()[1].listen().to_string();
    let status = ["status", "--address", &address];
    let said = complaint(cluster, &status, &[])?;
    ensure!(said.contains("speaks TLS only: add --node-ca"), "{said}");
    let said = complaint(cluster, &status, &ours.of_node("admin", "admin")[..2])?;
    ensure!(said.contains("--node-key is missing"), "{said}");
    let theirs = Certificates::new(cluster, "theirs")?;
    theirs.make(cluster, &["admin"])?;
    let said = complaint(cluster, &status, &theirs.of_node("admin", "admin"))?;
    ensure!(said.contains("its certificate is of another authority (CA)"), "{said}");
    let mut mixed = theirs.of_node("admin", "admin");
    mixed[0].1 = ours.file("ca.crt");
    let said = complaint(cluster, &status, &mixed)?;
    ensure!(said.contains("it does not accept our certificate"), "{said}");
    until(WITHIN, "the refusals in the log", || {
        let log = cluster.nodes()[1].log_of_run().unwrap_or_default();
        ["it speaks no TLS", "its certificate is of another authority"].iter().all(|why| log.contains(why))
    })?;
    // A node that is there is not lost, even if nobody can speak to it.
    let node = cluster.status(0)?.node(&address).context("it is in the map")?.0.to_string();
    let recover = ["recover", "--address", &cluster.nodes()[0].listen().to_string(), "--lost", &node];
    let said = complaint(cluster, &recover, &ours.of_node("admin", "admin"))?;
    ensure!(said.contains("is not lost, it answers"), "{said}");
    Ok(())
}

/// Lets clients of the only node use TLS. They may have to show a certificate of the same authority.
pub(crate) fn with_listeners(cluster: &mut Cluster, asks: bool) -> Result<Certificates> {
    let ours = Certificates::new(cluster, "ours")?;
    let [plain, tls, https] = addresses(cluster);
    ours.make(cluster, &["node", &plain.ip().to_string()])?;
    let own = plain.ip().to_string();
    let mut settings = vec![
        ("MERIDIAN_CLIENT_TLS_LISTEN", tls.to_string()),
        ("MERIDIAN_HTTPS_LISTEN", https.to_string()),
        ("MERIDIAN_TLS_CERT", ours.file(&format!("{own}/node.crt"))),
        ("MERIDIAN_TLS_KEY", ours.file(&format!("{own}/node.key"))),
    ];
    settings.extend(asks.then(|| ("MERIDIAN_TLS_CLIENT_CA", ours.file("ca.crt"))));
    cluster.node(0).set_environment(settings);
    cluster.node(0).stop(WITHIN)?;
    cluster.start_node(0)?;
    cluster.wait_ready()?;
    Ok(ours)
}

/// Where clients reach the first node: without TLS, with it, and by HTTP with it.
pub(crate) fn addresses(cluster: &Cluster) -> [SocketAddr; 3] {
    let plain = cluster.client_addresses()[0];
    [0, TLS, HTTPS].map(|more| SocketAddr::new(plain.ip(), plain.port() + more))
}

#[test]
fn a_sentinel_with_tls_names_the_port_with_tls() {
    Setup::new(1).sentinels().run(|cluster| {
        let ours = Certificates::new(cluster, "ours")?;
        let [_, tls, _] = addresses(cluster);
        let host = tls.ip().to_string();
        ours.make(cluster, &["node", &host])?;
        cluster.node(0).set_environment([
            ("MERIDIAN_SENTINEL_TLS", "true".to_owned()),
            ("MERIDIAN_CLIENT_TLS_LISTEN", tls.to_string()),
            ("MERIDIAN_TLS_CERT", ours.file(&format!("{host}/node.crt"))),
            ("MERIDIAN_TLS_KEY", ours.file(&format!("{host}/node.key"))),
        ]);
        cluster.node(0).stop(WITHIN)?;
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        let sentinel = cluster.nodes()[0].sentinel_listen();
        let mut client = Client::connect_with_tls(sentinel, Path::new(&ours.file("ca.crt")), WITHIN)?;
        until(WITHIN, "the port with TLS as master", || {
            let master = client.call(&["SENTINEL", "get-master-addr-by-name", "default"]).ok();
            master.and_then(|master| master.as_array()?.get(1)?.as_str()?.parse().ok()) == Some(tls.port())
        })
    });
}

#[test]
fn certificates_change_while_clients_are_busy() {
    let refused = "a changed certificate is not used";
    Setup::new(1).expect_error(refused).run(|cluster| {
        let ours = with_listeners(cluster, false)?;
        let [_, tls, _] = addresses(cluster);
        let host = tls.ip().to_string();
        let authority = PathBuf::from(ours.file("ca.crt"));
        let mut options = LoadOptions::new(vec![tls]);
        options.authority = Some(authority.clone());
        let load = Load::start(options);
        load.wait_acknowledged(100, WITHIN)?;
        let certificate = ours.file(&format!("{host}/node.crt"));
        let good = fs::read(&certificate)?;
        let hang_up = |what: &str| {
            cluster.nodes()[0].hang_up()?;
            until(WITHIN, what, || cluster.nodes()[0].log_of_run().is_ok_and(|log| log.contains(what)))
        };
        fs::write(&certificate, "-----BEGIN")?;
        hang_up(refused)?;
        load.wait_acknowledged(100, WITHIN)?;
        Client::connect_with_tls(tls, &authority, WITHIN)?.call(&["PING"])?;

        // By another authority: who comes now has to know that one.
        fs::write(&certificate, &good)?;
        let theirs = Certificates::new(cluster, "theirs")?;
        theirs.make(cluster, &["node", &host])?;
        for file in ["node.key", "node.crt"] {
            fs::copy(theirs.file(&format!("{host}/{file}")), ours.file(&format!("{host}/{file}")))?;
        }
        hang_up("new connections use it")?;
        Client::connect_with_tls(tls, Path::new(&theirs.file("ca.crt")), WITHIN)?.call(&["PING"])?;
        ensure!(Client::connect_with_tls(tls, &authority, WITHIN).is_err(), "the old certificate is shown");
        load.wait_acknowledged(100, WITHIN)?;
        // Whoever had lost the connection could not have come back.
        let record = load.stop()?;
        let failures = record.failures(&[0]);
        ensure!(failures.is_empty(), "clients saw errors: {failures:#?}");
        Ok(())
    });
}

fn a_redis_replicates_over_tls(ours: &Certificates, tls: SocketAddr, large: &str) -> Result<()> {
    let host = tls.ip().to_string();
    let port = tls.port().to_string();
    let files =
        ["ca.crt", &format!("{host}/node.crt"), &format!("{host}/node.key")].map(|name| ours.file(name));
    let arguments = [
        &["--replicaof", &host, &port, "--tls-replication", "yes", "--tls-ca-cert-file", &files[0]][..],
        &["--tls-cert-file", &files[1], "--tls-key-file", &files[2]],
    ];
    let Some(replica) = RedisServer::start(&arguments.concat())? else { return Ok(()) };
    let mut client = Client::connect(replica.address(), WITHIN)?;
    until(WITHIN, "the replica's copy", || {
        client.call(&["GET", "large"]).is_ok_and(|value| value.as_str() == Some(large))
    })
}

#[test]
fn tls_and_plaintext_clients_are_distinguished() {
    Setup::new(1).run(|cluster| {
        let ours = with_listeners(cluster, false)?;
        let [plain, tls, https] = addresses(cluster);
        let authority = PathBuf::from(ours.file("ca.crt"));
        let mut client = Client::connect_with_tls(tls, &authority, WITHIN)?;
        let large = "x".repeat(3 << 20);
        client.call(&["SET", "large", &large])?;
        ensure!(client.call(&["GET", "large"])?.as_str() == Some(&large), "a large value");
        a_redis_replicates_over_tls(&ours, tls, &large)?;
        let slots = client.call(&["CLUSTER", "SLOTS"])?;
        ensure!(format!("{slots:?}").contains(&tls.port().to_string()), "{slots:?}");
        let port = client.call(&["CONFIG", "GET", "tls-port"])?;
        ensure!(format!("{port:?}").contains(&tls.port().to_string()), "{port:?}");

        let told = Client::connect(tls, WITHIN)?.call(&["PING"]);
        ensure!(format!("{told:?}").contains("this port speaks TLS only"), "{told:?}");
        let mut lost = TcpStream::connect(https)?;
        let mut told = String::new();
        lost.write_all(b"GET /ping HTTP/1.1\r\n\r\n")?;
        lost.read_to_string(&mut told)?;
        ensure!(told.starts_with("HTTP/1.1 400") && told.contains("use https://"), "{told}");
        let refused = Client::connect_with_tls(plain, &authority, WITHIN);
        ensure!(refused.is_err(), "a port without TLS");
        Ok(())
    });
}

#[test]
fn a_drill_needs_no_port_without_tls() {
    Setup::new(1).setting("drills = true").run(|cluster| {
        let ours = Certificates::new(cluster, "ours")?;
        let [_, tls, _] = addresses(cluster);
        let own = tls.ip().to_string();
        ours.make(cluster, &["node", &own])?;
        cluster.node(0).stop(WITHIN)?;
        cluster.node(0).set_environment(vec![
            ("MERIDIAN_CLIENT_LISTEN", String::new()),
            ("MERIDIAN_CLIENT_TLS_LISTEN", tls.to_string()),
            ("MERIDIAN_TLS_CERT", ours.file(&format!("{own}/node.crt"))),
            ("MERIDIAN_TLS_KEY", ours.file(&format!("{own}/node.key"))),
        ]);
        cluster.start_node(0)?;
        let authority = ours.file("ca.crt");
        until(WITHIN, "the port with TLS", || {
            Client::connect_with_tls(tls, Path::new(&authority), WITHIN)
                .is_ok_and(|mut client| client.call(&["GET", "key"]).is_ok())
        })?;
        let address = cluster.nodes()[0].listen().to_string();
        let drill =
            ["drill", "slow-disk", "--for", "500ms", "--expect", "rpo=0,errors=0", "--address", &address];
        let said = complaint(cluster, &drill, &[])?;
        ensure!(said.contains("--ca"), "{said}");
        succeeds(&cluster.command(&[&drill[..], &["--ca", &authority]].concat())?).map(drop)
    });
}

#[test]
fn clients_may_have_to_show_a_certificate() {
    Setup::new(1).run(|cluster| {
        let ours = with_listeners(cluster, true)?;
        ours.make(cluster, &["admin", "application"])?;
        let [_, tls, _] = addresses(cluster);
        let without = Client::connect_with_tls(tls, Path::new(&ours.file("ca.crt")), WITHIN);
        let without = without.and_then(|mut client| client.call(&["PING"]));
        ensure!(without.is_err(), "{without:?}");
        let mut command = Command::new("redis-cli");
        command.args(["--tls", "--cacert", &ours.file("ca.crt")]);
        command.args(["--cert", &ours.file("application/admin.crt")]);
        command.args(["--key", &ours.file("application/admin.key")]);
        match command.args(["-h", &tls.ip().to_string(), "-p", &tls.port().to_string(), "PING"]).output() {
            Ok(output) => ensure!(succeeds(&output)? == "PONG\n", "{output:?}"),
            Err(error) if error.kind() == ErrorKind::NotFound => missing("redis-cli")?,
            Err(error) => return Err(error.into()),
        }
        Ok(())
    });
}

#[test]
fn tools_and_libraries_speak_tls() {
    Setup::new(1).run(|cluster| {
        let ours = with_listeners(cluster, false)?;
        let [plain, tls, https] = addresses(cluster);
        let host = tls.ip().to_string();
        let port = tls.port().to_string();
        let authority = ours.file("ca.crt");
        let run = |program: &Path, arguments: &[&str]| -> Result<Option<String>> {
            let mut command = Command::new(program);
            command.args(arguments).env("NODE_PATH", client_folder()?.join("node/node_modules"));
            match command.env("NODE_EXTRA_CA_CERTS", &authority).output() {
                Ok(output) => succeeds(&output).map(Some),
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    missing(&program.display().to_string()).map(|()| None)
                }
                Err(error) => Err(error.into()),
            }
        };
        let cli = ["--tls", "--cacert", &authority, "-h", &host, "-p", &port, "SET", "a", "from redis-cli"];
        let said = run(Path::new("redis-cli"), &cli)?;
        ensure!(said.as_deref().is_none_or(|said| said == "OK\n"), "{said:?}");

        let mut administrator = Client::connect(plain, WITHIN)?;
        administrator.call(&["ACL", "SETUSER", "default", "on", "resetpass", ">secret"])?;
        let url = format!("https://{https}/ping");
        for version in ["--http1.1", "--http2"] {
            let curl = ["--silent", "--show-error", "--fail", version, "--cacert", &authority];
            let header =
                ["--header", "Authorization: Bearer secret", "--write-out", " %{http_version}", &url];
            let said = run(Path::new("curl"), &[&curl[..], &header[..]].concat())?;
            let wanted = format!("{{\"result\":\"PONG\"}} {}", &version[6..]);
            ensure!(said.as_deref().is_none_or(|said| said == wanted), "{said:?}");
        }
        let url = format!("rediss://:secret@{tls}");
        let clients = client_folder()?;
        let python = clients.join("python/bin/python");
        let modules = clients.join("node/node_modules");
        for (name, place, program, arguments, wanted) in [
            ("redis-py", &python, python.as_path(), ["-c", REDIS_PY, &url, &authority], "True\n"),
            ("ioredis", &modules, Path::new("node"), ["-e", IOREDIS, &url, ""], "PONG\n"),
        ] {
            if !place.exists() {
                missing(name)?;
                continue;
            }
            let said = run(program, &arguments)?;
            ensure!(said.as_deref().is_none_or(|said| said == wanted), "{said:?}");
        }
        Ok(())
    });
}
