//! Passwords go to whoever asks for them, and nowhere else.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    process::{Command, Stdio},
    time::Instant,
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Addresses, Client, Cluster, Setup, Value, binary, until};

use crate::WITHIN;

/// Stands in every secret of these tests, and nowhere else.
const SECRET: &str = "Zx9-hush-Q7";
/// `bob:Zx9-hush-Q7-2` in base64, as a token has it.
const TOKEN: &str = "Ym9iOlp4OS1odXNoLVE3LTI=";

/// Sends calls whose words stand between bars; whether they succeed does not matter.
fn call_all(client: &mut Client, calls: &[&str]) -> Result<()> {
    for call in calls {
        client.send(&call.split('|').collect::<Vec<_>>())?;
        client.read().with_context(|| (*call).to_owned())?;
    }
    Ok(())
}

fn http(address: SocketAddr, path: &str, header: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address)?;
    write!(stream, "GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{header}\r\n")?;
    let mut said = String::new();
    stream.read_to_string(&mut said)?;
    Ok(said)
}

#[test]
fn no_log_and_no_command_reveals_a_password() -> Result<()> {
    let mut addresses = Addresses::new()?;
    let web = addresses.take();
    let setup = Setup::new(1).setting(&format!("http_listen = \"{web}\"")).setting("audit = \"all\"");
    // Libraries tell more than the program.
    setup.setting("log = \"trace,h2=trace,openraft=trace\"").run(|cluster| {
        let mut watcher = cluster.client(0)?;
        watcher.call(&["MONITOR"])?;
        let mut client = cluster.client(0)?;
        call_all(&mut client, &["CONFIG|SET|slowlog-log-slower-than|0", "CONFIG|SET|slowlog-max-len|1000"])?;
        let [one, two, three] = [1, 2, 3].map(|number| format!("{SECRET}-{number}"));
        call_all(
            &mut client,
            &[
                &format!("AUTH|{one}"),
                &format!("AUTH|nobody|{one}"),
                &format!("AUTH|default|{one}"),
                &format!("HELLO|3|AUTH|nobody|{one}|SETNAME|me"),
                &format!("HELLO|2|AUTH|default|{one}"),
                &format!("ACL|SETUSER|bob|on|>{two}|+@all|~*|&*"),
                &format!("ACL|SETUSER|bob|>{three}|nonsense"),
                &format!("ACL|SETUSER|bob|<{three}"),
                &format!("AUTH|bob|{one}"),
                &format!("CONFIG|SET|masterauth|{one}|requirepass|{two}"),
                &format!("CONFIG|SET|masterauth||requirepass|{three}"),
                &format!("MIGRATE|127.0.0.1|1|key|0|10|COPY|AUTH|{one}"),
                &format!("MIGRATE|127.0.0.1|1|key|0|10|AUTH2|bob|{one}|KEYS|a"),
                "MULTI",
                &format!("CONFIG|SET|requirepass|{one}"),
                &format!("ACL|SETUSER|eve|>{one}"),
                &format!("MIGRATE|127.0.0.1|1||0|10|AUTH|{one}|KEYS|a"),
                &format!("AUTH|{one}"),
                "EXEC",
                "CONFIG|SET|requirepass|",
            ],
        )?;
        for (path, header) in [
            (format!("/get/a?_token={one}"), String::new()),
            (format!("/get/a?_token={TOKEN}"), String::new()),
            ("/get/a".to_owned(), format!("authorization: Bearer {one}\r\n")),
            ("/get/a".to_owned(), format!("authorization: Bearer {TOKEN}\r\n")),
            ("/monitor".to_owned(), format!("authorization: Bearer {one}\r\n")),
        ] {
            let said = http(web, &path, &header)?;
            ensure!(said.contains("200 OK") == (path + &header).contains(TOKEN), "{said}");
            ensure!(!said.contains(SECRET), "{said}");
        }
        client.call(&["SET", "the-end", "1"])?;
        let mut surfaces = vec![("MONITOR".to_owned(), watched(&mut watcher)?)];
        for call in
            ["SLOWLOG GET -1", "ACL LOG 1000", "ACL LIST", "CLIENT LIST", "INFO everything", "CONFIG GET *"]
        {
            let told = format!("{:?}", client.call(&call.split(' ').collect::<Vec<_>>())?);
            ensure!(told.len() > 10, "{call}: {told}");
            surfaces.push((call.to_owned(), told));
        }
        surfaces.push(("status".to_owned(), status(cluster)?));
        let audit = cluster.nodes()[0].data().join("audit.log");
        for file in [cluster.nodes()[0].log(), &audit] {
            surfaces
                .push((file.display().to_string(), String::from_utf8_lossy(&fs::read(file)?).into_owned()));
        }
        surfaces.iter().try_for_each(|(surface, told)| tells_nothing(surface, told))
    });
    Ok(())
}

fn tells_nothing(surface: &str, told: &str) -> Result<()> {
    for secret in [SECRET, TOKEN] {
        let line = told.split_inclusive(['\n', ']']).find(|line| line.contains(secret));
        ensure!(line.is_none(), "{surface} tells {secret}: {}", line.unwrap_or_default());
    }
    Ok(())
}

/// What somebody who monitors has seen up to the last command.
fn watched(watcher: &mut Client) -> Result<String> {
    let mut seen = String::new();
    while !seen.contains("the-end") {
        if let Value::Simple(line) = watcher.read()? {
            seen += &String::from_utf8_lossy(&line);
            seen.push('\n');
        }
    }
    ensure!(seen.contains("MIGRATE") && seen.contains("redacted"), "{seen}");
    Ok(seen)
}

fn status(cluster: &Cluster) -> Result<String> {
    let address = cluster.nodes()[0].listen().to_string();
    let output = cluster.command(&["status", "--json", "--address", &address])?;
    Ok(String::from_utf8(output.stdout)?)
}

/// A node that gets its password in one of the ways there are.
fn with_password(folder: &Path, arguments: &[&str], variable: Option<&str>, input: &str) -> Result<()> {
    let mut addresses = Addresses::new()?;
    let [listen, clients] = [addresses.take(), addresses.take()];
    let data = folder.join(format!("data-{}", clients.port())).display().to_string();
    let program = binary()?;
    let mut command = Command::new(&program);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("MERIDIAN_")) {
        command.env_remove(name);
    }
    command.args(["start", "--data", &data, "--listen", &listen.to_string()]);
    command.args(["--client-listen", &clients.to_string()]).args(arguments);
    command.envs(variable.map(|value| ("MERIDIAN_PASSWORD_FILE", value)));
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let served = (|| {
        child.stdin.take().context("piped")?.write_all(input.as_bytes())?;
        let init = ["init", "--address", &listen.to_string()];
        until(WITHIN, "meridian init", || {
            Command::new(&program).args(init).output().is_ok_and(|output| output.status.success())
        })?;
        until(WITHIN, "a node that serves", || Client::connect(clients, WITHIN).is_ok())?;
        let mut client = Client::connect(clients, WITHIN)?;
        ensure!(
            client.call(&["PING"]).is_err_and(|error| error.to_string().contains("NOAUTH")),
            "no password"
        );
        client.call(&["AUTH", SECRET])?;
        let line = fs::read_to_string(format!("/proc/{}/cmdline", child.id()))?;
        ensure!(line.contains("--client-listen") && !line.contains(SECRET), "{line}");
        Ok(())
    })();
    child.kill()?;
    child.wait()?;
    served.with_context(|| format!("{arguments:?} {variable:?}"))
}

#[test]
fn a_password_is_given_without_others_seeing_it() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("password");
    fs::write(&file, format!("{SECRET}\n"))?;
    let file = file.display().to_string();
    with_password(folder.path(), &["--password", SECRET], None, "")?;
    with_password(folder.path(), &["--password-file", &file], None, "")?;
    with_password(folder.path(), &["--password-file", "-"], None, &format!("{SECRET}\n"))?;
    with_password(folder.path(), &[], Some(&file), "")
}

#[test]
fn repeated_failed_logins_are_throttled() {
    Setup::new(1).run(|cluster| {
        let mut client = cluster.client(0)?;
        client.call(&["ACL", "SETUSER", "bob", "on", ">right"])?;
        let begun = Instant::now();
        for guess in 0..8 {
            ensure!(client.call(&["AUTH", "bob", &guess.to_string()]).is_err(), "it is wrong");
        }
        // Doubled from the fourth on: 50, 100, 200, 400 and 800 ms.
        ensure!(begun.elapsed().as_millis() >= 1550, "8 guesses took {:?}", begun.elapsed());
        client.call(&["AUTH", "bob", "right"])?;
        Ok(())
    });
}
