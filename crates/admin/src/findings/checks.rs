//! Lists the checks, with the title of their findings. Causes come before their effects, and findings follow this order.

/// The name of each check, and its title, in which `{}` stands for the subject.
const CHECKS: &[(&str, &str)] = &[
    ("unreachable", "the {} cannot be reached"),
    ("region_down", "{} is down"),
    ("region_cut_off", "{} is cut off from the others"),
    ("node_down", "{} is down"),
    ("node_cut_off", "{} is cut off from the others"),
    ("link_down", "the {} is down"),
    ("disk_stalled", "the disk of {} completes no writes"),
    ("disk_full", "the disk of {} is full"),
    ("replica_stopped", "a replica on {} has stopped"),
    ("shard_down", "no leader serves {}"),
    ("diverged_replicas", "the replicas of {} differ"),
    ("writes_lost", "{} may have lost its last writes"),
    ("slow_disk", "the disk of {} is slow"),
    ("slow_link", "the {} is slow"),
    ("lossy_link", "the {} loses packets"),
    ("wrong_clock", "the clock of {} is wrong"),
    ("memory_pressure", "memory is short in {}"),
    ("script_stopped", "a limit stops scripts of {}"),
    ("limit_reached", "a limit refuses commands of {}"),
    ("slow_commands", "{} runs slow commands"),
    ("throttled", "{} is at a quota"),
    ("migration_stalled", "the migration of {} does not advance"),
    ("database_closed", "{} refuses commands"),
    ("keys_locked", "keys of {} stay locked"),
    ("index_fault", "a search index of {} has had an internal error"),
    ("index_paused", "a search index of {} waits for memory"),
    ("index_behind", "a search index of {} is being built or lags"),
    ("high_latency", "{} answers slowly"),
    ("error_rate", "commands of {} fail"),
    ("degraded", "a problem of the cluster affects {}"),
    ("reduced_redundancy", "redundancy is reduced in {}"),
    ("blocked", "a change of {} is blocked"),
    ("replica_behind", "{} is behind its leaders"),
    ("replicas_not_compared", "the replicas of {} are not being compared"),
    ("disk_low", "the disk of {} is filling up"),
    ("backup_failed", "backups fail: {}"),
    ("old_backup", "{} has no recent backup"),
    ("alerts_undelivered", "the receiver of {} fails"),
    ("older_proxy", "the {} runs an earlier version"),
    ("open_admin_port", "other machines can administer {} without a credential"),
    ("open_client_port", "clients of the {} need no password"),
    ("example_secret", "the {} is the example from the manual"),
    ("comment_secret", "a comment in the file of the {} is a secret"),
    ("expiring_certificate", "a certificate of {} expires"),
    ("expiring_token", "a token of {} expires"),
    ("failed_logins", "logins to the {} fail"),
    ("connection_churn", "clients of {} do not reuse connections"),
    ("over_budget", "{} has spent its budget"),
    ("unchecked", "some checks could not run: {}"),
    ("not_for_production", "the cluster is not ready for production: {}"),
    ("too_few_nodes", "{} needs more nodes"),
    ("split_refused", "{} needs another number of shards"),
    ("evictions", "{} evicts keys that expire"),
    ("hot_key", "{} has a hot key"),
    ("lock_conflicts", "transactions of {} conflict"),
    ("big_key", "{} has a big key"),
    ("budget", "the budget of {} needs attention"),
    ("home_region", "{} would do better in another region"),
    ("read_replica", "{} would do better with a read replica"),
];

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
