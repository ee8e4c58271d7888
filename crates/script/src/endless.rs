//! Tests that the instruction limit bounds CPU time, by calling every function available to scripts in an endless loop
//! on large values. The costs of operations are calibrated with these tests.
//!
//! `cargo nextest run -p meridian-script ends_soon --no-capture` prints the time per counted instruction for each
//! loop.

use std::time::Duration;

use meridian_topology::Feature;

use crate::{
    Program, RunOptions, load_library,
    tests::{run_with, terms},
};

/// The loops, each as a name, setup code and a loop body.
const ENDLESS: &[(&str, &str, &str)] = &[
    ("nothing", "", ""),
    ("for", "", "for i = 1, 1e9 do end"),
    ("arithmetic", "local x = 1", "x = (x * 3 + 1) % 1000 / 7"),
    ("power", "local x = 1", "x = 1.7 ^ 3.3"),
    ("text as number", "local s = ('1'):rep(1e5)", "local x = s + 1"),
    ("tonumber", "local s = ('1'):rep(1e5)", "tonumber(s)"),
    ("tonumber with a base", "local s = ('1'):rep(1e5)", "tonumber(s, 7)"),
    ("small tables", "", "local x = {}"),
    ("small tables with fields", "", "local x = {a = 1, b = 2}"),
    ("closures", "", "local a local x = function() return a end"),
    ("tables that stay", "local t, i = {}, 0", "i = i % 2e5 + 1 t[i] = {i}"),
    ("concatenation", "local s = ('x'):rep(1e5)", "local x = s .. 1"),
    ("concatenation of long", "local s = ('x'):rep(1e7)", "local x = s .. s"),
    ("short texts", "local i = 0", "i = i + 1 local x = 'a' .. i"),
    ("texts that stay", "local t, i = {}, 0", "i = i % 2e5 + 1 t[i] = 'text' .. i"),
    ("long texts that differ little", "local t, i = {}, 0", "i = i % 2e4 + 1 t[i] = ('x'):rep(1000) .. i"),
    ("comparison", "local s = ('x'):rep(1e6) local a, b = s .. 1, s .. 2", "local x = a < b"),
    ("equality", "local s = ('x'):rep(1e6) local a, b = s .. 1, s .. 2", "local x = a == b"),
    ("length of a table", "local t = {} for i = 1, 1e6 do t[i] = i end t[1e6] = nil", "local x = #t"),
    (
        "far apart",
        "local t = {} for i = 1, 3e6 do t[i] = i end local i = 1",
        "i = (i * 1103515245 + 12345) % 3e6 local x = t[i + 1]",
    ),
    (
        "far apart by text",
        "local t, k = {}, {} for i = 1, 3e5 do k[i] = 'k' .. i t[k[i]] = i end local i = 1",
        "i = (i * 16807) % 3e5 local x = t[k[i + 1]]",
    ),
    ("metatables", "local t = {} for i = 1, 90 do t = setmetatable({}, {__index = t}) end", "local x = t.x"),
    (
        "a table that is rebuilt",
        "local t = {} for i = 1, 2 ^ 16 do t['k' .. i] = i end local i = 1",
        "t['k' .. i] = nil t['l' .. i] = 1 i = i + 1",
    ),
    (
        "arguments",
        "local t = {} for i = 1, 7000 do t[i] = i end local function f(...) while true do select('#', ...) end end",
        "f(unpack(t))",
    ),
    (
        "arguments in a table",
        "local t = {} for i = 1, 7000 do t[i] = i end local function f(...) while true do local t = {...} end end",
        "f(unpack(t))",
    ),
    ("coroutines", "local function f() for i = 1, 1000 do end end", "coroutine.wrap(f)()"),
    ("yield", "local f = coroutine.wrap(function() while true do coroutine.yield() end end)", "f()"),
    (
        "coroutine of a function of the library",
        "local s = ('x'):rep(1e6) local function f() return s:upper() end",
        "coroutine.wrap(f)()",
    ),
    ("errors", "", "pcall(error, 'x')"),
    ("errors of functions of the host", "", "pcall(cjson.decode, '[')"),
    ("xpcall", "", "xpcall(error, tostring)"),
    ("type", "", "type(1)"),
    ("getmetatable", "", "getmetatable('')"),
    ("setmetatable", "local t = {}", "setmetatable(t, t)"),
    ("tostring of a number", "", "tostring(1.5)"),
    ("tostring of a table", "", "tostring({})"),
    ("rawget", "local t = {}", "rawget(t, 1)"),
    ("next", "local t = {} for i = 1, 1e5 do t[i] = i end", "next(t)"),
    (
        "next of nothing",
        "local t = {} for i = 1, 1e6 do t[i] = i end for i = 1, 1e6 do t[i] = nil end",
        "next(t)",
    ),
    ("pairs", "local t = {} for i = 1, 1e5 do t['k' .. i] = i end", "for k, v in pairs(t) do end"),
    ("ipairs", "local t = {} for i = 1, 1e5 do t[i] = i end", "for k, v in ipairs(t) do end"),
    ("unpack", "local t = {} for i = 1, 7000 do t[i] = i end", "unpack(t)"),
    ("select", "local t = {} for i = 1, 7000 do t[i] = i end", "select(-1, unpack(t))"),
    ("loadstring", "local s = ('x = 1 '):rep(1e4)", "loadstring(s)"),
    ("loadstring of a comment", "local s = '--' .. ('x'):rep(1e6)", "loadstring(s)"),
    ("load", "", "local n = 0 load(function() n = n + 1 return n < 1000 and 'x = 1 ' or nil end)"),
    ("rep", "", "('x'):rep(1e6)"),
    ("rep of much", "", "('x'):rep(1e7)"),
    ("rep of long", "local s = ('x'):rep(1e5)", "s:rep(100)"),
    ("upper", "local s = ('x'):rep(1e6)", "s:upper()"),
    ("lower", "local s = ('X'):rep(1e6)", "s:lower()"),
    ("reverse", "local s = ('x'):rep(1e6) .. 'y'", "s:reverse()"),
    ("sub", "local s = ('x'):rep(1e6)", "s:sub(2)"),
    ("sub that differs", "local s, i = ('x'):rep(1e5), 0", "i = i % 1e4 + 1 s:sub(i)"),
    ("len", "local s = ('x'):rep(1e6)", "s:len()"),
    ("byte", "local s = ('x'):rep(1e6)", "s:byte(1, 7000)"),
    ("char", "local t = {} for i = 1, 7000 do t[i] = 65 end", "string.char(unpack(t))"),
    ("format of a number", "", "('%.14g'):format(1.1)"),
    ("format of many digits", "", "('%99.99f'):format(1e308)"),
    ("format of a small number", "", "('%.99e'):format(1e-300)"),
    ("format of an integer", "", "('%d'):format(1e15)"),
    ("format of a text", "local s = ('x'):rep(1e6)", "('%s'):format(s)"),
    ("format of a quoted text", "local s = ('x'):rep(1e6)", "('%q'):format(s)"),
    ("format of much", "local s = ('x'):rep(1e6)", "s:format()"),
    ("find of a text", "local s = ('x'):rep(1e6)", "s:find('y', 1, true)"),
    ("find of a long text", "local s = ('x'):rep(1e5) local p = ('x'):rep(5e4) .. 'y'", "s:find(p, 1, true)"),
    ("find", "local s = ('x'):rep(1e4)", "s:find('x-y')"),
    ("find of a set", "local s = ('x'):rep(1e4) local p = '[' .. ('ab'):rep(5e3) .. ']*y'", "s:find(p)"),
    ("match", "local s = ('x'):rep(1e6)", "s:match('x*')"),
    ("match of captures", "local s = ('x'):rep(1e4)", "s:match('(x*)(x*)y')"),
    ("gmatch", "local s = ('x '):rep(1e4)", "for w in s:gmatch('%a+') do end"),
    ("gsub", "local s = ('x'):rep(1e5)", "s:gsub('x', 'yy')"),
    ("gsub by long", "local s, r = ('x'):rep(100), ('y'):rep(1e5)", "s:gsub('x', r)"),
    ("gsub by a function", "local s = ('x'):rep(1e5)", "s:gsub('x', function() end)"),
    ("concat", "local t = {} for i = 1, 1e5 do t[i] = 'x' end", "table.concat(t, ',')"),
    ("concat of nothing", "local t = {} for i = 1, 1e5 do t[i] = '' end", "table.concat(t)"),
    ("concat of long", "local s, t = ('x'):rep(1e5), {} for i = 1, 100 do t[i] = s end", "table.concat(t)"),
    ("sort", "local t = {} for i = 1, 1e5 do t[i] = i * 7919 % 1e5 end", "table.sort(t)"),
    ("sort of the same", "local t = {} for i = 1, 1e5 do t[i] = 1 end", "table.sort(t)"),
    (
        "sort of long texts",
        "local s, t = ('x'):rep(1e4), {} for i = 1, 1000 do t[i] = s .. (i * 7919 % 1000) end",
        "table.sort(t)",
    ),
    (
        "sort by a function",
        "local t = {} for i = 1, 1e4 do t[i] = i * 7919 % 1e4 end",
        "table.sort(t, function(a, b) return a < b end)",
    ),
    (
        "insert at the front",
        "local t = {} for i = 1, 1e5 do t[i] = i end",
        "table.insert(t, 1, 1) table.remove(t)",
    ),
    (
        "remove from the front",
        "local t = {} for i = 1, 1e5 do t[i] = i end",
        "table.remove(t, 1) table.insert(t, 1)",
    ),
    ("insert", "local t = {}", "table.insert(t, 1) table.remove(t)"),
    ("getn", "local t = {}", "table.getn(t)"),
    ("maxn", "local t = {} for i = 1, 1e5 do t[i] = i end", "table.maxn(t)"),
    ("foreach", "local t = {} for i = 1, 1e5 do t[i] = i end", "table.foreach(t, function() end)"),
    ("foreachi", "local t = {} for i = 1, 1e5 do t[i] = i end", "table.foreachi(t, function() end)"),
    ("math.sin", "local f = math.sin", "f(1e10)"),
    ("math.exp", "local f = math.exp", "f(1.5)"),
    ("math.pow", "local f = math.pow", "f(1.5, 2.5)"),
    ("math.fmod", "local f = math.fmod", "f(1e300, 3)"),
    ("math.max", "local f = math.max", "f(1, 2)"),
    ("math.random", "local f = math.random", "f(1, 2)"),
    ("math.randomseed", "local f = math.randomseed", "f(1)"),
    ("os.clock", "local f = os.clock", "f()"),
    ("cjson.encode", "local t = {} for i = 1, 1000 do t[i] = 'element ' .. i end", "cjson.encode(t)"),
    (
        "cjson.encode of objects",
        "local t = {} for i = 1, 1000 do t['k' .. i] = {a = i + 0.5} end",
        "cjson.encode(t)",
    ),
    ("cjson.encode of a text", "local s = ('\\1'):rep(1e6)", "cjson.encode(s)"),
    (
        "cjson.encode of the same again and again",
        "local t = {1} for i = 1, 40 do t = {t, t} end",
        "cjson.encode(t)",
    ),
    (
        "cjson.decode",
        "local t = {} for i = 1, 1000 do t[i] = {a = i, b = 'x'} end local s = cjson.encode(t)",
        "cjson.decode(s)",
    ),
    ("cjson.decode of a text", "local s = cjson.encode(('x'):rep(1e6))", "cjson.decode(s)"),
    ("cjson.new", "", "cjson.new()"),
    ("cmsgpack.pack", "local t = {} for i = 1, 1000 do t['k' .. i] = i end", "cmsgpack.pack(t)"),
    ("cmsgpack.pack of a text", "local s = ('x'):rep(1e6)", "cmsgpack.pack(s)"),
    (
        "cmsgpack.unpack",
        "local t = {} for i = 1, 1000 do t['k' .. i] = i end local s = cmsgpack.pack(t)",
        "cmsgpack.unpack(s)",
    ),
    ("cmsgpack.unpack_one", "local s = cmsgpack.pack(('x'):rep(1e6))", "cmsgpack.unpack_one(s)"),
    (
        "struct.pack",
        "local f = ('i'):rep(1000) local t = {} for i = 1, 1000 do t[i] = i end",
        "struct.pack(f, unpack(t))",
    ),
    ("struct.pack of a text", "local s = ('x'):rep(1e6)", "struct.pack('s', s)"),
    ("struct.unpack", "local f, s = ('i'):rep(1000), ('x'):rep(4000)", "struct.unpack(f, s)"),
    ("struct.unpack of a text", "local s = ('x'):rep(1e6) .. '\\0'", "struct.unpack('s', s)"),
    ("struct.size", "local f = ('i'):rep(1e5)", "struct.size(f)"),
    ("bit.bor", "", "bit.bor(1, 2)"),
    ("bit.bor of many", "local t = {} for i = 1, 6000 do t[i] = i end", "bit.bor(unpack(t))"),
    ("bit.tohex", "", "bit.tohex(1)"),
    ("redis.sha1hex", "local s = ('x'):rep(1e6)", "redis.sha1hex(s)"),
    ("redis.error_reply", "local s = ('x'):rep(1e6)", "redis.error_reply(s)"),
    ("redis.status_reply", "local s = ('x'):rep(1e6)", "redis.status_reply(s)"),
    ("redis.log", "", "redis.log(redis.LOG_DEBUG, 'x')"),
    ("redis.setresp", "", "redis.setresp(3)"),
    ("redis.acl_check_cmd", "", "redis.acl_check_cmd('get', 'x')"),
    ("redis.call", "redis.call('set', 'x', 1)", "redis.call('get', 'x')"),
    ("redis.call of long", "redis.call('set', 'x', ('x'):rep(1e6))", "redis.call('get', 'x')"),
    ("redis.pcall", "", "redis.pcall('nothing')"),
    (
        "numbers that collide",
        "local t = {} for i = 1, 1e4 do t[1 + ((2 ^ 19 - i) * 2 ^ 32 + i) / 2 ^ 52] = i end",
        "local x = t[1.5]",
    ),
];

/// More loops, whose work is unbounded before [`Feature::ScriptBounds`]. `many` makes 7,000 arguments of one value.
const BOUNDED: &[(&str, &str, &str)] = &[
    (
        "a long mode of weak tables",
        "local m, t = {__mode = ('x'):rep(1e3):rep(1e4)}, {}",
        "t[#t + 1] = setmetatable({}, m)",
    ),
    (
        "loadstring of many jumps",
        "local s = 'local a if a then ' .. ('elseif a then '):rep(4e4) .. 'end'",
        "loadstring(s)",
    ),
    ("many results", "local function f(n) if n == 0 then return end return 1, f(n - 1) end", "f(15000)"),
    (
        "errors at the end of a long function",
        "local f = loadstring('local b ' .. ('b = 1 '):rep(1e5) .. 'while true do xpcall(function() bit.bor() end, type) end')",
        "f()",
    ),
    (
        "errors on a deep stack",
        "local function f(n) while n == 0 do pcall(bit.bor) end f(n - 1) end",
        "f(15000)",
    ),
    ("gfind", "", "('a'):rep(3000):gfind('a*a*a*a*a*b')()"),
    ("gfind of an unclosed set", "local p = '[' .. ('x'):rep(1e6)", "pcall((''):gfind(p))"),
    ("find from a fraction", "", "('a'):rep(3000):find('a*a*a*a*a*b', -0.5)"),
    ("gsub with a count that wraps", "", "('a'):rep(3000):gsub('a*a*a*a*a*b', '', -4294967295)"),
    ("gsub by nothing", "", "('x'):rep(1e6):gsub('', ('%0'):rep(1e6))"),
    ("a late error of a pattern", "local s = ('a'):rep(1000) .. 'cb'", "pcall(string.find, s, 'a*b%')"),
    ("find in nothing", "local p = ('x'):rep(1e6)", "(''):find(p)"),
    ("insert far before the front", "", "table.insert({}, -2147483647, 1)"),
    ("bit.bor of long texts", "", "bit.bor(many(('0'):rep(1e3):rep(1e4)))"),
    ("math.max of long texts", "", "math.max(many(('0'):rep(1e3):rep(1e4)))"),
    ("char of long texts", "", "string.char(many(('0'):rep(1e3):rep(1e4)))"),
    ("errors in a chunk with a long name", "local f = loadstring('bit.bor()', ('x'):rep(1e6))", "pcall(f)"),
    ("a long global", "local s = ('y'):rep(65000) local function f() return _G[s] end", "pcall(f)"),
    ("struct.size of many digits", "local f = 'i' .. ('0'):rep(1e6)", "struct.size(f)"),
    ("redis.acl_check_cmd of long", "local s = ('x'):rep(1e6)", "redis.acl_check_cmd('get', s)"),
    ("redis.acl_check_cmd of many", "", "redis.acl_check_cmd('mget', many(('x'):rep(1e5)))"),
    ("redis.pcall of many", "local function f(...) while true do redis.pcall(...) end end", "f(many(1 / 7))"),
    ("redis.debug of many", "local function f(...) while true do redis.debug(...) end end", "f(many('x'))"),
    (
        "a reply of long errors",
        "local t = {err = ('\\n'):rep(1e6)} for i = 1, 30 do t = {t, t} end",
        "return t",
    ),
    (
        "a reply of long formats",
        "local t = {verbatim_string = {format = ('x'):rep(1e6), string = ''}} for i = 1, 30 do t = {t, t} end",
        "return t",
    ),
    ("a reply that contains itself", "local t = {} for i = 1, 5e5 do t[i] = 1 end t[1] = t", "return t"),
];
const MANY: &str = "local function many(x) local t = {} for i = 1, 7000 do t[i] = x end return unpack(t) end";

fn bounded_terms() -> RunOptions {
    RunOptions {
        format: Feature::ScriptBounds.format(),
        instructions: INSTRUCTIONS,
        memory_bytes: 128 << 20,
        ..terms()
    }
}

#[test]
fn the_limit_interrupts_library_functions() {
    for (name, before, repeated) in BOUNDED {
        time_until_ended(name, before, repeated);
    }
}

#[test]
fn scripts_that_would_overflow_a_stack_get_errors() {
    for (script, error) in [
        ("('a'):rep(1e6):gfind(('a?'):rep(1e6))()", "pattern too complex"),
        ("('a'):rep(1e6):find(('a?'):rep(1e6), -0.5)", "pattern too complex"),
        ("unpack({1, 2, 3}, -2, 2147483647)", "too many results"),
        ("unpack({1, 2, 3}, 0, 2147483647)", "too many results"),
        ("unpack({1, 2, 3}, -2147483648, 2147483647)", "too many results"),
    ] {
        // Such an entry may be in the log of an earlier release.
        for terms in [terms(), bounded_terms()] {
            let reply = run_with(&terms, &format!("return {script}"), false);
            assert!(reply.contains(error), "{script}: {reply:.200}");
        }
    }
}

#[test]
fn an_error_in_a_finalizer_runs_no_handler_of_the_script() {
    // At one of these depths, the call of the finalizer overflows the C stack.
    for depth in 185..200 {
        let script = format!(
            "local function garbage() for i = 1, 1e5 do local t = {{}} end end \
             local function f(n) if n == 0 then xpcall(garbage, function() while true do end end) else pcall(f, n - 1) end end \
             for i = 1, 100 do pcall(bit.bor) end f({depth}) return 1"
        );
        let reply = run_with(&bounded_terms(), &script, false);
        assert!(reply == ":1\r\n" || reply.contains("exceeded its limit"), "{depth}: {reply}");
    }
}

#[test]
fn a_long_name_in_many_scopes_is_too_complex() {
    let name = "x".repeat(500_000);
    let script =
        format!("local {name} {} return {name} {}", "local function f() ".repeat(90), "end ".repeat(90));
    let reply = run_with(&terms(), &script, false);
    assert!(reply.contains("too complex"), "{reply:.200}");
}

#[test]
fn a_refused_search_is_charged_the_whole_limit() {
    let terms = bounded_terms();
    let reply = run_with(&terms, "return string.find(('a'):rep(1e5), ('a*'):rep(30) .. 'b')", false);
    assert!(reply.contains("exceeded its limit"), "{reply}");
    assert_eq!(crate::last_run_work() / terms.instructions, 1);
}

#[test]
fn the_metadata_of_a_library_is_bounded() {
    let load = |functions: u32| {
        let code = format!(
            "#!lua name=a\nlocal s = ('x'):rep(1e4) for i = 1, {functions} do \
             redis.register_function{{function_name = 'f' .. i, callback = function() end, description = s}} end"
        );
        load_library(&Program::library(code.as_bytes()), &bounded_terms()).map(drop)
    };
    load(500).unwrap();
    assert!(load(5000).unwrap_err().text().contains("exceeded its limit"));
}

/// The CPU time that this thread has used.
#[expect(
    unsafe_code,
    reason = "the standard library has no clock for it, and others keep the processor busy"
)]
fn processor_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only writes to `time`, which is a valid `timespec`.
    assert_eq!(unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) }, 0);
    Duration::new(time.tv_sec.cast_unsigned(), time.tv_nsec as u32)
}

/// A tenth of the default limit, which is meant to last a second or two. The test profile is only lightly optimized.
const INSTRUCTIONS: u64 = 10_000_000;

/// How many times longer than an empty loop another loop may take for the same instruction count. The bound is
/// relative, because speed varies between machines and over time on one machine.
const TIMES_LONGER_MAX: u32 = 20;

/// Each loop is measured this often, whatever the results.
const SAMPLES: usize = 3;

/// The loops are split among this many tests, so that each ends within the runner's timeout.
const PARTS: usize = 4;

/// The CPU time that a loop takes until the instruction limit stops it.
fn time_until_ended(name: &str, before: &str, repeated: &str) -> Duration {
    let started = processor_time();
    let ended = run_with(&bounded_terms(), &format!("{MANY} {before} while true do {repeated} end"), false);
    assert!(ended.contains("exceeded its limit"), "{name}: {ended}");
    processor_time() - started
}

fn end_soon(part: usize) {
    let mut slow = Vec::new();
    for (name, before, repeated) in ENDLESS.iter().chain(BOUNDED).skip(part).step_by(PARTS) {
        // Contention for the core or its caches can only slow a sample down.
        let fastest = |name: &str, before: &str, repeated: &str| {
            (0..SAMPLES).map(|_| time_until_ended(name, before, repeated)).min().unwrap()
        };
        let took = fastest(name, before, repeated);
        let time_max = fastest("empty", "", "") * TIMES_LONGER_MAX;
        println!("{:4} ns for an instruction: {name}", took.as_nanos() / u128::from(INSTRUCTIONS));
        if took > time_max {
            slow.push((name, took));
        }
    }
    assert!(slow.is_empty(), "{slow:?}");
}

mod timed {
    use super::*;

    /// The functions are listed by the sandbox itself, so that no alias is missed.
    #[test]
    fn every_function_ends_soon_with_extreme_arguments() {
        const NAMES: &str = "local names = {} for name, value in pairs(_G) do \
            if type(value) == 'function' then names[#names + 1] = name end \
            if type(value) == 'table' and name ~= '_G' then for inner, f in pairs(value) do \
            if type(f) == 'function' then names[#names + 1] = name .. '.' .. inner end end end end \
            return table.concat(names, ' ')";
        const VALUES: [&str; 8] = [
            "-0.5",
            "2 ^ 31 - 1",
            "-2 ^ 31",
            "0 / 0",
            "{1, 2, 3}",
            "('a'):rep(300)",
            "'a*a*a*a*a*b'",
            "type",
        ];
        let terms = RunOptions { instructions: 100_000, memory_bytes: 1 << 20, ..bounded_terms() };
        let names = run_with(&terms, NAMES, false);
        assert!(names.contains(" string.gfind "), "{names}");
        for name in names.split_whitespace().skip(1) {
            for number in 0..VALUES.len().pow(3) {
                let args =
                    [0, 1, 2].map(|place| VALUES[number / VALUES.len().pow(place) % VALUES.len()]).join(", ");
                let started = processor_time();
                run_with(
                    &terms,
                    &format!("local f = {name}({args}) if type(f) == 'function' then f() end"),
                    false,
                );
                assert!(processor_time() - started < Duration::from_millis(500), "{name}({args})");
            }
        }
    }

    #[test]
    fn a_script_in_an_endless_loop_ends_soon_1() {
        end_soon(0);
    }

    #[test]
    fn a_script_in_an_endless_loop_ends_soon_2() {
        end_soon(1);
    }

    #[test]
    fn a_script_in_an_endless_loop_ends_soon_3() {
        end_soon(2);
    }

    #[test]
    fn a_script_in_an_endless_loop_ends_soon_4() {
        end_soon(3);
    }
}
