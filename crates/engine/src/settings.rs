//! Holds the replicated settings together with the seed that orders the tables of large values.
//!
//! The encoding is a count, then the name and value of every setting that is not at its default. Adding a setting in a
//! later version therefore does not change the bytes.

use meridian_command::settings::{SETTINGS, Setting, Settings as Values, find};

use crate::snapshot::{CorruptSnapshot, Input, put_bytes, put_varint};

/// The replicated settings, with the seed that orders large tables.
#[derive(Clone, Debug, derive_more::Deref)]
pub(crate) struct EngineSettings {
    #[deref]
    values: Values,
    /// The shard's seed, which determines the order within large tables. Clients do not know it.
    seed: u128,
}

impl EngineSettings {
    pub(crate) fn new(seed: u128) -> EngineSettings {
        EngineSettings { values: Values::default(), seed }
    }

    /// The seed for the tables of newly created values.
    pub(crate) fn table_seed(&self) -> u64 {
        self.seed as u64
    }

    pub(crate) fn values_mut(&mut self) -> &mut Values {
        &mut self.values
    }

    /// The settings that differ from their defaults.
    pub(crate) fn changed(&self) -> impl Iterator<Item = &'static Setting> + Clone {
        let defaults = Values::default();
        SETTINGS.iter().filter(move |setting| setting.get(self) != setting.get(&defaults))
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let changed = self.changed();
        put_varint(out, changed.clone().count() as u64);
        for setting in changed {
            put_bytes(out, setting.name.as_bytes());
            out.extend_from_slice(&setting.get(self).to_le_bytes());
        }
    }

    /// Replaces all settings with the output of [`EngineSettings::encode`].
    pub(crate) fn replace(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        self.values = Values::default();
        self.decode(input)
    }

    pub(crate) fn decode(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        for _ in 0..input.varint()? {
            let setting = find(input.bytes()?).ok_or(CorruptSnapshot::Malformed)?;
            let value = i64::from_le_bytes(input.array()?);
            if !setting.put(&mut self.values, value) {
                return Err(CorruptSnapshot::Malformed);
            }
        }
        Ok(())
    }
}
