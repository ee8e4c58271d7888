//! Calls that random arguments seldom produce.

use std::sync::LazyLock;

use meridian_engine::{RdbFile, RdbItem};

/// The values in the snapshots of Redis 8.12 and Valkey 9.2, as payloads of RESTORE. Some are refused.
pub(super) static RECORDED_PAYLOADS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let files: [&[u8]; 2] = [
        include_bytes!("../../../recorded/redis-8.12.rdb"),
        include_bytes!("../../../recorded/valkey-9.2.rdb"),
    ];
    let mut payloads = Vec::new();
    for file in files {
        let mut file = RdbFile::open(file).expect("a snapshot");
        while let Some(item) = file.next_item().expect("an item") {
            if let RdbItem::Key { payload, .. } = item {
                payloads.push(payload);
            }
        }
    }
    payloads
});

/// Bodies of scripts and functions. The first key is `KEYS[1]`, the first argument `ARGV[1]`.
pub(crate) const BODIES: &[&str] = &[
    "return redis.call('incr', KEYS[1])",
    "local t, s = {}, '' for i = 1, 9 do t[{}] = i t[function() end] = -i end for _, v in pairs(t) do s = s .. v end return s",
    "return redis.pcall('object', 'idletime', KEYS[1])",
    "redis.call('set', KEYS[1], ARGV[1]) return redis.pcall('lpush', KEYS[1], 'x')",
    "redis.call('sadd', KEYS[1], 1, 2, 3, 'a', 'b') return redis.call('spop', KEYS[1])",
    "return redis.pcall('srandmember', KEYS[1], -5)",
    "return {math.random(), math.random(100), redis.call('time')}",
    "local t = {} for i = 1, 20 do t['k' .. i] = i end local s = '' for k, v in pairs(t) do s = s .. k end return s",
    "redis.call('publish', 'ch', ARGV[1]) redis.call('spublish', 'sch', ARGV[1]) return redis.status_reply('DONE')",
    "redis.call('set', KEYS[1], 'before') error('half way')",
    "return tostring({}) .. tostring(print) .. cjson.encode({b = 1, a = 2, c = {}})",
    "redis.setresp(3) return redis.pcall('hgetall', KEYS[1])",
    "return redis.pcall('xadd', KEYS[1], '*', 'f', ARGV[1])",
    "redis.call('select', 1) return redis.pcall('append', KEYS[1], ARGV[1])",
    "return redis.pcall('blpop', KEYS[1], 0)",
    "redis.call('pexpire', KEYS[1], 30) return redis.pcall('zadd', KEYS[1], math.random(), ARGV[1])",
    "for i = 1, 700 do local _ = i * i end return redis.call('set', KEYS[1], os.clock())",
    "local n = 0 for i = 1, 2e4 do n = redis.pcall('incr', 'spin') end return n",
    "return redis.call('set', KEYS[1], tostring(setmetatable({}, {__metatable = {__tostring = true}})))",
    "local seen, all = {}, {} for i = 1, 60 do all[i] = {} end \
     for i = 1, 240 do seen[all[i % 60 + 1]] = true seen[all[(i * 7) % 60 + 1]] = nil end return tostring(os.clock())",
    "return redis.pcall('command', 'count')",
    "return server.pcall('saddex', KEYS[1], 'px', 30, 'members', 1, server.REDIS_VERSION)",
    "for _ in ('ab '):rep(40):gfind('[ab]+') do pcall(string.find, 'aacb', 'a*b%') redis.acl_check_cmd('get', 0.5) end \
     pcall(loadstring('bit.bor()', ('x'):rep(600))) return redis.call('set', KEYS[1], os.clock())",
    "return redis.call('set', KEYS[1], redis.call('publish', 'ch', 'm') .. redis.call('spublish', 'sch', 'm'))",
    "redis.call('del', KEYS[1]) while redis.call('publish', 'c' .. math.random(4), 'm') > 1 and math.random(3) > 1 do end",
];

/// Calls of those who wait, and of those who are waited for.
pub(crate) const WAITING: &[&[&str]] = &[
    &["BLPOP", "w1", "w2", "0"],
    &["BRPOP", "w2", "0"],
    &["BLMOVE", "w1", "w2", "LEFT", "LEFT", "0"],
    &["BRPOPLPUSH", "{a}w", "{b}w", "0"],
    &["BLMOVEM", "w1", "w2", "LEFT", "RIGHT", "0", "EXACTLY", "3", "OBO"],
    &["BZMOVE", "wz", "{b}wz", "MAX", "0", "COUNT", "2"],
    &["RPUSH", "{a}w", "d"],
    &["BZPOPMIN", "wz", "0"],
    &["BZMPOP", "0", "2", "wz", "none", "MAX", "COUNT", "2"],
    &["XREAD", "BLOCK", "0", "STREAMS", "ws", "$"],
    &["XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "ws", ">"],
    &["XGROUP", "CREATE", "ws", "g", "$", "MKSTREAM"],
    &["RPUSH", "w1", "a", "b"],
    &["LPUSH", "w2", "c"],
    &["LMOVE", "w2", "w1", "RIGHT", "RIGHT"],
    &["ZADD", "wz", "1", "a", "2", "b"],
    &["XADD", "ws", "*", "f", "v"],
    &["DEL", "ws"],
];

/// Calls of commands that need more than one key of the right type, which random calls seldom find.
pub(crate) const WELL_FORMED: &[&str] = &[
    "FLUSHDB",
    "FLUSHALL",
    "XINFO STREAM x",
    "BLMPOP 0 1 rl LEFT",
    "BLPOP rl 0",
    "BZMPOP 0 1 z MIN",
    "ZADD z 1 a 2 b",
    "JSON.SET j $.n 4",
    "SWAPDB 0 2",
    "SCRIPT FLUSH",
    "FUNCTION FLUSH",
    "XGROUP DESTROY x g",
    "RENAMENX ms other",
    "MSETEX 1 ms v EX 100",
    "DEL h x j rl",
    "HSET h f 1 g 2 i 3",
    "HEXPIRE h 100 FIELDS 1 f",
    "HPEXPIRE h 30 FIELDS 1 g",
    "HEXPIREAT h 1900000000 FIELDS 1 i",
    "HPEXPIREAT h 1900000000000 FIELDS 1 i",
    "HPTTL h FIELDS 1 f",
    "HEXPIRETIME h FIELDS 1 f",
    "HPEXPIRETIME h FIELDS 1 f",
    "HGETDEL h FIELDS 1 i",
    "HGETEX h PX 50 FIELDS 1 f",
    "HSETEX h PX 40 FIELDS 1 f v",
    "SADD se a b c d e 1",
    "SEXPIRE se 100 MEMBERS 1 a",
    "SPEXPIRE se 30 MEMBERS 2 b 1",
    "SEXPIREAT se 1900000000 MEMBERS 1 c",
    "SPEXPIREAT se 1900000000000 LT MEMBERS 1 c",
    "STTL se MEMBERS 1 a",
    "SPTTL se MEMBERS 1 a",
    "SEXPIRETIME se MEMBERS 1 a",
    "SPEXPIRETIME se MEMBERS 1 a",
    "SPERSIST se MEMBERS 1 a",
    "SADDEX se PX 40 MEMBERS 2 d f",
    "SMOVE se sp d",
    "SUNIONSTORE stored se sp",
    "SISMEMBER se a XX",
    "HEXPIRE h 200 XX GT FIELDS 1 f",
    "HSETEX h XX PX 40 FIELDS 1 g v",
    "INCREX bounded NX BYINT 2",
    "BITCOUNT ms 1",
    "ZRANGE z 0 -1 XX",
    "ZSCAN z 0 NOSCORES",
    "GEOADD places 13.4 38.1 a 15.1 37.5 b",
    "GEOSEARCHSTORE near places BYPOLYGON 4 12 37 16 37 16 39 12 39",
    "MOVE near 2 REPLACE",
    "SUNIONCARD 2 se sp",
    "SDIFFCARD 2 se sp",
    "HIMPORT SET hi \u{1}\0\0\0f v",
    "ZADD zm 1 a 2 b 3 c",
    "ZMOVE zm z BYSCORE 2 3 COUNT 1",
    "BZMOVE zm z MIN 0",
    "ZMOVEMEMBER z zm MEMBERS 2 a b",
    "BITRANGEINTARRAY ms 0 -1 LIMIT 3",
    "BITCONVERT ms",
    "BITROAROP XOR bits ms bits",
    "XREADGROUP GROUP g d MAXCOUNT 2 MAXSIZE 60 STREAMS x xi > >",
    "RPUSH rl a b c",
    "LMOVEM rl rm RIGHT LEFT COUNT 2 BULK",
    "BLMOVEM rl rl LEFT LEFT 0 COUNT 2 OBO",
    "LSET rl 0 x",
    "PFADD pf a b",
    "PFDEBUG ENCODING pf",
    "XADD x * f v",
    "XADD x * f w",
    "XSETID x 18446744073709551615-1",
    "XGROUP CREATE x g 0 MKSTREAM",
    "XGROUP SETID x g 0",
    "XGROUP CREATECONSUMER x g c",
    "XGROUP DELCONSUMER x g c",
    "XREADGROUP GROUP g d STREAMS x >",
    "XREADGROUP GROUP g d CLAIM 5 STREAMS x >",
    "XREADGROUP GROUP g e COUNT 1 CLAIM 0 STREAMS x >",
    "XCLAIM x g c 0 1-1 FORCE",
    "XAUTOCLAIM x g e 0 0",
    "XACKDEL x g DELREF IDS 1 1-1",
    "XDELEX x IDS 1 1-1",
    "XADD xi 1-1 f v",
    "XADD xi IDMP p m * f v",
    "XADD xi IDMPAUTO q * f v",
    "XIDMPRECORD xi p n 1-1",
    "XCFGSET xi IDMP-DURATION 1 IDMP-MAXSIZE 2",
    "XGROUP CREATE xi g 0 MKSTREAM",
    "XNACK xi g FAIL IDS 1 1-1 FORCE",
    "XREADGROUP GROUP g c CLAIM 0 STREAMS xi >",
    "SET lock mine",
    "DELIFEQ lock mine",
    "INCREX bounded BYINT 3 UBOUND 9 PX 40 ENX",
    "BF.RESERVE bf 0.01 2",
    "BF.MADD bf a b c",
    "BF.INSERT bf CAPACITY 1 ITEMS d e",
    "BF.INFO bf",
    "BF.SCANDUMP bf 1",
    "BF.LOADCHUNK bf 3 xy",
    "XINFO GROUPS x",
    "XINFO CONSUMERS x g",
    "JSON.MSET j $ {\"n\":1,\"s\":\"t\",\"b\":true,\"a\":[1,2,3]}",
    "JSON.MERGE j $.a {\"x\":null}",
    "JSON.CLEAR j $.a",
    "JSON.TOGGLE j $.b",
    "JSON.NUMINCRBY j $.n 1.5",
    "JSON.NUMMULTBY j $.n 3",
    "JSON.NUMPOWBY j $.n 0.5",
    "JSON.STRAPPEND j $.s \"x\"",
    "JSON.ARRAPPEND j $.a 4 {\"k\":[]}",
    "JSON.ARRINDEX j $.a 2",
    "JSON.ARRINSERT j $.a 0 0",
    "JSON.ARRPOP j $.a",
    "JSON.ARRTRIM j $.a 0 2",
    "JSON.DEL j $.a[0]",
    "JSON.DEL j $[?(@=~\"t{99999}\")]",
    "ARSET ar 0 a b 3 4.5",
    "ARMSET ar 5 x 4100 y 99999999 z",
    "ARINSERT ar a 20.5",
    "ARRING ar 4 a a-longer-text",
    "ARSEEK ar 3",
    "ARDEL ar 0",
    "ARDELRANGE ar 1 9",
    "ARGETRANGE ar 0 9",
    "ARSCAN ar 0 5000 LIMIT 3",
    "ARGREP ar - + RE a|b WITHVALUES",
    "AROP ar 0 9 SUM",
    "ARNEXT ar",
    "ARLASTITEMS ar 3",
    "ARINFO ar FULL",
    "GETEX ms PX 60",
    "SPOP sp 2",
    "SADD sp a b c d e 1 2",
    "HTTL h FIELDS 1 f",
    "ZUNION 1 z",
    "XPENDING x g",
];

/// Fills a sorted set whose tree has several leaves, and whose scores do not follow the order of its members.
pub(super) const FILL_BOARD: &str =
    "for i = 1, 400 do redis.call('zadd', KEYS[1], (i * 7919 + ARGV[1]) % 100, 'user' .. i) end";
/// Ranges by name in that set.
pub(super) const BY_NAME: &[&str] = &[
    "ZREMRANGEBYLEX board [user2 (user7",
    "ZLEXCOUNT board [user1 (user3",
    "ZRANGESTORE part board [user3 (user35 BYLEX",
    "ZRANGE board (user8 [user15 BYLEX REV LIMIT 0 3",
];
/// Draws a random number only on a replica where the key has not been read lately.
pub(super) const DRAWS_IF_IDLE: &str = "if (tonumber(redis.pcall('object', 'idletime', KEYS[1])) or 0) > 1 then \
     redis.call('srandmember', KEYS[1]) end return 1";
