//! Clusters of real processes: how they form, what clients see while they break, and what is there afterwards.
//!
//! Every test has a cluster of its own. Tests whose module is called `timed` look at how long something takes, and run
//! while no other test does.

mod access;
mod alerts;
mod audit;
mod backups;
mod balancers;
mod cases;
mod certificates;
mod cli;
mod client_lists;
mod client_memory;
mod clients;
mod clocks;
mod consistency;
mod console;
mod convergence;
mod cross_shard;
mod damage;
mod damaged_logs;
mod databases;
mod dev;
mod doctor;
mod documents;
mod drills;
mod durability;
mod elsewhere;
mod encryption;
mod endpoints;
mod everything;
mod eviction;
mod faults;
mod fences;
mod follower_reads;
mod following;
mod forming;
mod forwarded;
mod garbage;
mod histories;
mod hostile;
mod hot_keys;
mod http;
mod imports;
mod in_process;
mod interfaces;
mod invocation;
mod large;
mod late_writes;
mod leaving;
mod live_migrations;
mod losses;
mod metering;
mod metrics;
mod observed;
mod overview;
mod partitions;
mod placements;
mod profiles;
mod protected;
mod proxy_work;
mod quorum_reads;
mod quotas;
mod real_sizes;
mod redirects;
mod redis_replicas;
mod refusals;
mod refused_starts;
mod replacement;
mod reports;
mod revocations;
mod rights;
mod scaling;
mod scans;
mod scripts;
mod search;
mod secrets;
mod shared_connections;
mod slot_moves;
mod slow_disk;
mod spilling;
mod stops;
mod subkey_events;
mod timed;
mod tls;
mod token_logins;
mod tokens;
mod traces;
mod tracking;
mod upgrade;
mod users;
mod waiting;
mod years;

use std::time::Duration;

use anyhow::{Result, ensure};
use meridian_testkit::{Client, Value, until};

/// How long anything may take on a machine that is busy with other tests.
const WITHIN: Duration = Duration::from_secs(60);

/// Whether the nodes run the slow build of the tests.
fn is_debug_build() -> bool {
    cfg!(debug_assertions) && std::env::var_os("MERIDIAN_BIN").is_none()
}

/// Repeats a write until it is acknowledged. For clusters with a short `command_timeout`, which one slow sync exceeds.
fn call_until_acknowledged(client: &mut Client, command: &[&str]) -> Result<()> {
    until(WITHIN, &format!("{command:?}"), || client.call(command).is_ok())
}

/// Sets so many keys.
fn write(client: &mut Client, prefix: &str, count: usize) -> Result<()> {
    let commands: Vec<Vec<String>> = (0..count)
        .map(|index| vec!["SET".into(), format!("{prefix}:{index}"), format!("value {index}")])
        .collect();
    for reply in client.pipeline(&commands)? {
        ensure!(reply == Value::Simple("OK".into()), "SET: {reply:?}");
    }
    Ok(())
}

/// Checks that the keys of [`write`] are there.
fn read_back(client: &mut Client, prefix: &str, count: usize) -> Result<()> {
    let commands: Vec<Vec<String>> =
        (0..count).map(|index| vec!["GET".into(), format!("{prefix}:{index}")]).collect();
    for (index, reply) in client.pipeline(&commands)?.iter().enumerate() {
        let wanted = format!("value {index}");
        ensure!(reply.as_str() == Some(wanted.as_str()), "{prefix}:{index} is {reply:?}");
    }
    Ok(())
}
