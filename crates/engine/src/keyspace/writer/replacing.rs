//! Raises the keyspace events `overwritten` and `type_changed`, for commands that replace a whole value.

use super::{Key, Writer};
use crate::effect::EventClass;

/// The type that a key had before it was replaced; `None` if it was absent, or if both events are disabled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replaced(Option<&'static str>);

impl Writer<'_> {
    /// Captures the type of a key that is about to be replaced.
    #[inline]
    pub(crate) fn replaced(&mut self, key: Key<'_>) -> Replaced {
        let effects = &self.shared.effects;
        let is_wanted =
            effects.wants_event(EventClass::Overwritten) || effects.wants_event(EventClass::TypeChanged);
        Replaced(if is_wanted { self.type_of(key) } else { None })
    }

    /// Raises the events after the key has received its new value.
    #[inline]
    pub(crate) fn tell_replaced(&mut self, key: Key<'_>, replaced: Replaced) {
        let Replaced(Some(before)) = replaced else { return };
        self.event(EventClass::Overwritten, "overwritten", key);
        if self.type_of(key).is_some_and(|now| now != before) {
            self.event(EventClass::TypeChanged, "type_changed", key);
        }
    }
}
