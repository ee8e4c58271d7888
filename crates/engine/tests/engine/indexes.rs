//! The catalogs of search indexes, and the versions of documents that queries pin.

use meridian_command::{
    EngineCommand,
    search::{Catalog, Column, ColumnForm, Datum, DocumentType, IndexDefinition},
    wire,
};
use meridian_engine::{DocumentPin, Fetched, PinKind, PinLost, Projection};
use meridian_topology::{DatabaseId, Format};

use crate::support::{Engine, reply_in, run};

const DATABASE: DatabaseId = DatabaseId::DEFAULT;
const NOW_MS: u64 = 1_790_000_000_000;

fn restore(engine: &mut Engine, format: Format, indexes: usize) -> String {
    let mut catalog = Catalog::default();
    for number in 0..indexes {
        let name = format!("{number:05}").into_bytes();
        catalog.insert(IndexDefinition { name, prefixes: vec![b"d".to_vec()], ..IndexDefinition::default() });
    }
    reply_in(format, engine, &wire::record(EngineCommand::RestoreCatalog, &[&catalog.encode(), b"ONLY"]))
}

fn indexed() -> Engine {
    let mut engine = Engine::new(1);
    assert!(restore(&mut engine, Format::NEWEST, 1).contains("OK"));
    engine
}

fn pin(engine: &Engine, kind: PinKind, bytes_max: usize) -> DocumentPin {
    let view = engine.documents(DATABASE);
    view.pin(&view.indexed().unwrap().marks[0], kind, bytes_max)
}

/// The field `n` of a key.
fn pinned(engine: &Engine, pin: &DocumentPin, key: &str) -> Result<Option<String>, PinLost> {
    let columns = vec![Column { path: b"n".to_vec(), form: ColumnForm::First }];
    let projection =
        Projection::new::<meridian_command::ReplyError>(DocumentType::Hash, columns, |_| Ok(())).unwrap();
    let columns = match engine.documents(DATABASE).fetch(pin, key.as_bytes(), &projection)?.0 {
        Fetched::Columns(columns) => columns,
        Fetched::Version(version) => version.fetch(&projection, pin.time_ms, (u64::MAX, usize::MAX)).unwrap(),
    };
    Ok(columns.map(|columns| match &columns[0] {
        Datum::Text(text) => String::from_utf8_lossy(text).into_owned(),
        other => format!("{other:?}"),
    }))
}

#[test]
fn only_the_size_of_a_catalog_limits_its_indexes_from_format_7_on() {
    assert!(restore(&mut Engine::new(1), Format::from(6), 256).contains("OK"));
    assert!(restore(&mut Engine::new(1), Format::from(6), 257).contains("ERR"));
    assert!(restore(&mut Engine::new(1), Format::NEWEST, 12_000).contains("OK"));
}

#[test]
fn a_pin_keeps_its_state_through_every_kind_of_change() {
    for change in [
        "HINCRBY d n 1",
        "DEL d",
        "SET d text",
        "RENAME d e",
        "PEXPIRE d 1",
        "HPEXPIRE d 1 FIELDS 1 n",
        "DBSIZE",
    ] {
        let mut engine = indexed();
        let mut idle = indexed();
        let mut both = |engine: &mut Engine, time_ms, line| {
            assert_eq!(run(engine, time_ms, line), run(&mut idle, time_ms, line))
        };
        both(&mut engine, NOW_MS, "HSET d n 1");
        both(&mut engine, NOW_MS, "PEXPIRE d 5000");
        let first = pin(&engine, PinKind::State, usize::MAX);
        both(&mut engine, NOW_MS, change);
        both(&mut engine, NOW_MS + 6000, "DBSIZE");
        both(&mut engine, NOW_MS + 6000, "HSET d n 7");
        let second = pin(&engine, PinKind::State, usize::MAX);
        let now = pinned(&engine, &second, "d");
        both(&mut engine, NOW_MS + 6000, "DEL d");
        assert_eq!(pinned(&engine, &first, "d"), Ok(Some("1".to_owned())), "{change}");
        drop(first);
        assert_eq!(pinned(&engine, &second, "d"), now, "{change}");
        assert_eq!(engine.digest(), idle.digest());
    }
}

#[test]
fn a_watch_has_every_version_until_it_exceeds_its_limit() {
    let mut engine = indexed();
    let watch = pin(&engine, PinKind::Changes, 2000);
    for line in ["HSET d n 1", "HSET d n 2", "HSET other n 1", "DEL d"] {
        run(&mut engine, NOW_MS, line);
    }
    let later = pin(&engine, PinKind::State, usize::MAX);
    let changes = watch.changes_until(&later).unwrap();
    assert_eq!(
        changes.iter().map(|(key, versions)| (&key[..], versions.len())).collect::<Vec<_>>(),
        [(&b"d"[..], 3)]
    );
    (0..10).for_each(|_| _ = run(&mut engine, NOW_MS, "HINCRBY d n 1"));
    assert!(watch.changes_until(&later).is_err());
    assert_eq!(pinned(&engine, &later, "d"), Ok(None));
    run(&mut engine, NOW_MS, "SWAPDB 0 1");
    assert_eq!(pinned(&engine, &later, "d"), Err(PinLost));
}
