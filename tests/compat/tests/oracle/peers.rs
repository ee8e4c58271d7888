//! The case files on the later Redis and on the Valkey of `MERIDIAN_PEERS`.
//!
//! A Redis answers the cases of what came after 7.0, up to its version. A Valkey answers those of its own options, and those
//! of Redis 7.0.

use std::{env, fs, path::Path};

use meridian_command::{CommandSpec, Group};
use meridian_testkit::RedisServer;
use meridian_tests_compat::{
    Redis,
    case::{run, since},
    files::{difference, each, each_about_users},
};

use crate::{INSTALLED, VALKEY, is_of_module, version_of};

/// The commands of cases in which Valkey 9 answers otherwise than Redis 7.0 and meridian, each with the reason.
const VALKEY_DIFFERS: &str = include_str!("valkey-differs.txt");

/// The cases with replies of Redis 8.8 that a later Redis has changed. ARLASTITEMS counts holes, SET refuses NX and XX
/// behind a comparison, and the tree of a short stream has one node less.
const CHANGED_SINCE_8_8: [&str; 5] =
    ["arlastitems.case", "set.8.4.case", "xcfgset.case", "xinfo-stream.case", "xsetid.case"];

/// The kind and the version of a server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    pub(crate) is_valkey: bool,
    pub(crate) version: [u32; 2],
}

impl Peer {
    pub(crate) fn of(server: &Redis) -> Peer {
        let info = server.connect().call(&[b"INFO", b"server"]);
        let info = String::from_utf8_lossy(&info);
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name)).map(version_of);
        let valkey = field("valkey_version:");
        let version = valkey.or(field("redis_version:")).expect("a server tells its version");
        Peer { is_valkey: valkey.is_some(), version }
    }

    /// Whether a case has the replies of this server, and not those of Redis 7.0.
    pub(crate) fn has_written(self, spec: &CommandSpec, text: &str) -> bool {
        let needed = since(text).unwrap_or(spec.docs.since);
        has_oracle(spec)
            && match needed.strip_prefix(VALKEY) {
                Some(needed) => self.is_valkey && version_of(needed) <= self.version,
                None => {
                    !self.is_valkey && version_of(needed) > INSTALLED && version_of(needed) <= self.version
                }
            }
    }
}

/// Whether a client of some server without modules can call a command.
pub(crate) fn has_oracle(spec: &CommandSpec) -> bool {
    let is_for_replicas = matches!(spec.name, "BITCONVERT" | "BITROAROP");
    !is_of_module(spec) && spec.group != Group::Cluster && spec.docs.since != "none" && !is_for_replicas
}

/// The servers of `MERIDIAN_PEERS`.
pub(crate) fn peers() -> impl Iterator<Item = (Redis, Peer)> {
    let servers = RedisServer::programs().into_iter().skip(1).filter_map(|program| Redis::of(&program));
    servers.map(|server| {
        let peer = Peer::of(&server);
        (server, peer)
    })
}

/// A case with the replies of a server.
pub(crate) fn answers(server: &Redis, path: &Path, text: &str) -> String {
    let mut client = server.connect();
    client.call(&[b"FLUSHALL"]);
    run(text, &mut client).unwrap_or_else(|fault| panic!("{}: {fault}", path.display()))
}

#[test]
fn later_servers_answer_their_cases() {
    let bless = env::var_os("MERIDIAN_BLESS").is_some();
    let mut differences = Vec::new();
    for (server, peer) in peers() {
        let mut check = |spec: &CommandSpec, path: &Path, text: &str| {
            let is_changed =
                peer.version > [8, 8] && CHANGED_SINCE_8_8.iter().any(|name| path.ends_with(name));
            if is_changed || !peer.has_written(spec, text) {
                return;
            }
            let came = answers(&server, path, text);
            if bless {
                fs::write(path, came).expect("a case file can be written");
            } else {
                differences.extend(difference(path, text, &came));
            }
        };
        each(&mut check);
        each_about_users(&mut check);
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// The calls of a case, each with its reply. Of an error only the code counts, because Valkey has reworded many.
fn calls(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let calls = text
        .lines()
        .zip(text.lines().skip(1))
        .filter_map(|(call, reply)| Some((call.strip_prefix("> ")?, reply)));
    calls.map(|(call, reply)| {
        (call, if reply.starts_with('-') { reply.split(' ').next().unwrap_or(reply) } else { reply })
    })
}

#[test]
fn valkey_answers_the_cases_of_redis() {
    let is_listed = |call: &str| {
        VALKEY_DIFFERS
            .lines()
            .any(|line| !line.is_empty() && !line.starts_with('#') && call.starts_with(line))
    };
    let mut differences = Vec::new();
    for (server, _) in peers().filter(|(_, peer)| peer.is_valkey) {
        each(|spec, path, text| {
            if !has_oracle(spec) || !crate::is_of_redis(since(text).unwrap_or(spec.docs.since)) {
                return;
            }
            let came = answers(&server, path, text);
            for ((call, ours), (_, theirs)) in calls(text).zip(calls(&came)) {
                if ours != theirs && !is_listed(call) {
                    differences
                        .push(format!("{}: {call}\n  ours:   {ours}\n  Valkey: {theirs}", path.display()));
                }
            }
        });
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
