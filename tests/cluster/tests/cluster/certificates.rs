//! Certificate files as OpenSSL makes them, and the warnings before certificates expire.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    process::{Command, Output},
};

use anyhow::{Result, ensure};
use meridian_testkit::{Cluster, HttpClient, Setup, binary, until};

use crate::{WITHIN, clients::missing, consistency::run, metrics::values};

/// An authority that ends in 5 days, and certificates of several kinds. That of the client `app` ends in 3 days.
const MAKE: &str = r#"set -e
ec() { echo "-newkey ec -pkeyopt ec_paramgen_curve:$1 -nodes -keyout $2.key -subj /CN=$2"; }
sign() { openssl x509 -req -CA ca.crt -CAkey ca.key -CAcreateserial "$@"; }
openssl req -x509 $(ec P-256 ca) -days 5 -out ca.crt
echo subjectAltName=DNS:localhost > v3
openssl req $(ec P-256 v1) | sign -out v1.crt
openssl req $(ec P-521 p521) | sign -extfile v3 -out p521.crt
openssl req $(ec P-256 app) | sign -extfile v3 -days 3 -out app.crt
openssl req $(ec secp256k1 odd) | sign -extfile v3 -out odd.crt
for kind in crt key; do { printf '\357\273\277'; cat app.$kind; } > bom.$kind; done
cp p521.crt sec1.crt; openssl ec -in p521.key -out sec1.key
cp app.crt locked.crt; openssl pkey -in app.key -aes128 -passout pass:secret -out locked.key
cp app.key der.key; openssl x509 -in app.crt -outform der -out der.crt
cp app.key trusted.key; openssl x509 -in app.crt -trustout -out trusted.crt
cp app.key cut.key; head -c 200 app.crt > cut.crt
cp v1.crt other.crt; cp app.key other.key
"#;

/// Makes the files. False if the programs are missing.
fn make(folder: &Path) -> Result<bool> {
    for (program, flag) in [("openssl", "version"), ("redis-cli", "--version")] {
        if Command::new(program).arg(flag).output().is_err() {
            return missing(program).map(|()| false);
        }
    }
    let made = Command::new("sh").args(["-c", MAKE]).current_dir(folder).output()?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    Ok(true)
}

fn config_print(folder: &Path, flags: &str) -> Result<Output> {
    Ok(Command::new(binary()?)
        .args(["config", "print"])
        .args(flags.split(' '))
        .current_dir(folder)
        .output()?)
}

#[test]
fn a_file_that_cannot_be_used_is_refused_with_cause_and_remedy() -> Result<()> {
    let folder = tempfile::tempdir()?;
    if !make(folder.path())? {
        return Ok(());
    }
    let for_clients = |name: &str| format!("--tls-cert {name}.crt --tls-key {name}.key");
    let for_nodes = |name: &str| format!("--node-ca ca.crt --node-cert {name}.crt --node-key {name}.key");
    let mut cases = vec![
        (
            for_clients("bom") + " --client-tls-listen 127.0.0.1:6380",
            0,
            "bom.crt: the certificate \"app\" expires in",
        ),
        (for_clients("sec1"), 0, ""),
        (for_clients("odd"), 2, "odd.key: this kind of key is not supported: make a certificate with RSA"),
        (for_clients("locked"), 2, "locked.key: the key needs a password: decrypt it"),
        (for_clients("der"), 2, "der.crt: it is in DER format, not in PEM: convert it"),
        (for_clients("trusted"), 2, "convert it"),
        (for_clients("cut"), 2, "cut.crt: a certificate in it is damaged"),
        (for_clients("other"), 2, "other.key belongs to another certificate"),
        (for_clients("absent"), 2, "absent.crt: No such file"),
        (for_nodes("p521"), 2, "not supported between nodes"),
        ("--https-listen 127.0.0.1:8443".to_owned(), 2, "https_listen needs a certificate"),
    ];
    // From 3.2 on, OpenSSL makes no certificates of version 1.
    let shown =
        Command::new("openssl").args(["x509", "-text", "-in"]).arg(folder.path().join("v1.crt")).output()?;
    if String::from_utf8(shown.stdout)?.contains("Version: 1") {
        cases.push((for_nodes("v1"), 2, "X.509 version 1, which nodes do not accept: make it with"));
    }
    for (flags, code, text) in cases {
        let output = config_print(folder.path(), &flags)?;
        let said = String::from_utf8(output.stderr)?;
        ensure!(
            output.status.code() == Some(code) && said.contains(text),
            "{flags}: {}: {said}",
            output.status
        );
    }
    Ok(())
}

/// Whether redis-cli, with the certificate `app`, is served by a listener that shows this certificate.
fn serves(cluster: &Cluster, folder: &Path, address: SocketAddr, name: &str) -> Result<()> {
    let changes = || cluster.nodes()[0].log_of_run().map(|log| log.matches("new connections use it").count());
    let before = changes()?;
    for kind in ["crt", "key"] {
        fs::copy(folder.join(format!("{name}.{kind}")), folder.join(format!("own.{kind}")))?;
    }
    cluster.nodes()[0].hang_up()?;
    until(WITHIN, "the new certificate", || changes().is_ok_and(|now| now > before))?;
    let flags = format!(
        "--tls --cacert ca.crt --cert app.crt --key app.key -h {} -p {} PING",
        address.ip(),
        address.port()
    );
    let output = Command::new("redis-cli").args(flags.split(' ')).current_dir(folder).output()?;
    ensure!(output.stdout == b"PONG\n", "{name}: {output:?}");
    Ok(())
}

#[test]
fn certificates_that_redis_accepts_are_served_and_every_expiry_is_reported() {
    Setup::new(1).metrics().run(|cluster| {
        let folder = tempfile::tempdir()?;
        if !make(folder.path())? {
            return Ok(());
        }
        let file = |name: &str| folder.path().join(name).display().to_string();
        fs::write(file("own.crt"), [fs::read(file("p521.crt"))?, fs::read(file("ca.crt"))?].concat())?;
        fs::copy(file("p521.key"), file("own.key"))?;
        let plain = cluster.client_addresses()[0];
        let address = SocketAddr::new(plain.ip(), plain.port() + 1000);
        cluster.node(0).set_environment([
            ("MERIDIAN_CLIENT_TLS_LISTEN", address.to_string()),
            ("MERIDIAN_TLS_CERT", file("own.crt")),
            ("MERIDIAN_TLS_KEY", file("own.key")),
            ("MERIDIAN_TLS_CLIENT_CA", file("ca.crt")),
        ]);
        cluster.node(0).stop(WITHIN)?;
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        let metrics = cluster.nodes()[0].metrics_listen();
        let series = |role: &str| -> Result<usize> {
            let page = HttpClient::connect(metrics, "", WITHIN)?.get("/metrics")?.body;
            Ok(values(&page, "meridian_certificate_expiry_timestamp_seconds", &[&format!("role=\"{role}\"")])
                .len())
        };
        ensure!([series("own")?, series("chain")?, series("authority")?, series("client")?] == [1, 1, 1, 0]);
        let (_, status) = run(cluster, 0, &["status"])?;
        ensure!(
            status.contains("certificate expires in ") && status.contains(".crt and 1 more)"),
            "{status}"
        );
        ensure!(cluster.nodes()[0].log_of_run()?.contains("the certificate expires soon"));

        for name in ["v1", "bom", "p521"] {
            serves(cluster, folder.path(), address, name)?;
        }
        ensure!(series("client")? == 1);
        let (_, status) = run(cluster, 0, &["status"])?;
        ensure!(status.contains("d (client app and 1 more)"), "{status}");
        Ok(())
    });
}
