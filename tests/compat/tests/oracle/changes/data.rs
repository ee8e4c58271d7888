//! The data of an engine, a replay or a real server, in a form that can be compared.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use bytes::Bytes;
use meridian_command::rdb::RdbWriter;
use meridian_engine::{Engine, Plain, RdbFile, RdbItem};
use meridian_topology::{DatabaseId, Slot, SlotRange, have_slot, slot_of};

/// The number of the export. The twins' own have lower ones.
const EXPORT: u64 = 9;

/// The keys and libraries of the default database, as a backup has them.
pub(crate) fn backup(engine: &mut Engine) -> Vec<RdbItem> {
    static SLOTS: LazyLock<BTreeSet<Slot>> = LazyLock::new(|| Slot::all().collect());
    let export = engine.begin_copy(DatabaseId::DEFAULT, 0, &BTreeSet::new(), EXPORT).expect("it is served");
    let libraries: Vec<Bytes> = export.libraries.iter().cloned().map(Bytes::from).collect();
    let mut writer = RdbWriter::new(export.rdb_version.into());
    let mut file = writer.begin(0, "7.0.0", &libraries);
    while let Some(mut chunk) = engine.copied(&export, 1 << 20).expect("the export runs") {
        while let Some(items) = chunk.next_items(&SLOTS) {
            let (items, _) = items.expect("the engine reads its own records");
            writer.add(&items);
            file.extend(items);
        }
    }
    engine.end_copy(EXPORT);
    file.extend(writer.end());
    let mut file = RdbFile::open(&file[..]).expect("a header");
    std::iter::from_fn(|| file.next_item().expect("a whole file")).collect()
}

/// Values with their expiry, by numbered database and key, and the libraries.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Data {
    pub(crate) keys: BTreeMap<(u64, Vec<u8>), (Plain, Option<u64>)>,
    pub(crate) libraries: BTreeSet<Vec<u8>>,
}

impl Data {
    /// The data of `items` in these slots that has not expired by `time_ms`.
    pub(crate) fn of(items: impl IntoIterator<Item = RdbItem>, slots: &[SlotRange], time_ms: u64) -> Data {
        let mut data = Data::default();
        let mut selected = 0;
        let is_live = |expiry: Option<u64>| expiry.is_none_or(|at_ms| at_ms > time_ms);
        for item in items {
            match item {
                RdbItem::Database(number) => selected = number,
                RdbItem::Catalog(_) => {}
                RdbItem::Library(text) => drop(data.libraries.insert(text)),
                RdbItem::Key { key, payload, expires_at } => {
                    let value = Plain::of_payload(&payload);
                    let mut value = value.unwrap_or_else(|| panic!("no payload: {}", payload.escape_ascii()));
                    if let Plain::Hash(fields) = &mut value {
                        fields.retain(|(.., expiry)| is_live(*expiry));
                    }
                    if let Plain::ExpiringSet(members) = &mut value {
                        members.retain(|(_, expiry)| is_live(*expiry));
                        value = Plain::set_of(std::mem::take(members));
                    }
                    if have_slot(slots, slot_of(&key))
                        && is_live(expires_at)
                        && value != Plain::Hash(Vec::new())
                        && value != Plain::Set(Vec::new())
                    {
                        data.keys.insert((selected, key), (value.normalized(), expires_at));
                    }
                }
                RdbItem::Piece { .. } => panic!("values are read whole"),
            }
        }
        data
    }

    /// Panics with the first key that differs from that of `wanted`.
    pub(crate) fn assert_is(&self, wanted: &Data, context: &dyn Fn() -> String) {
        for name @ (number, key) in self.keys.keys().chain(wanted.keys.keys()) {
            let found = self.keys.get(name);
            let wanted = wanted.keys.get(name);
            assert!(
                found == wanted,
                "the key \"{}\" of the numbered database {number} differs: {}\nfound:  {:.2000}\nwanted: {:.2000}",
                key.escape_ascii(),
                context(),
                format!("{found:?}"),
                format!("{wanted:?}"),
            );
        }
        assert!(self.libraries == wanted.libraries, "the libraries differ: {}", context());
    }
}
