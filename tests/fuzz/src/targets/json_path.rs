//! Any path into a document, read and written.

use crate::{samples::texts, shard::Shard};

const DOCUMENT: &[u8] =
    br#"{"a":[1,2.5,{"b":"text","c":[null,true]}],"b":{"a":{"a":7}},"":"x","d e":[[[]]]}"#;

pub(crate) fn run(path: &[u8]) {
    let mut shard = Shard::default();
    shard.call(&[b"JSON.SET", b"k", b"$", DOCUMENT]);
    for name in [&b"JSON.GET"[..], b"JSON.TYPE", b"JSON.RESP", b"JSON.TOGGLE", b"JSON.ARRPOP"] {
        shard.call(&[name, b"k", path]);
    }
    shard.call(&[b"JSON.SET", b"k", path, b"[1]"]);
    shard.call(&[b"JSON.MERGE", b"k", path, b"{\"a\":null,\"n\":1}"]);
    shard.call(&[b"JSON.NUMINCRBY", b"k", path, b"1"]);
    shard.call(&[b"JSON.DEL", b"k", path]);
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    texts(&["$", ".a[0]", "$..a", "$.a[-1].c[*]", "$['d e'][0:2:1]", "$.a[?(@.b == \"text\" && @ > 1)]"])
}
