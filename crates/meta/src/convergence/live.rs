//! Live migrations in the model: they determine their database's mode, and keep its slots in place.

use meridian_proto::meta::{self, command::Kind};
use meridian_topology::{ClusterMap, LiveChange, LiveMethod, LiveMigration, LiveStep};
use proptest::prelude::*;

use super::{ClusterModel, MetaState, NAMES};

pub(super) fn step() -> impl Strategy<Value = LiveStep> {
    prop::sample::select(<LiveStep as strum::VariantArray>::VARIANTS)
}

pub(super) fn check(map: &ClusterMap) {
    for database in map.databases.values() {
        let Some(live) = &database.live else { continue };
        assert!(database.moving.is_none() && database.next.is_none(), "slots move: {database:?}");
        assert_eq!(database.fence.mode, live.step.mode());
    }
}

impl ClusterModel {
    pub(super) fn take_live_step(&mut self, name: &'static str, step: LiveStep) {
        self.change_live(name, |before, revision| {
            let new = LiveMigration::new("redis://old", LiveMethod::Psync);
            let next = before.map_or(new, |live| LiveMigration { step, ..live.clone() });
            LiveChange::Set(Box::new(LiveMigration { revision, ..next }))
        });
    }

    /// Completes or gives up every cutover and rollback, and ends the migrations.
    pub(super) fn end_live_migrations(&mut self) {
        assert_eq!(MetaState::decode(&self.state.encode()).unwrap(), self.state);
        for name in NAMES {
            if self.map().database_named(name).is_some_and(|(_, database)| database.live.is_some()) {
                for step in [LiveStep::Following, LiveStep::Promoting, LiveStep::RolledBack] {
                    self.take_live_step(name, step);
                }
                assert!(self.change_live(name, |_, token| LiveChange::End(token)));
            }
        }
    }

    /// Applies the change for the current record and the next revision. Returns whether it was accepted.
    fn change_live(
        &mut self,
        name: &'static str,
        change: impl FnOnce(Option<&LiveMigration>, u64) -> LiveChange,
    ) -> bool {
        let Some((id, database)) = self.map().database_named(name) else { return false };
        let seen = database.live.as_ref().map_or(0, |live| live.revision);
        let change = change(database.live.as_deref(), seen.max(database.fence.token) + 1);
        let change = meta::ChangeLiveMigration { database: id.0, seen, change: Some(change.into()) };
        let is_accepted = self.apply(Kind::ChangeLiveMigration(change));
        if is_accepted {
            let fence = self.map().databases[&id].fence;
            self.fences.insert(name, fence);
        }
        is_accepted
    }
}
