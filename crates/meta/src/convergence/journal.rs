//! Names, mutes, findings and total memory limits among the other events, and the events that all of them leave.

use meridian_proto::{
    admin::ListEventsRequest,
    meta::{self, EventKind, command::Kind},
};
use proptest::prelude::*;

use super::{ClusterModel, NAMES};
use crate::state::MetaState;

#[derive(Clone, Copy, Debug)]
pub(super) enum JournalEvent {
    Name(u8),
    /// One of a few settings, and its new value.
    Setting(u8, Option<u8>),
    /// Mutes a check for a database, or for all, for some seconds.
    Mute(usize, u64),
    /// The subjects of the findings, as bits.
    Findings(u8),
    /// More findings about databases than the journal holds.
    Flood,
    /// The limits of a database, from a sender that may not know the total.
    TotalMemory(usize, Option<u64>),
}

pub(super) fn event() -> impl Strategy<Value = JournalEvent> {
    prop_oneof![
        (0_u8..3).prop_map(JournalEvent::Name),
        (0_u8..2, prop::option::of(0_u8..2)).prop_map(|(name, value)| JournalEvent::Setting(name, value)),
        (0_usize..4, 0_u64..3).prop_map(|(name, seconds)| JournalEvent::Mute(name, seconds)),
        (0_u8..8).prop_map(JournalEvent::Findings),
        (0_u8..100).prop_map(|draw| if draw == 0 { JournalEvent::Flood } else { JournalEvent::Findings(1) }),
        (1_usize..3, prop::option::of(0_u64..3))
            .prop_map(|(name, bytes)| JournalEvent::TotalMemory(name, bytes)),
    ]
}

/// Asserts that a command which creates or drops a database, or replaces a leader, has left its event.
pub(super) fn check(before: &MetaState, after: &MetaState) {
    let last_id = before.journal().list(&ListEventsRequest::default()).last_id;
    let listed = after.journal().list(&ListEventsRequest { limit: 64, ..ListEventsRequest::default() });
    let has = |kind| listed.events.iter().any(|event| event.id > last_id && event.kind() == kind);
    let existing = |state: &MetaState| state.map().databases.values().filter(|one| !one.dropped).count();
    assert_eq!(has(EventKind::DatabaseCreated), existing(after) > existing(before));
    assert_eq!(has(EventKind::DatabaseDropped), existing(after) < existing(before));
    let has_new_leader = after.map().shards.iter().any(|(id, new)| {
        let old = before.map().shards.get(id).and_then(|old| old.leader_hint);
        old.is_some() && new.leader_hint.is_some() && old != new.leader_hint
    });
    assert_eq!(has(EventKind::LeaderChanged), has_new_leader);
}

impl ClusterModel {
    fn flood_journal(&mut self) {
        for bits in [0, 1].into_iter().chain([6, 0].repeat(300)) {
            self.happen_to_journal(JournalEvent::Findings(bits));
        }
        let all =
            self.state.journal().list(&ListEventsRequest { limit: 1000, ..ListEventsRequest::default() });
        assert!(all.events.iter().any(|event| event.details.contains(&"node 0".to_owned())));
    }

    pub(super) fn happen_to_journal(&mut self, event: JournalEvent) {
        match event {
            JournalEvent::Name(length) => {
                assert!(
                    self.apply(Kind::SetClusterName(meta::SetClusterName {
                        name: "n".repeat(length.into())
                    }))
                );
            }
            JournalEvent::Setting(name, value) => {
                let name = format!("setting{name}");
                let value = value.map(|value| value.to_string());
                assert!(
                    self.apply(Kind::SetSetting(meta::SetSetting {
                        name: name.clone(),
                        value: value.clone()
                    }))
                );
                assert_eq!(self.map().settings.0.get(&name), value.as_ref());
            }
            JournalEvent::Mute(name, seconds) => {
                let database = NAMES.get(name).map(|name| (*name).to_owned());
                let id = database.as_ref().and_then(|name| self.map().database_named(name)).map(|(id, _)| id);
                let mute =
                    meta::SetMute { check: "big_key".to_owned(), database, seconds, reason: String::new() };
                if self.apply(Kind::SetMute(mute)) {
                    let count = |at_ms| self.map().mutes_at(at_ms).filter(|mute| mute.database == id).count();
                    assert_eq!(
                        [count(self.time_ms), count(self.time_ms + seconds * 1000)],
                        [usize::from(seconds > 0), 0]
                    );
                }
            }
            JournalEvent::Findings(bits) => {
                let finding = |bit: u8| meta::RecordedFinding {
                    subject: format!("{} {bit}", if bit == 0 { "node" } else { "database" }),
                    shards: vec![bit.into()],
                    ..Default::default()
                };
                let findings = (0..3).filter(|bit| (bits >> bit) & 1 == 1).map(finding).collect();
                let values = (0..bits / 3).map(|name| format!("{name}={bits}")).collect();
                let settings = (bits > 0).then_some(meta::ObservedSettings { values });
                let record = meta::RecordFindings { at_ms: self.time_ms, findings, settings };
                assert!(self.apply(Kind::RecordFindings(record.clone())));
                assert!(!self.state.journal().differs_from(&record));
                assert_eq!(self.state.journal().findings().len(), bits.count_ones() as usize);
            }
            JournalEvent::Flood => self.flood_journal(),
            JournalEvent::TotalMemory(name, total_memory_bytes) => {
                let total = |world: &ClusterModel| {
                    world
                        .map()
                        .database_named(NAMES[name])
                        .map(|(_, database)| database.limits.total_memory_bytes)
                };
                let expected = total_memory_bytes.or(total(self));
                let limits = Some(meta::DatabaseLimits { total_memory_bytes, ..Default::default() });
                if self.apply(Kind::SetDatabaseLimits(meta::SetDatabaseLimits {
                    name: NAMES[name].to_owned(),
                    limits,
                })) {
                    assert_eq!(total(self), expected);
                }
            }
        }
    }
}
