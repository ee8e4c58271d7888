//! Keeps the most recent events, and the findings that hold.
//!
//! Events follow from the log alone: from the differences between one map and the next, and between one record of
//! findings and settings and the next.

use std::collections::VecDeque;

use meridian_proto::{
    admin::{ListEventsRequest, ListEventsResponse},
    meta::{self, Event, EventKind, RecordFindings, RecordedFinding},
};
use meridian_topology::{ClusterMap, Feature, Format};

use super::events;

/// Older events are forgotten. Like the following limits, this is part of the format.
const EVENTS_MAX: usize = 1000;
const FINDINGS_MAX: usize = 256;
/// The most databases of an event or a finding, and the most details of an event.
pub(super) const NAMES_MAX: usize = 32;
const SETTINGS_MAX: usize = 256;
const TEXT_CHARS_MAX: usize = 300;

/// The events, oldest first, and the findings that hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Journal {
    events: VecDeque<Event>,
    findings: Vec<RecordedFinding>,
    /// See [`meta::ObservedSettings`].
    settings: Vec<String>,
}

pub(super) fn shorten(text: &mut String) {
    if let Some((end, _)) = text.char_indices().nth(TEXT_CHARS_MAX) {
        text.truncate(end);
    }
}

/// Whether an event is one of those that a platform causes by the thousand.
fn is_routine(event: &Event) -> bool {
    use EventKind as K;
    let is_finding = matches!(event.kind(), K::FindingRaised | K::FindingResolved);
    // The second detail of a finding is its subject.
    is_finding && event.details.get(1).is_some_and(|subject| subject.starts_with("database "))
        || matches!(
            event.kind(),
            K::DatabaseCreated
                | K::DatabaseChanged
                | K::DatabaseDropped
                | K::DatabaseMode
                | K::MoveStarted
                | K::MoveEnded
                | K::MigrationStep
                | K::BackupEnded
                | K::JobStarted
                | K::JobEnded
        )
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

fn bounded_settings(record: &RecordFindings) -> Option<Vec<String>> {
    let mut settings: Vec<String> =
        record.settings.as_ref()?.values.iter().take(SETTINGS_MAX).cloned().collect();
    settings.iter_mut().for_each(shorten);
    Some(settings)
}

fn setting_name(setting: &str) -> &str {
    setting.split_once('=').map_or(setting, |(name, _)| name)
}

fn finding_event(kind: EventKind, finding: &RecordedFinding) -> Event {
    let severity = if finding.is_critical { "critical" } else { "warning" };
    let mut details = vec![finding.check.clone(), finding.subject.clone(), severity.to_owned()];
    details.extend((kind == EventKind::FindingRaised).then(|| finding.evidence.clone()));
    Event {
        kind: kind.into(),
        nodes: finding.nodes.clone(),
        shards: finding.shards.clone(),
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

    /// Whether this record would add an event.
    pub(crate) fn differs_from(&self, record: &RecordFindings) -> bool {
        !self.finding_events(&bounded(&record.findings)).is_empty()
            || bounded_settings(record).is_some_and(|settings| self.settings_event(&settings).is_some())
    }

    /// The time of the latest event about a finding; 0 if there is none.
    pub(crate) fn last_finding_ms(&self) -> u64 {
        let is_finding =
            |event: &&Event| matches!(event.kind(), EventKind::FindingRaised | EventKind::FindingResolved);
        self.events.iter().rev().find(is_finding).map_or(0, |event| event.time_ms)
    }

    fn last_id(&self) -> u64 {
        self.events.back().map_or(0, |event| event.id)
    }

    fn add(&mut self, mut event: Event, time_ms: u64, format: Format) {
        for texts in [&mut event.databases, &mut event.details] {
            texts.truncate(NAMES_MAX);
            texts.iter_mut().for_each(shorten);
        }
        self.events.push_back(Event { id: self.last_id() + 1, time_ms, ..event });
        if self.events.len() > EVENTS_MAX {
            let routine = || (0..self.events.len()).filter(|at| is_routine(&self.events[*at]));
            let crowds = format.has(Feature::RoutineEvents) && routine().count() > EVENTS_MAX / 2;
            self.events.remove(if crowds { routine().next().unwrap_or(0) } else { 0 });
        }
    }

    pub(super) fn note_changes(&mut self, before: &ClusterMap, after: &ClusterMap, time_ms: u64) {
        if after.format.has(Feature::Journal) {
            for event in events::between(before, after).into_iter() {
                self.add(event, time_ms, after.format);
            }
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

    fn settings_event(&self, settings: &[String]) -> Option<Event> {
        let changed = settings.iter().filter(|new| !self.settings.contains(new)).cloned();
        let names = self.settings.iter().map(|old| setting_name(old));
        let reset = names.filter(|name| !settings.iter().any(|new| setting_name(new) == *name));
        let details: Vec<String> = changed.chain(reset.map(|name| format!("{name}=default"))).collect();
        (!details.is_empty()).then(|| Event {
            kind: EventKind::SettingChanged.into(),
            details,
            ..Event::default()
        })
    }

    pub(super) fn record_findings(&mut self, record: &RecordFindings, format: Format) {
        let at_ms = record.at_ms;
        if let Some(settings) = bounded_settings(record) {
            self.settings_event(&settings).into_iter().for_each(|event| self.add(event, at_ms, format));
            self.settings = settings;
        }
        let mut findings = bounded(&record.findings);
        self.finding_events(&findings).into_iter().for_each(|event| self.add(event, at_ms, format));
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
            settings: self.settings.clone(),
        })
    }
}

impl From<meta::Journal> for Journal {
    fn from(meta::Journal { events, findings, settings }: meta::Journal) -> Journal {
        Journal { events: events.into(), findings, settings }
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
            let record = RecordFindings { at_ms, findings, settings: None };
            assert_eq!(journal.differs_from(&record), at_ms % 3 != 1);
            journal.record_findings(&record, Format::NEWEST);
            assert!(journal.findings().iter().all(|finding| finding.since_ms == at_ms / 3 * 3));
        }
        let listed = journal.list(&ListEventsRequest { limit: u32::MAX, ..ListEventsRequest::default() });
        assert_eq!((listed.events.len(), listed.last_id), (EVENTS_MAX, 1067));
        assert_eq!(listed.events[0].details[3].chars().count(), TEXT_CHARS_MAX);
        assert_eq!(listed.events[1].kind(), EventKind::FindingResolved);
        assert_eq!(journal.last_finding_ms(), 1599);
    }

    #[test]
    fn a_finding_about_one_database_is_routine() {
        let about =
            |subject: &str| RecordedFinding { subject: subject.to_owned(), ..RecordedFinding::default() };
        assert!(is_routine(&finding_event(EventKind::FindingRaised, &about("database shop"))));
        assert!(!is_routine(&finding_event(EventKind::FindingRaised, &about("node 2"))));
    }

    #[test]
    fn neither_routine_events_nor_the_others_take_the_whole_history() {
        let mut journal = Journal::default();
        let mut add = |kind: EventKind, count: usize| {
            (0..count).for_each(|_| {
                journal.add(Event { kind: kind.into(), ..Event::default() }, 0, Format::NEWEST)
            });
            journal.events.iter().filter(|event| event.kind() == EventKind::LeaderChanged).count()
        };
        assert_eq!(add(EventKind::LeaderChanged, 3), 3);
        assert_eq!(add(EventKind::DatabaseCreated, 5000), 3);
        assert_eq!(add(EventKind::LeaderChanged, 5000), EVENTS_MAX);
        assert_eq!(add(EventKind::DatabaseCreated, 5000), EVENTS_MAX / 2);
    }

    #[test]
    fn settings_are_compared_with_the_last_that_were_read() {
        let mut journal = Journal::default();
        let mut record = |values: Option<&[&str]>| {
            let values = values.map(|values| values.iter().map(|&one| one.to_owned()).collect());
            let settings = values.map(|values| meta::ObservedSettings { values });
            let before = journal.last_id();
            journal
                .record_findings(&RecordFindings { settings, ..RecordFindings::default() }, Format::NEWEST);
            journal.events.back().filter(|event| event.id > before).map(|event| event.details.join(" "))
        };
        assert_eq!(record(Some(&[])), None);
        assert_eq!(record(Some(&["a=1", "b=2"])).unwrap(), "a=1 b=2");
        assert_eq!([record(None), record(Some(&["a=1", "b=2"]))], [None, None]);
        assert_eq!(record(Some(&["b=3"])).unwrap(), "b=3 a=default");
    }

    #[test]
    fn an_event_whose_databases_were_cut_off_is_listed_for_each_database() {
        let mut journal = Journal::default();
        for count in [NAMES_MAX - 1, NAMES_MAX + 1] {
            let databases = (0..count).map(|number| number.to_string()).collect();
            journal.add(Event { databases, ..Event::default() }, 0, Format::NEWEST);
        }
        let database = Some(NAMES_MAX.to_string());
        let listed = journal.list(&ListEventsRequest { limit: 9, database, ..ListEventsRequest::default() });
        assert_eq!(listed.events.iter().map(|event| event.id).collect::<Vec<_>>(), [2]);
    }
}
