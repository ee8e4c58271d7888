//! Defines findings, and their text.
//!
//! The doc comments of the types and their fields become descriptions in the OpenAPI document.

pub mod checks;

use std::fmt::{self, Display};

use meridian_command::quotes::printable;
use schemars::JsonSchema;
use serde::Serialize;

use crate::activity::ShownKey;
pub use checks::check_names;

/// A sentence names at most this many nodes, shards or databases.
const NAMED_MAX: usize = 8;

/// How urgent a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema, derive_more::Display)]
#[serde(rename_all = "snake_case")]
#[display(rename_all = "lowercase")]
pub enum Severity {
    /// Data is unavailable or at risk.
    Critical,
    /// Clients are affected, or will be.
    Warning,
    /// Nothing is wrong, but something could be faster or cheaper.
    Advice,
}

/// A problem, with its evidence and its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Finding {
    /// The check and the subject, which together identify the finding.
    pub id: String,
    /// The name of the check, such as `slow_disk`.
    pub check: &'static str,
    /// How urgent it is.
    pub severity: Severity,
    /// The finding in a few words, such as `region fra is down`.
    pub title: String,
    /// The thing that is affected, such as `node 2`.
    pub subject: String,
    /// The name of the database, if the finding is about one.
    pub database: Option<String>,
    /// The names of the databases that it affects.
    pub databases: Vec<String>,
    /// The number of further databases that it affects, which `limit` has left out.
    pub omitted_databases: u64,
    /// The nodes that it concerns.
    pub nodes: Vec<u64>,
    /// The shards that it affects. 0 is the meta group.
    pub shards: Vec<u32>,
    /// The observation.
    pub evidence: String,
    /// The advice to the operator.
    pub remedy: String,
    /// When the cluster has recorded it, in milliseconds since 1970; null until then, and for advice.
    pub since_ms: Option<u64>,
    /// The end of its mute, if it is muted.
    pub muted_until_ms: Option<u64>,
    /// The key that the evidence is about, if the caller may see keys.
    pub key_base64: Option<String>,
    /// The same key, before it is known who reads the finding.
    #[serde(skip)]
    key: ShownKey,
    /// The errors that it is about are those of an outage, not those of an application.
    #[serde(skip)]
    pub comes_from_cluster: bool,
}

impl Finding {
    /// A finding that is not about one database.
    pub fn new(
        check: &'static str,
        severity: Severity,
        subject: impl Into<String>,
        evidence: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        let subject: String = subject.into();
        Finding {
            id: format!("{check}:{subject}"),
            check,
            severity,
            title: checks::title(check, &subject),
            subject,
            database: None,
            databases: Vec::new(),
            omitted_databases: 0,
            nodes: Vec::new(),
            shards: Vec::new(),
            evidence: evidence.into(),
            remedy: remedy.into(),
            since_ms: None,
            muted_until_ms: None,
            key_base64: None,
            key: ShownKey::default(),
            comes_from_cluster: false,
        }
    }

    /// A finding about one node, or about several that have the same problem.
    pub fn of_nodes(
        check: &'static str,
        severity: Severity,
        nodes: &[u64],
        evidence: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        Finding::new(check, severity, named("node", nodes), evidence, remedy).on(nodes)
    }

    /// Adds shards, and their databases, to those that the finding affects.
    pub fn affecting<'s>(
        mut self,
        shards: impl IntoIterator<Item = &'s crate::status::ShardSummary>,
    ) -> Finding {
        for shard in shards {
            self.shards.push(shard.id);
            self.databases.extend(shard.databases.iter().cloned());
        }
        self.shards.sort_unstable();
        self.shards.dedup();
        self.databases.sort();
        self.databases.dedup();
        self
    }

    pub fn affecting_database(mut self, name: &str) -> Finding {
        self.databases.push(name.to_owned());
        self
    }

    /// Names the nodes that the finding concerns.
    pub fn on(self, nodes: &[u64]) -> Finding {
        Finding { nodes: nodes.to_vec(), ..self }
    }

    pub fn affects(&self, database: &str) -> bool {
        self.databases.iter().any(|name| name == database)
    }

    /// Whether it makes the cluster unhealthy.
    pub fn is_problem(&self) -> bool {
        self.severity != Severity::Advice && self.muted_until_ms.is_none()
    }

    /// A finding that the database's tenants may see.
    pub fn of_database(
        check: &'static str,
        severity: Severity,
        name: &str,
        evidence: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        Finding {
            database: Some(name.to_owned()),
            databases: vec![name.to_owned()],
            ..Finding::new(check, severity, format!("database {name}"), evidence, remedy)
        }
    }

    pub fn with_key(self, key: ShownKey) -> Finding {
        Finding { key, ..self }
    }

    pub fn shown(&self, shows_keys: bool) -> Finding {
        let mut shown = self.clone();
        let ShownKey { key, key_base64 } = std::mem::take(&mut shown.key);
        if let Some(key) = key
            && shows_keys
        {
            shown.evidence += &format!(": \"{key}\"");
            shown.key_base64 = key_base64;
        }
        shown
    }
}

/// Whether a database serves its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "DatabaseState")]
#[strum(serialize_all = "snake_case", const_into_str)]
pub enum DatabaseHealth {
    /// No finding affects it, except for advice and muted ones.
    Ok,
    /// All its shards have a leader, and a finding affects it.
    Degraded,
    /// Some of its shards have no leader.
    PartlyDown,
    /// None of its shards has a leader.
    Down,
    /// It could not be checked.
    Unknown,
}

impl DatabaseHealth {
    /// Whether some of its keys are known to be unavailable.
    pub fn is_unavailable(self) -> bool {
        matches!(self, DatabaseHealth::PartlyDown | DatabaseHealth::Down)
    }
}

/// The state of one database.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct DatabaseVerdict {
    /// Its name.
    pub name: String,
    /// Its state.
    pub state: DatabaseHealth,
}

/// The findings of all checks.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Findings")]
pub struct FindingReport {
    /// There is no finding but advice.
    pub healthy: bool,
    /// The worst first, and a cause before its effects.
    pub findings: Vec<Finding>,
    /// The number of further findings about single databases, which `limit` has left out.
    pub omitted: u64,
    /// The findings of muted checks.
    pub muted: Vec<Finding>,
    /// The state of each database.
    pub databases: Vec<DatabaseVerdict>,
    /// The time since the checks have run.
    pub age_ms: u64,
}

impl FindingReport {
    /// Orders the findings, and sets the muted ones apart.
    pub fn new(mut findings: Vec<Finding>) -> FindingReport {
        findings.sort_by_key(|finding| (finding.severity, checks::rank(finding.check)));
        let healthy = !findings.iter().any(Finding::is_problem);
        let (muted, findings) = findings.into_iter().partition(|finding| finding.muted_until_ms.is_some());
        FindingReport { healthy, findings, omitted: 0, muted, databases: Vec::new(), age_ms: 0 }
    }

    /// Shortens each list of databases, and the findings about single databases, to `limit` entries. The states of those that are not `ok` come first.
    pub fn limit_databases(&mut self, limit: usize) {
        for findings in [&mut self.findings, &mut self.muted] {
            let mut about_databases = 0;
            findings.retain_mut(|finding| {
                finding.omitted_databases = finding.databases.len().saturating_sub(limit) as u64;
                finding.databases.truncate(limit);
                about_databases += usize::from(finding.database.is_some());
                finding.database.is_none() || about_databases <= limit
            });
            self.omitted += about_databases.saturating_sub(limit) as u64;
        }
        self.databases.sort_by_key(|one| (!one.state.is_unavailable(), one.state == DatabaseHealth::Ok));
        self.databases.truncate(limit);
    }

    /// Adds findings from another source.
    #[must_use]
    pub fn with(self, more: Vec<Finding>) -> FindingReport {
        let all = more.into_iter().chain(self.findings).chain(self.muted).collect();
        FindingReport {
            databases: self.databases,
            omitted: self.omitted,
            age_ms: self.age_ms,
            ..FindingReport::new(all)
        }
    }
}

impl Display for FindingReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Finding { check, severity, subject, database, databases, evidence, remedy, .. } in &self.findings
        {
            let [subject, evidence, remedy] =
                [subject, evidence, remedy].map(|text| printable(text.as_bytes()));
            writeln!(f, "{severity}: {check}, {subject}\n  evidence: {evidence}")?;
            if database.is_none() && !databases.is_empty() {
                writeln!(f, "  affects:  {}", named("database", databases))?;
            }
            writeln!(f, "  remedy:   {remedy}\n")?;
        }
        for Finding { check, subject, muted_until_ms, .. } in &self.muted {
            let until = muted_until_ms.map(crate::credentials::format_time).unwrap_or_default();
            writeln!(f, "muted until {until}: {check}, {}\n", printable(subject.as_bytes()))?;
        }
        let count = |severity| self.findings.iter().filter(|finding| finding.severity == severity).count();
        match [Severity::Critical, Severity::Warning, Severity::Advice].map(count) {
            [0, 0, 0] => writeln!(f, "no findings"),
            [critical, warning, advice] => {
                writeln!(f, "findings: {critical} critical, {warning} warning, {advice} advice")
            }
        }
    }
}

/// A size for a sentence.
pub fn size(bytes: u64) -> String {
    match bytes {
        ..1024 => format!("{bytes} B"),
        1024..1_048_576 => format!("{} KB", bytes >> 10),
        1_048_576..1_073_741_824 => format!("{:.1} MB", bytes as f64 / f64::from(1 << 20)),
        _ => format!("{:.1} GB", bytes as f64 / f64::from(1 << 30)),
    }
}

/// Things of one kind for a sentence: `node 2`, `nodes 1, 2, 3`.
pub fn named(kind: &str, names: &[impl Display]) -> String {
    let shown: Vec<String> = names.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    let more = match names.len() - shown.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!("{kind}{} {}{more}", if names.len() == 1 { "" } else { "s" }, shown.join(", "))
}
