//! Tells a webhook when a finding of the doctor appears and when it resolves.
//!
//! Every node with a webhook follows the findings, but only the one that has been up for longest sends. A node that takes
//! over repeats the findings that still hold and the latest ends, because it cannot know whether they were delivered. A node
//! that has sent a finding also sends its end.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use meridian_client::ServerTls;
use meridian_doctor::{Finding, HealthCheck, Severity};
use meridian_rt::clock::{rfc3339, wall_micros};
use meridian_topology::{ClusterId, NodeId};
use reqwest::{Client, Url, header::CONTENT_TYPE};
use serde_json::json;
use tokio::sync::watch;

use super::{ClientError, http_client};

/// A node repeats the ends of this many checks when it takes over: the sender may have failed so long before.
const ENDED_CHECKS: u32 = 12;

type HealthChecks = watch::Receiver<Option<Arc<HealthCheck>>>;

/// The receiver of one node's notifications.
pub struct Webhook {
    url: Url,
    client: Client,
    cluster: ClusterId,
    node: NodeId,
    known: Notifications,
    /// Why the last call has failed, while notifications remain to be sent.
    failure: Option<String>,
}

/// Findings by their check and subject.
type Findings = BTreeMap<FindingKey, Finding>;
type FindingKey = (&'static str, String);

fn key_of(finding: &Finding) -> FindingKey {
    (finding.check, finding.subject.clone())
}

/// Escapes the characters with which Slack marks links and mentions.
fn without_markup(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

struct DeliveryFailure {
    reason: String,
    has_answered: bool,
}

/// One node's knowledge of the notifications.
#[derive(Default)]
struct Notifications {
    firing: Findings,
    /// The firing findings that this node has delivered itself.
    delivered: BTreeSet<FindingKey>,
    /// The findings whose end was left to the sender, each with the number of checks since.
    ended: BTreeMap<FindingKey, (Finding, u32)>,
}

impl Notifications {
    /// The findings that are to be sent as firing (`true`) or as resolved.
    fn changes(&mut self, now: &Findings, is_sender: bool) -> Vec<(Finding, bool)> {
        self.ended.retain(|key, (_, checks)| {
            *checks += 1;
            *checks <= ENDED_CHECKS && !now.contains_key(key)
        });
        let appeared = now.iter().filter(|(key, finding)| {
            let is_news = self.firing.get(*key).is_none_or(|known| finding.severity < known.severity);
            is_news || is_sender && !self.delivered.contains(*key)
        });
        let resolved = self.firing.iter().filter(|(key, _)| !now.contains_key(*key));
        let mut resolved: Vec<_> = resolved.collect();
        if is_sender {
            resolved.extend(self.ended.iter().map(|(key, (finding, _))| (key, finding)));
        }
        let appeared = appeared.map(|(_, finding)| (finding.clone(), true));
        appeared.chain(resolved.into_iter().map(|(_, finding)| (finding.clone(), false))).collect()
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
            let is_sent = self.delivered.remove(&key) || is_sender;
            self.firing.remove(&key);
            if is_sent {
                self.ended.remove(&key);
            } else {
                self.ended.insert(key, (finding, 0));
            }
        }
    }
}

impl Webhook {
    fn new(url: &str, cluster: ClusterId, node: NodeId) -> Result<Webhook, ClientError> {
        let url = http_client::parse_url(url)
            .map_err(|reason| ClientError::Url { setting: "webhook", reason: reason.to_owned() })?;
        let client = http_client::builder(&url, &ServerTls::default())?.build()?;
        Ok(Webhook { url, client, cluster, node, known: Notifications::default(), failure: None })
    }

    /// Sends a test message.
    ///
    /// # Errors
    /// The reason why it was not accepted, which does not quote the URL.
    pub async fn test(url: String, cluster: ClusterId, node: NodeId) -> Result<(), String> {
        let webhook = Webhook::new(&url, cluster, node).map_err(|error| error.to_string())?;
        let finding = Finding::new("webhook_test", Severity::Advice, "cluster", "this is a test", "none");
        webhook.send(&finding, false).await.map_err(|failure| failure.reason)
    }

    /// Follows the health checks that `node` runs, with the `url` that is in force at each. A new receiver gets all
    /// findings that hold. After each check, `report` learns why notifications remain undelivered, if any do.
    pub async fn follow(
        mut checks: HealthChecks,
        cluster: ClusterId,
        node: NodeId,
        url: impl Fn() -> Option<String>,
        report: impl Fn(Option<&str>),
    ) {
        let mut current = None;
        let mut webhook = Ok(None);
        while checks.changed().await.is_ok() {
            let wanted = url();
            if wanted != current {
                let made = wanted.as_deref().map(|url| Webhook::new(url, cluster, node)).transpose();
                webhook = made.map_err(|error| error.to_string());
                current = wanted;
            }
            let check = checks.borrow_and_update().clone();
            match (&mut webhook, check) {
                (Ok(Some(webhook)), Some(check)) => {
                    webhook.notify(&check).await;
                    report(webhook.failure.as_deref());
                }
                (Ok(_), _) => report(None),
                (Err(reason), _) => report(Some(reason)),
            }
        }
    }

    async fn notify(&mut self, check: &HealthCheck) {
        let now: Findings = check.firing.iter().map(|finding| (key_of(finding), finding.clone())).collect();
        let is_sender = check.diagnosis.notifier.is_none_or(|notifier| notifier == self.node);
        let had_failed = self.failure.take().is_some();
        for (finding, is_firing) in self.known.changes(&now, is_sender) {
            if self.known.sends(&finding, is_firing, is_sender)
                && let Err(DeliveryFailure { reason, has_answered }) = self.send(&finding, is_firing).await
            {
                if !had_failed && self.failure.is_none() {
                    tracing::warn!(reason, "cannot call the webhook; retrying every few seconds");
                }
                self.failure = Some(reason);
                // One notification that the receiver rejects must not hold up the others.
                if has_answered {
                    continue;
                }
                break;
            }
            self.known.note(finding, is_firing, is_sender);
        }
    }

    async fn send(&self, finding: &Finding, is_firing: bool) -> Result<(), DeliveryFailure> {
        let Webhook { cluster, node, .. } = self;
        let Finding { check, severity, subject, evidence, remedy, .. } = finding;
        let text = if is_firing {
            format!(
                "meridian {severity}: {check}, {subject}: {evidence}, as seen from node {node}. Remedy: {remedy}"
            )
        } else {
            format!("meridian resolved: {check}, {subject}")
        };
        let body = json!({
            "status": if is_firing { "firing" } else { "resolved" },
            "cluster": cluster.to_string(),
            "sender": node.0,
            "time": rfc3339(wall_micros()),
            "finding": finding,
            "text": without_markup(&text),
        });
        let request = self
            .client
            .post(self.url.clone())
            .header(CONTENT_TYPE, "application/json")
            .body(body.to_string());
        let unanswered = |error| DeliveryFailure { reason: http_client::cause(error), has_answered: false };
        match request.send().await.map_err(unanswered)?.status() {
            status if status.is_success() => Ok(()),
            status => {
                Err(DeliveryFailure { reason: format!("it responded with {status}"), has_answered: true })
            }
        }
    }
}

#[cfg(test)]
mod tests {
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

        sent
    }

    #[test]
    fn a_substitute_repeats_the_ends_that_the_sender_may_have_missed() {
        for (checks, expected) in [(1, &[("node_down", false)][..]), (ENDED_CHECKS + 1, &[])] {
            let known = &mut Notifications::default();
            check(known, &["node_down"], false);
            assert!((0..checks).all(|_| check(known, &[], false).is_empty()));
            assert_eq!(check(known, &[], true), expected);
            assert_eq!(check(known, &[], true), []);
        }
    }

    #[test]
    fn a_name_cannot_mention_a_channel() {
        assert_eq!(without_markup("<!channel> &lt;"), "&lt;!channel&gt; &amp;lt;");
    }

    #[test]
    fn a_substitute_repeats_what_holds_and_resolves_what_it_has_sent() {
        let known = &mut Notifications::default();
        assert_eq!(check(known, &["slow_disk", "wrong_clock"], false), []);
        assert_eq!(
            check(known, &["node_down", "wrong_clock"], true),
            [("node_down", true), ("wrong_clock", true), ("slow_disk", false)]
        );
        assert_eq!(check(known, &["node_down", "wrong_clock"], true), []);
        assert_eq!(check(known, &["slow_disk", "wrong_clock"], false), [("node_down", false)]);
    }
}
