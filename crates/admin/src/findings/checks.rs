//! Lists the checks, with the title of their findings. Causes come before their effects, and findings follow this order.

macro_rules! checks {
    ($($(#[doc = $meaning:literal])+ $name:literal: $title:literal;)+) => {
        /// The name of each check, and its title, in which `{}` stands for the subject.
        const CHECKS: &[(&str, &str)] = &[$(($name, $title)),+];
        /// The severity and the condition of each check, in the order of [`check_names`]. `docs/reference/findings.md` shows them.
        pub const MEANINGS: &[&str] = &[$(concat!($($meaning),+)),+];
    };
}

checks! {
    /// Critical: no node at `--address` answers.
    "unreachable": "the {} cannot be reached";
    /// Warning, or critical if a shard has no leader: no node of a region answers.
    "region_down": "{} is down";
    /// Warning, or critical if a shard has no leader: the nodes of a region answer, but reach none of the others. A check
    /// inside the cluster reports them as down.
    "region_cut_off": "{} is cut off from the others";
    /// Warning, or critical if a shard has no leader: a node does not answer.
    "node_down": "{} is down";
    /// Warning, or critical if a shard has no leader: a node answers, but reaches none of the others.
    "node_cut_off": "{} is cut off from the others";
    /// Warning: two running nodes do not reach each other, so the clients of each cannot use the shards that the other
    /// leads.
    "link_down": "the {} is down";
    /// Warning, or critical if a shard has no leader: a write has waited 5 seconds for a node's disk. The node gets no new
    /// replicas. An idle node has no write to observe.
    "disk_stalled": "the disk of {} completes no writes";
    /// Critical: less than 64 MiB of a node's volume is free, or a quarter of a smaller one than 256 MiB.
    "disk_full": "the disk of {} is full";
    /// Warning, or critical if a shard has no leader: an error has stopped a replica.
    "replica_stopped": "a replica on {} has stopped";
    /// Warning, until the node's next start: its start has found the end of its log damaged, and no crash explains that.
    "log_damaged": "the disk of {} has damaged its log";
    /// Critical: a shard has no leader, and a voter whose log was cut at its start waits for all others.
    "log_in_doubt": "{} may have lost the end of its log";
    /// Critical: a shard has had no leader for a second, and no other finding explains it.
    "shard_down": "no leader serves {}";
    /// Critical: a consistency check has found a difference.
    "diverged_replicas": "the replicas of {} differ";
    /// Warning: in the last 15 minutes, a shard with the durability `memory` has returned after a majority of its voters
    /// had crashed or was cut off.
    "writes_lost": "{} may have lost its last writes";
    /// Warning, or critical if it leaves a shard without a leader: a node's latest syncs, at least three, took 50 ms or
    /// more on average. An idle node has none to measure.
    "slow_disk": "the disk of {} is slow";
    /// Warning: a round trip takes 20 ms within a region, or 400 ms between regions. Only nodes that share a shard measure
    /// their link. The finding says if one is short of CPU.
    "slow_link": "the {} is slow";
    /// Warning: between two nodes, 8 messages were confirmed 190 ms late, or their connections broke 6 times, while neither
    /// process was short of CPU.
    "lossy_link": "the {} loses packets";
    /// Warning: a node's clock differs from those of most nodes by more than 0.5 s.
    "wrong_clock": "the clock of {} is wrong";
    /// Warning, or critical once writes get `OOM`: the data takes 90 % of a node's `maxdata`, `maxmemory` or machine, or of
    /// the limit of a database that evicts nothing, or of one shard's part of that. A cache with an `allkeys` policy is meant to be
    /// full.
    "memory_pressure": "memory is short in {}";
    /// Warning: in the last minute, a node's reads of keys from disk took 2 ms on average, or its replicas waited for their
    /// checkpoints a tenth of the time.
    "store_behind": "the disk of {} is too slow for the keys on it";
    /// Critical: a limit has stopped a script or a transaction in the last minute.
    "script_stopped": "a limit stops scripts of {}";
    /// Critical: a limit other than a quota has rejected commands in the last minute, such as `maxclients`,
    /// `--request-size` or `command-max-work`.
    "limit_reached": "a limit refuses commands of {}";
    /// Warning: executions of 50 ms or more occupied a shard for 300 ms in all. The wait for replication does not count.
    "slow_commands": "{} runs slow commands";
    /// Critical: a quota on the rate, the day's commands or the connections has rejected commands in the last minute.
    "throttled": "{} is at a quota";
    /// Warning: a migration reports an error, or nothing at all.
    "migration_stalled": "the migration of {} does not advance";
    /// Warning: a restore has closed a database, or a migration has left it read-only.
    "database_closed": "{} refuses commands";
    /// Warning: a transaction over shards has held its locks for 5 seconds.
    "keys_locked": "keys of {} stay locked";
    /// Warning: a replica's search index has crashed, or has differed from its keys. It repairs itself; the finding stays
    /// until the node restarts.
    "index_fault": "a search index of {} has had an internal error";
    /// Warning: the build of a search index waits for memory.
    "index_paused": "a search index of {} waits for memory";
    /// Warning: a replica is building a search index, or has more than 10,000 changed keys to read or vectors to link.
    /// Planned leadership transfers prefer other replicas for up to 10 minutes; elections do not.
    "index_behind": "a search index of {} is being built or lags";
    /// Warning: for 15 seconds, one in a hundred commands of a database waited longer than 250 ms plus five round trips of
    /// its longest link.
    "high_latency": "{} answers slowly";
    /// Warning: for 15 seconds, 1 % of a database's commands failed with `CLUSTERDOWN`, `TIMEOUT` or `MISCONF`, or 10 %
    /// with any error. Routine ones such as `NOSCRIPT` and `MOVED` do not count.
    "error_rate": "commands of {} fail";
    /// Warning: a tenant gets this in place of a finding about the cluster that affects its database.
    "degraded": "a problem of the cluster affects {}";
    /// Warning: a shard has fewer replicas or regions than it should, and no faulty node explains it.
    "reduced_redundancy": "redundancy is reduced in {}";
    /// Warning: there is another blocker, and no faulty node explains it.
    "blocked": "a change of {} is blocked";
    /// Warning: a voter lacks more than 10,000 log entries.
    "replica_behind": "{} is behind its leaders";
    /// Warning: no consistency check has passed for two days.
    "replicas_not_compared": "the replicas of {} are not being compared";
    /// Warning: less than 10 % of a node's volume, and less than 20 GB, is free.
    "disk_low": "the disk of {} is filling up";
    /// Warning, or critical for a lost destination or a failed restore test: a scheduled backup or an upload has failed, or
    /// a database misses its `--rto`.
    "backup_failed": "backups fail: {}";
    /// Warning, or critical if the last good backup is too old: a database lacks a recent backup, its archive lags, or it
    /// misses its `--rpo`.
    "old_backup": "{} has no recent backup";
    /// Warning: a node cannot deliver a finding to the webhook, or its metrics to `metrics_push`.
    "alerts_undelivered": "the receiver of {} fails";
    /// Warning: a proxy is older than the cluster's format.
    "older_proxy": "the {} runs an earlier version";
    /// Critical: other machines can use the port `listen` without a credential.
    "open_admin_port": "other machines can administer {} without a credential";
    /// Critical: clients on other machines need no password.
    "open_client_port": "clients of the {} need no password";
    /// Critical: the cluster secret or a password in the database `default` is an example from the manual. Every role and
    /// the metrics show it: one attempt to log in would tell as much.
    "example_secret": "the {} is the example from the manual";
    /// Warning, or critical in the last 3 days: a certificate is in the last sixth of its life, which counts as 14 to 60
    /// days.
    "expiring_certificate": "a certificate of {} expires";
    /// Warning, or critical once an application's has expired: a token that is in use, or an administrator's, is in the
    /// last sixth of its life, which counts as 14 to 60 days.
    "expiring_token": "a token of {} expires";
    /// Warning: 20 logins failed in the last minute, on any port. The finding names the addresses with the most.
    "failed_logins": "logins to the {} fail";
    /// Warning: clients opened 300 connections, and three times as many as are open, with fewer than 10 commands each.
    "connection_churn": "clients of {} do not reuse connections";
    /// Warning: a database has spent its budget.
    "over_budget": "{} has spent its budget";
    /// Warning: some checks could not run, for example on a node that an upgrade has not reached.
    "unchecked": "some checks could not run: {}";
    /// Warning or advice: only with `doctor --production`, for an item of its checklist.
    "not_for_production": "the cluster is not ready for production: {}";
    /// Advice: a node's replicas take 80 % of its memory, and scaling finds no node with room for one.
    "too_few_nodes": "{} needs more nodes";
    /// Advice: a database with `--spread auto` needs a split that scaling refuses.
    "split_refused": "{} needs another number of shards";
    /// Advice: a token of `default` from before 0.8 administers the cluster, as was the default.
    "older_admin_token": "older tokens administer the {}";
    /// Advice: a read-only token from before 0.8 queries indexes, as was the default.
    "older_search_token": "older read-only tokens of the {} query indexes";
    /// Advice: in the last minute, commands waited for keys from a node's disk a fifth of the time.
    "cache_too_small": "the cache of {} is too small";
    /// Advice: a `volatile` policy evicted keys before their expiry.
    "evictions": "{} evicts keys that expire";
    /// Advice: one key gets 1,000 calls per second and a quarter of its database's calls. Each node samples about 200
    /// commands a second, except while `HOTKEYS` tracks the database.
    "hot_key": "{} has a hot key";
    /// Advice: transactions over shards caused 600 retries and waits for locks, and more than their own number.
    "lock_conflicts": "transactions of {} conflict";
    /// Advice: a key takes 8 MB or has 100,000 elements. Each node examines 20,000 keys a second.
    "big_key": "{} has a big key";
    /// Advice: a database is projected to exceed its budget, or there is no price list.
    "budget": "the budget of {} needs attention";
    /// Advice: another home would survive as many failures, and save a quarter of the mean latency (at least 5 ms) or of
    /// the cost. It covers the 20 busiest databases with 1,000 commands in the last hour. A client counts for the region of
    /// its process.
    "home_region": "{} would do better in another region";
    /// Advice: a read replica in a region with clients would save as much as `home_region` demands.
    "read_replica": "{} would do better with a read replica";
}

/// The names of all checks of the cluster.
pub fn check_names() -> impl Iterator<Item = &'static str> {
    CHECKS.iter().map(|(name, _)| *name)
}

/// The place of a check among findings of the same severity. Those that are not listed, such as the steps on the way from
/// an application, come first.
pub fn rank(check: &str) -> Option<usize> {
    CHECKS.iter().position(|(name, _)| *name == check)
}

/// A finding in a few words.
pub fn title(check: &str, subject: &str) -> String {
    match rank(check) {
        Some(_) if subject == "backups" => "backups fail".to_owned(),
        Some(at) => CHECKS[at].1.replacen("{}", subject, 1),
        None => format!("{subject}: {check}"),
    }
}
