//! The case files of `cases/`: on the engine alone, and on a real Redis, which also writes the replies.
//!
//! `MERIDIAN_BLESS=1` lets Redis write them anew, and the engine those of commands that this Redis does not have. With a Redis
//! on `PATH` that is newer than 7.0, the cases of what came after 7.0 are compared, and only these: of what both have,
//! the replies are those of 7.0, but for doubles, which have their shortest form.

use std::{env, fs, path::Path};

use meridian_command::{CommandSpec, Group, Protocol};
use meridian_tests_compat::{
    Bare, Redis,
    case::{run, since},
    files::{compare, difference, each, each_about_users, with_shortest_doubles},
};

use crate::{INSTALLED, is_of_module, redis_knows, version_of};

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
            if bless && !has(spec) {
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
    let bless = env::var_os("MERIDIAN_BLESS").is_some();
    let info = redis.connect().call(&[b"INFO", b"server"]);
    let info = String::from_utf8_lossy(&info);
    let version = info.lines().find_map(|line| line.strip_prefix("redis_version:")).map(version_of);
    let version = version.expect("a server tells its version");
    if version > INSTALLED {
        let reason = "the cases of Redis 7.0 are not compared with a later redis-server";
        meridian_testkit::skip(reason).expect("the test may be skipped");
    }
    let mut differences = Vec::new();
    let mut check = |spec: &CommandSpec, path: &Path, text: &str| {
        let needed = version_of(since(text).unwrap_or(spec.docs.since));
        let is_own = spec.docs.since == "none";
        let comparable = !is_of_module(spec) && spec.group != Group::Cluster && !is_own;
        if !comparable || needed > version || (needed > INSTALLED) != (version > INSTALLED) {
            return;
        }
        let mut live = redis.connect();
        live.call(&[b"FLUSHALL"]);
        let came = run(text, &mut live).unwrap_or_else(|fault| panic!("{}: {fault}", path.display()));
        if version == INSTALLED && with_shortest_doubles(spec, text) == with_shortest_doubles(spec, &came) {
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
