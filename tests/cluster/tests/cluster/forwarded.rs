//! Behind a load balancer: who may state a client's address, and how a stopping process withdraws.

use std::{process::Command, time::Duration};

use anyhow::{Context, ensure};
use meridian_testkit::{Client, HttpClient, Setup, Value, until};

use crate::WITHIN;

const TEXT_HEADER: &[u8] = b"PROXY TCP4 192.0.2.7 10.0.0.1 51 6379\r\n";
const BINARY_HEADER: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x07\x0a\0\0\x01\0\x33\x18\xeb";

#[test]
fn an_unexpected_proxy_header_is_an_error_and_no_command() {
    Setup::new(1).http().setting("forwarded_for_from = [\"192.0.2.1\"]").run(|cluster| {
        for header in [TEXT_HEADER, BINARY_HEADER] {
            let mut client = cluster.client(0)?;
            client.send_raw(header)?;
            let said = client.call(&["SET", "k", "v"]).err().context("an error")?.to_string();
            ensure!(said.contains("unexpected PROXY header"), "{said}");
            client.wait_closed()?;
        }
        // A first packet that is too short to recognise.
        let mut client = cluster.client(0)?;
        client.send_raw(&TEXT_HEADER[..2])?;
        let has_arrived = |list: Value| list.as_str().is_some_and(|list| list.contains(" qbuf=2 "));
        let mut observer = cluster.client(0)?;
        until(WITHIN, "the first packet", || observer.call(&["CLIENT", "LIST"]).is_ok_and(has_arrived))?;
        client.send_raw(&TEXT_HEADER[2..])?;
        let said = client.call(&["SET", "k", "v"]).err().context("an error")?.to_string();
        ensure!(said.contains("unexpected PROXY header"), "{said}");
        ensure!(cluster.client(0)?.call(&["DBSIZE"])?.as_integer() == Some(0));

        cluster.client(0)?.call(&["ACL", "SETUSER", "default", ">s3cret"])?;
        let mut http = HttpClient::connect(cluster.nodes()[0].http_listen(), "s3cret", WITHIN)?;
        let reply = http.post("/", &[("x-forwarded-for", "192.0.2.7")], r#"["CLIENT", "INFO"]"#)?;
        ensure!(reply.status == 200 && reply.body.contains("addr=127."), "{}", reply.body);
        Ok(())
    });
}

#[test]
fn a_trusted_balancer_must_state_the_client() {
    let setup =
        Setup::new(1).setting("password = \"s3cret\"").setting("proxy_protocol_from = \"127.0.0.0/8\"");
    setup.run_unformed(|cluster| {
        cluster.init()?;
        let address = cluster.nodes()[0].client_listen();
        until(WITHIN, "the listener", || Client::connect(address, WITHIN).is_ok())?;
        for header in [TEXT_HEADER, BINARY_HEADER] {
            let mut client = Client::connect(address, WITHIN)?;
            client.send_raw(header)?;
            client.call(&["AUTH", "s3cret"])?;
            let info = client.call(&["CLIENT", "INFO"])?;
            ensure!(info.as_str().is_some_and(|info| info.contains(" addr=192.0.2.7:51 ")), "{info:?}");
        }
        let said = Client::connect(address, WITHIN)?.call(&["PING"]).err().context("an error")?.to_string();
        ensure!(said.contains("must begin with a PROXY header"), "{said}");
        Ok(())
    });
}

#[test]
fn a_stopping_process_is_unready_but_serves_until_its_delay_has_passed() {
    Setup::new(1).http().metrics().setting("shutdown_delay = \"10m\"").run(|cluster| {
        let node = &cluster.nodes()[0];
        let health = |address: std::net::SocketAddr, options: &[&str]| {
            let output = cluster.command(&[&["health", "--address", &address.to_string()], options].concat());
            output.ok().and_then(|output| output.status.code())
        };
        until(WITHIN, "readiness", || health(node.metrics_listen(), &["--ready"]) == Some(0))?;
        let process = cluster.process_ids()[0].to_string();
        ensure!(Command::new("kill").arg(process).status()?.success());
        for address in [node.metrics_listen(), node.http_listen()] {
            until(WITHIN, "a failed readiness check", || health(address, &["--ready"]) == Some(1))?;
            ensure!(health(address, &[]) == Some(0));
        }
        cluster.client(0)?.call(&["SET", "k", "v"])?;
        let reply = HttpClient::connect(node.http_listen(), "", Duration::from_secs(20))?.get("/healthz")?;
        ensure!(reply.header("connection") == Some("close"));
        cluster.node(0).kill();
        Ok(())
    });
}
