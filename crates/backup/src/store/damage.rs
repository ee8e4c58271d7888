//! Judges damage for each database of a backup: a lost file costs only the copy that it held.

use std::{borrow::Cow, collections::BTreeMap, fmt};

use super::BackupState;
use crate::{Manifest, SavedDatabase};

/// The damaged copies of a backup: the reason for each, by the name of its database.
#[derive(Clone, Debug, Default)]
pub struct Damage(BTreeMap<String, String>);

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.values().map(String::as_str).collect::<Vec<_>>().join(", "))
    }
}

impl BackupState {
    /// The manifest, if it can be read.
    pub fn manifest(&self) -> Option<&Manifest> {
        match self {
            BackupState::Complete(manifest) | BackupState::Damaged(manifest, _) => Some(manifest),
            BackupState::Unreadable(_) | BackupState::Incomplete => None,
        }
    }

    /// The manifest without its damaged copies.
    pub(crate) fn intact(&self) -> Option<Cow<'_, Manifest>> {
        let mut manifest = Cow::Borrowed(self.manifest()?);
        if matches!(self, BackupState::Damaged(..)) {
            manifest.to_mut().databases.retain(|saved| self.damage_of(saved).is_none());
        }
        Some(manifest)
    }

    /// Why this copy of the backup is damaged, if it is.
    pub(crate) fn damage_of(&self, saved: &SavedDatabase) -> Option<&str> {
        let BackupState::Damaged(_, damage) = self else { return None };
        damage.0.get(&saved.name).map(String::as_str)
    }

    /// Adds the damage for which `find` gives a reason.
    pub(crate) fn with_damage(self, find: impl Fn(&SavedDatabase) -> Option<String>) -> BackupState {
        let (manifest, mut damage) = match self {
            BackupState::Complete(manifest) => (manifest, Damage::default()),
            BackupState::Damaged(manifest, damage) => (manifest, damage),
            other => return other,
        };
        damage
            .0
            .extend(manifest.databases.iter().filter_map(|saved| Some((saved.name.clone(), find(saved)?))));
        if damage.0.is_empty() {
            BackupState::Complete(manifest)
        } else {
            BackupState::Damaged(manifest, damage)
        }
    }
}
