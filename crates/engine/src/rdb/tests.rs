//! Tests that written payloads decode to the same value, and that damaged ones are handled without a panic.

use meridian_topology::Format;
use proptest::prelude::*;

use super::*;
use crate::{budget::Meter, value::FIELD_EXPIRY_MAX_MS};

fn read(payload: &[u8]) -> Result<Plain, Corrupt> {
    super::read(payload, Format::NEWEST, &Meter::unlimited())
}

fn text() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        prop::collection::vec(any::<u8>(), 0..12),
        any::<i64>().prop_map(input::decimal),
        Just(vec![b'x'; 300]),
    ]
}

fn distinct() -> impl Strategy<Value = Vec<Vec<u8>>> {
    prop::collection::btree_set(text(), 1..30).prop_map(|texts| texts.into_iter().collect())
}

fn stream() -> impl Strategy<Value = PlainStream> {
    let entry = ((0_u64..9, 1_u64..9), prop::collection::vec([text(), text()], 1..4));
    let pending =
        prop::collection::btree_map((0_u64..9, 0_u64..9), (any::<u64>(), 0_u64..9, 0_usize..2), 0..5);
    (prop::collection::btree_map(entry.0, entry.1, 0..220), pending, any::<Option<u32>>()).prop_map(
        |(entries, pending, read)| {
            let entries: Vec<_> =
                entries.into_iter().map(|(id, pairs)| (id, pairs.into_iter().flatten().collect())).collect();
            let pending = pending.into_iter().map(|(id, (delivered_ms, deliveries, consumer))| {
                PlainPending { id, delivered_ms, deliveries, consumer }
            });
            let consumer =
                |name: &[u8]| PlainConsumer { name: name.to_vec(), seen_ms: 7, active_ms: Some(7) };
            let group = PlainGroup {
                name: b"group".to_vec(),
                last_id: (3, 4),
                entries_read: read.map(u64::from),
                pending: pending.collect(),
                consumers: vec![consumer(b"one"), consumer(b"two")],
                released: Vec::new(),
            };
            let last_id = (99, u64::MAX);
            let max_deleted_id = (50, 1);
            let entries_added = entries.len() as u64 + 9;
            PlainStream {
                entries,
                last_id,
                max_deleted_id,
                entries_added,
                groups: vec![group],
                producers: None,
            }
        },
    )
}

fn plain() -> impl Strategy<Value = Plain> {
    let field = (text(), prop::option::of(1_000_u64..5_000));
    prop_oneof![
        text().prop_map(Plain::Text),
        prop::collection::vec(text(), 1..30).prop_map(Plain::List),
        distinct().prop_map(Plain::Set),
        prop::collection::btree_map(text(), prop::option::of(1_000_u64..5_000), 1..20)
            .prop_map(|members| Plain::set_of(members.into_iter().collect())),
        prop::collection::btree_map(text(), field, 1..20).prop_map(|fields| {
            Plain::Hash(fields.into_iter().map(|(name, (value, expiry))| (name, value, expiry)).collect())
        }),
        distinct().prop_map(|members| {
            Plain::SortedSet(
                members.into_iter().enumerate().map(|(at, member)| (member, -(at as f64))).collect(),
            )
        }),
        stream().prop_map(Plain::Stream),
        (any::<u32>(), prop::collection::btree_map(any::<u64>(), text(), 1..30)).prop_map(
            |(next, elements)| {
                let elements = elements.into_iter().map(|(index, text)| (index >> 1, text)).collect();
                Plain::Array(PlainArray { next: next.into(), elements })
            }
        ),
        Just(Plain::Json(PlainJson::parse(b"{\"a\":[1,2.5,null]}").expect("JSON"))),
    ]
}

/// Appends a valid footer to an encoded value.
fn sealed(mut value: Vec<u8>) -> Vec<u8> {
    value.extend(VERSION_ARRAY.to_le_bytes());
    let crc = meridian_command::rdb::crc64(&value);
    value.extend(crc.to_le_bytes());
    value
}

proptest! {
    #[test]
    fn dump_payloads_round_trip(value in plain()) {
        let mut read = read(&write(&value)).expect("our own payload");
        if let Plain::SortedSet(members) = &mut read {
            members.reverse();
        }
        prop_assert_eq!(read, value);
    }

    #[test]
    fn damage_does_no_harm(value in plain(), at in any::<prop::sample::Index>(), byte in any::<u8>(), cut in any::<bool>()) {
        let mut payload = write(&value);
        payload.truncate(payload.len() - FOOTER);
        let at = at.index(payload.len());
        if cut {
            payload.truncate(at);
        } else {
            payload[at] = byte;
        }
        let _ = read(&sealed(payload));
    }

    #[test]
    fn any_bytes_do_no_harm(kind in prop_oneof![0_u8..40, Just(243)], bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let mut payload = vec![kind];
        payload.extend(bytes);
        let _ = read(&sealed(payload));
    }
}

#[test]
fn a_footer_must_be_right() {
    let good = write(&Plain::Text(b"x".to_vec()));
    assert_eq!(read(&good), Ok(Plain::Text(b"x".to_vec())));
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 1;
        assert_eq!(read(&bad), Err(Corrupt::Footer));
    }
    assert_eq!(read(&good[..9]), Err(Corrupt::Footer));
    assert_eq!(read(b""), Err(Corrupt::Footer));
    assert_eq!(read(&sealed(vec![kind::SET, 0x80, 0xff, 0xff, 0xff, 0xff])), Err(Corrupt::Value));
}

#[test]
fn a_payload_is_judged_by_its_content_from_its_format_on() {
    let older = |payload: &[u8]| super::read(payload, Format::from(7), &Meter::unlimited());
    for version in [15, 17, 79, 81, u16::MAX] {
        let payload = meridian_command::rdb::sealed(vec![kind::STRING, 1, b'x'], version);
        assert_eq!((read(&payload), older(&payload)), (Ok(Plain::Text(b"x".to_vec())), Err(Corrupt::Footer)));
    }
    let unknown = |kind, version| read(&meridian_command::rdb::sealed(vec![kind, 1, b'x'], version));
    assert_eq!(unknown(36, 18), Err(Corrupt::Type(36)));
    // Valkey has its own numbers.
    assert_eq!(unknown(kind::HASH_LISTPACK_EX, 82), Err(Corrupt::Type(25)));
}

#[test]
fn metadata_of_modules_is_skipped_in_payloads_and_files() {
    let metadata = [243, 1, 1, 2, 3, 4, 2, 7, 5, 2, b'i', b'd', 3, 0, 0, 0, 0, 0];
    let payload = sealed([&metadata[..], &[kind::STRING, 1, b'x']].concat());
    assert_eq!(read(&payload), Ok(Plain::Text(b"x".to_vec())));
    let file = [&b"REDIS0017"[..], &metadata, &[kind::STRING, 1, b'k', 1, b'x']].concat();
    let Ok(Some(RdbItem::Key { key, payload, .. })) = RdbFile::open(&file[..]).unwrap().next_item() else {
        panic!("no key")
    };
    assert_eq!((&key[..], read(&payload)), (&b"k"[..], Ok(Plain::Text(b"x".to_vec()))));
}

/// Compares with the bytes that Redis 8.8 writes, for each element type and the last insertion index.
#[test]
fn arrays_are_those_of_redis() {
    let elements: [(u64, &[u8]); 5] =
        [(0, b"-7"), (1, b"20.5"), (2, b"short"), (300, b"a longer text"), (301, b"9223372036854775807")];
    let elements = elements.map(|(index, text)| (index, text.to_vec())).to_vec();
    let array = Plain::Array(PlainArray { next: 50, elements });
    let mut payload = vec![28, 5, 1, 49, 0, 1];
    payload.extend((-7_i64).to_le_bytes());
    payload.extend([1, 2]);
    payload.extend(20.5_f64.to_le_bytes());
    payload.extend(*b"\x02\x03\x05short\x41\x2c\x00\x0da longer text\x41\x2d\x00\x139223372036854775807");
    payload.extend([14, 0]);
    payload.extend(meridian_command::rdb::crc64(&payload).to_le_bytes());
    assert_eq!(write(&array), payload);
    assert_eq!(read(&payload), Ok(array));
    // In formats without arrays, replicas reject the payload's version.
    assert_eq!(super::read(&payload, Format::from(3), &Meter::unlimited()), Err(Corrupt::Footer));
    assert_eq!(read(&sealed(vec![28, 0, 0])), Err(Corrupt::Value));
}

#[test]
fn fields_expire_at_times_that_there_are() {
    let payload = |earliest: u64| {
        let mut value = vec![kind::HASH_METADATA];
        value.extend(earliest.to_le_bytes());
        value.extend([1, 1, 1, b'f', 1, b'v']);
        read(&sealed(value))
    };
    assert!(payload(FIELD_EXPIRY_MAX_MS).is_ok());
    assert_eq!(payload(FIELD_EXPIRY_MAX_MS + 1), Err(Corrupt::Value));
    assert_eq!(payload(1 << 63), Err(Corrupt::Value));
}

#[test]
fn a_payload_is_not_unpacked_to_any_length() {
    // One literal, then back references of 264 bytes each, which together exceed the maximum value size.
    let packed = [&[0, b'a'][..], &[0xe0, 0xff, 0].repeat((512 << 20) / 264 + 1)].concat();
    let length = 1 + ((512 << 20) / 264 + 1) * 264;
    let mut value = vec![kind::STRING, 0xc3, 0x80];
    value.extend((packed.len() as u32).to_be_bytes());
    value.push(0x80);
    value.extend((length as u32).to_be_bytes());
    value.extend(packed);
    assert_eq!(read(&sealed(value)), Err(Corrupt::Value));
}
