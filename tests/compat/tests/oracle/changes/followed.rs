//! An engine that follows a real server accepts its whole replication stream, and has the data of a real replica.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    time::{Duration, SystemTime},
};

use meridian_command::{
    EngineCommand, Protocol,
    wire::{self, FollowGroup, FollowHead},
};
use meridian_engine::{Engine, encode_fence};
use meridian_testkit::{RedisServer, seeds, until};
use meridian_tests_compat::Client;
use meridian_topology::{DatabaseMode, Fence, all_slots};
use meridian_transfer::BareEngine;

use super::{CHANGING, Call, Data, Pair, Server, backup, record, shown, split, texts};

const CALLS: usize = 3000;
const TIMEOUT: Duration = Duration::from_secs(30);
/// Data that expires within this many milliseconds is not compared, because the replica hides it by its own clock.
const MARGIN_MS: u64 = 30_000;
/// Calls that a master rewrites, besides those that change data in an engine.
const REWRITTEN: [&str; 3] = [
    "XADD x9 MAXLEN ~ 1 LIMIT 10 * f v",
    "XTRIM x9 MINID ~ 99999999999999 LIMIT 10",
    "HSETEX h9 NX FIELDS 1 f v",
];

/// The replica's end of a link to a master.
struct Link(BufReader<TcpStream>);

impl Link {
    /// Skips the snapshot, which is empty.
    fn open(master: SocketAddr) -> Link {
        let mut stream = TcpStream::connect(master).expect("it listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
        stream.write_all(b"PSYNC ? -1\r\n").expect("it reads");
        let mut link = Link(BufReader::new(stream));
        assert!(link.line().starts_with("+FULLRESYNC"));
        link.bulk();
        link
    }

    fn line(&mut self) -> String {
        let mut lines = self.0.by_ref().lines().map(|line| line.expect("the master sends"));
        lines.find(|line| !line.is_empty()).expect("the link is open")
    }

    fn bulk(&mut self) -> Vec<u8> {
        let mut bytes = vec![0; self.line()[1..].parse().expect("a length")];
        self.0.read_exact(&mut bytes).expect("the master sends");
        bytes
    }

    fn command(&mut self) -> Call {
        (0..self.line()[1..].parse().expect("a count")).map(|_| self.bulk()).collect()
    }
}

fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("a time").as_millis() as u64
}

fn call(client: &mut Client, calls: &[&Call]) -> Vec<u8> {
    let calls: Vec<Vec<&[u8]>> = calls.iter().map(|call| call.iter().map(Vec::as_slice).collect()).collect();
    client.call_all(&calls.iter().map(Vec::as_slice).collect::<Vec<_>>()).concat()
}

/// Applies the stream up to the command `end`. The engine's clock is ahead by a day, as if it lagged that much.
fn follow(link: &mut Link, end: &Call, context: &str) -> Engine {
    let mut bare = BareEngine { engine: Engine::new(3) };
    let time_ms = now_ms() + 86_400_000;
    let mut apply = |record: &[u8]| bare.apply(record, time_ms).expect("it is executed").reply;
    let head = |from| FollowHead { source: 0, session: 1, from, replication_id: "" }.encode();
    apply(&wire::record(EngineCommand::SetFence, &[&encode_fence(Fence::new(DatabaseMode::Following, 1))]));
    apply(&wire::fenced(1, &wire::record(EngineCommand::FollowBegin, &[&head(0)])));
    let mut db_index = 0;
    let mut applied = 0;
    loop {
        let call = link.command();
        match &call[0].to_ascii_uppercase()[..] {
            b"SELECT" => db_index = String::from_utf8_lossy(&call[1]).parse().expect("a number"),
            b"PING" | b"REPLCONF" | b"PUBLISH" | b"SPUBLISH" | b"MULTI" | b"EXEC" => {}
            _ => {
                let known = record(db_index, Protocol::Resp2, &call);
                let (_, record) = known.unwrap_or_else(|| panic!("{context}: unknown: {}", shown(&call)));
                let group = FollowGroup { bytes: record.len() as u32, ..FollowGroup::default() }.encode();
                let follow = wire::record(EngineCommand::Follow, &[&head(applied), &group, &record]);
                applied += 1;
                let reply = String::from_utf8_lossy(&apply(&wire::fenced(1, &follow))).into_owned();
                assert_eq!(reply, format!(":{applied}\r\n"), "{context}: {}", shown(&call));
            }
        }
        if call == *end {
            assert!(applied > CALLS as u64 / 10, "{context}: only {applied} commands were propagated");
            return bare.engine;
        }
    }
}

#[test]
fn an_engine_follows_real_servers_like_their_replicas() {
    for (number, program) in (0..).zip(RedisServer::programs()) {
        for seed in seeds().unwrap_or(number..number + 1) {
            // Generated offsets would make strings of hundreds of megabytes.
            let settings = ["--repl-diskless-sync", "no", "--proto-max-bulk-len", "1mb"];
            let master = RedisServer::of(&program, &settings).expect("the server starts");
            let (Some(master), Some(mut replica)) = (master, Server::start(&program)) else { continue };
            let mut client = Client::connect(master.address()).expect("it listens");
            let mut link = Link::open(master.address());
            let host = master.address().ip().to_string();
            let port = master.address().port().to_string();
            replica.call(texts(&["REPLICAOF", &host, &port]));
            let is_online = || {
                let info = call(&mut client, &[&split("INFO replication")]);
                String::from_utf8_lossy(&info).matches("state=online").count() == 2
            };
            until(TIMEOUT, "two replicas", is_online).expect("the replica connects");
            let mut pair = Pair::new(seed, None);
            let calls =
                CHANGING.lines().chain(REWRITTEN).map(split).chain((0..CALLS).map(|_| pair.any_call()));
            // Redis 8.8 accepts an LSET at the largest index, which is out of range.
            let overflows = |call: &Call| {
                call[0].eq_ignore_ascii_case(b"LSET") && call.get(2).is_some_and(|at| at.len() > 9)
            };
            for one in calls.filter(|call| !overflows(call)) {
                // In a transaction, no command blocks.
                call(&mut client, &[&split("MULTI"), &one, &split("EXEC")]);
            }
            let end = split("SET end 1");
            let context = format!("{program}, seed {seed}");
            assert_eq!(call(&mut client, &[&end, &split("WAIT 1 20000")]), b"+OK\r\n:1\r\n");
            let mut engine = follow(&mut link, &end, &context);
            let time_ms = now_ms() + MARGIN_MS;
            replica.assert_has(&Data::of(backup(&mut engine), &[all_slots()], time_ms), time_ms, &|| {
                context.clone()
            });
        }
    }
}
