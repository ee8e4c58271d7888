//! Snapshot files that Redis 8.12.2 and Valkey 9.2.2 have written, with every type and mark that is new in them.

use std::collections::BTreeMap;

use meridian_engine::{PayloadError, Plain, RdbFile, RdbItem};

fn keys(file: &[u8]) -> BTreeMap<String, Result<Plain, PayloadError>> {
    let mut file = RdbFile::open(file).expect("a snapshot").in_pieces(true);
    let items = std::iter::from_fn(|| file.next_item().expect("an item"));
    let keys = items.filter_map(|item| match item {
        RdbItem::Key { key, payload, .. } => {
            Some((String::from_utf8(key).expect("a name"), Plain::decode(&payload).map(Plain::normalized)))
        }
        _ => None,
    });
    keys.collect()
}

fn hash(fields: [(&str, &str, Option<u64>); 2]) -> Plain {
    Plain::Hash(fields.map(|(name, value, expiry)| (name.into(), value.into(), expiry)).into())
}

fn text() -> Plain {
    Plain::Text(b"v".into())
}

#[test]
fn a_file_of_redis_has_templates_bitmaps_and_expiring_members() {
    let mut bits = vec![0; 10_001];
    for offset in (100..164).chain([7, 70_000]) {
        bits[offset / 8] |= 0x80 >> (offset % 8);
    }
    let wanted = [
        ("bits", Ok(Plain::Text(bits))),
        ("blessed", Ok(text())),
        (
            "few",
            Ok(Plain::ExpiringSet(vec![
                ("7".into(), None),
                ("a".into(), None),
                ("b".into(), Some(5_000_000_000_001)),
            ])),
        ),
        ("last", Ok(text())),
        ("long", Ok(hash([("id", "2", None), ("name", &"x".repeat(70), None)]))),
        (
            "many",
            Ok(Plain::ExpiringSet(vec![
                ("a".into(), Some(5_000_000_000_002)),
                ("m".repeat(70).into(), None),
            ])),
        ),
        ("names", Ok(hash([("id", "3", None), (&"n".repeat(70), "a", None)]))),
        ("packed", Ok(hash([("id", "1", None), ("name", "Ada", None)]))),
        ("vast", Err(PayloadError::LongBitmap(5_000_000_001))),
    ];
    assert_eq!(
        keys(include_bytes!("../../recorded/redis-8.12.rdb")),
        wanted.map(|(key, value)| (key.into(), value)).into()
    );
}

#[test]
fn a_path_hash_of_valkey_stops_no_other_key() {
    let wanted = [
        ("fields", Ok(hash([("a", "1", None), ("b", "2", Some(5_000_000_000_001))]))),
        ("first", Ok(text())),
        ("last", Ok(text())),
        ("list", Ok(Plain::List(vec!["a".into(), "2".into()]))),
        ("paths", Err(PayloadError::PathHash)),
    ];
    assert_eq!(
        keys(include_bytes!("../../recorded/valkey-9.2.rdb")),
        wanted.map(|(key, value)| (key.into(), value)).into()
    );
}
