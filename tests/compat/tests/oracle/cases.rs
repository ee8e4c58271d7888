//! The case files of `cases/`: on the engine alone, and on the installed Redis 7.0. [`crate::peers`] has the later servers.
//!
//! `MERIDIAN_BLESS=1` lets a server write the replies of its cases anew, and the engine those that no server has. Of what
//! all have, the replies are those of Redis 7.0, but for doubles, which have their shortest form.

use std::{env, fs, path::Path};

use meridian_command::{CommandSpec, Group, Protocol};
use meridian_tests_compat::{
    Bare, Redis,
    case::{run, since},
    files::{compare, difference, each, each_about_users, with_shortest_doubles},
};

use crate::{
    INSTALLED, is_of_redis,
    peers::{Peer, answers, has_oracle},
    redis_knows,
};

/// When the engine's cases take place.
const START_MS: u64 = 1_790_000_000_000;

/// Whether the installed Redis has a command; it is no cluster.
fn has(spec: &CommandSpec) -> bool {
    redis_knows(spec) && spec.group != Group::Cluster
}

#[test]
fn the_engine_answers_every_case() {
    let bless = env::var_os("MERIDIAN_BLESS").is_some();
    for read_outside in [false, true] {
        each(|spec, path, text| {
            let mut bare = Bare::new(Protocol::Resp2, START_MS);
            bare.read_outside = read_outside;
            let came = run(text, &mut bare).unwrap_or_else(|fault| panic!("{}: {fault}", path.display()));
            if bless && !has_oracle(spec) {
                fs::write(path, came).expect("a case file can be written");
            } else {
                compare(path, text, &came);
            }
        });
    }
}

#[test]
fn redis_answers_every_case() {
    let Some(redis) = Redis::start() else { return };
    if Peer::of(&redis).version > INSTALLED {
        let reason = "the cases of Redis 7.0 are not compared with a later redis-server";
        return meridian_testkit::skip(reason).expect("the test may be skipped");
    }
    let bless = env::var_os("MERIDIAN_BLESS").is_some();
    let mut differences = Vec::new();
    let mut check = |spec: &CommandSpec, path: &Path, text: &str| {
        if !has(spec) || !since(text).is_none_or(is_of_redis) {
            return;
        }
        let came = answers(&redis, path, text);
        if with_shortest_doubles(spec, text) == with_shortest_doubles(spec, &came) {
            return;
        }
        if bless {
            fs::write(path, came).expect("a case file can be written");
        } else {
            differences.extend(difference(path, text, &came));
        }
    };
    each(&mut check);
    each_about_users(&mut check);
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
