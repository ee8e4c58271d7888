//! Restricts and adapts commands for HTTP.
//!
//! Commands that need a connection of their own, or could hold one indefinitely, are rejected or given a shorter
//! timeout. Arguments that Upstash treats differently from Redis are rewritten. The shards handle the differences that
//! depend on data ([`ExecutionMode::lenient`](meridian_command::wire::ExecutionMode::lenient)).

use std::{borrow::Cow, time::Duration};

use bytes::Bytes;
use meridian_command::{Command, EngineCommand, Group, ProxyCommand, ReplyError, number::parse_i64, resolve};
use smallvec::SmallVec;

/// The longest time that a request may block for stream entries (`XREAD BLOCK`). After that it gets the empty reply of
/// a timeout.
const BLOCK_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// The latest expiry time of a hash field, in seconds since 1970. It is in the year 4199.
const LAST_EXPIRY: i64 = ((1 << 46) - 1) / 1000;

/// A known command, and the number of words in its name.
pub(crate) type Resolved = Option<(Command, usize)>;

/// Admits a command, possibly rewriting its arguments, or returns a local reply instead. Unknown and malformed
/// commands are admitted, because the proxy has the right errors for them. `largest_word` is the maximum size of an
/// argument, in bytes.
pub(crate) fn admit(words: &mut [Cow<'_, [u8]>], largest_word: u64) -> Result<Resolved, LocalReply> {
    // Upstash accepts UNLINK without keys.
    if matches!(&*words, [name] if name.eq_ignore_ascii_case(b"UNLINK")) {
        return Err(LocalReply::NOTHING_DONE);
    }
    check(words, largest_word).map_err(|error| LocalReply::of(&error))
}

/// A reply that this crate produces itself, without passing the command to the proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LocalReply(Bytes);

impl LocalReply {
    const NOTHING_DONE: LocalReply = LocalReply(Bytes::from_static(b":0\r\n"));

    pub(crate) fn of(error: &ReplyError) -> LocalReply {
        let mut reply = Vec::new();
        error.write(&mut reply);
        LocalReply(reply.into())
    }

    /// The reply, encoded as RESP.
    pub(crate) fn reply(&self) -> &Bytes {
        &self.0
    }

    /// The error line, if the reply is an error.
    pub(crate) fn error(&self) -> Option<&[u8]> {
        self.0.strip_prefix(b"-")?.strip_suffix(b"\r\n")
    }
}

fn check(words: &mut [Cow<'_, [u8]>], largest_word: u64) -> Result<Resolved, ReplyError> {
    if let Some(word) = words.iter().find(|word| word.len() as u64 > largest_word) {
        let line = format!(
            "ERR max single record size exceeded. Limit: {largest_word} bytes, Actual: {} bytes",
            word.len()
        );
        return Err(ReplyError::from_text(line));
    }
    let call: SmallVec<&[u8], 8> = words.iter().map(|word| &**word).collect();
    let Ok((command, name)) = resolve(&call) else { return Ok(None) };
    let spec = command.spec();
    let waits = spec.may_block(&call);
    let times = spec.waits_at(&call);
    drop(call);
    if needs_connection(command) || waits && spec.group != Group::Stream {
        let name = spec.name.replace('|', " ");
        return Err(ReplyError::from_text(format!("ERR Command is not available over HTTP: '{name}'")));
    }
    if command == Command::Engine(EngineCommand::Hexpireat)
        && let Some(time) = words.get_mut(2)
        && parse_i64(time).is_some_and(|time| time > LAST_EXPIRY)
    {
        // Programs written for Upstash may pass milliseconds here. Clamp the time, so that their fields are kept.
        *time = Cow::Owned(LAST_EXPIRY.to_string().into_bytes());
    }
    if matches!(command, Command::Engine(EngineCommand::Xadd | EngineCommand::Xtrim)) {
        trim_exactly(words);
    }
    for at in times {
        if let Some(time) = words.get_mut(at) {
            shorten(time);
        }
    }
    Ok(Some((command, name)))
}

/// Makes XADD and XTRIM trim exactly. With `~`, Redis may keep a hundred extra entries, whereas Upstash keeps hardly
/// any.
fn trim_exactly(words: &mut [Cow<'_, [u8]>]) {
    let is_one_of =
        |word: &Cow<'_, [u8]>, names: &[&[u8]]| names.iter().any(|name| word.eq_ignore_ascii_case(name));
    let before: [&[u8]; 4] = [b"NOMKSTREAM", b"KEEPREF", b"DELREF", b"ACKED"];
    let at = words.iter().skip(2).position(|word| !is_one_of(word, &before)).unwrap_or_default();
    if let Some([strategy, how, _, rest @ ..]) = words.get_mut(at + 2..)
        && is_one_of(strategy, &[b"MAXLEN", b"MINID"])
        && **how == *b"~"
        // Redis accepts LIMIT only with `~`.
        && !rest.first().is_some_and(|option| is_one_of(option, &[b"LIMIT"]))
    {
        *how = Cow::Borrowed(b"=");
    }
}

/// Whether a command sets or depends on connection state that outlives it.
fn needs_connection(command: Command) -> bool {
    use ProxyCommand as C;
    matches!(
        command,
        Command::Proxy(
            C::Multi
                | C::Exec
                | C::Discard
                | C::Watch
                | C::Unwatch
                | C::Subscribe
                | C::Unsubscribe
                | C::Psubscribe
                | C::Punsubscribe
                | C::Ssubscribe
                | C::Sunsubscribe
                | C::Monitor
                | C::Sync
                | C::Psync
                | C::Hello
                | C::Auth
                | C::Select
                | C::Reset
                | C::Quit
                | C::ClientReply
                | C::ClientTracking
                | C::ClientCaching
                | C::ClientIdempotency
                | C::ClientNoTouch
                | C::HimportPrepare
                | C::HimportDiscard
                | C::HimportDiscardall
                | C::ClientNoEvict
        )
    )
}

/// Caps a blocking timeout at the maximum for HTTP requests. `time` is the argument after `BLOCK`, in milliseconds.
fn shorten(time: &mut Cow<'_, [u8]>) {
    let longest = BLOCK_TIMEOUT_MAX.as_millis() as i64;
    // 0 means no timeout. The command itself rejects an invalid value.
    if parse_i64(time).is_some_and(|time| time == 0 || time > longest) {
        *time = Cow::Owned(longest.to_string().into_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(call: &str) -> Result<String, String> {
        let mut words: Vec<Cow<'_, [u8]>> =
            call.split(' ').map(|word| Cow::Borrowed(word.as_bytes())).collect();
        admit(&mut words, 20).map_err(|answered| String::from_utf8_lossy(answered.reply()).into_owned())?;
        Ok(words.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn what_needs_a_connection_is_refused() {
        for call in ["multi", "SELECT 0", "client reply off", "BLPOP a 1", "WAIT 1 0", "subscribe a"] {
            let error = admitted(call).expect_err(call);
            assert!(error.starts_with("-ERR Command is not available over HTTP: '"), "{call}: {error}");
        }
        for call in ["GET a", "client setinfo LIB-NAME x", "nonsense", "GET", "XREAD STREAMS a 0"] {
            assert_eq!(admitted(call), Ok(call.to_owned()));
        }
        assert!(
            admitted("SET a 123456789012345678901").is_err_and(|error| error.contains("Actual: 21 bytes"))
        );
    }

    #[test]
    fn a_field_may_be_given_a_time_that_never_comes() {
        let call = |time: i64| format!("HEXPIREAT h {time} FIELDS 1 f");
        for (given, taken) in [(1_893_456_000, 1_893_456_000), (1_893_456_000_000, LAST_EXPIRY)] {
            assert_eq!(admitted(&call(given)), Ok(call(taken)));
        }
    }

    #[test]
    fn streams_are_trimmed_to_what_is_asked() {
        for (given, taken) in [
            ("XTRIM s MAXLEN ~ 30", "XTRIM s MAXLEN = 30"),
            ("xadd s nomkstream minid ~ 5 * f v", "xadd s nomkstream minid = 5 * f v"),
            ("XTRIM s MAXLEN ~ 30 LIMIT 10", "XTRIM s MAXLEN ~ 30 LIMIT 10"),
            ("XADD s * MAXLEN ~ f v", "XADD s * MAXLEN ~ f v"),
            ("XADD s MAXLEN", "XADD s MAXLEN"),
        ] {
            assert_eq!(admitted(given), Ok(taken.to_owned()));
        }
    }

    #[test]
    fn unlink_may_have_no_keys() {
        assert_eq!(admitted("unlink"), Err(":0\r\n".to_owned()));
        assert_eq!(admitted("unlink a"), Ok("unlink a".to_owned()));
    }

    #[test]
    fn nobody_waits_for_ever() {
        for (given, taken) in [("0", "10000"), ("5", "5"), ("10001", "10000"), ("x", "x")] {
            let call = |time: &str| format!("XREAD COUNT 1 block {time} STREAMS a $");
            assert_eq!(admitted(&call(given)), Ok(call(taken)));
            let call = |time: &str| format!("XREADGROUP GROUP block 0 BLOCK 7 BLOCK {time} STREAMS block 0");
            assert_eq!(admitted(&call(given)), Ok(call(taken)));
        }
        assert_eq!(admitted("XREAD BLOCK"), Ok("XREAD BLOCK".to_owned()));
    }
}
