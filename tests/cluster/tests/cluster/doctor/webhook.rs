//! The webhook hears once of a finding and once of its end, also when the node that sends is the one that fails.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::Arc,
};

use anyhow::Result;
use meridian_testkit::{Setup, until};
use parking_lot::Mutex;
use serde_json::Value as Json;

use crate::WITHIN;

fn receive(mut stream: &TcpStream, status: u16) -> Result<Json> {
    let mut reader = BufReader::new(stream);
    let mut length = 0;
    for line in reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()) {
        length = line.strip_prefix("content-length: ").map_or(Ok(length), str::parse)?;
    }
    let body = serde_json::from_reader(reader.take(length))?;
    write!(stream, "HTTP/1.1 {status} X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")?;
    Ok(body)
}

#[test]
fn a_finding_is_sent_when_it_appears_and_when_it_resolves() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let heard = Arc::new(Mutex::new(Vec::<Json>::new()));
    let setting = format!("webhook = \"http://{}/hook\"", listener.local_addr()?);
    let log = Arc::clone(&heard);
    std::thread::spawn(move || {
        // The first call fails, and must be repeated.
        for (number, stream) in listener.incoming().map_while(Result::ok).enumerate() {
            let body = receive(&stream, if number == 0 { 503 } else { 200 });
            log.lock().extend(body.ok().filter(|_| number > 0));
        }
    });
    let statuses = || -> Vec<Json> {
        let heard = heard.lock();
        heard
            .iter()
            .filter(|body| body["finding"]["check"] == "node_down")
            .map(|body| body["status"].clone())
            .collect()
    };
    Setup::new(3).setting(&setting).run(|cluster| {
        cluster.node(0).kill();
        until(WITHIN, "the finding", || statuses() == ["firing"])?;
        cluster.start_node(0)?;
        until(WITHIN, "its end", || statuses() == ["firing", "resolved"])
    });
    Ok(())
}
