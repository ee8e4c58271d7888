//! Definitions of search indexes come along in a live migration.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    thread,
};

use anyhow::Result;
use meridian_testkit::{RedisServer, Setup};

use super::rig::{Migration, old_server};
use crate::backups::indexes::finds_the_book;

/// Answers FT._LIST and FT.INFO from the hash `indexes`, which has the type of each index's only field.
const SEARCH: &str = "if not ARGV[1] then return redis.call('HKEYS', 'indexes') end
return {'index_definition', {'key_type', 'HASH', 'prefixes', {'book:'}}, 'attributes',
  {{'identifier', 'genre', 'attribute', 'genre', 'type', redis.call('HGET', 'indexes', ARGV[1])}}}";

/// Relays a connection, and replaces these two commands with the script. Each arrives alone.
fn relay(mut client: TcpStream, server: SocketAddr) -> io::Result<()> {
    let mut server = TcpStream::connect(server)?;
    let [mut replies, mut back] = [server.try_clone()?, client.try_clone()?];
    thread::spawn(move || io::copy(&mut replies, &mut back).and(back.shutdown(Shutdown::Both)));
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = client.read(&mut buffer) {
        let mut request = &buffer[..length];
        for (head, words) in [("*1\r\n$8\r\nFT._LIST\r\n", 3), ("*2\r\n$7\r\nFT.INFO\r\n", 4)] {
            if let Some(rest) = request.strip_prefix(head.as_bytes()) {
                write!(server, "*{words}\r\n$7\r\nEVAL_RO\r\n${}\r\n{SEARCH}\r\n$1\r\n0\r\n", SEARCH.len())?;
                request = rest;
            }
        }
        server.write_all(request)?;
    }
    server.shutdown(Shutdown::Both)
}

#[test]
fn indexes_are_migrated_and_those_that_stay_behind_are_named() -> Result<()> {
    let Some(program) = RedisServer::programs().into_iter().next() else { return Ok(()) };
    let Some((server, mut source)) = old_server(&program, &[])? else { return Ok(()) };
    source.call(&["HSET", "book:1", "genre", "poetry"])?;
    source.call(&["HSET", "indexes", "books", "TAG", "shapes", "GEOSHAPE"])?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("redis://{}", listener.local_addr()?);
    let address = server.address();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || relay(client, address));
        }
    });
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::new(cluster, 0, &url, &[])?;
        let refused = "not migrated: the search index \"shapes\"";
        migration.expect(&format!("assess {url} --db shop"), 0, refused)?;
        migration.restart()?;
        finds_the_book(&mut migration.client()?, "books")?;
        source.call(&["HSET", "indexes", "late", "TAG"])?;
        migration.expect("cutover shop --max-pause 1m", 0, refused)?;
        let mut client = migration.client()?;
        finds_the_book(&mut client, "late")?;
        client.call(&["FT.CREATE", "own", "SCHEMA", "genre", "TAG"])?;
        migration.expect("rollback shop --max-pause 1m", 0, "the search index \"own\" is new").map(drop)
    });
    Ok(())
}
