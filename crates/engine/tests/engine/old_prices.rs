//! Entries of format 5 keep the prices of their release.

use meridian_engine::entry::{Builder, Header, SectionHead};
use meridian_topology::Format;

use crate::support::{Engine, apply, call, words};

/// Calls on every data structure and index, with many and long elements.
fn lines() -> Vec<String> {
    let many = |element: fn(usize) -> String| (0..700).map(element).collect::<String>();
    let mut lines = vec![
        format!("SET text {}", "ab".repeat(20_000)),
        format!("RPUSH list{}", many(|n| format!(" {}", n % 7))),
        format!("SADD set{}", many(|n| format!(" m{n}"))),
        format!("HSET hash{}", many(|n| format!(" f{} {n}", n % 100))),
        format!("ZADD ranks{}", many(|n| format!(" {n} m{}", n % 100))),
        format!("ARINSERT array{}", many(|n| format!(" {n}.5"))),
        format!("PFADD visitors{}", many(|n| format!(" {n}"))),
    ];
    lines.extend((1..300).map(|n| format!("XADD stream {n}-0 f {n}")));
    let calls = "PEXPIRE text 50000|RENAME text other|BITCOUNT other|BITOP NOT bits other|DIGEST bits|COPY set copy|\
        DUMP stream|SWAPDB 0 1|SWAPDB 1 0|LREM list 30 3|LRANGE list 0 -1|LPOP list 20|LTRIM list 5 -5|SPOP set 20|\
        SUNIONSTORE union set copy|SRANDMEMBER set -40|OBJECT ENCODING hash|HPEXPIRE hash 9000 FIELDS 2 f1 f2|\
        HGETEX hash PERSIST FIELDS 1 f1|HGETALL hash|OBJECT ENCODING ranks|ZUNION 2 ranks set WITHSCORES|\
        ZRANGESTORE top ranks 0 50|ZREMRANGEBYRANK ranks 0 9|ZPOPMIN ranks 5|GEOADD places 1 1 a|\
        GEOSEARCHSTORE near places FROMLONLAT 1 1 BYRADIUS 5 km|AROP array 0 600 SUM|ARRING array 50 x|\
        ARDELRANGE array 0 9|PFMERGE all visitors|XGROUP CREATE stream g 0|\
        XREADGROUP GROUP g c COUNT 200 STREAMS stream >|XTRIM stream MAXLEN 150|XNACK stream g FAIL IDS 2 3-0 160-0|\
        XREADGROUP GROUP g d COUNT 9 CLAIM 0 STREAMS stream stream > 0|XAUTOCLAIM stream g e 0 0|XDEL stream 170-0|\
        JSON.SET json $ {\"a\":[1,2,3]}|JSON.GET json $..*|KEYS *|\
        EVAL 0-16383 for\ti=1,50\tdo\tredis.call('HGET','hash','f9')redis.call('LINDEX','list',i)end 0|FLUSHALL";
    lines.extend(calls.split('|').map(str::to_owned));
    lines
}

/// The rolling hash covers every reply and every command's units of work. The release of format 5 gives this one.
#[test]
fn entries_of_format_5_keep_their_prices() {
    let mut engine = Engine::new(7);
    for line in lines() {
        let header = Header { time_ms: 1000 + engine.index(), seed: engine.index() };
        let mut builder = Builder::with_format(Format::from(5), header);
        builder.section(SectionHead { count: 1, ..SectionHead::default() }, &call(&words(&line)));
        apply(&mut engine, &builder.finish());
    }
    assert_eq!(engine.rolling_hash(), Some(4_578_892_078_113_555_416));
}
