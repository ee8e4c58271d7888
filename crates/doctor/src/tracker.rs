//! Follows the findings from one check to the next, for the log, the events and the webhook.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;

/// Advice on a placement near its threshold would come and go, so it ends only after this many checks without it.
const PLACEMENT_CHECKS: u32 = 120;

/// The findings on which two checks in a row have agreed, so that an election or a quick restart raises none.
#[derive(Debug, Default)]
pub struct FindingTracker {
    firing: BTreeMap<String, Finding>,
    /// The ids in the previous check.
    before: BTreeSet<String>,
    /// For how many further checks each advice on a placement stays.
    lingering: BTreeMap<String, u32>,
}

impl FindingTracker {
    /// Takes the findings of the next check. Returns those that have appeared or changed their severity, with `true`, and
    /// those that have resolved. The findings with the ids in `unjudged` stay as they are.
    pub fn update(&mut self, now: &[Finding], unjudged: &BTreeSet<String>) -> Vec<(Finding, bool)> {
        let ids: BTreeSet<String> = now.iter().map(|finding| finding.id.clone()).collect();
        let down = now.iter().filter(|finding| matches!(finding.check, "node_down" | "region_down"));
        let down: BTreeSet<u64> = down.flat_map(|finding| finding.nodes.iter().copied()).collect();
        // Nothing is known about the disk or the clock of a node that does not answer.
        let is_hidden = |finding: &Finding| {
            !finding.nodes.is_empty() && finding.nodes.iter().all(|node| down.contains(node))
                || unjudged.contains(&finding.id)
        };
        self.lingering.retain(|_, checks| {
            *checks -= 1;
            *checks > 0
        });
        let placements = now.iter().filter(|finding| matches!(finding.check, "home_region" | "read_replica"));
        self.lingering.extend(placements.map(|finding| (finding.id.clone(), PLACEMENT_CHECKS)));
        let mut changes = Vec::new();
        let mut hidden = Vec::new();
        self.firing.retain(|id, finding| {
            if is_hidden(finding) {
                hidden.push(id.clone());
            }
            let stays = ids.contains(id)
                || self.before.contains(id)
                || self.lingering.contains_key(id)
                || is_hidden(finding);
            changes.extend((!stays).then(|| (finding.clone(), false)));
            stays
        });
        for finding in now.iter().filter(|finding| self.before.contains(&finding.id)) {
            let known = self.firing.insert(finding.id.clone(), finding.clone());
            if known.is_none_or(|known| known.severity != finding.severity) {
                changes.push((finding.clone(), true));
            }
        }
        self.before = ids.into_iter().chain(hidden).collect();
        changes
    }

    /// The findings that hold: the worst first, and a cause before its effects.
    pub fn firing(&self) -> Vec<Finding> {
        super::FindingReport::new(self.firing.values().cloned().collect()).findings
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Severity, *};

    #[test]
    fn two_checks_must_agree_and_a_node_that_is_down_resolves_nothing() {
        let mut tracker = FindingTracker::default();
        let mut check = |checks: &[&'static str]| -> Vec<(&'static str, bool)> {
            let now: Vec<_> = checks
                .iter()
                .map(|check| Finding::of_nodes(check, Severity::Warning, &[2], "", ""))
                .collect();
            tracker
                .update(&now, &BTreeSet::new())
                .into_iter()
                .map(|(finding, is_firing)| (finding.check, is_firing))
                .collect()
        };
        assert_eq!(check(&["slow_disk", "wrong_clock"]), []);
        assert_eq!(check(&["slow_disk"]), [("slow_disk", true)]);
        assert_eq!(check(&["node_down"]), []);
        assert_eq!(check(&["node_down"]), [("node_down", true)]);
        assert_eq!(check(&[]), []);
        assert_eq!(check(&[]), [("node_down", false), ("slow_disk", false)]);
        assert_eq!([check(&["home_region"]), check(&["home_region"])].concat(), [("home_region", true)]);
        assert!((1..PLACEMENT_CHECKS).all(|_| check(&[]).is_empty()));
        assert_eq!(check(&[]), [("home_region", false)]);
        (0..2).for_each(|_| drop(check(&["old_backup"])));
        let unjudged = ["old_backup:node 2".to_owned()].into();
        assert!((0..5).all(|_| tracker.update(&[], &unjudged).is_empty()));
    }
}
