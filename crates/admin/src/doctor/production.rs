//! The checks of `meridian doctor --production`: the parts of the production checklist that the cluster can see.

use meridian_rt::net::sha256;
use meridian_topology::{DEFAULT_USER, DatabaseId, ShardId};

use super::{
    Evidence, Finding,
    Severity::{Advice, Warning},
};

/// The password in the manual's examples.
const EXAMPLE_PASSWORD: &[u8] = b"s3cret";

/// Whether an item is unmet, its subject, the evidence and the remedy.
type ChecklistItem = (bool, &'static str, &'static str, &'static str);

pub(super) fn check(evidence: &Evidence<'_>, allows_drills: bool) -> Vec<Finding> {
    let failed = security(evidence)
        .into_iter()
        .chain(operations(evidence, allows_drills))
        .filter(|(applies, ..)| *applies);
    failed
        .map(|(_, subject, text, remedy)| {
            // The cluster cannot see a load balancer or a Prometheus that does this job.
            let severity =
                if ["TLS for clients", "notifications"].contains(&subject) { Advice } else { Warning };
            Finding::new("not_for_production", severity, subject, text, remedy)
        })
        .collect()
}

fn security(evidence: &Evidence<'_>) -> Vec<ChecklistItem> {
    let map = &evidence.poll.map;
    let statuses = || evidence.poll.statuses.values().flatten();
    let user = map.databases.get(&DatabaseId::DEFAULT).and_then(|database| database.users.get(DEFAULT_USER));
    let example = sha256(EXAMPLE_PASSWORD);
    let is_unencrypted = |ports: meridian_proto::admin::ClientPorts| {
        ports.redis + ports.http > 0 && ports.redis_tls + ports.https == 0
    };
    vec![
        (
            statuses().any(|status| status.has_example_secret),
            "cluster secret",
            "the cluster secret is the example from the manual",
            "generate one with `openssl rand -hex 32`, and change it on all nodes",
        ),
        (
            user.is_some_and(|user| user.rules.iter().any(|rule| rule.ends_with(example.as_bytes()))),
            "password",
            "the password of the user `default` is the example from the manual",
            "set another with CONFIG SET requirepass",
        ),
        (
            statuses().any(|status| status.certificate_expires_s.is_none()),
            "TLS between nodes",
            "nodes talk to each other without TLS",
            "give them certificates: see `meridian cert --help`",
        ),
        (
            statuses().filter_map(|status| status.client_ports).any(is_unencrypted),
            "TLS for clients",
            "a node has no listener with TLS",
            "add one, unless a load balancer ends TLS",
        ),
    ]
}

fn operations(evidence: &Evidence<'_>, allows_drills: bool) -> Vec<ChecklistItem> {
    let map = &evidence.poll.map;
    let answers = || evidence.recent.answers.values();
    let schedule = map.backups.schedule.as_ref();
    let has_few_voters = map.shards.iter().any(|(id, info)| {
        (*id == ShardId::META || info.placement.voters == 0)
            && !info.replicas.is_empty()
            && info.voters().count() < 3
    });
    vec![
        (
            has_few_voters,
            "copies",
            "a shard has fewer than three voters, so it does not survive the loss of a node",
            "run at least three nodes, with a replication of 3",
        ),
        (
            schedule.is_none(),
            "backups",
            "no backups are scheduled",
            "run `meridian backup schedule DESTINATION`",
        ),
        (
            schedule.is_some_and(|schedule| schedule.archive_ms.is_none()),
            "archive",
            "changes since the last backup cannot be restored",
            "run `meridian backup schedule --archive 7d`",
        ),
        (
            answers().next().is_some() && !answers().any(|answer| answer.has_maxmemory),
            "maxmemory",
            "the data may take all memory of a machine",
            "set a limit with CONFIG SET maxmemory",
        ),
        (
            map.endpoints.is_empty(),
            "endpoints",
            "applications are given the address of a single node",
            "name the load balancer with `meridian endpoint set`",
        ),
        (
            !answers().any(|answer| answer.has_webhook),
            "notifications",
            "no node has a webhook",
            "set `webhook`, unless Prometheus has the alerts",
        ),
        (
            allows_drills,
            "drills",
            "an administrator can stop nodes with a drill",
            "remove the setting `drills` after the drills",
        ),
    ]
}
