//! Parses the path, query and body of a REST request into commands.

use std::{borrow::Cow, collections::BTreeMap, fmt};

use base64::{Engine, engine::general_purpose::STANDARD};
use meridian_command::{Command, ReplyError};
use meridian_proxy::Calls;
use percent_encoding::percent_decode_str;
use serde_json::value::RawValue;
use smallvec::SmallVec;

use crate::{
    attempt::Write,
    encoding::without_bom,
    limits::{LocalReply, admit},
};

/// The endpoint that the first segment of a path selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RestEndpoint {
    /// A single command: the words of the path, or the body if the path has none.
    Command(Vec<Vec<u8>>),
    /// `/pipeline`: commands that are executed in order, but not atomically.
    Pipeline,
    /// `/multi-exec`: commands that are executed atomically.
    Transaction,
    /// An event stream, with the command that starts it.
    Events(Vec<Vec<u8>>),
}

impl RestEndpoint {
    /// Parses a request path.
    pub(crate) fn of(path: &str) -> RestEndpoint {
        let path = path.strip_prefix('/').unwrap_or(path);
        let path = path.strip_prefix('/').unwrap_or(path);
        let path = path.strip_suffix('/').unwrap_or(path);
        if path.is_empty() {
            return RestEndpoint::Command(Vec::new());
        }
        let words = || path.split('/').map(|word| percent_decode_str(word).collect()).collect();
        match path.split('/').next() {
            Some("pipeline") if path == "pipeline" => RestEndpoint::Pipeline,
            Some("multi-exec") if path == "multi-exec" => RestEndpoint::Transaction,
            Some("subscribe" | "psubscribe" | "monitor") => RestEndpoint::Events(words()),
            _ => RestEndpoint::Command(words()),
        }
    }
}

/// The decoded parameters of a query, in order. A missing or empty value is `None`.
pub(crate) fn parameters(query: &str) -> impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> {
    let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).collect::<Vec<u8>>();
    query.split('&').filter(|pair| !pair.is_empty()).map(move |pair| match pair.split_once('=') {
        Some((name, value)) if !value.is_empty() => (decode(name), Some(decode(value))),
        Some((name, _)) => (decode(name), None),
        None => (decode(pair), None),
    })
}

/// The `_token` query parameter, for clients that cannot send headers. A `+` in it is not decoded as a space.
pub(crate) fn token(query: &str) -> Option<Vec<u8>> {
    let value = query.split('&').find_map(|pair| pair.strip_prefix("_token="))?;
    Some(percent_decode_str(value).collect())
}

/// The commands of a request.
#[derive(Debug, Default)]
pub(crate) struct RequestCommands {
    /// The commands that the proxy executes.
    pub(crate) calls: Calls,
    /// The replies to the commands that this crate answers itself, by their position in the request.
    pub(crate) answered: BTreeMap<usize, LocalReply>,
    /// Whether a command may wait for stream entries and take them, which it must not do for a client that has left.
    pub(crate) takes_entries: bool,
    /// The calls that may write.
    pub(crate) writes: SmallVec<Write, 2>,
}

/// The error line for a body that cannot be parsed into commands.
#[derive(Debug, derive_more::Display)]
pub(crate) struct MalformedBody(String);

impl MalformedBody {
    fn new(reason: impl fmt::Display, example: &str) -> MalformedBody {
        MalformedBody(format!("ERR invalid request: {reason}; a command is written like {example}"))
    }
}

const ONE: &str = r#"["SET","key","value"]"#;
const MANY: &str = r#"[["SET","key","value"],["GET","key"]]"#;

impl RequestCommands {
    /// An empty list with room for the words in a JSON body.
    fn for_body(body: &[u8]) -> RequestCommands {
        RequestCommands { calls: Calls::with_capacity(body.len()), ..RequestCommands::default() }
    }

    /// The number of commands, including those answered locally.
    pub(crate) fn len(&self) -> usize {
        self.calls.len() + self.answered.len()
    }

    /// Makes each command execute only once, however often the request is retried with this idempotency key.
    ///
    /// # Errors
    /// Fails if the key is empty or too long.
    pub(crate) fn set_idempotency_key(&mut self, key: &[u8]) -> Result<(), ReplyError> {
        let places = (0..self.len()).filter(|place| !self.answered.contains_key(place));
        self.calls.set_idempotency_key(key, places.filter_map(|place| u32::try_from(place).ok()))
    }

    fn add(&mut self, words: &mut [Cow<'_, [u8]>], largest_word: u64) {
        match admit(words, largest_word) {
            Ok(resolved) => {
                if let Some((Command::Engine(command), name)) = resolved
                    && command.spec().is_write()
                {
                    self.writes.push(Write { call: self.calls.len(), command, name });
                }
                self.takes_entries |=
                    words.first().is_some_and(|name| name.eq_ignore_ascii_case(b"XREADGROUP"));
                for word in words.iter() {
                    self.calls.word(word);
                }
                self.calls.end();
            }
            Err(answered) => {
                let place = self.len();
                self.answered.insert(place, answered);
            }
        }
    }

    /// Parses the commands of a request to `endpoint`. For an event stream, that is the command that starts it.
    pub(crate) fn of(
        endpoint: RestEndpoint,
        query: &str,
        body: &[u8],
        largest_word: u64,
    ) -> Result<RequestCommands, MalformedBody> {
        match endpoint {
            RestEndpoint::Command(words) if words.is_empty() => {
                RequestCommands::one(without_bom(body), largest_word)
            }
            RestEndpoint::Command(words) => Ok(RequestCommands::in_path(words, query, body, largest_word)),
            RestEndpoint::Pipeline | RestEndpoint::Transaction => {
                RequestCommands::many(without_bom(body), largest_word)
            }
            RestEndpoint::Events(words) => {
                let mut commands = RequestCommands::default();
                for word in words.iter() {
                    commands.calls.word(word);
                }
                commands.calls.end();
                Ok(commands)
            }
        }
    }

    /// Builds one command from the words of the path, then the body as one argument, then the options in the query.
    fn in_path(words: Vec<Vec<u8>>, query: &str, body: &[u8], largest_word: u64) -> RequestCommands {
        let mut words: Vec<Cow<'_, [u8]>> = words.into_iter().map(Cow::Owned).collect();
        if !body.is_empty() {
            words.push(Cow::Borrowed(body));
        }
        for (name, value) in parameters(query).filter(|(name, _)| name != b"_token") {
            words.push(Cow::Owned(name));
            words.extend(value.map(Cow::Owned));
        }
        let mut commands = RequestCommands::default();
        commands.add(&mut words, largest_word);
        commands
    }

    /// Parses one command from a JSON array.
    fn one(body: &[u8], largest_word: u64) -> Result<RequestCommands, MalformedBody> {
        let words: Vec<&RawValue> =
            serde_json::from_slice(body).map_err(|error| MalformedBody::new(error, ONE))?;
        if words.is_empty() {
            return Err(MalformedBody::new("it is empty", ONE));
        }
        let mut commands = RequestCommands::for_body(body);
        commands.read(&words, largest_word);
        Ok(commands)
    }

    /// Parses several commands from a JSON array of arrays.
    fn many(body: &[u8], largest_word: u64) -> Result<RequestCommands, MalformedBody> {
        let all: Vec<Vec<&RawValue>> =
            serde_json::from_slice(body).map_err(|error| MalformedBody::new(error, MANY))?;
        if all.is_empty() {
            return Err(MalformedBody::new("there is no command", MANY));
        }
        if let Some(place) = all.iter().position(Vec::is_empty) {
            return Err(MalformedBody::new(format!("command {}: it is empty", place + 1), MANY));
        }
        let mut commands = RequestCommands::for_body(body);
        for words in &all {
            commands.read(words, largest_word);
        }
        Ok(commands)
    }

    /// Adds a command. An invalid argument fails only this command and not the request, because the SDKs batch
    /// unrelated commands into one request.
    fn read(&mut self, words: &[&RawValue], largest_word: u64) {
        match arguments(words) {
            Ok(mut read) => self.add(&mut read, largest_word),
            Err(reason) => {
                let place = self.len();
                let error = ReplyError::from_text(MalformedBody::new(reason, ONE).0);
                self.answered.insert(place, LocalReply::of(&error));
            }
        }
    }
}

fn arguments<'a>(words: &[&'a RawValue]) -> Result<Vec<Cow<'a, [u8]>>, String> {
    let mut read: Vec<Cow<'a, [u8]>> = Vec::with_capacity(words.len());
    for (place, raw) in words.iter().enumerate() {
        let json = raw.get();
        match word(json) {
            Some(word) => read.push(word),
            None if json == "null" && is_time_of_xclaim(&read) => {
                read.pop();
            }
            None if json == "null" => {
                return Err(format!("argument {place} is null; perhaps a variable is undefined"));
            }
            None => {
                return Err(format!(
                    "argument {place} is neither a string nor a number; write it as a string"
                ));
            }
        }
    }
    Ok(read)
}

/// Whether the next word is the value of `TIME` in `XCLAIM`. Up to version 1.38, `@upstash/redis` sends this option whenever
/// there is an `IDLE`, and `null` for its value if it has none.
fn is_time_of_xclaim(read: &[Cow<'_, [u8]>]) -> bool {
    let is =
        |word: Option<&Cow<'_, [u8]>>, name: &[u8]| word.is_some_and(|word| word.eq_ignore_ascii_case(name));
    is(read.first(), b"XCLAIM") && is(read.last(), b"TIME")
}

/// Converts a JSON value to an argument; `None` for null, an array, or an object other than `{"base64":"…"}`. A number keeps its exact text, so
/// nothing is rounded.
fn word(json: &str) -> Option<Cow<'_, [u8]>> {
    match json.as_bytes().first()? {
        b'"' if !json.contains('\\') => Some(Cow::Borrowed(&json.as_bytes()[1..json.len() - 1])),
        b'"' => unescape(json).map(Cow::Owned),
        b'{' => binary(json).map(Cow::Owned),
        b'n' | b'[' => None,
        _ => Some(Cow::Borrowed(json.as_bytes())),
    }
}

/// Decodes `{"base64":"…"}`, the form of an argument that is not text.
fn binary(json: &str) -> Option<Vec<u8>> {
    #[derive(serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Binary {
        base64: String,
    }

    STANDARD.decode(serde_json::from_str::<Binary>(json).ok()?.base64).ok()
}

/// Decodes a JSON string that contains escapes. A lone surrogate becomes U+FFFD.
fn unescape(json: &str) -> Option<Vec<u8>> {
    struct Text;

    impl serde::de::Visitor<'_> for Text {
        type Value = Vec<u8>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a string")
        }

        fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
            Ok(bytes.to_vec())
        }
    }

    let mut deserializer = serde_json::Deserializer::from_str(json);
    let mut bytes = serde::Deserializer::deserialize_bytes(&mut deserializer, Text).ok()?;
    // serde_json encodes a lone surrogate like a character, in three bytes that valid UTF-8 never contains.
    for at in 0..bytes.len().saturating_sub(2) {
        if bytes[at] == 0xed && bytes[at + 1] >= 0xa0 {
            bytes[at..at + 3].copy_from_slice("\u{fffd}".as_bytes());
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(commands: &RequestCommands) -> Vec<Vec<String>> {
        let text = |word: &[u8]| word.escape_ascii().to_string();
        (0..commands.calls.len()).map(|call| commands.calls.words(call).map(text).collect()).collect()
    }

    #[test]
    fn a_path_is_a_command_unless_it_is_an_endpoint() {
        let command = |words: &[&str]| {
            RestEndpoint::Command(words.iter().map(|word| word.as_bytes().to_vec()).collect())
        };
        for (path, expected) in [
            ("/", command(&[])),
            ("//get/a/", command(&["get", "a"])),
            ("/set/a%2Fb/c+d%20e", command(&["set", "a/b", "c+d e"])),
            ("/set/a//b", command(&["set", "a", "", "b"])),
            ("/publish/pipeline/x", command(&["publish", "pipeline", "x"])),
            ("/pipeline", RestEndpoint::Pipeline),
            ("/pipeline/", RestEndpoint::Pipeline),
            ("/multi-exec", RestEndpoint::Transaction),
            ("/subscribe/a", RestEndpoint::Events(vec![b"subscribe".to_vec(), b"a".to_vec()])),
        ] {
            assert_eq!(RestEndpoint::of(path), expected, "{path}");
        }
        assert_eq!(RestEndpoint::of("/get/%ff"), RestEndpoint::Command(vec![b"get".to_vec(), vec![0xff]]));
    }

    #[test]
    fn the_body_is_an_argument_and_options_follow_it() {
        let words = vec![b"set".to_vec(), b"a".to_vec()];
        let commands = RequestCommands::in_path(words, "EX=100&_token=x%3D&NX&get=", b"[1]\xff", 100);
        assert_eq!(all(&commands), [["set", "a", "[1]\\xff", "EX", "100", "NX", "get"]]);
        assert_eq!(token("EX=1&_token=a+b%3D"), Some(b"a+b=".to_vec()));
        assert_eq!(token("my_token=a"), None);
    }

    #[test]
    fn json_is_taken_to_the_digit() {
        let body = r#"["SET", "a\u0000\ud83d\ude00\ud800é", 1.50, 1e21, 12345678901234567890, -0, true, ""]"#;
        let commands = RequestCommands::one(body.as_bytes(), 100).expect("well formed");
        let calls: Vec<Vec<u8>> = commands.calls.words(0).map(<[u8]>::to_vec).collect();
        let expected: Vec<Vec<u8>> =
            ["SET", "a\0😀\u{fffd}é", "1.50", "1e21", "12345678901234567890", "-0", "true", ""]
                .map(|word| word.as_bytes().to_vec())
                .into();
        assert_eq!(calls, expected);
    }

    #[test]
    fn what_is_no_command_is_explained() {
        for (body, reason) in [
            ("", "EOF while parsing"),
            ("{}", "expected a sequence"),
            ("[]", "it is empty"),
            (r#"["GET","a"] x"#, "trailing characters"),
        ] {
            let error = RequestCommands::one(body.as_bytes(), 100).expect_err(body).to_string();
            assert!(error.starts_with("ERR invalid request: ") && error.contains(reason), "{body}: {error}");
        }
        for (body, reason) in [
            ("[]", "there is no command"),
            (r#"["GET","a"]"#, "expected a sequence"),
            (r#"[["GET","a"],[]]"#, "command 2: it is empty"),
            ("[[\"GET\",\"\u{1}\"]]", "control character"),
        ] {
            let error = RequestCommands::many(body.as_bytes(), 100).expect_err(body).to_string();
            assert!(error.contains(reason), "{body}: {error}");
        }
        assert!(RequestCommands::one(b"[\"GET\",\"\xff\"]", 100).is_err());
    }

    #[test]
    fn answered_commands_keep_their_places() {
        let body = br#"[["MULTI"],["GET","a"],["SET","a",null],["GET","b"],["SET","a",{"b":1}],["UNLINK"]]"#;
        let commands = RequestCommands::many(body, 100).expect("well formed");
        assert_eq!(all(&commands), [["GET", "a"], ["GET", "b"]]);
        let text = |answered: &LocalReply| String::from_utf8_lossy(answered.reply()).into_owned();
        let answered: Vec<_> =
            commands.answered.iter().map(|(place, answered)| (*place, text(answered))).collect();
        let expected = [
            (0, "not available over HTTP"),
            (2, "invalid request: argument 2 is null; perhaps a variable is undefined"),
            (4, "invalid request: argument 2 is neither a string nor a number"),
            (5, ":0\r\n"),
        ];
        assert_eq!(answered.len(), expected.len());
        for ((place, error), (wanted, part)) in answered.iter().zip(expected) {
            assert!(*place == wanted && error.contains(part), "{place}: {error}");
        }
    }

    #[test]
    fn xclaim_may_have_a_time_that_is_null() {
        let body = br#"["XCLAIM","key","group","consumer",0,"1-1","IDLE",5,"TIME",null,"FORCE"]"#;
        let commands = RequestCommands::one(body, 100).expect("well formed");
        assert_eq!(
            all(&commands),
            [["XCLAIM", "key", "group", "consumer", "0", "1-1", "IDLE", "5", "FORCE"]]
        );
        let commands = RequestCommands::one(br#"["SET","TIME",null]"#, 100).expect("well formed");
        assert_eq!(commands.answered.len(), 1);
    }
}
