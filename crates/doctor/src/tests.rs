//! The findings for the faults that take too long to inject into real processes.

use meridian_proto::{
    activity::{Sample, Source},
    admin::{ConsistencyStatus, InspectResponse, ReplicaStatus, Role, RoundTrip, StatusResponse},
    meta::Node,
};
use meridian_topology::{Format, Limits, NodeInfo, ReplicaRole, ShardInfo, SlotMap};

use super::*;
use meridian_admin::status::{BackupProblem, DatabaseBackups};

const SHARD: ShardId = ShardId(1);
const NOW_MS: u64 = 1_000_000;
const HOUR_MS: u64 = 3_600_000;

/// The reports of three healthy nodes, of which the first leads, and of the database `shop`.
struct Reports {
    poll: StatusPoll,
    shop: DatabaseSample,
}

impl Reports {
    fn new() -> Reports {
        let ids = || (1..=3).map(NodeId);
        let info = ShardInfo {
            replicas: ids().map(|id| (id, ReplicaRole::Voter)).collect(),
            ..ShardInfo::default()
        };
        let map = ClusterMap {
            format: Format::NEWEST,
            replication: 3,
            nodes: ids().map(|id| (id, NodeInfo::from(Node { id: id.0, ..Node::default() }))).collect(),
            shards: [(ShardId::META, info.clone()), (SHARD, info)].into(),
            databases: [(DatabaseId(1), Database::new("shop", SlotMap::spread(&[SHARD])).into())].into(),
            ..ClusterMap::default()
        };
        let status = |id: NodeId| {
            let replica = |shard: ShardId| ReplicaStatus {
                shard: shard.0,
                role: if id.0 == 1 { Role::Leader } else { Role::Follower }.into(),
                committed_index: 50_000,
                applied_index: 50_000,
                ..ReplicaStatus::default()
            };
            StatusResponse {
                node: id.0,
                uptime_ms: HOUR_MS,
                replicas: [ShardId::META, SHARD].map(replica).into(),
                disk_free_bytes: Some(50 << 30),
                disk_total_bytes: Some(100 << 30),
                ..StatusResponse::default()
            }
        };
        let statuses = ids().map(|id| (id, Some(status(id)))).collect();
        Reports {
            poll: StatusPoll { map, statuses },
            shop: DatabaseSample { database: 1, ..DatabaseSample::default() },
        }
    }

    fn node(&mut self, node: u64) -> &mut StatusResponse {
        self.poll.statuses.get_mut(&NodeId(node)).unwrap().as_mut().unwrap()
    }

    fn limit_shop(&mut self, eviction: &str, used_bytes: u64) {
        let limits = Limits { memory_bytes: 100 << 20, eviction: eviction.to_owned(), ..Limits::default() };
        self.poll.map.databases.update(DatabaseId(1), |shop| shop.limits = limits).unwrap();
        self.shop.memory_byte_ms = used_bytes * STEP_MS;
    }

    /// The severity and the title of each finding.
    fn findings(&self) -> Vec<String> {
        self.findings_with(|_| ())
    }

    fn findings_with(&self, change: impl FnOnce(&mut ClusterStatus)) -> Vec<String> {
        let mut status = self.poll.status();
        change(&mut status);
        let evidence = self.evidence(status);
        let report = Diagnosis::new(&evidence, evidence.problems(None)).report(None, false);
        report.findings.iter().map(|finding| format!("{}: {}", finding.severity, finding.title)).collect()
    }

    fn evidence(&self, status: ClusterStatus) -> Evidence<'_> {
        let Reports { poll, shop } = self;
        let step = Sample { span_ms: STEP_MS, databases: vec![shop.clone()], ..Sample::default() };
        let recent = Inspection {
            map: Arc::new(poll.map.clone()),
            now_ms: NOW_MS,
            answers: poll.statuses.keys().map(|node| (*node, InspectResponse::default())).collect(),
            missing: [].into(),
            sources: [(1, (Source::default(), [(NOW_MS - STEP_MS, step)].into()))].into(),
        };
        Evidence::new(poll, status, recent)
    }
}

#[test]
fn a_damaged_log_is_named_and_a_doubt_only_while_it_keeps_a_shard_down() {
    let mut reports = Reports::new();
    reports.node(2).log_damage = "damaged at offset 64".to_owned();
    reports.node(2).replicas[1].doubts_tail = true;
    reports.node(2).replicas[1].voters = vec![1, 2, 3];
    assert_eq!(reports.findings(), ["warning: the disk of node 2 has damaged its log"]);
    reports.poll.statuses.insert(NodeId(1), None);
    assert!(reports.findings().contains(&"critical: node 2 may have lost the end of its log".to_owned()));
}

#[test]
fn a_voter_is_behind_unless_its_disk_explains_that() {
    let mut reports = Reports::new();
    reports.node(3).replicas[1].applied_index = 40_000;
    assert_eq!(reports.findings(), [""; 0]);
    reports.node(3).replicas[1].applied_index = 39_999;
    assert_eq!(reports.findings(), ["warning: node 3 is behind its leaders"]);
    reports.node(3).disk_stalled_ms = Some(6000);
    assert_eq!(reports.findings(), ["warning: the disk of node 3 completes no writes"]);
}

#[test]
fn a_leader_has_two_hours_for_an_overdue_comparison() {
    for (watched_hours, passed_hours, is_found) in
        [(1, None, false), (3, None, true), (3, Some(47), false), (3, Some(49), true)]
    {
        let mut reports = Reports::new();
        reports.node(1).replicas[1].consistency = Some(ConsistencyStatus {
            watched_ms: watched_hours * HOUR_MS,
            passed_age_ms: passed_hours.map(|hours| hours * HOUR_MS),
            ..ConsistencyStatus::default()
        });
        let expected = is_found.then_some("warning: the replicas of shard 1 are not being compared");
        assert_eq!(reports.findings(), expected.as_slice());
    }
}

#[test]
fn a_disk_is_low_by_its_share_and_its_bytes() {
    for (free_gb, total_gb, is_found) in
        [(11, 100, false), (9, 100, true), (21, 1000, false), (19, 1000, true)]
    {
        let mut reports = Reports::new();
        reports.node(2).disk_free_bytes = Some(free_gb << 30);
        reports.node(2).disk_total_bytes = Some(total_gb << 30);
        assert_eq!(
            reports.findings(),
            is_found.then_some("warning: the disk of node 2 is filling up").as_slice()
        );
    }
}

#[test]
fn a_full_database_is_a_problem_unless_it_makes_room() {
    let short = "memory is short in database shop";
    for (eviction, evictions, refusals, expected) in [
        ("allkeys-lru", 500, 0, None),
        ("volatile-lru", 500, 0, Some("advice: database shop evicts keys that expire".to_owned())),
        ("volatile-lru", 0, 0, Some(format!("warning: {short}"))),
        ("volatile-lru", 500, 3, Some(format!("critical: {short}"))),
        ("", 0, 0, Some(format!("warning: {short}"))),
    ] {
        let mut reports = Reports::new();
        reports.limit_shop(eviction, 99 << 20);
        reports.shop.evictions = evictions;
        reports.shop.quota_refusals = refusals;
        assert_eq!(reports.findings(), expected.as_slice(), "{eviction}");
    }
}

#[test]
fn refusals_are_blamed_on_the_limit_that_has_made_them() {
    let mut reports = Reports::new();
    reports.limit_shop("", 70 << 20);
    reports.shop.out_of_memory = 3;
    assert_eq!(reports.findings(), [""; 0], "a script can return any error");
    reports.shop.maxmemory_refusals = 3;
    let mut evidence = reports.evidence(reports.poll.status());
    let node = evidence.recent.answers.get_mut(&NodeId(2)).unwrap();
    (node.has_maxmemory, node.memory_limit_bytes, node.data_bytes) = (true, 70 << 20, 70 << 20);
    let titles: Vec<_> = evidence.problems(None).into_iter().map(|one| (one.severity, one.subject)).collect();
    assert_eq!(titles, [(Severity::Critical, "node 2".to_owned())]);
}

#[test]
fn a_full_node_is_told_the_limit_that_would_use_its_disk_or_to_raise_that() {
    let reports = Reports::new();
    let remedy = |data_bytes, spillable_bytes, maxdata| {
        let mut evidence = reports.evidence(reports.poll.status());
        let node = evidence.recent.answers.get_mut(&NodeId(2)).unwrap();
        (node.has_maxmemory, node.memory_limit_bytes, node.data_bytes) = (true, 70 << 20, data_bytes);
        node.cache = Some(meridian_proto::admin::KeyCache {
            spillable_bytes,
            disk_capacity_bytes: 900 << 20,
            settings: Some(meridian_proto::admin::Maxmemory {
                bytes: 70 << 20,
                maxdata,
                ..Default::default()
            }),
            ..Default::default()
        });
        evidence.problems(None).into_iter().map(|one| one.remedy).collect::<String>()
    };
    assert!(remedy(69 << 20, 0, 0).contains("`meridian config set maxdata 900mb`"));
    assert_eq!(remedy(1 << 20, 700 << 20, 900 << 20), "");
    assert!(remedy(1 << 20, 890 << 20, 900 << 20).contains("raise maxdata"));
}

#[test]
fn a_node_that_reaches_another_is_not_cut_off() {
    let mut reports = Reports::new();
    reports.node(3).unreached = vec![2];
    assert_eq!(reports.findings(), ["warning: the link between nodes 2 and 3 is down"]);
    reports.node(1).silent = vec![3];
    reports.node(3).unreached = vec![1, 2];
    assert_eq!(reports.findings(), ["warning: node 3 is cut off from the others"]);
    reports.node(3).unreached = vec![1];
    reports.node(3).reached = vec![2];
    assert_eq!(reports.findings(), ["warning: the link between nodes 1 and 3 is down"]);
}

#[test]
fn the_slow_links_of_one_node_are_one_finding() {
    let mut reports = Reports::new();
    reports.node(3).round_trips = [1, 2].map(|node| RoundTrip { node, micros: 50_000 }).into();
    assert_eq!(reports.findings(), ["warning: the network of node 3 is slow"]);
}

#[test]
fn failing_backups_stay_one_finding_while_they_grow_old() {
    use BackupProblem::{ArchiveLags, Failed, TestFailed, TooOld};
    let findings = |problems: &[BackupProblem]| {
        let database = |name: &str| DatabaseBackups {
            name: name.to_owned(),
            backup: None,
            age_ms: None,
            test_ms: None,
            lag_ms: None,
            restorable_ms: None,
            last_open_ms: None,
            archive_gap: false,
            rpo_seconds: None,
            rto_seconds: None,
            problems: problems.to_vec(),
            error: Some("no space".to_owned()),
        };
        Reports::new().findings_with(|status| {
            status.backups.archive_error = problems.contains(&Failed).then(|| "no space".to_owned());
            status.backups.databases = ["shop", "blog"].map(database).into();
        })
    };
    assert_eq!(findings(&[Failed]), ["warning: backups fail"]);
    assert_eq!(findings(&[TooOld, Failed, ArchiveLags]), ["critical: backups fail"]);
    assert_eq!(findings(&[TestFailed])[0], "critical: backups fail: database shop");
    assert_eq!(findings(&[ArchiveLags])[1], "warning: database blog has no recent backup");
}

#[test]
fn the_production_checklist_finds_machines_that_do_not_fit_together() {
    let warnings = |reports: &Reports, maxmemory_gb: u64| {
        let mut evidence = reports.evidence(reports.poll.status());
        for (node, answer) in &mut evidence.recent.answers {
            answer.machine_memory_bytes = (6 * node.0) << 30;
            (answer.has_maxmemory, answer.memory_limit_bytes) = (true, maxmemory_gb << 30);
        }
        let found = production::check(&evidence, false).into_iter().filter(Finding::is_problem);
        found.map(|finding| finding.subject).collect::<Vec<_>>()
    };
    let mut reports = Reports::new();
    assert_eq!(warnings(&reports, 4), ["zones", "TLS between nodes", "endpoints", "backups"]);
    for (id, node) in &mut reports.poll.map.nodes {
        node.zone = meridian_topology::Zone(id.to_string().as_str().into());
    }
    for (node, architecture, version) in [(1, "x86_64", "0.6.0"), (2, "aarch64", "0.6.1")] {
        reports.node(node).architecture = architecture.to_owned();
        reports.node(node).version = version.to_owned();
    }
    reports.node(3).accepts_plaintext = true;
    let expected =
        ["memory", "architectures", "versions", "TLS between nodes", "node_tls", "endpoints", "backups"];
    assert_eq!(warnings(&reports, 5), expected);
}

#[test]
fn a_shortened_report_counts_what_it_leaves_out() {
    let of = |name| Finding::of_database("error_rate", Severity::Warning, name, "", "");
    let of_cluster = Finding::new("node_down", Severity::Warning, "node 1", "", "");
    let of_cluster = ["a", "b", "c"].into_iter().fold(of_cluster, Finding::affecting_database);
    let mut report = FindingReport::new(vec![of_cluster, of("a"), of("b"), of("c"), of("d")]);
    report.limit_databases(1);
    let left_out: Vec<u64> = report.findings.iter().map(|finding| finding.omitted_databases).collect();
    assert_eq!((left_out, report.omitted), (vec![2, 0], 3));
}
