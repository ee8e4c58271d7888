//! Random calls with extreme arguments, from the grammar of the command table: a new command is tried without a line here.

use meridian_command::{
    CommandSpec,
    doc::{Arg, ArgFlags, ArgKind},
    rows,
};
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};

pub(crate) type Call = Vec<String>;

/// Keys that hold much of one type each. All are in one slot, so that transactions and scripts may use several.
const KEYS: [&str; 10] = [
    "{h}string",
    "{h}text",
    "{h}list",
    "{h}set",
    "{h}sorted-set",
    "{h}hash",
    "{h}stream",
    "{h}json",
    "{h}geo",
    "{h}new",
];
const INTEGERS: [&str; 14] = [
    "0",
    "1",
    "2",
    "-1",
    "20000",
    "-20000",
    "10000000",
    "-100000000",
    "536870000",
    "4294967295",
    "-4611686018427387904",
    "4611686018427387903",
    "9223372036854775807",
    "-9223372036854775808",
];
const FLOATS: [&str; 8] = ["0", "1", "-1", "50", "1e4000", "1e308", "inf", "-inf"];
const PATHS: [&str; 6] = ["$", "$[*]", "$..*", "$..*..*..*", "$[*,*,*,*,*,*,*,*]", "$[?(@==0)]"];
const SCRIPTS: [&str; 10] = [
    "while true do end",
    "local x = 1.2345678e300 while true do local s = x .. '' end",
    "local text = 'x' while true do text = text .. text end",
    "local all = {} for i = 1, 1e9 do all[i] = {i} end",
    "return string.find(string.rep('a', 1e5), string.rep('a*', 30) .. 'b')",
    "for i = 1, 1e9 do redis.pcall('SETRANGE', '{h}' .. i, 1e7, 'x') end",
    "for i = 1, 1e9 do redis.pcall('PUBLISH', 'news', string.rep('x', 1e6)) end",
    "for i = 1, 1e9 do redis.log(redis.LOG_WARNING, string.rep('x', 1e5)) end",
    "local t = {string.rep('x', 1e6)} for i = 1, 40 do t = {t, t} end return t",
    "local t = {1} for i = 1, 60 do t = {t, t} end return cjson.encode(t)",
];
/// Runs the call in its arguments again and again.
const REPEAT: &str = "local last for i = 1, 100000 do last = redis.pcall(unpack(ARGV)) end return last";

fn call(words: &[&str]) -> Call {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// Fills [`KEYS`].
pub(crate) fn victims() -> Vec<Call> {
    let many = |head: &[&str], words: fn(usize) -> Vec<String>| -> Call {
        call(head).into_iter().chain((0..10_000).flat_map(words)).collect()
    };
    vec![
        call(&["FLUSHALL"]),
        call(&["SET", "{h}string", &"a".repeat(2 << 20)]),
        call(&["SET", "{h}text", &"ab".repeat(4000)]),
        call(&["SET", &"a".repeat(200_000), "1"]),
        many(&["RPUSH", "{h}list"], |_| call(&["string"])),
        many(&["SADD", "{h}set"], |index| vec![index.to_string()]),
        many(&["ZADD", "{h}sorted-set"], |index| vec![index.to_string(); 2]),
        many(&["HSET", "{h}hash"], |index| vec![index.to_string(); 2]),
        many(&["GEOADD", "{h}geo"], |index| vec!["1".into(), format!("1.{index}"), index.to_string()]),
        many(&["XADD", "{h}stream", "*"], |index| vec![index.to_string(); 2]),
        call(&["XGROUP", "CREATE", "{h}stream", "0", "0"]),
        call(&["JSON.SET", "{h}json", "$", &format!("[{}0]", "0,".repeat(20_000))]),
    ]
}

pub(crate) struct Generator<'r> {
    pub(crate) random: &'r mut StdRng,
}

impl Generator<'_> {
    /// The calls of one connection or request, and whether they are a transaction.
    pub(crate) fn round(&mut self) -> (Vec<Call>, bool) {
        let one = self.call();
        let calls = match self.random.random_range(0..12) {
            0 | 3 => {
                let eval = self.choose(&["EVAL", "EVAL_RO"]);
                vec![call(&[&eval, REPEAT, "1", KEYS[0]]).into_iter().chain(one).collect()]
            }
            4 => vec![call(&[&self.choose(&["EVAL", "EVAL_RO"]), &self.choose(&SCRIPTS), "1", KEYS[0]])],
            1 | 2 => {
                let bytes: usize = one.iter().map(String::len).sum();
                vec![one; (2_000_000 / bytes).clamp(1, 300)]
            }
            _ => (0..self.random.random_range(1..12)).map(|_| self.call()).collect(),
        };
        (calls, self.random.random_bool(0.3))
    }

    fn call(&mut self) -> Call {
        // `CLIENT PAUSE` stops the attacker's own database, and with it the attack.
        let is_useful = |spec: &&CommandSpec| !spec.is_container() && spec.name != "CLIENT|PAUSE";
        let specs: Vec<&CommandSpec> = rows().filter(is_useful).collect();
        let spec = specs.choose(self.random).expect("there are commands");
        let mut call: Call = spec.name.split('|').map(str::to_owned).collect();
        self.args(spec, spec.docs.args, &mut call);
        call
    }

    fn args(&mut self, spec: &CommandSpec, args: &[Arg], call: &mut Call) {
        for arg in args {
            if arg.flags.contains(ArgFlags::OPTIONAL) && self.random.random_bool(0.5) {
                continue;
            }
            let is_multiple = arg.flags.contains(ArgFlags::MULTIPLE);
            let times = if is_multiple { *[1, 1, 2, 1000].choose(self.random).expect("some") } else { 1 };
            if let Some(count) = call.last_mut().filter(|last| *last == "numkeys") {
                *count = times.to_string();
            }
            let mut bytes = 0;
            for time in 0..times {
                if time == 0 || arg.flags.contains(ArgFlags::MULTIPLE_TOKEN) || arg.kind == ArgKind::OneOf {
                    call.extend(arg.token.map(str::to_owned));
                }
                self.value(spec, arg, call);
                bytes += call.last().map_or(0, String::len);
                if bytes > 1 << 20 || call.len() > 5000 {
                    break;
                }
            }
        }
    }

    fn value(&mut self, spec: &CommandSpec, arg: &Arg, call: &mut Call) {
        let text = match (arg.kind, arg.name) {
            (ArgKind::PureToken, _) => return,
            (ArgKind::Block, _) => return self.args(spec, arg.parts, call),
            (ArgKind::OneOf, _) => {
                let one = self.random.random_range(0..arg.parts.len());
                return self.args(spec, &arg.parts[one..=one], call);
            }
            // The number of keys follows once it is known.
            (_, "numkeys") => "numkeys".to_owned(),
            (ArgKind::Key(_), _) => self.key(spec),
            (ArgKind::KeyPattern(_), _) => self.choose(&["{h}*", "#", "{h}hash*->1"]),
            (ArgKind::Pattern, _) => match self.random.random_range(0..3) {
                0 => "*".to_owned(),
                1 => format!("*{}b", "a".repeat(100_000)),
                _ => "*a".repeat(1000) + "b",
            },
            (ArgKind::Integer | ArgKind::UnixTime, _) => self.choose(&INTEGERS),
            (ArgKind::Double, _) => self.choose(&FLOATS),
            (_, "script") => self.choose(&SCRIPTS),
            (_, "path") => self.choose(&PATHS),
            _ => match self.random.random_range(0..6) {
                0 => format!("\"{}\"", "a".repeat(50_000)),
                1 => self.choose(&["-", "+", "", "*", "-inf", "+inf", "default", "u63"]),
                2 => self.choose(&INTEGERS),
                _ => "0".to_owned(),
            },
        };
        call.push(text);
    }

    /// Mostly the key of the type that the command works on.
    fn key(&mut self, spec: &CommandSpec) -> String {
        let fitting = format!("{{h}}{}", spec.group.into_str());
        if KEYS.contains(&fitting.as_str()) && self.random.random_bool(0.7) {
            fitting
        } else {
            self.choose(&KEYS)
        }
    }

    fn choose(&mut self, pool: &[&str]) -> String {
        (*pool.choose(self.random).expect("no pool is empty")).to_owned()
    }
}
