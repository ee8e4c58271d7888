//! Tells a webhook when a finding of the doctor appears and when it resolves.
//!
//! Every node with a webhook follows the findings, but only the one that has been up for longest sends. So another
//! takes over when it fails, without repeating the findings that are known.

use std::{collections::BTreeMap, time::Duration};

use meridian_admin::{ClusterClient, doctor::Finding};
use meridian_node::Member;
use meridian_rt::clock::{rfc3339, wall_micros};
use meridian_topology::{ClusterId, NodeId};
use meridian_transfer::ImportTls;
use reqwest::{Client, Url, header::CONTENT_TYPE};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::{config::Config, failure::Failure, http_client};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The receiver of notifications.
#[derive(Clone)]
pub(super) struct Webhook {
    url: Url,
    client: Client,
}

/// Findings by their check and subject.
type Findings = BTreeMap<(&'static str, String), Finding>;

impl Webhook {
    /// The webhook of the setting `webhook`, if that is set.
    ///
    /// # Errors
    /// Fails if it is not an HTTP URL.
    pub(super) fn of(config: &Config) -> Result<Option<Webhook>, Failure> {
        if config.webhook.is_empty() {
            return Ok(None);
        }
        let url = http_client::parse_url(&config.webhook)
            .map_err(|reason| Failure::usage(format!("webhook: {reason}")))?;
        let client = http_client::builder(&url, &ImportTls::default())?.build().map_err(Failure::usage)?;
        Ok(Some(Webhook { url, client }))
    }

    /// Follows the findings of the member's cluster until `stop`.
    pub(super) fn attach(&self, member: &Member, stop: CancellationToken) {
        member.shards.announce_webhook();
        let follow = Box::pin(self.clone().follow(member.admin(), member.cluster, member.id));
        tokio::spawn(stop.run_until_cancelled_owned(follow));
    }

    async fn follow(self, admin: ClusterClient, cluster: ClusterId, node: NodeId) {
        let (mut firing, mut before, mut is_heard) = (Findings::new(), Findings::new(), true);
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let diagnosis = match admin.diagnose().await {
                Ok(diagnosis) => diagnosis,
                Err(error) => {
                    tracing::warn!(%error, "cannot check the cluster for the webhook");
                    continue;
                }
            };
            let findings = diagnosis.report(None, false).findings.into_iter();
            let now: Findings =
                findings.map(|finding| ((finding.check, finding.subject.clone()), finding)).collect();
            for (finding, is_firing) in changes(&firing, &before, &now) {
                if diagnosis.notifier.is_none_or(|notifier| notifier == node) {
                    let sent = self.send(cluster, &finding, is_firing).await;
                    if let (Err(reason), true) = (&sent, std::mem::replace(&mut is_heard, sent.is_ok())) {
                        tracing::warn!(reason, "cannot call the webhook; retrying every few seconds");
                    }
                    if sent.is_err() {
                        break;
                    }
                }
                let key = (finding.check, finding.subject.clone());
                drop(if is_firing { firing.insert(key, finding) } else { firing.remove(&key) });
            }
            before = now;
        }
    }

    async fn send(&self, cluster: ClusterId, finding: &Finding, is_firing: bool) -> Result<(), String> {
        let Finding { check, severity, subject, evidence, remedy, .. } = finding;
        let text = match is_firing {
            true => format!("meridian {severity}: {check}, {subject}: {evidence}. Remedy: {remedy}"),
            false => format!("meridian resolved: {check}, {subject}"),
        };
        let body = json!({
            "status": if is_firing { "firing" } else { "resolved" },
            "cluster": cluster.to_string(),
            "time": rfc3339(wall_micros()),
            "finding": finding,
            "text": text,
        });
        let request = self
            .client
            .post(self.url.clone())
            .header(CONTENT_TYPE, "application/json")
            .body(body.to_string());
        let status = request.send().await.map_err(http_client::cause)?.status();
        if status.is_success() { Ok(()) } else { Err(format!("it responded with {status}")) }
    }
}

/// The findings that begin to fire or have become worse (`true`), and those that resolve. Two checks in a row must
/// agree, so that an election or a quick restart sends nothing.
fn changes(firing: &Findings, before: &Findings, now: &Findings) -> Vec<(Finding, bool)> {
    let appeared = now.iter().filter(|(key, finding)| {
        before.contains_key(*key) && firing.get(*key).is_none_or(|known| finding.severity < known.severity)
    });
    let resolved = firing.iter().filter(|(key, _)| !before.contains_key(*key) && !now.contains_key(*key));
    let appeared = appeared.map(|(_, finding)| (finding.clone(), true));
    appeared.chain(resolved.map(|(_, finding)| (finding.clone(), false))).collect()
}
