//! The webhook hears once of a finding and once of its end, also when the node that sends is the one that fails.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{IpAddr, Ipv4Addr, TcpListener, TcpStream},
    sync::Arc,
};

use anyhow::{Result, ensure};
use meridian_testkit::{Setup, until};
use parking_lot::Mutex;
use serde_json::Value as Json;

use crate::WITHIN;

fn read_body(stream: &TcpStream) -> Result<Json> {
    let mut reader = BufReader::new(stream);
    let mut length = 0;
    for line in reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()) {
        length = line.strip_prefix("content-length: ").map_or(Ok(length), str::parse)?;
    }
    Ok(serde_json::from_reader(reader.take(length))?)
}

/// A webhook. It fails the first message about a finding, which must then be repeated.
pub(crate) struct Receiver {
    pub(crate) url: String,
    heard: Arc<Mutex<Vec<Json>>>,
}

impl Receiver {
    pub(crate) fn start(address: IpAddr) -> Result<Receiver> {
        let listener = TcpListener::bind((address, 0))?;
        let receiver =
            Receiver { url: format!("http://{}/hook", listener.local_addr()?), heard: Arc::default() };
        let heard = Arc::clone(&receiver.heard);
        std::thread::spawn(move || {
            let mut has_failed = false;
            for stream in listener.incoming().map_while(Result::ok) {
                let Ok(body) = read_body(&stream) else { continue };
                let fails =
                    body["finding"]["check"] != "webhook_test" && !std::mem::replace(&mut has_failed, true);
                heard.lock().extend((!fails).then_some(body));
                let status = if fails { 503 } else { 200 };
                // The sender may have been killed.
                let _ =
                    write!(&stream, "HTTP/1.1 {status} X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
            }
        });
        Ok(receiver)
    }

    pub(crate) fn bodies(&self) -> Vec<Json> {
        self.heard.lock().clone()
    }

    /// The statuses of the messages about dead nodes.
    fn node_down(&self) -> Vec<Json> {
        let bodies = self.bodies().into_iter().filter(|body| body["finding"]["check"] == "node_down");
        bodies.map(|body| body["status"].clone()).collect()
    }
}

#[test]
fn a_finding_is_sent_when_it_appears_and_when_it_resolves() -> Result<()> {
    let webhook = Receiver::start(Ipv4Addr::LOCALHOST.into())?;
    Setup::new(3).setting(&format!("webhook = \"{}\"", webhook.url)).run(|cluster| {
        cluster.node(0).kill();
        until(WITHIN, "the finding", || webhook.node_down() == ["firing"])?;
        cluster.start_node(0)?;
        until(WITHIN, "its end", || webhook.node_down() == ["firing", "resolved"])
    });
    Ok(())
}

#[test]
fn the_cluster_tests_a_new_webhook_and_prefers_it_to_that_of_the_nodes() -> Result<()> {
    let old = Receiver::start(Ipv4Addr::LOCALHOST.into())?;
    let new = Receiver::start(Ipv4Addr::LOCALHOST.into())?;
    let closed = format!("http://{}/hook", TcpListener::bind("127.0.0.1:0")?.local_addr()?);
    Setup::new(3).setting(&format!("webhook = \"{}\"", old.url)).run(|cluster| {
        let seed = cluster.node(0).listen().to_string();
        let config = |words: &[&str]| cluster.command(&[&["config"], words, &["--address", &seed]].concat());
        let refused = config(&["set", "webhook", &closed])?;
        ensure!(
            String::from_utf8(refused.stderr)?.contains("has failed a test") && !refused.status.success()
        );
        ensure!(!config(&["set", "backup_key_file", "/no/such.key"])?.status.success());
        ensure!(config(&["set", "webhook", &new.url])?.status.success());
        ensure!(new.bodies()[0]["finding"]["check"] == "webhook_test", "{:?}", new.bodies());
        let listed = String::from_utf8(config(&["list"])?.stdout)?;
        ensure!(listed.contains("(hidden)") && !listed.contains("/hook"), "{listed}");
        cluster.node(0).kill();
        until(WITHIN, "the finding", || new.node_down() == ["firing"])?;
        ensure!(old.node_down().is_empty());
        Ok(())
    });
    Ok(())
}

#[test]
fn receivers_that_fail_are_findings() -> Result<()> {
    let closed = format!("http://{}", TcpListener::bind("127.0.0.1:0")?.local_addr()?);
    let settings =
        format!("webhook = \"{closed}\"\nmetrics_push = \"{closed}\"\nmetrics_push_interval = \"1s\"");
    Setup::new(1).setting(&settings).run(|cluster| {
        let seed = cluster.node(0).listen().to_string();
        let failing = || -> Result<Vec<Json>> {
            let report: Json =
                serde_json::from_slice(&cluster.command(&["doctor", "--json", "--address", &seed])?.stdout)?;
            let findings = report["findings"].as_array().into_iter().flatten();
            Ok(findings
                .filter(|one| one["check"] == "alerts_undelivered")
                .map(|one| one["subject"].clone())
                .collect())
        };
        until(WITHIN, "both findings", || failing().is_ok_and(|found| found == ["metrics_push", "webhook"]))?;
        ensure!(cluster.command(&["config", "set", "webhook", "", "--address", &seed])?.status.success());
        until(WITHIN, "the end of one", || failing().is_ok_and(|found| found == ["metrics_push"]))
    });
    Ok(())
}
