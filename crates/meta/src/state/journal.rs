//! Keeps the most recent events, and the findings that hold. Since format 6.
//!
//! Events follow from the log alone: from the differences between one map and the next, and between one record of
//! findings and the next.

use std::collections::VecDeque;

use meridian_proto::{
    admin::{ListEventsRequest, ListEventsResponse},
    meta::{self, Event, EventKind, RecordFindings, RecordedFinding},
};
use meridian_topology::{ClusterMap, Feature};

use super::events;

/// Older events are forgotten. Like the following limits, this is part of the format.
const EVENTS_MAX: usize = 1000;
const FINDINGS_MAX: usize = 256;
/// The most databases of an event or a finding, and the most details of an event.
const NAMES_MAX: usize = 32;
const TEXT_CHARS_MAX: usize = 300;

/// The events, oldest first, and the findings that hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Journal {
    events: VecDeque<Event>,
    findings: Vec<RecordedFinding>,
}

fn shorten(text: &mut String) {
    if let Some((end, _)) = text.char_indices().nth(TEXT_CHARS_MAX) {
        text.truncate(end);
    }
}

fn is_same(one: &RecordedFinding, other: &RecordedFinding) -> bool {
    one.check == other.check && one.subject == other.subject
}

/// The findings as the journal stores them.
fn bounded(findings: &[RecordedFinding]) -> Vec<RecordedFinding> {
    let mut findings: Vec<RecordedFinding> = findings.iter().take(FINDINGS_MAX).cloned().collect();
    for RecordedFinding { check, subject, evidence, databases, .. } in &mut findings {
        databases.truncate(NAMES_MAX);
        [check, subject, evidence].into_iter().chain(databases).for_each(shorten);
    }
    findings
}

fn finding_event(kind: EventKind, finding: &RecordedFinding) -> Event {
    let severity = if finding.is_critical { "critical" } else { "warning" };
    let mut details = vec![finding.check.clone(), finding.subject.clone(), severity.to_owned()];
    details.extend((kind == EventKind::FindingRaised).then(|| finding.evidence.clone()));
    Event {
        kind: kind.into(),
        nodes: finding.nodes.clone(),
        databases: finding.databases.clone(),
        details,
        ..Event::default()
    }
}

impl Journal {
    /// The findings that hold.
    pub fn findings(&self) -> &[RecordedFinding] {
        &self.findings
    }

    /// The events that a request asks for.
    pub fn list(&self, request: &ListEventsRequest) -> ListEventsResponse {
        let is_wanted = |event: &&Event| {
            request.before.is_none_or(|before| event.id < before)
                // A full list of databases may have been truncated.
                && request.database.as_ref().is_none_or(|name| event.databases.contains(name) || event.databases.len() == NAMES_MAX)
                && request.node.is_none_or(|node| event.nodes.contains(&node))
        };
        let events = self.events.iter().rev().filter(is_wanted).take(request.limit as usize);
        ListEventsResponse { events: events.cloned().collect(), last_id: self.last_id() }
    }

    /// Whether recording these findings would add an event.
    pub(crate) fn differs_from(&self, findings: &[RecordedFinding]) -> bool {
        !self.finding_events(&bounded(findings)).is_empty()
    }

    fn last_id(&self) -> u64 {
        self.events.back().map_or(0, |event| event.id)
    }

    fn add(&mut self, mut event: Event, time_ms: u64) {
        for texts in [&mut event.databases, &mut event.details] {
            texts.truncate(NAMES_MAX);
            texts.iter_mut().for_each(shorten);
        }
        self.events.push_back(Event { id: self.last_id() + 1, time_ms, ..event });
        if self.events.len() > EVENTS_MAX {
            self.events.pop_front();
        }
    }

    pub(super) fn note_changes(&mut self, before: &ClusterMap, after: &ClusterMap, time_ms: u64) {
        if after.format.has(Feature::Journal) {
            events::between(before, after).into_iter().for_each(|event| self.add(event, time_ms));
        }
    }

    fn finding_events(&self, findings: &[RecordedFinding]) -> Vec<Event> {
        let resolved = self.findings.iter().filter(|old| !findings.iter().any(|new| is_same(old, new)));
        let is_known = |new: &RecordedFinding| {
            self.findings.iter().any(|old| is_same(old, new) && old.is_critical == new.is_critical)
        };
        let raised = findings.iter().filter(|new| !is_known(new));
        let resolved = resolved.map(|old| finding_event(EventKind::FindingResolved, old));
        resolved.chain(raised.map(|new| finding_event(EventKind::FindingRaised, new))).collect()
    }

    pub(super) fn record_findings(&mut self, RecordFindings { at_ms, findings }: RecordFindings) {
        let mut findings = bounded(&findings);
        self.finding_events(&findings).into_iter().for_each(|event| self.add(event, at_ms));
        for new in &mut findings {
            new.since_ms =
                self.findings.iter().find(|old| is_same(old, new)).map_or(at_ms, |old| old.since_ms);
        }
        self.findings = findings;
    }

    /// `None` while it is empty, so that snapshots of earlier formats keep their bytes.
    pub(super) fn encode(&self) -> Option<meta::Journal> {
        (*self != Journal::default()).then(|| meta::Journal {
            events: self.events.iter().cloned().collect(),
            findings: self.findings.clone(),
        })
    }
}

impl From<meta::Journal> for Journal {
    fn from(meta::Journal { events, findings }: meta::Journal) -> Journal {
        Journal { events: events.into(), findings }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_is_raised_and_resolved_once_and_old_events_are_forgotten() {
        let mut journal = Journal::default();
        let finding = RecordedFinding { evidence: "ä".repeat(999), ..RecordedFinding::default() };
        for at_ms in 0..1600 {
            let findings = if at_ms % 3 == 2 { Vec::new() } else { vec![finding.clone()] };
            assert_eq!(journal.differs_from(&findings), at_ms % 3 != 1);
            journal.record_findings(RecordFindings { at_ms, findings });
            assert!(journal.findings().iter().all(|finding| finding.since_ms == at_ms / 3 * 3));
        }
        let listed = journal.list(&ListEventsRequest { limit: u32::MAX, ..ListEventsRequest::default() });
        assert_eq!((listed.events.len(), listed.last_id), (EVENTS_MAX, 1067));
        assert_eq!(listed.events[0].details[3].chars().count(), TEXT_CHARS_MAX);
        assert_eq!(listed.events[1].kind(), EventKind::FindingResolved);
    }
}
