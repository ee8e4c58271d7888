//! Indexes that change during a query, get further fields, or run out of memory.

use super::*;

fn hash(document: &str) -> Hash {
    document
        .split(';')
        .filter_map(|pair| pair.split_once('='))
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
}

fn copy(index: &Index, key: &str, document: &str) -> DocumentCopy {
    let contents = DocumentContents::Fields(project(&hash(document), &index.schema.columns()));
    DocumentCopy { key: key.as_bytes().into(), due_ms: None, contents }
}

#[test]
fn a_selection_keeps_its_moment_while_the_index_changes() {
    let documents = ["t=red red;n=1;g=x", "t=red fox;n=2;g=y"];
    for line in
        ["index red WITHSCORES NOCONTENT", "index * SORTBY n DESC NOCONTENT", "index * SORTBY g NOCONTENT"]
    {
        let mut database = Database::of("t TEXT n NUMERIC g TAG SORTABLE", 1, &documents);
        let args = words(line);
        let request = Request::parse(Operation::Search, &args).unwrap();
        let wanted = database.answer(&request).unwrap();
        let budget = &Budget::unlimited();
        let selection = database.shards[0].select(&request, &database, budget).unwrap();
        database.set("a", None);
        database.set("c", Some(hash("t=blue;n=7;g=z")));
        database.set("b", Some(hash("t=fox;n=0;g=a")));
        let part = selection.finish(&request, &database, budget).unwrap();
        assert_eq!(request.finish(part, budget).unwrap(), wanted, "{line}");
    }
}

#[test]
fn only_a_change_that_could_show_in_the_result_counts() {
    const FIELDS: &str = "g TAG n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";
    let shard = Database::of(FIELDS, 1, &["g=x;n=1;v=1", "g=x;n=2;v=2", "g=x;n=5;v=5"]);
    let nearest = "*=>[KNN^2^@v^$q] PARAMS 2 q 0";
    for (query, versions, counts) in [
        ("@g:{x}", ["g=y;o=1", "g=z", "g=y;o=2"], false),
        ("@g:{x}", ["g=y", "g=x", "g=y"], true),
        ("@g:{x} NOCONTENT", ["g=x;o=1", "g=x;o=2", "g=x;o=3"], false),
        ("@g:{x}", ["g=x;o=1", "g=x;o=2", "g=x;o=1"], true),
        ("@g:{x} SORTBY n LIMIT 0 2", ["g=x;n=7", "g=x;n=3", "g=x;n=5"], false),
        ("@g:{x} SORTBY n LIMIT 0 2", ["g=x;n=7", "g=x;n=0", "g=x;n=5"], true),
        ("@g:{x} SORTBY n LIMIT 0 2", ["g=y;n=7", "g=x;n=7", "g=x;n=5"], true),
        ("@g:{x} SORTBY n LIMIT 0 4", ["g=x;n=7", "g=x;n=8", "g=x;n=9"], true),
        (nearest, ["", "v=9", "v=5"], false),
        (nearest, ["v=9", "v=0", "v=5"], true),
    ] {
        let args: Vec<String> =
            format!("index {query}").split(' ').map(|word| word.replace('^', " ")).collect();
        let args: Vec<&[u8]> = args.iter().map(String::as_bytes).collect();
        let request = Request::parse(Operation::Search, &args).unwrap();
        let part = |database: &Database| {
            let budget = &Budget::unlimited();
            database.shards[0]
                .select(&request, database, budget)
                .unwrap()
                .finish(&request, database, budget)
                .unwrap()
        };
        let effects = versions.map(|version| {
            let mut alone = Database::new(FIELDS, 1);
            alone.set("c", Some(hash(version)));
            part(&alone)
        });
        assert_eq!(request.is_changed_by(&effects, Some(&part(&shard))), counts, "{query} {versions:?}");
        assert!(counts || !request.is_changed_by(&effects, None), "{query} {versions:?}");
    }
}

#[test]
fn the_pages_of_a_cursor_add_up_to_its_result() {
    let documents = ["g=x;n=4;o=p", "g=y;n=10", "g=x;n=3;o=q", "g=x;n=8", "g=y"];
    let database = Database::of("g TAG n NUMERIC", 3, &documents);
    for steps in [
        "LOAD *",
        "LOAD 1 o FILTER @n>3",
        "APPLY @n*2 AS m LIMIT 1 3",
        "LOAD 1 o SORTBY 2 @n DESC",
        "FILTER @g=='x' SORTBY 1 n MAX 2",
    ] {
        let line = format!("index * {steps} WITHCURSOR");
        let args = words(&line);
        let parse = || Request::parse(Operation::Aggregate, &args).unwrap();
        let whole = database.answer(&parse()).unwrap();
        let request = parse().at(Stage::Keys);
        let listed = database.answer(&request).unwrap();
        let mut keys = request.keys_of(&listed);
        let mut rows = Vec::new();
        while !keys.is_empty() {
            let page: Vec<&[u8]> = keys.iter().take(2).collect();
            let count = page.len().to_string();
            let args = [&args[..], &[b"INKEYS", count.as_bytes()], &page[..]].concat();
            rows.extend(
                database
                    .answer(&Request::parse(Operation::Aggregate, &args).unwrap().at(Stage::Page))
                    .unwrap()
                    .rows,
            );
            keys.skip(2);
        }
        assert_eq!(Merged { total: listed.total, rows }, whole, "{steps}");
    }
}

#[test]
fn only_the_queries_that_need_an_added_field_wait_for_it() {
    let mut database = Database::of("t TEXT", 1, &["t=red;g=x;u=blue"]);
    let schema = |fields| Arc::new(Schema::parse(&words(fields)).unwrap());
    assert!(!database.shards[0].extend(&schema("SCHEMA t TEXT NOSTEM")));
    assert!(database.shards[0].extend(&schema("SCHEMA t TEXT g TAG u TEXT")));
    let waits = ReplyError::from(SearchError::Incomplete);
    for (query, wanted) in [("@t:red", "a"), ("*", "a"), ("@g:{x}", &waits.text()), ("blue", &waits.text())] {
        assert_eq!(database.show(Operation::Search, query, ""), wanted, "{query}");
    }
    let whole = copy(&database.shards[0], "a", "t=red;g=x;u=blue");
    database.shards[0].put_within(whole.clone(), &mut |_| false);
    assert!(!database.shards[0].lacks_documents() && database.show(Operation::Search, "@t:red", "") == "a");
    database.shards[0].put(whole);
    database.shards[0].complete();
    assert_eq!(database.show(Operation::Search, "@g:{x} blue", "DIALECT 2"), "a");
}

#[test]
fn a_document_stops_growing_where_its_room_ends() {
    const ROOM: usize = 20_000;
    let mut index = Database::of("t TEXT", 1, &["t=small"]).shards.remove(0);
    let before = index.bytes();
    let text: Vec<String> = (0..10_000).map(|word| format!("w{word}")).collect();
    let large = copy(&index, "large", &format!("t={}", text.join(" ")));
    let mut asked = 0;
    index.put_within(large.clone(), &mut |bytes| {
        asked += bytes;
        asked <= ROOM
    });
    assert!(
        (ROOM..ROOM + 500).contains(&asked) && index.bytes() < before + ROOM / 4,
        "{asked}, {}",
        index.bytes()
    );
    assert!(
        index.lacks_documents() && index.postponed().all(|(key, wanted)| key == b"large" && wanted > ROOM)
    );

    asked = 0;
    index.put_within(large, &mut |bytes| {
        asked += bytes;
        true
    });
    assert!(asked.abs_diff(index.bytes() - before) < asked / 100 && index.postponed().next().is_none());
    // Values of the same size need no room.
    index.put_within(copy(&index, "a", "t=other"), &mut |_| false);
    assert!(!index.lacks_documents());
}
