//! Defines findings, and their text.
//!
//! The doc comments of the types and their fields become descriptions in the OpenAPI document.

use std::fmt;

use meridian_command::quotes::printable;
use schemars::JsonSchema;
use serde::Serialize;

/// How urgent a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Data is unavailable or at risk.
    Critical,
    /// Clients are affected, or will be.
    Warning,
    /// Nothing is wrong, but something could be faster or cheaper.
    Advice,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Advice => "advice",
        })
    }
}

/// A problem, with its evidence and its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Finding {
    /// The name of the check, such as `slow_disk`. Together with the subject, it identifies the finding.
    pub check: &'static str,
    /// How urgent it is.
    pub severity: Severity,
    /// The thing that is affected, such as `node 2`.
    pub subject: String,
    /// The name of the database, if the finding is about one.
    pub database: Option<String>,
    /// The observation.
    pub evidence: String,
    /// The advice to the operator.
    pub remedy: String,
    /// The key that the evidence is about, which not every reader may see.
    #[serde(skip)]
    key: Option<String>,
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
        let subject = subject.into();
        let evidence = evidence.into();
        let remedy = remedy.into();
        Finding { check, severity, subject, database: None, evidence, remedy, key: None }
    }

    /// A finding that the database's tenants may see.
    pub(super) fn of_database(
        check: &'static str,
        severity: Severity,
        name: &str,
        evidence: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        Finding {
            database: Some(name.to_owned()),
            ..Finding::new(check, severity, format!("database {name}"), evidence, remedy)
        }
    }

    pub(super) fn with_key(self, key: Option<String>) -> Finding {
        Finding { key, ..self }
    }

    pub(super) fn shown(&self, shows_keys: bool) -> Finding {
        let mut shown = self.clone();
        if let Some(key) = shown.key.take().filter(|_| shows_keys) {
            shown.evidence += &format!(": \"{key}\"");
        }
        shown
    }
}

/// The findings of all checks.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Findings")]
pub struct FindingReport {
    /// There is no finding but advice.
    pub healthy: bool,
    /// Worst first.
    pub findings: Vec<Finding>,
}

impl FindingReport {
    /// Orders the findings.
    pub fn new(mut findings: Vec<Finding>) -> FindingReport {
        findings.sort_by_key(|finding| finding.severity);
        FindingReport {
            healthy: findings.iter().all(|finding| finding.severity == Severity::Advice),
            findings,
        }
    }
}

impl fmt::Display for FindingReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Finding { check, severity, subject, evidence, remedy, .. } in &self.findings {
            let [subject, evidence, remedy] =
                [subject, evidence, remedy].map(|text| printable(text.as_bytes()));
            writeln!(f, "{severity}: {check}, {subject}\n  evidence: {evidence}\n  remedy:   {remedy}\n")?;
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
