//! Records of usage and changes of prices among the other events: stale, repeated, and with a clock that jumps.

use meridian_proto::meta::{self, DatabaseSize, DatabaseUsage, ProcessUsage, command::Kind};
use meridian_topology::{DatabaseId, Feature, Month};
use proptest::prelude::*;

use super::ClusterModel;

#[derive(Clone, Copy, Debug)]
pub(super) enum UsageEvent {
    /// A process reports this count for a database, which may be unknown or dropped, this long after the model's time.
    Report {
        process: u64,
        database: u32,
        commands: u64,
        ahead_ms: u64,
    },
    Prices(Option<u64>),
}

pub(super) fn event() -> impl Strategy<Value = UsageEvent> {
    let ahead = prop::sample::select(vec![1, 10_000, 4_000_000, 3_000_000_000]);
    prop_oneof![
        4 => (0_u64..2, 0_u32..4, 0_u64..100, ahead)
            .prop_map(|(process, database, commands, ahead_ms)| UsageEvent::Report { process, database, commands, ahead_ms }),
        1 => any::<Option<u64>>().prop_map(UsageEvent::Prices),
    ]
}

impl ClusterModel {
    pub(super) fn happen_to_usage(&mut self, event: UsageEvent) {
        let (process, database, commands, at_ms) = match event {
            UsageEvent::Report { process, database, commands, ahead_ms } => {
                (process, database, commands, self.time_ms + ahead_ms)
            }
            UsageEvent::Prices(price) => {
                let prices = price.map(|region_gb| meta::Prices { region_gb, ..Default::default() });
                let past = Month(Month::at(self.time_ms).0.saturating_sub(1));
                let before = self.map().prices_of(past).cloned();
                assert!(self.apply(Kind::SetPrices(meta::SetPrices { prices })));
                let keeps = self.map().format.has(Feature::PastPrices) && past < Month::at(self.time_ms);
                return assert!(!keeps || self.map().prices_of(past) == before.as_ref());
            }
        };
        let id = DatabaseId(database);
        let billed =
            |world: &ClusterModel| world.state.usage().history().of_month(id, Month::at(at_ms)).commands;
        let mut record = |commands| {
            let before = billed(self);
            let databases = vec![DatabaseUsage { database, commands, ..Default::default() }];
            assert!(self.apply(Kind::RecordUsage(meta::RecordUsage {
                processes: vec![ProcessUsage { process, databases }],
                sizes: vec![DatabaseSize { database, memory_bytes: commands << 20, storage_bytes: 1 << 20 }],
                at_ms,
                uses: Vec::new(),
                silent_counters_max: Some(1),
            })));
            billed(self) - before
        };
        assert!(record(commands) <= commands);
        assert_eq!([record(commands / 2), record(commands)], [0, 0], "a stale or repeated report was billed");
    }
}
