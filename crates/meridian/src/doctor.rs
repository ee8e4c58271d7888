//! `meridian doctor`: prints the findings about the cluster, and about the way to it from an application.

use meridian_admin::ClusterClient;
use meridian_doctor::{CheckScope, Finding, FindingReport, Severity};
use meridian_server::outside::{
    ApplicationUrl,
    way::{self, PassedStep},
};
use serde::Serialize;
use tabled::builder::Builder;

use crate::{cluster::target::ClusterTarget, failure::Failure, import::TlsArguments, output, process};

#[derive(Debug, clap::Args)]
pub(crate) struct DoctorArguments {
    /// Also check the way from this machine to an application's URL: redis://, rediss://, http:// or https://. It only
    /// reads, and needs no access to the nodes
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// Token for an HTTP URL. Defaults to KV_REST_API_TOKEN or UPSTASH_REDIS_REST_TOKEN
    #[arg(long, value_name = "TOKEN", requires = "url")]
    token: Option<String>,
    #[command(flatten)]
    tls: TlsArguments,
    /// Also check that the cluster is set up for production: redundancy, secrets, TLS, backups and alerts
    #[arg(long)]
    production: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

/// The output of `--json`.
#[derive(Serialize)]
struct DoctorReport {
    #[serde(flatten)]
    report: FindingReport,
    /// `false` if only the URL was checked.
    cluster_checked: bool,
    /// The steps on the way to the URL that have succeeded.
    steps: Vec<PassedStep>,
}

/// Fails if there is a finding other than advice.
pub(crate) fn run(arguments: &DoctorArguments) -> Result<(), Failure> {
    let url = arguments.url.as_deref();
    let url = url
        .map(|url| ApplicationUrl::parse(url, arguments.token.clone(), &arguments.tls.settings()))
        .transpose()?;
    process::run_client(async {
        let (steps, mut findings) = match &url {
            Some(url) => way::check(url).await,
            None => (Vec::new(), Vec::new()),
        };
        let scope = if arguments.production { CheckScope::Production } else { CheckScope::Advice };
        let diagnosis =
            meridian_doctor::diagnose(&ClusterClient::from(arguments.target.connect().await?), scope).await;
        let mut report = FindingReport::new(Vec::new());
        let cluster_checked = diagnosis.is_ok();
        match diagnosis {
            Ok(diagnosis) => report = diagnosis.report(None, true),
            Err(error) if url.is_some() && !arguments.production && !arguments.target.is_named() => {
                output::note(&format!("only the URL was checked, not the cluster: {error}"));
            }
            Err(error) => {
                let remedy = if matches!(error, meridian_admin::AdminError::Tls(_)) {
                    format!(
                        "give the credentials of this cluster. If a certificate has expired, {}",
                        meridian_doctor::RENEW_CERTIFICATES
                    )
                } else {
                    "give the `listen` address of a running node with --address, and its credentials"
                        .to_owned()
                };
                findings.push(Finding::new(
                    "unreachable",
                    Severity::Critical,
                    "cluster",
                    error.to_string(),
                    remedy,
                ));
            }
        }
        let report = DoctorReport { report: report.with(findings), cluster_checked, steps };
        if arguments.json { output::print_json(&report) } else { output::print(&text(&report)) }?;
        let first = if report.report.healthy { None } else { report.report.findings.first() };
        match first {
            Some(worst) => Err(Failure::running(format!("{}: {}", worst.title, worst.evidence))),
            None => Ok(()),
        }
    })
}

fn text(DoctorReport { report, steps, .. }: &DoctorReport) -> String {
    if steps.is_empty() {
        return report.to_string();
    }
    let table: Builder =
        steps.iter().map(|one| ["ok".to_owned(), one.step.to_owned(), one.result.clone()]).collect();
    format!("{}\n{report}", output::columns(table))
}
