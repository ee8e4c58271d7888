//! Event streams: an error event reports their end, and every message that they lack.

use anyhow::{Result, ensure};
use meridian_testkit::{Cluster, HttpClient, Setup};

use crate::{
    WITHIN,
    cross_shard::spread,
    databases::{Application, db},
};

/// Subscribes to `news` as the SDK does.
fn subscribe(cluster: &Cluster, application: &Application) -> Result<HttpClient> {
    let mut stream = HttpClient::connect(cluster.nodes()[0].http_listen(), &application.token, WITHIN)?;
    stream.send("POST", "/subscribe/news", &[("content-type", "application/json")], "")?;
    expect(&mut stream, "subscribe,news,1")?;
    Ok(stream)
}

/// Checks the beginning of the next event.
fn expect(stream: &mut HttpClient, start: &str) -> Result<()> {
    let event = next(stream)?;
    ensure!(event.starts_with(start), "{event:.200}, not {start}");
    Ok(())
}

fn next(stream: &mut HttpClient) -> Result<String> {
    loop {
        if let Some(data) = stream.line()?.strip_prefix("data: ") {
            return Ok(data.to_owned());
        }
    }
}

const ENDED: &str = "error,news,ERR the stream has ended";

#[test]
fn an_error_precedes_the_end_of_a_stream() {
    Setup::new(1).http().run(|cluster| {
        let create = |name| db(cluster, &["create", name]).and_then(|_| Application::new(cluster, name));
        let [shop, dropped, revoked] = [create("shop")?, create("dropped")?, create("revoked")?];
        let mut stream = subscribe(cluster, &dropped)?;
        db(cluster, &["drop", "dropped", "--yes"])?;
        expect(&mut stream, ENDED)?;

        let mut stream = subscribe(cluster, &revoked)?;
        db(cluster, &["token", "revoke", "revoked", &revoked.name])?;
        expect(&mut stream, ENDED)?;

        let mut slow = subscribe(cluster, &shop)?;
        let mut publisher = shop.client(cluster, 0)?;
        let message = "x".repeat(500_000);
        (0..200).try_for_each(|_| publisher.call(&["PUBLISH", "news", &message]).map(drop))?;
        while !next(&mut slow)?.starts_with(ENDED) {}

        let mut stream = subscribe(cluster, &shop)?;
        cluster.node(0).stop(WITHIN)?;
        expect(&mut stream, "error,news,ERR the stream has ended, because the server is stopping")
    });
}

#[test]
fn an_error_stands_for_the_messages_that_an_open_stream_lacks() {
    Setup::new(3).http().run(|cluster| {
        let shop = spread(cluster, "shop", "0")?;
        let mut stream = subscribe(cluster, &shop)?;
        let mut publisher = shop.client(cluster, 0)?;
        publisher.call(&["PUBLISH", "news", &"x".repeat(1_500_000)])?;
        // A stream between the nodes may have opened late.
        while !next(&mut stream)?.starts_with("error,news,ERR a message was dropped") {}
        cluster.node(1).kill();
        expect(&mut stream, "error,news,ERR messages of another node may have been lost")?;
        publisher.call(&["PUBLISH", "news", "after"])?;
        expect(&mut stream, "message,news,after")
    });
}
