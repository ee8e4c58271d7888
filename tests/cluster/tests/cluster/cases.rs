//! The case files of `compat/`, on a cluster of three behind its proxies.

use anyhow::{Result, anyhow, ensure};
use std::path::Path;

use meridian_command::{CommandSpec, Protocol};
use meridian_testkit::{Cluster, Setup, until};
use meridian_tests_compat::{
    Bare, Client,
    case::{Target as _, one_shard, run},
    files::{difference, each, each_about_users},
};

use crate::{
    WITHIN,
    databases::{db, refused},
};

/// When the engine's cases take place; none depends on it.
const START_MS: u64 = 1_790_000_000_000;

/// What replies say that tell of keys with several owners.
const APART: [&str; 3] = ["-CROSSSLOT ", "denied in cluster mode", "key of another shard"];

/// In RESP2 through a proxy that has every command to forward, in RESP3 at the leader.
#[test]
fn a_cluster_answers_every_case() {
    Setup::new(3).run(|cluster| {
        let leader = cluster.busiest()?;
        every_case(cluster, (leader + 1) % 3, Protocol::Resp2, |wanted, _| wanted.to_owned())?;
        every_case(cluster, leader, Protocol::Resp3, |wanted, _| {
            run(wanted, &mut Bare::new(Protocol::Resp3, START_MS)).unwrap_or_else(|fault| fault)
        })
    });
}

/// One node drops every key after each entry, one spills into a tree, and one never spills.
#[test]
fn every_case_holds_with_any_cache() {
    if !cfg!(debug_assertions) {
        return meridian_testkit::skip("only a debug build has an empty cache")
            .expect("the test may be skipped");
    }
    let binary = meridian_testkit::test_build().expect("the tests are built with a binary");
    Setup::new(3).shards(1).binary(binary).run_unformed(|cluster| {
        for (node, variable) in
            [("TEST_KEY_CACHE", "empty"), ("MERIDIAN_CACHE", "1mb")].into_iter().enumerate()
        {
            cluster.node(node).kill();
            cluster.node(node).set_environment([variable]);
            cluster.start_node(node)?;
        }
        cluster.init()?;
        cluster.wait_ready()?;
        cluster.client(0)?.call(&["SET", "beyond-the-cache", &"x".repeat(2 << 20)])?;
        until(WITHIN, "a tree", || {
            cluster.nodes()[1].data().join("trees").read_dir().is_ok_and(|mut trees| trees.next().is_some())
        })?;
        every_case(cluster, 0, Protocol::Resp2, |wanted, _| wanted.to_owned())?;
        crate::consistency::wait_equal(cluster)
    });
}

/// The short form of the first test, which waits for thousands of syncs.
#[test]
fn a_cluster_answers_a_sample_of_the_cases() {
    Setup::new(3).run(|cluster| {
        let follower = (cluster.busiest()? + 1) % 3;
        some_cases(cluster, follower, Protocol::Resp2, 20, |wanted, _| wanted.to_owned())
    });
}

/// Keys of a case have several owners here: it holds until a command that would need them in one place. Files that say
/// `@one-shard` are left out.
#[test]
fn four_shards_answer_every_case_as_one_does() {
    Setup::new(3).shards(4).run(|cluster| {
        db(cluster, &["alter", "default", "--cross-shard", "refuse"])?;
        let mut client = cluster.client(0)?;
        until(WITHIN, "the mode", || refused(&client.call(&["COPY", "a", "b"]), "CROSSSLOT").is_ok())?;
        every_case(cluster, 0, Protocol::Resp2, |wanted, came| {
            if one_shard(wanted) {
                return came.to_owned();
            }
            let apart = came.lines().position(|line| APART.iter().any(|text| line.contains(text)));
            let lines =
                |text: &str, count| text.lines().take(count).map(|line| format!("{line}\n")).collect();
            apart.map_or_else(
                || wanted.to_owned(),
                |at| {
                    let same: String = lines(wanted, at);
                    let rest: Vec<&str> = came.lines().skip(at).collect();
                    same + &rest.join("\n") + "\n"
                },
            )
        })
    });
}

#[test]
fn four_shards_with_transactions_answer_every_case_whole() {
    Setup::new(3).shards(4).run(|cluster| {
        every_case(cluster, 0, Protocol::Resp2, |wanted, came| {
            // A value that changes its shard counts as new for eviction.
            if one_shard(wanted) || wanted.contains("> OBJECT FREQ m\n") { came } else { wanted }.to_owned()
        })
    });
}

/// Runs all files at one node. What is `wanted` may depend on what is written and on what came.
fn every_case(
    cluster: &Cluster,
    node: usize,
    protocol: Protocol,
    wanted: impl Fn(&str, &str) -> String,
) -> Result<()> {
    some_cases(cluster, node, protocol, 1, wanted)
}

/// As [`every_case`], for one in `one_in` files.
fn some_cases(
    cluster: &Cluster,
    node: usize,
    protocol: Protocol,
    one_in: usize,
    wanted: impl Fn(&str, &str) -> String,
) -> Result<()> {
    let mut turns = (0..one_in).cycle();
    let address = cluster.client_addresses()[node];
    let mut differences = Vec::new();
    let mut check = |_: &CommandSpec, path: &Path, text: &str| {
        if turns.next() != Some(0) {
            return;
        }
        let came = || -> Result<String> {
            let mut client = Client::connect(address)?;
            client.call(&[b"FLUSHALL"]);
            if protocol == Protocol::Resp3 {
                client.use_resp3();
            }
            run(text, &mut client).map_err(|fault| anyhow!(fault))
        };
        match came() {
            Ok(came) => differences.extend(difference(path, &wanted(text, &came), &came)),
            Err(error) => differences.push(format!("{}: {error:#}", path.display())),
        }
    };
    each(&mut check);
    // Their files choose the protocol themselves.
    if protocol == Protocol::Resp2 {
        each_about_users(&mut check);
    }
    ensure!(
        differences.is_empty(),
        "{protocol:?}: {} cases differ\n{}",
        differences.len(),
        differences.join("\n")
    );
    Ok(())
}
