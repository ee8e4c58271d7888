//! Sample data, from which the targets generate their seeds.

use crate::shard::Shard;

/// Commands that make the key `k`: one list for each type, and for each encoding that short commands reach.
pub(crate) const VALUES: &[&[&str]] = &[
    &["SET k text PX 100000"],
    &["SET k -12345"],
    &["SETRANGE k 200 compressible"],
    &["PFADD k a b c"],
    &["RPUSH k a b 7 -70000 c"],
    &["SADD k 1 2 70000"],
    &["SADD k a b 7"],
    &["SADD k a an-element-of-more-than-64-bytes-does-not-fit-into-a-compact-encoding"],
    &["HSET k a 1 b text"],
    &["HSET k a 1 b an-element-of-more-than-64-bytes-does-not-fit-into-a-compact-encoding"],
    &["HSET k a 1 b text", "HPEXPIRE k 100000 FIELDS 1 b"],
    &["ZADD k 1 a 2.5 b inf c"],
    &["ZADD k 1 a 2 an-element-of-more-than-64-bytes-does-not-fit-into-a-compact-encoding"],
    &[
        "XADD k 1-1 a 1",
        "XADD k 2-1 a 2 b 3",
        "XADD k 3-1 a 4",
        "XGROUP CREATE k g 0",
        "XREADGROUP GROUP g me COUNT 2 STREAMS k >",
        "XDEL k 1-1",
    ],
    &["XADD k IDMP producer message * a 1"],
    &["ARSET k 5 7 2.5 text a-longer-text", "ARSET k 100000 far"],
    &[r#"JSON.SET k $ {"a":[1,2.5,{"b":"text"}],"c":null,"d":true}"#],
];

/// A library of functions.
pub(crate) const LIBRARY: &[u8] = b"#!lua name=l\nredis.register_function('f', function() return 1 end)";

/// The words of a command that has no quotes.
pub(crate) fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

/// Seeds that are text.
pub(crate) fn texts(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// One shard for each of [`VALUES`].
pub(crate) fn shards() -> impl Iterator<Item = Shard> {
    VALUES.iter().map(|lines| {
        let mut shard = Shard::default();
        for line in *lines {
            let reply = shard.call(&words(line));
            assert!(reply.first().is_some_and(|kind| *kind != b'-'), "{line}: {}", reply.escape_ascii());
        }
        shard
    })
}

/// As [`shards`], and one more with a script, a library and a second key.
pub(crate) fn shards_with_scripts() -> impl Iterator<Item = Shard> {
    let mut shard = Shard::default();
    shard.call(&[b"FUNCTION", b"LOAD", LIBRARY]);
    shard.call(&[b"SCRIPT", b"LOAD", b"return 1"]);
    shard.call(&words("MSET k 1 {k}2 2"));
    shards().chain([shard])
}
