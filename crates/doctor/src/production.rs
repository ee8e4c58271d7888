//! The checks of `meridian doctor --production`: the items of the production checklist that the cluster can see.
//!
//! An unmet item is a warning. It is advice if it is a choice, or if something that the cluster cannot see may do the job.

use std::collections::BTreeSet;

use meridian_proto::admin::ClientPorts;
use meridian_topology::{DatabaseId, NodeState, ShardId};

use super::{
    Evidence, Finding,
    Severity::{self, Advice, Warning},
    named, size,
};

/// `maxmemory` may take this share of a machine's memory. The rest is for buffers, the log cache and the allocator.
const MEMORY_PERCENT_MAX: u64 = 80;

/// The unmet items.
#[derive(Default)]
struct Checklist(Vec<Finding>);

impl Checklist {
    fn flag(&mut self, is_unmet: bool, severity: Severity, subject: &str, evidence: &str, remedy: &str) {
        self.0.extend(
            is_unmet.then(|| Finding::new("not_for_production", severity, subject, evidence, remedy)),
        );
    }
}

pub(crate) fn check(evidence: &Evidence<'_>, allows_drills: bool) -> Vec<Finding> {
    let mut list = Checklist::default();
    for section in [topology, machines, security, applications, operations] {
        section(evidence, &mut list);
    }
    let text = "an administrator can stop nodes with a drill";
    list.flag(allows_drills, Warning, "drills", text, "remove the setting `drills` after the drills");
    list.0
}

fn topology(Evidence { poll, .. }: &Evidence<'_>, list: &mut Checklist) {
    let map = &poll.map;
    let has_few_voters = map.shards.iter().any(|(id, info)| {
        (*id == ShardId::META || info.placement.voters == 0)
            && !info.replicas.is_empty()
            && info.voters().count() < 3
    });
    let text = "a shard has fewer than three voters, so it does not survive the loss of a node";
    list.flag(has_few_voters, Warning, "copies", text, "run at least three nodes, with a replication of 3");

    let active = || map.nodes.values().filter(|node| node.state == NodeState::Active);
    let zones: BTreeSet<_> = active().map(|node| (&node.region, &node.zone)).collect();
    let text = "the nodes are in fewer than three zones, so the loss of one zone can cost a quorum";
    let remedy = "run nodes in three zones or regions, and give each its `region` and `zone`";
    list.flag(!has_few_voters && zones.len() < 3, Warning, "zones", text, remedy);

    let lacks_spare = !has_few_voters && active().count() as u64 <= u64::from(map.replication);
    list.flag(
        lacks_spare,
        Advice,
        "spare node",
        "no node can take over the replicas of a dead one",
        "add a node",
    );
}

fn machines(Evidence { poll, recent, .. }: &Evidence<'_>, list: &mut Checklist) {
    let answers = || recent.answers.values();
    let is_unlimited = answers().next().is_some() && !answers().any(|answer| answer.has_maxmemory);
    let text = "the data may take all memory of a machine";
    list.flag(
        is_unlimited,
        Warning,
        "maxmemory",
        text,
        "set a limit with `meridian config set maxmemory SIZE`",
    );

    let limit = answers().filter(|answer| answer.has_maxmemory).map(|answer| answer.memory_limit_bytes).max();
    let known = answers().filter(|answer| answer.machine_memory_bytes > 0);
    if let Some((limit, smallest)) = limit.zip(known.min_by_key(|answer| answer.machine_memory_bytes)) {
        let memory = smallest.machine_memory_bytes;
        let text = format!(
            "maxmemory is {}, and node {} has {} of memory",
            size(limit),
            smallest.node,
            size(memory)
        );
        let remedy = "set it to two thirds of the memory after 400 MB with `meridian config set maxmemory SIZE`, or add memory";
        list.flag(limit > memory / 100 * MEMORY_PERCENT_MAX, Warning, "memory", &text, remedy);
    }

    let statuses = || poll.statuses.values().flatten();
    let architectures = distinct(statuses().map(|status| &*status.architecture));
    let text = format!(
        "the nodes have the {}, on which scripts can give different results",
        named("architecture", &architectures)
    );
    list.flag(
        architectures.len() > 1,
        Warning,
        "architectures",
        &text,
        "replace the nodes of one architecture",
    );

    let versions = distinct(statuses().map(|status| &*status.version));
    let text = format!("the nodes run the {}", named("version", &versions));
    list.flag(versions.len() > 1, Warning, "versions", &text, "finish the upgrade");
}

/// The different texts, without the empty one of a node that does not report it.
fn distinct<'t>(texts: impl Iterator<Item = &'t str>) -> Vec<&'t str> {
    texts.filter(|text| !text.is_empty()).collect::<BTreeSet<_>>().into_iter().collect()
}

fn security(Evidence { poll, .. }: &Evidence<'_>, list: &mut Checklist) {
    let statuses = || poll.statuses.values().flatten();
    let lacks_password = statuses().flat_map(|status| &status.refused).any(|report| report.lacks_password);
    let text = "the user `default` has no password";
    list.flag(lacks_password, Warning, "password", text, "set one with CONFIG SET requirepass");

    let lacks_certificate = statuses().any(|status| status.certificate_expires_s.is_none());
    let remedy = "give them certificates: see `meridian cert --help`";
    list.flag(
        lacks_certificate,
        Warning,
        "TLS between nodes",
        "nodes talk to each other without TLS",
        remedy,
    );

    let accepts_plaintext = statuses().any(|status| status.accepts_plaintext);
    let text = "a node also accepts other processes and administrators without TLS";
    list.flag(
        accepts_plaintext,
        Warning,
        "node_tls",
        text,
        "restart the nodes without `node_tls = \"prefer\"`",
    );

    let is_plain = |ports: ClientPorts| ports.redis + ports.http > 0;
    let serves_plaintext = statuses().filter_map(|status| status.client_ports).any(is_plain);
    let remedy = "use only client_tls_listen and https_listen, unless a load balancer ends TLS";
    list.flag(serves_plaintext, Advice, "TLS for clients", "a node serves clients without TLS", remedy);

    let lacks_key = statuses().any(|status| !status.has_master_key);
    let remedy = "set `key_file`, unless the disk is encrypted";
    list.flag(lacks_key, Advice, "encryption at rest", "a node's data directory is not encrypted", remedy);

    let remedy = "give each person and script a token from `meridian admin token create`, or a certificate with a role";
    let lacks_tokens = poll.map.administrators.tokens.is_empty();
    list.flag(lacks_tokens, Advice, "administrators", "there are no administrator tokens", remedy);
}

fn applications(Evidence { poll, status, .. }: &Evidence<'_>, list: &mut Checklist) {
    let map = &poll.map;
    let own =
        || map.databases.iter().filter(|(id, database)| **id != DatabaseId::DEFAULT && !database.dropped);
    let remedy = "give each application a database with `meridian db create`";
    list.flag(own().next().is_none(), Advice, "databases", "there is only the database `default`", remedy);

    let unlimited = own().filter(|(_, database)| database.memory_limit() == 0);
    let unlimited: Vec<&String> = unlimited.map(|(_, database)| &database.name).collect();
    let text = format!("no memory quota limits the {}", named("database", &unlimited));
    list.flag(
        !unlimited.is_empty(),
        Advice,
        "quotas",
        &text,
        "set one with `meridian db alter NAME --total-memory`",
    );

    let text = "applications are given the address of a single node";
    let remedy = "name the load balancer with `meridian endpoint set`";
    list.flag(map.endpoints.is_empty(), Warning, "endpoints", text, remedy);

    let bare: Vec<_> =
        map.regions().into_iter().filter(|region| !map.endpoints.contains_key(*region)).collect();
    let text =
        format!("applications in the {} are given the address of a single node", named("region", &bare));
    list.flag(!map.endpoints.is_empty() && !bare.is_empty(), Advice, "regional endpoints", &text, remedy);

    let refused: Vec<&String> = status.crossslot.iter().map(|refused| &refused.command).collect();
    let text = format!("applications got CROSSSLOT for the {}", named("command", &refused));
    let remedy = "give the keys of one command the same hash tag, or put the database on one shard";
    list.flag(!refused.is_empty(), Warning, "shards", &text, remedy);
}

fn operations(Evidence { poll, recent, .. }: &Evidence<'_>, list: &mut Checklist) {
    let schedule = poll.map.backups.schedule.as_ref();
    let remedy = "run `meridian backup schedule DESTINATION`";
    list.flag(schedule.is_none(), Warning, "backups", "no backups are scheduled", remedy);

    let lacks_archive = schedule.is_some_and(|schedule| schedule.archive_ms.is_none());
    let text = "changes since the last backup cannot be restored";
    list.flag(lacks_archive, Warning, "archive", text, "run `meridian backup schedule --archive 7d`");

    let is_plain = schedule.is_some_and(|schedule| schedule.key.is_none());
    let remedy = "set backup_key_file and run `meridian backup schedule --encrypt`, unless the destination encrypts them";
    list.flag(is_plain, Advice, "backup encryption", "backups are not encrypted", remedy);

    let answers = || recent.answers.values();
    let remedy = "run `meridian config set webhook URL`, unless Prometheus has the alerts";
    let lacks_webhook = !answers().any(|answer| answer.has_webhook);
    list.flag(lacks_webhook, Advice, "notifications", "no node has a webhook", remedy);

    let unwatched: Vec<u64> =
        answers().filter(|answer| !answer.is_monitored).map(|answer| answer.node).collect();
    let text = format!("nothing has read the metrics of {} for ten minutes", named("node", &unwatched));
    let remedy = "let Prometheus scrape `metrics_listen`, or set `metrics_push`";
    list.flag(!unwatched.is_empty(), Advice, "metrics", &text, remedy);
}
