//! The settings of the shard and of the writer's database.

use std::sync::Arc;

use meridian_topology::DatabaseId;

use super::Writer;
use crate::{keyspace::OwnSettings, settings::EngineSettings};

impl Writer<'_> {
    /// The replicated settings.
    pub(crate) fn settings(&self) -> &EngineSettings {
        &self.shared.settings
    }

    /// Like [`Writer::settings`], but mutable.
    pub(crate) fn settings_mut(&mut self) -> &mut EngineSettings {
        &mut self.shared.settings
    }

    /// Updates the derived state after the settings have changed.
    pub(crate) fn follow_settings(&mut self) {
        self.shared.follow_settings();
        self.access = Arc::clone(&self.shared.access);
    }

    /// The database's own settings; `None` for the default database.
    pub(crate) fn own_settings(&self) -> Option<OwnSettings> {
        (self.database.id != DatabaseId::DEFAULT.0).then(|| self.database.own_settings().unwrap_or_default())
    }

    /// Replaces the database's own settings, with immediate effect.
    pub(crate) fn set_own(&mut self, own: OwnSettings) {
        self.database.set_own(own, &self.shared.settings);
        self.shared.effects.want_events(own.notify_keyspace_events);
        self.access = Arc::clone(self.database.access.as_ref().unwrap_or(&self.shared.access));
    }
}
