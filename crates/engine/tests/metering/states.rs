//! The large states that commands run against. The main key is `k`, and `k0` to `k999` are the many keys of one call.

use meridian_command::{CommandSpec, Group, Group as G};

use crate::shard::Words;

/// Elements of a large collection.
pub(crate) const ELEMENTS: usize = 20_000;
/// Keys or elements in a call with many.
pub(crate) const MANY: usize = 1000;
/// Bytes of a long element.
const LONG_BYTES: usize = 1 << 20;
/// A time long after that of the entries.
const LATER_MS: usize = 4_000_000_000_000;

pub(crate) const LIBRARY: &str = "#!lua name=small\nredis.register_function{function_name = 'f', \
                                  callback = function() return 1 end, flags = {'no-writes'}}";
pub(crate) const SCRIPT: &str = "return 1";
pub(crate) const SCRIPT_SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

pub(crate) struct State {
    pub(crate) name: &'static str,
    /// The groups of the commands that work on it, besides the commands for keys of any type.
    pub(crate) groups: &'static [Group],
    pub(crate) build: fn() -> Vec<Words>,
}

/// The state in which clients wait for [`WAITED_KEYS`] keys.
const BLOCKED: &str = "blocked clients";
const WAITED_KEYS: usize = 10 * MANY;

impl State {
    /// The keys or elements in a call with many.
    pub(crate) fn many(&self) -> usize {
        if self.name == BLOCKED { WAITED_KEYS } else { MANY }
    }

    pub(crate) fn concerns(&self, spec: &CommandSpec) -> bool {
        self.groups.contains(&spec.group)
            || matches!(spec.group, G::Generic | G::Server) && !spec.keys.is_empty()
    }
}

fn words(line: &str) -> Words {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

fn lines(lines: &[&str]) -> Vec<Words> {
    lines.iter().map(|line| words(line)).collect()
}

/// One command for each number below `count`.
fn each(count: usize, line: impl Fn(usize) -> String) -> Vec<Words> {
    (0..count).map(|n| words(&line(n))).collect()
}

/// `command` with the elements for the numbers below `count`, some at a time.
fn filled(command: &str, count: usize, element: impl Fn(usize) -> String) -> Vec<Words> {
    let chunk = |first: usize| (first..count.min(first + MANY)).map(&element).collect::<Vec<_>>().join(" ");
    (0..count).step_by(MANY).map(|first| words(&format!("{command} {}", chunk(first)))).collect()
}

/// A script that calls `command`, which may use `i`, for `i` from 1 to `count`.
fn looped(count: usize, command: &str) -> Vec<Words> {
    let script = format!("for i = 1, {count} do redis.call({command}) end");
    vec![["EVAL", &script, "0"].map(|word| word.as_bytes().to_vec()).to_vec()]
}

/// A long number that begins like all the others.
fn long(n: usize) -> String {
    format!("{}{n}", "1".repeat(LONG_BYTES))
}

/// Four long elements among many short ones.
fn mixed(n: usize) -> String {
    if n.is_multiple_of(ELEMENTS / 4) || n == ELEMENTS - 1 { long(n) } else { format!("e{n}") }
}

/// Also copies `k` to `j`.
fn twice(mut commands: Vec<Words>) -> Vec<Words> {
    commands.push(words("COPY k j"));
    commands
}

fn stream() -> Vec<Words> {
    [looped(ELEMENTS, "'XADD', 'k', i .. '-0', 'f', i"), lines(&["XGROUP CREATE k g 0"])].concat()
}

fn pending() -> Vec<Words> {
    [stream(), lines(&["XREADGROUP GROUP g c STREAMS k >"])].concat()
}

/// Clients that wait for `MANY` keys each.
fn waiters() -> Vec<Words> {
    let keys =
        |client: usize| (client * MANY..(client + 1) * MANY).map(|n| format!("k{n}")).collect::<Vec<_>>();
    let wide = each(WAITED_KEYS / MANY, |client| format!("BLPOP {} 0", keys(client).join(" ")));
    [lines(&["SET k 1"]), wide, each(MANY, |_| "BZPOPMIN j 0".to_owned())].concat()
}

fn libraries() -> Vec<Words> {
    let load = |code: String| vec![b"FUNCTION".to_vec(), b"LOAD".to_vec(), code.into_bytes()];
    let large = (0..8).map(|n| {
        load(format!(
            "#!lua name=l{n}\nredis.register_function('f{n}', function() end) --{}",
            "x".repeat(500_000)
        ))
    });
    let script = vec![b"SCRIPT".to_vec(), b"LOAD".to_vec(), SCRIPT.into()];
    large.chain([load(LIBRARY.to_owned()), script, words("SET k 1")]).collect()
}

const STRINGS: &[Group] = &[G::String, G::Bitmap];
const KEYS: &[Group] = &[G::String, G::Generic, G::Server, G::Cluster];
const RANKED: &[Group] = &[G::SortedSet, G::Geo];

const fn state(name: &'static str, groups: &'static [Group], build: fn() -> Vec<Words>) -> State {
    State { name, groups, build }
}

pub(crate) static STATES: &[State] = &[
    state("a short string", &[G::String, G::PubSub, G::Connection, G::Transactions], || lines(&["SET k 7"])),
    state("a long string", STRINGS, || twice(vec![words(&format!("SET k {}", "1".repeat(4 * LONG_BYTES)))])),
    state("a long string of zeroes", &[G::Bitmap], || lines(&["SETRANGE k 4000000 x"])),
    state("a dense HyperLogLog", &[G::HyperLogLog], || filled("PFADD k", ELEMENTS, |n| n.to_string())),
    state("a sparse HyperLogLog", &[G::HyperLogLog], || filled("PFADD k", MANY, |n| n.to_string())),
    state("a list", &[G::List], || filled("RPUSH k", ELEMENTS, |n| format!("e{n}"))),
    state("a list of tiny elements", &[G::List], || {
        filled("RPUSH k", 5 * ELEMENTS, |n| (6 + n % 2).to_string())
    }),
    state("a list with long elements", &[G::List], || filled("RPUSH k", ELEMENTS, mixed)),
    state("a set", &[G::Set], || twice(filled("SADD k", ELEMENTS, |n| n.to_string()))),
    state("a set of integers", &[G::Set], || twice(filled("SADD k", 512, |n| (n << 40).to_string()))),
    state("a packed set", &[G::Set, G::SortedSet], || twice(filled("SADD k", 128, |n| format!("e{n}")))),
    state("a set of long members", &[G::Set], || twice(filled("SADD k", 4, long))),
    state("a set whose members expire", &[G::Set], || {
        looped(ELEMENTS, &format!("'SADDEX', 'k', 'PXAT', {LATER_MS} + i, 'MEMBERS', 1, i"))
    }),
    state("a packed set whose members expire", &[G::Set], || {
        looped(127, &format!("'SADDEX', 'k', 'PXAT', {LATER_MS} + i, 'MEMBERS', 1, i"))
    }),
    state("a hash", &[G::Hash], || filled("HSET k", ELEMENTS, |n| format!("{n} {n}"))),
    state("a packed hash", &[G::Hash], || filled("HSET k", 512, |n| format!("{} 1", 511 - n))),
    state("a hash of long fields", &[G::Hash], || {
        filled("HSET k", 2, |n| format!("{} {1} {1} 1", 7 - n, long(n)))
    }),
    state("a hash whose fields expire", &[G::Hash], || {
        let expire = looped(ELEMENTS, &format!("'HPEXPIREAT', 'k', {LATER_MS} + i, 'FIELDS', 1, i"));
        [filled("HSET k", ELEMENTS, |n| format!("{n} {n}")), expire].concat()
    }),
    state("a packed hash whose fields expire", &[G::Hash], || {
        let expire = looped(512, &format!("'HPEXPIREAT', 'k', {LATER_MS} + i, 'FIELDS', 1, i"));
        [filled("HSET k", 512, |n| format!("{n} 1")), expire].concat()
    }),
    state("a sorted set", &[G::SortedSet], || {
        twice(filled("ZADD k", ELEMENTS / 2, |n| format!("{n}.5 {n}")))
    }),
    state("a packed sorted set", RANKED, || twice(filled("ZADD k", 128, |n| format!("{n} {n}")))),
    state("a sorted set with long members", RANKED, || {
        filled("ZADD k", ELEMENTS, |n| format!("0 {}", mixed(n)))
    }),
    state("places", &[G::Geo], || filled("GEOADD k", ELEMENTS / 2, |n| format!("1.{n} 1 {n}"))),
    state("a stream", &[G::Stream], stream),
    state("pending entries", &[G::Stream], pending),
    state("pending entries that were trimmed", &[G::Stream], || {
        [pending(), lines(&["XTRIM k MAXLEN 0"])].concat()
    }),
    state("entries with many or long fields", &[G::Stream], || {
        let fields: Vec<String> = (0..ELEMENTS).map(|n| format!("{n} 1")).collect();
        let add = [format!("XADD k 1-0 f {}", long(0)), format!("XADD k 7-0 {}", fields.join(" "))];
        lines(&[&add[0], &add[1], "XGROUP CREATE k g 0", "XREADGROUP GROUP g c STREAMS k >"])
    }),
    state("many consumers", &[G::Stream], || {
        [
            lines(&["XGROUP CREATE k g 0 MKSTREAM"]),
            looped(5 * ELEMENTS, "'XGROUP', 'CREATECONSUMER', 'k', 'g', i"),
        ]
        .concat()
    }),
    state("many groups", &[G::Stream], || {
        [stream(), looped(2 * MANY, "'XGROUP', 'CREATE', 'k', i, '$'")].concat()
    }),
    state("many producers", &[G::Stream], || looped(ELEMENTS / 4, "'XADD', 'k', 'IDMP', i, 1, '*', 'f', i")),
    state("many streams", &[G::Stream], || {
        [lines(&["XGROUP CREATE k g 0 MKSTREAM"]), each(MANY, |n| format!("XGROUP CREATE k{n} g 0 MKSTREAM"))]
            .concat()
    }),
    state("an array", &[G::Array], || filled("ARINSERT k", ELEMENTS, |n| format!("{n}.000000001"))),
    state("an array with long elements", &[G::Array], || {
        filled("ARINSERT k", ELEMENTS, |n| if n == 0 { long(n).repeat(4) } else { mixed(n) })
    }),
    state("an array of long elements", &[G::Array], || {
        filled("ARINSERT k", 60, |n| format!("{}{n}", "x".repeat(100_000)))
    }),
    state("a sparse array", &[G::Array], || filled("ARMSET k", ELEMENTS, |n| format!("{} 1", n << 24))),
    state("a Bloom filter", &[G::Bloom], || lines(&["BF.RESERVE k 0.01 3000000", "BF.ADD k 7"])),
    state("a Bloom filter of many layers", &[G::Bloom], || {
        [lines(&["BF.RESERVE k 0.01 20 EXPANSION 1"]), each(2 * MANY, |n| format!("BF.ADD k {n}"))].concat()
    }),
    state("no Bloom filter", &[G::Bloom], || lines(&["BF.ADD j 7"])),
    state("a document", &[G::Json], || {
        let members: Vec<String> = (0..ELEMENTS / 2).map(|n| format!("\"m{n}\":{n}")).collect();
        let elements = vec!["true"; ELEMENTS].join(",");
        let text = "x".repeat(LONG_BYTES);
        lines(&[&format!(
            "JSON.SET k $ {{\"o\":{{{}}},\"a\":[{elements}],\"s\":\"{text}\"}}",
            members.join(",")
        )])
    }),
    state("keys that expire", KEYS, || {
        [lines(&["SET k 1"]), looped(ELEMENTS, &format!("'SET', 'k' .. i - 1, 1, 'PXAT', {LATER_MS} + i"))]
            .concat()
    }),
    state(BLOCKED, &[G::String, G::List, G::Generic, G::Server], waiters),
    state("watched keys", KEYS, || {
        [lines(&["SET k 1"]), filled("WATCH", ELEMENTS, |n| format!("k{n}"))].concat()
    }),
    state("libraries", &[G::Scripting], libraries),
];
