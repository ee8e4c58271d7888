//! Tells a webhook when a finding of the doctor appears and when it resolves.
//!
//! Every node with a webhook follows the findings, but only the one that has been up for longest sends. A node that takes
//! over repeats the findings that still hold, because it cannot know whether they were delivered. A node that has sent
//! a finding also sends its end.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_admin::{ClusterClient, doctor::Finding};
use meridian_client::ServerTls;
use meridian_rt::clock::{rfc3339, wall_micros};
use meridian_topology::{ClusterId, NodeId};
use reqwest::{Client, Url, header::CONTENT_TYPE};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::{ClientError, http_client};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The receiver of notifications.
#[derive(Clone)]
pub struct Webhook {
    url: Url,
    client: Client,
}

/// Findings by their check and subject.
type Findings = BTreeMap<FindingKey, Finding>;
type FindingKey = (&'static str, String);

fn key_of(finding: &Finding) -> FindingKey {
    (finding.check, finding.subject.clone())
}

/// One node's knowledge of the notifications.
#[derive(Default)]
struct Notifications {
    firing: Findings,
    /// The firing findings that this node has delivered itself.
    delivered: BTreeSet<FindingKey>,
    /// The result of the previous check.
    before: Findings,
}

impl Notifications {
    /// The findings that are to be sent as firing (`true`) or as resolved. Two checks in a row must agree, so that an
    /// election or a quick restart sends nothing.
    fn changes(&self, now: &Findings, is_sender: bool) -> Vec<(Finding, bool)> {
        let appeared = now.iter().filter(|(key, finding)| {
            let is_news = self.firing.get(*key).is_none_or(|known| finding.severity < known.severity);
            self.before.contains_key(*key) && (is_news || is_sender && !self.delivered.contains(*key))
        });
        // Nothing is known about the disk or the clock of a node that does not answer.
        let is_hidden = |subject: &String| now.contains_key(&("node_down", subject.clone()));
        let resolved = self.firing.iter().filter(|(key, _)| {
            !self.before.contains_key(*key) && !now.contains_key(*key) && !is_hidden(&key.1)
        });
        let appeared = appeared.map(|(_, finding)| (finding.clone(), true));
        appeared.chain(resolved.map(|(_, finding)| (finding.clone(), false))).collect()
    }

    /// Whether this node has to send a change.
    fn sends(&self, finding: &Finding, is_firing: bool, is_sender: bool) -> bool {
        is_sender || !is_firing && self.delivered.contains(&key_of(finding))
    }

    /// Records a change that was delivered, or that was left to the sender.
    fn note(&mut self, finding: Finding, is_firing: bool, is_sender: bool) {
        let key = key_of(&finding);
        if is_firing {
            self.delivered.extend(is_sender.then(|| key.clone()));
            self.firing.insert(key, finding);
        } else {
            self.delivered.remove(&key);
            self.firing.remove(&key);
        }
    }
}

impl Webhook {
    /// The webhook at `url`; `None` if that is empty.
    ///
    /// # Errors
    /// Fails if it is not an HTTP URL.
    pub fn of(url: &str) -> Result<Option<Webhook>, ClientError> {
        if url.is_empty() {
            return Ok(None);
        }
        let url = http_client::parse_url(url)
            .map_err(|reason| ClientError::Url { setting: "webhook", reason: reason.to_owned() })?;
        let client = http_client::builder(&url, &ServerTls::default())?.build()?;
        Ok(Some(Webhook { url, client }))
    }

    /// Follows the findings of `cluster`, as `node` sees them, until `stop`.
    pub fn attach(&self, admin: ClusterClient, cluster: ClusterId, node: NodeId, stop: CancellationToken) {
        let follow = Box::pin(self.clone().follow(admin, cluster, node));
        tokio::spawn(stop.run_until_cancelled_owned(follow));
    }

    async fn follow(self, admin: ClusterClient, cluster: ClusterId, node: NodeId) {
        let mut known = Notifications::default();
        let mut is_heard = true;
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
            let now: Findings = findings.map(|finding| (key_of(&finding), finding)).collect();
            let is_sender = diagnosis.notifier.is_none_or(|notifier| notifier == node);
            for (finding, is_firing) in known.changes(&now, is_sender) {
                if known.sends(&finding, is_firing, is_sender) {
                    let sent = self.send((cluster, node), &finding, is_firing).await;
                    if let (Err(reason), true) = (&sent, std::mem::replace(&mut is_heard, sent.is_ok())) {
                        tracing::warn!(reason, "cannot call the webhook; retrying every few seconds");
                    }
                    if sent.is_err() {
                        break;
                    }
                }
                known.note(finding, is_firing, is_sender);
            }
            known.before = now;
        }
    }

    async fn send(
        &self,
        (cluster, node): (ClusterId, NodeId),
        finding: &Finding,
        is_firing: bool,
    ) -> Result<(), String> {
        let Finding { check, severity, subject, evidence, remedy, .. } = finding;
        let text = match is_firing {
            true => format!(
                "meridian {severity}: {check}, {subject}: {evidence}, as seen from node {node}. Remedy: {remedy}"
            ),
            false => format!("meridian resolved: {check}, {subject}"),
        };
        let body = json!({
            "status": if is_firing { "firing" } else { "resolved" },
            "cluster": cluster.to_string(),
            "sender": node.0,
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

#[cfg(test)]
mod tests {
    use meridian_admin::doctor::Severity;

    use super::*;

    /// Runs one check with these findings about node 2. Returns the notifications that the node sends.
    fn check(
        known: &mut Notifications,
        checks: &[&'static str],
        is_sender: bool,
    ) -> Vec<(&'static str, bool)> {
        let findings = checks.iter().map(|check| Finding::new(check, Severity::Warning, "node 2", "", ""));
        let now: Findings = findings.map(|finding| (key_of(&finding), finding)).collect();
        let mut sent = Vec::new();
        for (finding, is_firing) in known.changes(&now, is_sender) {
            sent.extend(known.sends(&finding, is_firing, is_sender).then_some((finding.check, is_firing)));
            known.note(finding, is_firing, is_sender);
        }
        known.before = now;
        sent
    }

    #[test]
    fn a_substitute_repeats_what_holds_and_resolves_what_it_has_sent() {
        let known = &mut Notifications::default();
        for _ in 0..2 {
            assert_eq!(check(known, &["slow_disk", "wrong_clock"], false), []);
        }
        assert_eq!(check(known, &["node_down", "wrong_clock"], true), [("wrong_clock", true)]);
        assert_eq!(
            check(known, &["node_down", "wrong_clock"], true),
            [("node_down", true)],
            "the disk is not known"
        );
        assert_eq!(check(known, &["slow_disk", "wrong_clock"], false), []);
        assert_eq!(check(known, &["slow_disk", "wrong_clock"], false), [("node_down", false)]);
    }
}
