//! Generates calls from a command's grammar, with arguments that reach the large parts of a state.

use std::{cmp::Ordering, fmt, ops::Range};

use meridian_command::{
    CommandSpec, Group,
    doc::{Arg, ArgFlags, ArgKind},
};

use crate::{
    shard::{Shard, Words},
    states::{ELEMENTS, LIBRARY, MANY, SCRIPT, SCRIPT_SHA, State},
};

/// Bytes of a long argument.
const LONG_BYTES: usize = 256 << 10;
/// The most words and bytes of all calls in a loop.
const LOOP_WORDS: usize = 8000;
const LOOP_BYTES: usize = 2 << 20;

/// A word of a call. Some change from round to round, so that a loop does not settle on a call without effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Word {
    Text(Vec<u8>),
    /// A name that no earlier round has used.
    Fresh(usize),
    /// A number that falls with every round.
    Falling(usize),
    /// A number that is one higher in every other round.
    Swinging(usize),
}

pub(crate) struct Call {
    pub(crate) spec: &'static CommandSpec,
    words: Vec<Word>,
}

impl Call {
    pub(crate) fn words(&self, round: usize) -> Words {
        let has = |key: &[u8]| self.words.iter().any(|word| matches!(word, Word::Text(text) if text == key));
        // Two keys change places in every round, so a value that one round has moved is moved back by the next.
        let turns = round % 2 == 1 && has(b"k") && has(b"j");
        let text = |word: &Word| match word {
            Word::Text(text) if turns && text == b"k" => b"j".to_vec(),
            Word::Text(text) if turns && text == b"j" => b"k".to_vec(),
            Word::Text(text) => text.clone(),
            Word::Fresh(number) => format!("new{round}:{number}").into_bytes(),
            Word::Falling(first) => first.saturating_sub(round).to_string().into_bytes(),
            Word::Swinging(low) => (low + round % 2).to_string().into_bytes(),
        };
        self.words.iter().map(text).collect()
    }

    /// The rounds of a loop: `most`, or fewer of a large call.
    pub(crate) fn rounds(&self, most: usize) -> usize {
        let bytes: usize = self.words(0).iter().map(Vec::len).sum();
        most.min(LOOP_WORDS / self.words.len()).min(LOOP_BYTES / bytes).max(2)
    }

    /// The calls of these rounds. A command without keys works on the whole database, so each round writes a key first.
    pub(crate) fn in_loop(&self, rounds: Range<usize>) -> Vec<Words> {
        let write =
            self.spec.keys.is_empty().then(|| vec![b"SET".to_vec(), b"other".to_vec(), b"1".to_vec()]);
        rounds.flat_map(|round| write.clone().into_iter().chain([self.words(round)])).collect()
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN: usize = 14;
        let words = self.words(0);
        let show = |word: &Vec<u8>| match word.len() {
            0..40 => word.escape_ascii().to_string(),
            bytes => format!("<{bytes} bytes>"),
        };
        write!(f, "{}", words.iter().take(SHOWN).map(show).collect::<Vec<_>>().join(" "))?;
        let last = if words.len() > SHOWN { words.last() } else { None };
        match last {
            Some(last) => write!(f, " <{} words> {}", words.len(), show(last)),
            None => Ok(()),
        }
    }
}

impl Ord for Call {
    fn cmp(&self, other: &Call) -> Ordering {
        self.words.cmp(&other.words)
    }
}

impl PartialOrd for Call {
    fn partial_cmp(&self, other: &Call) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Call {
    fn eq(&self, other: &Call) -> bool {
        self.words == other.words
    }
}

impl Eq for Call {}

/// How often the repeatable arguments of a call occur.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Repeats {
    Once,
    Twice,
    /// [`MANY`] times the same key or element.
    Same,
    /// [`MANY`] different ones.
    Different,
}

pub(crate) struct Generator {
    spec: &'static CommandSpec,
    /// A payload of the state's main key, or of its libraries.
    payload: Vec<u8>,
    random: u64,
    /// The number of the plain call that is being made. It decides every choice, in place of `random`.
    plain: Option<usize>,
    /// The keys or elements in a call with many.
    many: usize,
    repeats: Repeats,
    words: Vec<Word>,
    keys: usize,
}

impl Generator {
    pub(crate) fn new(spec: &'static CommandSpec, state: &State, shard: &Shard) -> Generator {
        let mut payload = Vec::new();
        if spec.docs.args.iter().any(|arg| arg.name == "serialized-value") {
            let reply = shard.read(if spec.keys.is_empty() { &["FUNCTION", "DUMP"] } else { &["DUMP", "k"] });
            let body = reply.iter().position(|byte| *byte == b'\n').unwrap() + 1;
            payload = reply[body..].strip_suffix(b"\r\n").unwrap_or_default().to_vec();
        }
        let seed = spec.name.bytes().chain(state.name.bytes());
        let random = seed.fold(0, |sum: u64, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        Generator {
            spec,
            payload,
            random,
            plain: None,
            many: state.many(),
            repeats: Repeats::Once,
            words: Vec::new(),
            keys: 0,
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        if let Some(number) = self.plain {
            return number % bound;
        }
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % bound
    }

    fn choose<T: Clone>(&mut self, pool: &[T]) -> T {
        pool[self.below(pool.len())].clone()
    }

    /// Calls on the main key without options, one with each value of the longest pool. Random calls may miss those.
    pub(crate) fn plain_calls(&mut self) -> Vec<Call> {
        let calls = (0..10).map(|number| {
            self.plain = Some(number);
            self.call_with(Repeats::Once)
        });
        let calls = calls.collect();
        self.plain = None;
        calls
    }

    pub(crate) fn call(&mut self) -> Call {
        let repeats =
            self.choose(&[Repeats::Once, Repeats::Once, Repeats::Twice, Repeats::Same, Repeats::Different]);
        self.call_with(repeats)
    }

    fn call_with(&mut self, repeats: Repeats) -> Call {
        self.repeats = repeats;
        self.words = self.spec.name.split('|').map(text).collect();
        self.keys = 0;
        self.args(self.spec.docs.args);
        Call { spec: self.spec, words: std::mem::take(&mut self.words) }
    }

    fn times(&self) -> usize {
        match self.repeats {
            Repeats::Once => 1,
            Repeats::Twice => 2,
            Repeats::Same | Repeats::Different => self.many,
        }
    }

    fn args(&mut self, args: &[Arg]) {
        for arg in args {
            if arg.flags.contains(ArgFlags::OPTIONAL) && (self.plain.is_some() || self.below(2) == 0) {
                continue;
            }
            self.words.extend(arg.token.map(text));
            let first = self.words.len();
            let keys = self.keys;
            self.value(arg);
            if arg.flags.contains(ArgFlags::MULTIPLE) {
                self.repeat(arg, first, self.keys > keys);
            }
        }
    }

    /// Repeats the words from `first` on. In a call with different elements, a key or the first word counts up.
    fn repeat(&mut self, arg: &Arg, first: usize, has_key: bool) {
        let mut once = self.words[first..].to_vec();
        for word in &mut once {
            if matches!(word, Word::Text(long) if long.len() > 100) && self.times() >= MANY {
                *word = text("7");
            }
        }
        for n in 1..self.times() {
            if arg.flags.contains(ArgFlags::MULTIPLE_TOKEN) {
                self.words.extend(arg.token.map(text));
            }
            let mut next = once.clone();
            match (self.repeats, next.as_mut_slice()) {
                (Repeats::Twice, [key, ..]) if has_key => *key = text("j"),
                (Repeats::Different, [key, ..]) if has_key => *key = text(&format!("k{n}")),
                (Repeats::Different, [.., Word::Fresh(number)] | [Word::Fresh(number), ..]) => *number = n,
                (Repeats::Different, [.., word] | [word, ..]) if *word == text("7") => {
                    *word = text(&n.to_string())
                }
                _ => {}
            }
            self.words.extend(next);
        }
    }

    fn value(&mut self, arg: &Arg) {
        let word = match arg.kind {
            ArgKind::PureToken => return,
            ArgKind::Block => return self.args(arg.parts),
            ArgKind::OneOf => {
                let one = self.below(arg.parts.len());
                return self.args(&arg.parts[one..=one]);
            }
            ArgKind::Key(_) => self.key(),
            ArgKind::KeyPattern(_) => text(self.choose(&["k", "#", "k*", "k*->7"])),
            ArgKind::Pattern => text(self.choose(&["*", "x*", "*1*1*1*x"])),
            ArgKind::UnixTime => text("5000000000"),
            ArgKind::Integer => self.integer(arg.name),
            ArgKind::Double => self.float(arg.name),
            ArgKind::String => self.string(arg.name),
        };
        self.words.push(word);
    }

    fn key(&mut self) -> Word {
        self.keys += 1;
        match (self.keys, self.below(8)) {
            (1, _) if self.plain.is_some() => text("k"),
            (1, 0) => Word::Text(vec![b'k'; LONG_BYTES]),
            (1, 1) | (2.., 0..4) => text("j"),
            _ => text("k"),
        }
    }

    fn integer(&mut self, name: &str) -> Word {
        match name {
            "numkeys" if self.spec.group == Group::Scripting => text("0"),
            "numkeys" | "numfields" | "nummembers" | "num-members" | "numids" => {
                text(&self.times().to_string())
            }
            "bit" | "db" | "destination-db" | "index1" | "index2" => text(self.choose(&["0", "1"])),
            "cursor" | "ttl" => text("0"),
            "start" if self.plain.is_some() => text("0"),
            _ => {
                let fixed = ["0", "1", "1", "7", "-1", "1000000", "1000000000000"].map(text);
                self.choose(
                    &[&fixed[..], &[Word::Falling(ELEMENTS / 2), Word::Falling(58), Word::Swinging(60)]]
                        .concat(),
                )
            }
        }
    }

    fn float(&mut self, name: &str) -> Word {
        text(match name {
            "min" | "score-min" => self.choose(&["-inf", "7"]),
            "max" | "score-max" => self.choose(&["+inf", "7"]),
            "radius" | "width" | "height" => self.choose(&["1", "10000"]),
            _ => self.choose(&["1", "0.5"]),
        })
    }

    fn string(&mut self, name: &str) -> Word {
        let is_json = self.spec.group == Group::Json;
        let pool: &[&str] = match (self.spec.group, name) {
            (_, "serialized-value") => return Word::Text(self.payload.clone()),
            (_, "group" | "groupname") => &["g", "g", "g", "g", "g", "g", "g", "new"],
            (_, "path") => {
                &["$", "$.a", "$.a", "$.o", "$.s", "$.o.m7", "$.a[7]", "$.a[*]", "$..*", "$.o.new"]
            }
            (_, "script") => &[SCRIPT],
            (_, "sha1") => &[SCRIPT_SHA],
            (_, "function") => &["f"],
            (_, "function-code") => &[LIBRARY],
            (_, "library-name") => &["l7"],
            (_, "fieldset-name") => &["\u{1}\0\0\0f", "\u{1}\0\0\0f\u{1}\0\0\0g"],
            (_, "type") => &["string"],
            (Group::Bitmap, "operation") => &["AND", "OR", "XOR", "NOT", "DIFF", "ONE"],
            (_, "encoding") => &["u8"],
            (_, "subcommand") => &["GETREG", "DECODE", "TODENSE"],
            (_, "ifdeq-digest" | "ifdne-digest") => &["0123456789abcdef"],
            (Group::Stream, "id") if self.spec.name == "XREADGROUP" => &["0", ">", ">"],
            (Group::Stream, "id" | "last-id") => &["0", "7", "7", "$", "20000", "30000"],
            (Group::Stream, "min-idle-time" | "threshold") => &["0", "7", "1000000"],
            (Group::Stream | Group::Array, "start") => &["-", "0", "7"],
            (Group::Stream | Group::Array, "end") => &["+", "7", "1000000"],
            (Group::SortedSet, "min" | "start") => &["0", "-", "[7"],
            (Group::SortedSet, "max" | "stop") => &["-1", "1000000", "+", "[7"],
            (_, "value") if is_json => &["7", "\"7\"", "[7]", "{\"m7\":null}"],
            _ => {
                let known = text(if name.starts_with("consumer") { "c" } else { "7" });
                if self.plain.is_some() {
                    return known;
                }
                return self.choose(&[
                    known.clone(),
                    known,
                    Word::Fresh(0),
                    Word::Text(vec![b'1'; LONG_BYTES]),
                ]);
            }
        };
        text(self.choose(pool))
    }
}

fn text(text: &str) -> Word {
    Word::Text(text.as_bytes().to_vec())
}
