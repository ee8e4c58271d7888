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
use meridian_transfer::{BareEngine, changes_nothing};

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

/// An engine that applies a master's stream. Its clock is ahead by a day, as if it lagged that much.
struct Following {
    link: Link,
    bare: BareEngine,
    time_ms: u64,
    db_index: u8,
    applied: u64,
}

fn head(from: u64) -> Vec<u8> {
    FollowHead { source: 0, session: 1, from, replication_id: "" }.encode()
}

impl Following {
    fn begin(link: Link) -> Following {
        let bare = BareEngine { engine: Engine::new(3) };
        let mut following = Following { link, bare, time_ms: now_ms() + 86_400_000, db_index: 0, applied: 0 };
        following.apply(&wire::record(
            EngineCommand::SetFence,
            &[&encode_fence(Fence::new(DatabaseMode::Following, 1))],
        ));
        following.apply(&wire::fenced(1, &wire::record(EngineCommand::FollowBegin, &[&head(0)])));
        following
    }

    fn apply(&mut self, record: &[u8]) -> String {
        String::from_utf8_lossy(&self.bare.apply(record, self.time_ms).expect("it is executed").reply)
            .into_owned()
    }

    /// Applies the stream up to the command `end`.
    fn follow(&mut self, end: &Call, context: &str) {
        loop {
            let call = self.link.command();
            match &call[0].to_ascii_uppercase()[..] {
                b"SELECT" => self.db_index = String::from_utf8_lossy(&call[1]).parse().expect("a number"),
                b"MULTI" | b"EXEC" => {}
                _ if changes_nothing(&call.iter().map(Vec::as_slice).collect::<Vec<_>>()) => {}
                _ => {
                    let known = record(self.db_index, Protocol::Resp2, &call);
                    let (_, record) = known.unwrap_or_else(|| panic!("{context}: unknown: {}", shown(&call)));
                    let group = FollowGroup { bytes: record.len() as u32, ..FollowGroup::default() }.encode();
                    let follow = wire::record(EngineCommand::Follow, &[&head(self.applied), &group, &record]);
                    self.applied += 1;
                    let reply = self.apply(&wire::fenced(1, &follow));
                    assert_eq!(reply, format!(":{}\r\n", self.applied), "{context}: {}", shown(&call));
                }
            }
            if call == *end {
                return;
            }
        }
    }
}

/// Rounds of calls, after each of which the data is compared: every writing command once, then twice in a row, then with a
/// last argument too many, and then on the keys that are left, whose types and ids make many fail.
fn rounds(pair: &mut Pair) -> Vec<Vec<Call>> {
    let (flushes, lines): (Vec<&str>, Vec<&str>) =
        CHANGING.lines().chain(REWRITTEN).partition(|line| line.starts_with("FLUSH"));
    let once: Vec<Call> = lines.into_iter().map(split).collect();
    let twice = once.iter().flat_map(|call| [call.clone(), call.clone()]);
    let malformed = once.iter().map(|call| [call.clone(), split("surplus")].concat()).collect();
    // Redis 8.8 accepts an LSET at the largest index, which is out of range.
    let overflows =
        |call: &Call| call[0].eq_ignore_ascii_case(b"LSET") && call.get(2).is_some_and(|at| at.len() > 9);
    // Only newer servers limit this count to the stream's entries, and comparisons allow for that.
    let overcounts = |call: &Call| call.iter().any(|word| word.eq_ignore_ascii_case(b"ENTRIESREAD"));
    let generated =
        (0..CALLS).map(|_| pair.any_call()).filter(|call| !overflows(call) && !overcounts(call)).collect();
    vec![once.clone(), flushes.into_iter().map(split).chain(twice).collect(), malformed, once, generated]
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
            let link = Link::open(master.address());
            let host = master.address().ip().to_string();
            let port = master.address().port().to_string();
            replica.call(texts(&["REPLICAOF", &host, &port]));
            let is_online = || {
                let info = call(&mut client, &[&split("INFO replication")]);
                String::from_utf8_lossy(&info).matches("state=online").count() == 2
            };
            until(TIMEOUT, "two replicas", is_online).expect("the replica connects");
            let mut following = Following::begin(link);
            for (round, calls) in rounds(&mut Pair::new(seed, None)).iter().enumerate() {
                for one in calls {
                    // In a transaction, no command blocks.
                    call(&mut client, &[&split("MULTI"), one, &split("EXEC")]);
                }
                let end = split(&format!("SET end {round}"));
                let context = format!("{program}, seed {seed}, round {round}");
                assert_eq!(call(&mut client, &[&end, &split("WAIT 1 20000")]), b"+OK\r\n:1\r\n");
                following.follow(&end, &context);
                let time_ms = now_ms() + MARGIN_MS;
                let data = Data::of(backup(&mut following.bare.engine), &[all_slots()], time_ms);
                replica.assert_has(&data, time_ms, &|| context.clone());
            }
            assert!(
                following.applied > CALLS as u64 / 10,
                "only {} commands were propagated",
                following.applied
            );
        }
    }
}
