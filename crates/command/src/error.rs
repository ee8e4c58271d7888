//! The error replies that clients see, and their texts.
//!
//! An error is one line that begins with its code. It is kept as bytes, because Redis quotes client input, which need
//! not be UTF-8.

mod arrays;
mod budget;
mod counters;
mod fields;
mod members;
#[macro_use]
mod outcome;
mod migration;
mod scripting;
mod streams;
mod users;

use std::borrow::Cow;

use crate::CommandSpec;

/// An error reply: a code and Redis' exact text.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, thiserror::Error)]
#[debug("ReplyError({:?})", self.text())]
#[error("{}", self.text())]
pub struct ReplyError(Cow<'static, [u8]>);

impl ReplyError {
    /// Creates an error from its whole line, code first and without the `-`: `ERR syntax error`.
    pub const fn new(line: &'static str) -> ReplyError {
        ReplyError(Cow::Borrowed(line.as_bytes()))
    }

    /// Creates an error from a line built at run time. Line breaks become spaces, so that the reply stays one line.
    pub fn from_text(line: impl Into<String>) -> ReplyError {
        ReplyError::from_bytes(line.into().into_bytes())
    }

    /// Like [`ReplyError::from_text`], for bytes. Trailing line breaks are dropped, as in Redis.
    pub fn from_bytes(mut line: Vec<u8>) -> ReplyError {
        while line.last().is_some_and(|byte| is_break(*byte)) {
            line.pop();
        }
        for byte in &mut line {
            if is_break(*byte) {
                *byte = b' ';
            }
        }
        ReplyError(Cow::Owned(line))
    }

    /// The error that an encoded reply is, or `None` for any other reply.
    pub fn from_reply(reply: &[u8]) -> Option<ReplyError> {
        reply.strip_prefix(b"-").map(|line| ReplyError::from_bytes(line.to_vec()))
    }

    /// The line without the leading `-` and the CRLF.
    pub fn line(&self) -> &[u8] {
        &self.0
    }

    /// The line as text for display, with invalid UTF-8 replaced.
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.0)
    }

    /// The first word: `ERR`, `WRONGTYPE`, `MOVED`.
    pub fn code(&self) -> &str {
        let word = self.0.split(|byte| *byte == b' ').next().unwrap_or_default();
        std::str::from_utf8(word).unwrap_or_default()
    }

    /// Appends the error as RESP.
    pub fn write(&self, buffer: &mut Vec<u8>) {
        buffer.push(b'-');
        buffer.extend_from_slice(&self.0);
        buffer.extend_from_slice(b"\r\n");
    }
}

fn is_break(byte: u8) -> bool {
    byte == b'\r' || byte == b'\n'
}

/// The maximum bytes of client input quoted in an error.
const QUOTED_MAX: usize = 128;

/// Truncates like C's `%.*s`: to `limit` bytes, or at the first NUL.
fn quoted(bytes: &[u8], limit: usize) -> &[u8] {
    let end = bytes.iter().take(limit).position(|byte| *byte == 0).unwrap_or(bytes.len().min(limit));
    &bytes[..end]
}

/// Errors whose text depends on the call.
impl ReplyError {
    /// The command name is unknown. The error quotes the first arguments.
    pub fn unknown_command(call: &[&[u8]]) -> ReplyError {
        let mut line = b"ERR unknown command '".to_vec();
        line.extend_from_slice(quoted(call.first().copied().unwrap_or_default(), QUOTED_MAX));
        line.extend_from_slice(b"', with args beginning with: ");
        let start = line.len();
        for arg in call.iter().skip(1) {
            let used = line.len() - start;
            if used >= QUOTED_MAX {
                break;
            }
            line.push(b'\'');
            line.extend_from_slice(quoted(arg, QUOTED_MAX - used));
            line.extend_from_slice(b"' ");
        }
        ReplyError::from_bytes(line)
    }

    /// A container has no such subcommand.
    pub fn unknown_subcommand(sub: &[u8], container: &[u8]) -> ReplyError {
        let container = container.to_ascii_uppercase();
        let parts = [
            b"ERR unknown subcommand '",
            quoted(sub, QUOTED_MAX),
            b"'. Try ",
            quoted(&container, usize::MAX),
        ];
        ReplyError::from_bytes([&parts.concat(), &b" HELP."[..]].concat())
    }

    /// A command that parses its own subcommands (DEBUG) got an unknown one, or the wrong number of arguments for it.
    pub fn subcommand_syntax(sub: &[u8], command: &str) -> ReplyError {
        let mut line = b"ERR unknown subcommand or wrong number of arguments for '".to_vec();
        line.extend_from_slice(quoted(sub, QUOTED_MAX));
        line.extend_from_slice(format!("'. Try {command} HELP.").as_bytes());
        ReplyError::from_bytes(line)
    }

    /// The call has too few or too many arguments. For `EXEC`, the error also says that the transaction is discarded.
    pub fn wrong_arity(spec: &CommandSpec) -> ReplyError {
        let prefix = if spec.name == "EXEC" { "EXECABORT Transaction discarded because of:" } else { "ERR" };
        ReplyError::from_text(format!(
            "{prefix} wrong number of arguments for '{}' command",
            spec.name.to_ascii_lowercase()
        ))
    }

    /// The command needs a newer format than the cluster has, so some nodes may not know it.
    pub fn command_too_early(spec: &CommandSpec) -> ReplyError {
        ReplyError::from_text(format!(
            "ERR not executed: '{}' works once every node of the cluster runs a version that knows it",
            spec.name.to_ascii_lowercase()
        ))
    }

    /// The expire time is not positive or is too large.
    pub fn invalid_expire(spec: &CommandSpec) -> ReplyError {
        ReplyError::from_text(format!(
            "ERR invalid expire time in '{}' command",
            spec.name.to_ascii_lowercase()
        ))
    }

    /// HSETEX got an unknown argument.
    pub fn unknown_argument(argument: &[u8]) -> ReplyError {
        ReplyError::from_bytes([b"ERR unknown argument: ", quoted(argument, usize::MAX)].concat())
    }

    /// EXPIRE or a related command got an unknown option.
    pub fn unsupported_option(option: &[u8]) -> ReplyError {
        ReplyError::from_bytes([b"ERR Unsupported option ", quoted(option, usize::MAX)].concat())
    }

    /// The command is not allowed on a RESP2 connection that has subscriptions.
    pub fn only_subscribes(spec: &CommandSpec) -> ReplyError {
        ReplyError::from_text(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
             context",
            spec.name.to_ascii_lowercase()
        ))
    }

    /// Another node serves the slot (cluster mode).
    pub fn moved(slot: u16, address: &str) -> ReplyError {
        ReplyError::from_text(format!("MOVED {slot} {address}"))
    }

    /// The slot is being moved, and the key is already on the other node (cluster mode).
    pub fn ask(slot: u16, address: &str) -> ReplyError {
        ReplyError::from_text(format!("ASK {slot} {address}"))
    }

    /// The client sent bytes that are not a valid request. The connection is closed after this reply.
    pub fn protocol(reason: &str) -> ReplyError {
        ReplyError::from_text(format!("ERR Protocol error: {reason}"))
    }

    /// CONFIG SET of a parameter that does not exist.
    pub fn unknown_setting(name: &[u8]) -> ReplyError {
        let text = b"ERR Unknown option or number of arguments for CONFIG SET - '";
        ReplyError::from_bytes([text, quoted(name, usize::MAX), b"'"].concat())
    }

    /// CONFIG SET got an invalid value.
    pub fn setting_refused(name: &[u8], reason: &str) -> ReplyError {
        let text = b"ERR CONFIG SET failed (possibly related to argument '";
        ReplyError::from_bytes([text, quoted(name, usize::MAX), b"') - ", reason.as_bytes()].concat())
    }
}

/// Errors that any command may return.
impl ReplyError {
    /// The key holds a value of another type.
    pub const WRONG_TYPE: ReplyError =
        ReplyError::new("WRONGTYPE Operation against a key holding the wrong kind of value");
    /// An option is unknown, or conflicts with another.
    pub const SYNTAX: ReplyError = ReplyError::new("ERR syntax error");
    /// The value is not a 64-bit integer.
    pub const NOT_AN_INTEGER: ReplyError = ReplyError::new("ERR value is not an integer or out of range");
    /// The value is outside the range of a 32-bit integer.
    pub const NOT_AN_I32: ReplyError =
        ReplyError::new("ERR value is out of range, value must between -2147483648 and 2147483647");
    /// The value is not a float.
    pub const NOT_A_FLOAT: ReplyError = ReplyError::new("ERR value is not a valid float");
    /// The number must not be negative.
    pub const NOT_POSITIVE: ReplyError = ReplyError::new("ERR value is out of range, must be positive");
    /// The key does not exist.
    pub const NO_SUCH_KEY: ReplyError = ReplyError::new("ERR no such key");
    /// The index is past either end.
    pub const INDEX_OUT_OF_RANGE: ReplyError = ReplyError::new("ERR index out of range");
    /// The numbered database does not exist.
    pub const DB_OUT_OF_RANGE: ReplyError = ReplyError::new("ERR DB index is out of range");
    /// The source and the destination are the same.
    pub const SAME_OBJECT: ReplyError = ReplyError::new("ERR source and destination objects are the same");
    /// The cursor is not a number.
    pub const INVALID_CURSOR: ReplyError = ReplyError::new("ERR invalid cursor");
    /// Memory is full, and the command may need more.
    pub const OUT_OF_MEMORY: ReplyError =
        ReplyError::new("OOM command not allowed when used memory > 'maxmemory'.");
    /// Memory is full, and the script does not have the flag `allow-oom`.
    pub const SCRIPT_OUT_OF_MEMORY: ReplyError = ReplyError::new(
        "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'",
    );
    /// The timeout is not an integer.
    pub const TIMEOUT_NOT_AN_INTEGER: ReplyError =
        ReplyError::new("ERR timeout is not an integer or out of range");
    /// The timeout is negative.
    pub const TIMEOUT_NEGATIVE: ReplyError = ReplyError::new("ERR timeout is negative");
}

/// Errors of commands with an idempotency key.
impl ReplyError {
    /// The idempotency key is empty or longer than 255 bytes.
    pub const KEY_LENGTH: ReplyError = ReplyError::new("ERR an idempotency key has 1 to 255 bytes");
    /// The idempotency key was already used with a different command.
    pub const KEY_REUSED: ReplyError = ReplyError::new(
        "IDEMPOTENCY not executed: the idempotency key was used with another command. Take a new key for every command, and \
         the same one only to send that command again",
    );
    /// The command was already executed, but its reply was too large to be stored.
    pub const REPLY_NOT_KEPT: ReplyError = ReplyError::new(
        "IDEMPOTENCY executed before under this idempotency key, and not again; its reply had more than 1 MB and was not kept",
    );
    /// The database has used too many idempotency keys within a minute.
    pub const TOO_MANY_KEYS: ReplyError = ReplyError::new(
        "TRYAGAIN not executed: too many commands with idempotency keys within a minute for this database",
    );
    /// A blocking command cannot have an idempotency key.
    pub const KEY_WITH_BLOCKING: ReplyError = ReplyError::new(
        "ERR not executed: a command that may wait cannot have an idempotency key; use its form that does not wait",
    );
    /// The transaction has a command whose reply differs between replicas, so the reply cannot be stored.
    pub const KEY_WITH_OWN: ReplyError = ReplyError::new(
        "ERR not executed: a transaction with MEMORY USAGE, OBJECT IDLETIME, OBJECT FREQ or JSON.DEBUG MEMORY cannot have an \
         idempotency key, as every replica has its own answer",
    );
}

/// Errors of strings, counters and expiry.
impl ReplyError {
    /// The string would exceed `proto-max-bulk-len`.
    pub const STRING_TOO_LONG: ReplyError =
        ReplyError::new("ERR string exceeds maximum allowed size (proto-max-bulk-len)");
    /// The offset is negative or past the size limit.
    pub const OFFSET_OUT_OF_RANGE: ReplyError = ReplyError::new("ERR offset is out of range");
    /// The counter would overflow a 64-bit integer.
    pub const OVERFLOW: ReplyError = ReplyError::new("ERR increment or decrement would overflow");
    /// DECRBY got `i64::MIN`, which cannot be negated.
    pub const DECREMENT_OVERFLOW: ReplyError = ReplyError::new("ERR decrement would overflow");
    /// The result of INCRBYFLOAT would be NaN or infinite.
    pub const NAN_OR_INFINITY: ReplyError = ReplyError::new("ERR increment would produce NaN or Infinity");
    /// The digest is not 16 characters long.
    pub const DIGEST_LENGTH: ReplyError = ReplyError::new("ERR must be exactly 16 hexadecimal characters");
    /// DELEX got a condition for a key that is not a string.
    pub const DELEX_NO_STRING: ReplyError =
        ReplyError::new("ERR Key should be of string type if conditions are specified");
    /// DELEX got an unknown condition.
    pub const DELEX_CONDITION: ReplyError =
        ReplyError::new("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    /// MSETEX got an invalid `numkeys`.
    pub const MSETEX_COUNT: ReplyError = ReplyError::new("ERR invalid numkeys value");
    /// MSETEX got fewer key-value pairs than `numkeys`.
    pub const MSETEX_PAIRS: ReplyError = ReplyError::new("ERR wrong number of key-value pairs");
    /// LCS with both LEN and IDX.
    pub const LCS_LEN_AND_IDX: ReplyError =
        ReplyError::new("ERR If you want both the length and indexes, please just use IDX.");
    /// LCS got a key that is not a string.
    pub const LCS_NOT_STRINGS: ReplyError =
        ReplyError::new("ERR The specified keys must contain string values");
    /// The table that LCS needs for these strings would take too much memory.
    pub const LCS_TOO_LONG: ReplyError =
        ReplyError::new("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len");
    /// EXPIRE with NX and one of XX, GT or LT.
    pub const EXPIRE_NX_WITH_OTHERS: ReplyError =
        ReplyError::new("ERR NX and XX, GT or LT options at the same time are not compatible");
    /// EXPIRE with both GT and LT.
    pub const EXPIRE_GT_AND_LT: ReplyError =
        ReplyError::new("ERR GT and LT options at the same time are not compatible");
    /// OBJECT FREQ without an LFU eviction policy.
    pub const FREQ_NOT_TRACKED: ReplyError = ReplyError::new(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching \
         between policies at runtime LRU and LFU data will take some time to adjust.",
    );
    /// OBJECT IDLETIME with an LFU eviction policy.
    pub const IDLE_NOT_TRACKED: ReplyError = ReplyError::new(
        "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between \
         policies at runtime LRU and LFU data will take some time to adjust.",
    );
}

/// Errors of lists, sorted sets and geospatial indexes.
impl ReplyError {
    /// The timeout in seconds is not a float.
    pub const TIMEOUT_NOT_A_FLOAT: ReplyError = ReplyError::new("ERR timeout is not a float or out of range");
    /// The timeout is so large that its deadline overflows.
    pub const TIMEOUT_OUT_OF_RANGE: ReplyError = ReplyError::new("ERR timeout is out of range");
    /// `numkeys` is not a positive integer.
    pub const NUMKEYS_NOT_POSITIVE: ReplyError = ReplyError::new("ERR numkeys should be greater than 0");
    /// CLIENT UNBLOCK with ERROR ended the blocking command.
    pub const UNBLOCKED: ReplyError = ReplyError::new("UNBLOCKED client unblocked via CLIENT UNBLOCK");
    /// The number of elements to pop is not a positive integer.
    pub const COUNT_NOT_POSITIVE: ReplyError = ReplyError::new("ERR count should be greater than 0");
    /// LPOS got the rank `i64::MIN`, which cannot be negated.
    pub const RANK_OUT_OF_RANGE: ReplyError = ReplyError::new(
        "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
    );
    /// LPOS with a rank of 0.
    pub const RANK_ZERO: ReplyError = ReplyError::new(
        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start \
         from the end of the list",
    );
    /// LPOS with a negative count.
    pub const COUNT_NEGATIVE: ReplyError = ReplyError::new("ERR COUNT can't be negative");
    /// LPOS with a negative MAXLEN.
    pub const MAXLEN_NEGATIVE: ReplyError = ReplyError::new("ERR MAXLEN can't be negative");
    /// LIMIT is negative.
    pub const LIMIT_NEGATIVE: ReplyError = ReplyError::new("ERR LIMIT can't be negative");
    /// A bound of a score range is not a float.
    pub const BOUND_NOT_A_FLOAT: ReplyError = ReplyError::new("ERR min or max is not a float");
    /// A bound of a lexicographical range is malformed.
    pub const BOUND_NOT_A_MEMBER: ReplyError = ReplyError::new("ERR min or max not valid string range item");
    /// ZADD with both XX and NX.
    pub const ZADD_XX_AND_NX: ReplyError =
        ReplyError::new("ERR XX and NX options at the same time are not compatible");
    /// ZADD with more than one of GT, LT and NX.
    pub const ZADD_GT_LT_NX: ReplyError =
        ReplyError::new("ERR GT, LT, and/or NX options at the same time are not compatible");
    /// ZADD INCR with more than one member.
    pub const ZADD_INCR_ONE: ReplyError =
        ReplyError::new("ERR INCR option supports a single increment-element pair");
    /// The score would be NaN, as the sum of opposite infinities.
    pub const SCORE_NAN: ReplyError = ReplyError::new("ERR resulting score is not a number (NaN)");
    /// ZRANGE with LIMIT, but without BYSCORE or BYLEX.
    pub const LIMIT_NEEDS_BOUNDS: ReplyError = ReplyError::new(
        "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
    );
    /// ZRANGE with both BYLEX and WITHSCORES.
    pub const WITHSCORES_BYLEX: ReplyError =
        ReplyError::new("ERR syntax error, WITHSCORES not supported in combination with BYLEX");
    /// A weight is not a float.
    pub const WEIGHT_NOT_A_FLOAT: ReplyError = ReplyError::new("ERR weight value is not a float");
    /// The count of random elements is too large in magnitude, for example because doubling it for values or scores
    /// would overflow.
    pub const OUT_OF_RANGE: ReplyError = ReplyError::new("ERR value is out of range");
    /// The distance unit is unknown.
    pub const GEO_UNIT: ReplyError =
        ReplyError::new("ERR unsupported unit provided. please use M, KM, FT, MI");
    /// The radius is not a number.
    pub const GEO_RADIUS: ReplyError = ReplyError::new("ERR need numeric radius");
    /// The width is not a number.
    pub const GEO_WIDTH: ReplyError = ReplyError::new("ERR need numeric width");
    /// The height is not a number.
    pub const GEO_HEIGHT: ReplyError = ReplyError::new("ERR need numeric height");
    /// The radius is negative.
    pub const GEO_RADIUS_NEGATIVE: ReplyError = ReplyError::new("ERR radius cannot be negative");
    /// The width or height is negative.
    pub const GEO_BOX_NEGATIVE: ReplyError = ReplyError::new("ERR height or width cannot be negative");
    /// The member at the centre of the search does not exist.
    pub const GEO_NO_MEMBER: ReplyError = ReplyError::new("ERR could not decode requested zset member");
    /// ANY without a count.
    pub const GEO_ANY_NEEDS_COUNT: ReplyError =
        ReplyError::new("ERR the ANY argument requires COUNT argument");
    /// COUNT is not positive.
    pub const GEO_COUNT: ReplyError = ReplyError::new("ERR COUNT must be > 0");
    /// GEORADIUS with STORE and one of WITHDIST, WITHHASH or WITHCOORD.
    pub const GEORADIUS_STORE: ReplyError = ReplyError::new(
        "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options",
    );
    /// GEOSEARCHSTORE with WITHDIST, WITHHASH or WITHCOORD.
    pub const GEOSEARCHSTORE_WITH: ReplyError =
        ReplyError::new("ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options");

    /// A union, intersection or difference got no input keys.
    pub fn no_input_keys(spec: &CommandSpec) -> ReplyError {
        ReplyError::from_text(format!(
            "ERR at least 1 input key is needed for '{}' command",
            spec.name.to_ascii_lowercase()
        ))
    }

    /// The longitude or latitude is out of range.
    pub fn geo_invalid_place(longitude: f64, latitude: f64) -> ReplyError {
        ReplyError::from_text(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"))
    }

    /// GEOSEARCH did not get exactly one of `options`.
    pub fn geo_exactly_one(options: &str, spec: &CommandSpec) -> ReplyError {
        let name = spec.name.to_ascii_lowercase();
        ReplyError::from_text(format!("ERR exactly one of {options} can be specified for {name}"))
    }
}

/// Errors of hashes, and of count arguments of any collection.
impl ReplyError {
    /// HINCRBY on a field that is not an integer.
    pub const HASH_NOT_AN_INTEGER: ReplyError = ReplyError::new("ERR hash value is not an integer");
    /// HINCRBYFLOAT on a field that is not a float.
    pub const HASH_NOT_A_FLOAT: ReplyError = ReplyError::new("ERR hash value is not a float");
    /// HINCRBYFLOAT with an infinite increment.
    pub const VALUE_NAN_OR_INFINITY: ReplyError = ReplyError::new("ERR value is NaN or Infinity");
    /// The expire time for fields is negative.
    pub const EXPIRE_NEGATIVE: ReplyError = ReplyError::new("ERR invalid expire time, must be >= 0");
    /// The FIELDS keyword is missing or misplaced.
    pub const FIELDS_MISSING: ReplyError =
        ReplyError::new("ERR Mandatory argument FIELDS is missing or not at the right position");
    /// `numfields` differs from the number of fields given.
    pub const NUMFIELDS_MISMATCH: ReplyError =
        ReplyError::new("ERR The `numfields` parameter must match the number of arguments");
    /// `numfields` is not positive (HEXPIRE and related commands).
    pub const NUMFIELDS_NOT_POSITIVE: ReplyError =
        ReplyError::new("ERR Parameter `numFields` should be greater than 0");
    /// `numfields` is not positive (the other commands).
    pub const FIELD_COUNT_NOT_POSITIVE: ReplyError =
        ReplyError::new("ERR Number of fields must be a positive integer");
    /// `numfields` is not positive (HSETEX).
    pub const INVALID_FIELD_COUNT: ReplyError = ReplyError::new("ERR invalid number of fields");
    /// HSETEX with more than one condition.
    pub const HSETEX_CONDITIONS: ReplyError =
        ReplyError::new("ERR Only one of FXX or FNX arguments can be specified");
    /// HSETEX with more than one expiry.
    pub const HSETEX_EXPIRIES: ReplyError =
        ReplyError::new("ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified");
    /// NOVALUES in a scan other than HSCAN.
    pub const NOVALUES_OF_NO_HASH: ReplyError =
        ReplyError::new("ERR NOVALUES option can only be used in HSCAN");
    /// The count is `i64::MIN`, which cannot be negated.
    pub const COUNT_OUT_OF_RANGE: ReplyError = ReplyError::new(
        "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
    );
    /// `numkeys` exceeds the number of arguments.
    pub const NUMKEYS_TOO_LARGE: ReplyError =
        ReplyError::new("ERR Number of keys can't be greater than number of args");
    /// The reply exceeds the size limit. If the command is a write, it was applied.
    pub const REPLY_TOO_LONG: ReplyError =
        ReplyError::new("ERR the reply is longer than 512 MB: ask for less at a time");
}

/// Errors of bitmaps.
impl ReplyError {
    /// The bit offset is not an integer or is out of range.
    pub const BIT_OFFSET: ReplyError = ReplyError::new("ERR bit offset is not an integer or out of range");
    /// A bit that is neither 0 nor 1 (SETBIT).
    pub const BIT_VALUE: ReplyError = ReplyError::new("ERR bit is not an integer or out of range");
    /// A bit that is neither 0 nor 1 (BITPOS).
    pub const BIT_ARGUMENT: ReplyError = ReplyError::new("ERR The bit argument must be 1 or 0.");
    /// A BITOP operation that compares the first source key with the others got only one.
    pub fn bitop_needs_two(operation: &str) -> ReplyError {
        ReplyError::from_text(format!("ERR BITOP {operation} must be called with at least two source keys."))
    }

    /// BITOP NOT with more than one source key.
    pub const BITOP_NOT: ReplyError =
        ReplyError::new("ERR BITOP NOT must be called with a single source key.");
    /// BITFIELD got an unsupported width or signedness.
    pub const BITFIELD_TYPE: ReplyError = ReplyError::new(
        "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
    );
    /// BITFIELD got an unknown OVERFLOW mode.
    pub const BITFIELD_OVERFLOW: ReplyError = ReplyError::new("ERR Invalid OVERFLOW type specified");
    /// BITFIELD_RO got a subcommand that writes.
    pub const BITFIELD_RO: ReplyError = ReplyError::new("ERR BITFIELD_RO only supports the GET subcommand");
}

/// Errors of HyperLogLogs.
impl ReplyError {
    /// PFDEBUG got an unknown subcommand.
    pub fn pfdebug_subcommand(name: &[u8]) -> ReplyError {
        let text = b"ERR Unknown PFDEBUG subcommand '";
        ReplyError::from_bytes([text, quoted(name, usize::MAX), b"'"].concat())
    }

    /// The string is not a HyperLogLog.
    pub const NOT_A_HYPERLOGLOG: ReplyError =
        ReplyError::new("WRONGTYPE Key is not a valid HyperLogLog string value.");
    /// The HyperLogLog is corrupt.
    pub const CORRUPT_HYPERLOGLOG: ReplyError = ReplyError::new("INVALIDOBJ Corrupted HLL object detected");
    /// PFDEBUG of a key that does not exist.
    pub const PFDEBUG_NO_KEY: ReplyError = ReplyError::new("ERR The specified key does not exist");
    /// PFDEBUG DECODE of a dense HyperLogLog.
    pub const PFDEBUG_NOT_SPARSE: ReplyError = ReplyError::new("ERR HLL encoding is not sparse");
    /// PFSELFTEST found an error.
    pub const PFSELFTEST_FAILED: ReplyError =
        ReplyError::new("ERR TESTFAILED the registers do not count what was added");
}

/// Errors of connections.
impl ReplyError {
    /// The protocol version is neither 2 nor 3.
    pub const NO_PROTO: ReplyError = ReplyError::new("NOPROTO unsupported protocol version");
    /// The protocol version is not an integer.
    pub const PROTO_NOT_AN_INTEGER: ReplyError =
        ReplyError::new("ERR Protocol version is not an integer or out of range");
    /// Too many connections.
    pub const MAX_CLIENTS: ReplyError = ReplyError::new("ERR max number of clients reached");
    /// The client name has characters that would break the format of CLIENT LIST.
    pub const CLIENT_NAME: ReplyError =
        ReplyError::new("ERR Client names cannot contain spaces, newlines or special characters.");
    /// CLIENT KILL found no client with that address.
    pub const NO_SUCH_CLIENT: ReplyError = ReplyError::new("ERR No such client");
    /// The client id is not positive.
    pub const CLIENT_ID: ReplyError = ReplyError::new("ERR client-id should be greater than 0");
    /// The client id is not an integer.
    pub const CLIENT_ID_INVALID: ReplyError = ReplyError::new("ERR Invalid client ID");
}

/// Errors of COMMAND and CONFIG.
impl ReplyError {
    /// COMMAND GETKEYS got an unknown command.
    pub const INVALID_COMMAND: ReplyError = ReplyError::new("ERR Invalid command specified");
    /// COMMAND GETKEYS got a command that takes no keys.
    pub const NO_KEY_ARGUMENTS: ReplyError = ReplyError::new("ERR The command has no key arguments");
    /// COMMAND GETKEYS with too few or too many arguments.
    pub const INVALID_ARITY: ReplyError =
        ReplyError::new("ERR Invalid number of arguments specified for command");
    /// A call whose keys cannot be found.
    pub const INVALID_KEYS: ReplyError = ReplyError::new("ERR Invalid arguments specified for command");
    /// CONFIG REWRITE in a process that was started without a configuration file.
    pub const NO_CONFIG_FILE: ReplyError = ReplyError::new("ERR The server is running without a config file");
}

/// Errors of RESTORE and SORT.
impl ReplyError {
    /// The target key of RESTORE already exists.
    pub const BUSY_KEY: ReplyError = ReplyError::new("BUSYKEY Target key name already exists.");
    /// RESTORE got a negative TTL.
    pub const RESTORE_TTL: ReplyError = ReplyError::new("ERR Invalid TTL value, must be >= 0");
    /// RESTORE got a negative IDLETIME.
    pub const RESTORE_IDLE_TIME: ReplyError = ReplyError::new("ERR Invalid IDLETIME value, must be >= 0");
    /// RESTORE got a FREQ outside 0 to 255.
    pub const RESTORE_FREQUENCY: ReplyError =
        ReplyError::new("ERR Invalid FREQ value, must be >= 0 and <= 255");
    /// The payload has a wrong checksum or a newer RDB version.
    pub const PAYLOAD_FOOTER: ReplyError = ReplyError::new("ERR DUMP payload version or checksum are wrong");
    /// The payload does not hold a valid value.
    pub const PAYLOAD: ReplyError = ReplyError::new("ERR Bad data format");
    /// A value to SORT by is not a number.
    pub const SORT_SCORES: ReplyError =
        ReplyError::new("ERR One or more scores can't be converted into double");
    /// The BY pattern of SORT may match keys of other shards.
    pub const SORT_BY: ReplyError = ReplyError::new(
        "ERR BY option of SORT denied in cluster mode when keys formed by the pattern may be in different slots.",
    );
    /// A GET pattern of SORT may match keys of other shards.
    pub const SORT_GET: ReplyError = ReplyError::new(
        "ERR GET option of SORT denied in cluster mode when keys formed by the pattern may be in different slots.",
    );
}

/// Errors of JSON commands, with the texts of RedisJSON. Some have no error code, as in RedisJSON.
impl ReplyError {
    /// The key does not hold a JSON document.
    pub const JSON_WRONG_TYPE: ReplyError = ReplyError::new("Existing key has wrong Redis type");
    /// An argument is not UTF-8.
    pub const JSON_NOT_UTF8: ReplyError = ReplyError::new("Couldn't parse as UTF-8 string");
    /// An argument is not an integer.
    pub const JSON_NOT_AN_INTEGER: ReplyError = ReplyError::new("Couldn't parse as integer");
    /// JSON.GET with `FORMAT` on a RESP2 connection.
    pub const JSON_FORMAT_IN_RESP2: ReplyError =
        ReplyError::new("ERR FORMAT argument is not supported on RESP2");
    /// JSON.GET got an unknown `FORMAT`.
    pub const JSON_FORMAT: ReplyError = ReplyError::new("ERR wrong reply format");
    /// JSON.ARRPOP got a legacy path with a `FORMAT` that needs a JSONPath.
    pub const JSON_FORMAT_OF_LEGACY: ReplyError =
        ReplyError::new("Legacy paths are supported only with FORMAT STRINGS");
    /// A command that needs a document got a key that does not exist.
    pub const JSON_NO_KEY: ReplyError =
        ReplyError::new("ERR could not perform this operation on a key that doesn't exist");
    /// A new document can only be created at the root path.
    pub const JSON_NOT_AT_ROOT: ReplyError = ReplyError::new("ERR new objects must be created at the root");
    /// The path is not static (it may match many values), so it identifies no location for a new value.
    pub const JSON_DYNAMIC_PATH: ReplyError = ReplyError::new("Err wrong static path");
    /// The array element to be set does not exist.
    pub const JSON_ARRAY_INDEX: ReplyError = ReplyError::new("ERR array index out of range");
    /// The insertion index is out of bounds.
    pub const JSON_INDEX: ReplyError = ReplyError::new("ERR index out of bounds");
    /// The operand is not a number.
    pub const JSON_NOT_A_NUMBER: ReplyError = ReplyError::new("bad input number");
    /// The result is infinite or NaN.
    pub const JSON_RESULT: ReplyError = ReplyError::new("ERR result is not a number");
    /// The document would be nested too deeply.
    pub const JSON_TOO_DEEP: ReplyError = ReplyError::new("ERR recursion limit exceeded");
    /// The path matches more values than one command may visit.
    pub const JSON_TOO_MUCH: ReplyError = ReplyError::new("ERR the path leads to too many values");

    /// The path matches no value.
    pub fn json_no_path(path: &str) -> ReplyError {
        ReplyError::from_text(format!("ERR Path '{path}' does not exist"))
    }

    /// The path matches no value of the required type. `or` is a phrase such as `not an array`.
    pub fn json_no_path_or(path: &str, or: &str) -> ReplyError {
        ReplyError::from_text(format!("ERR Path '{path}' does not exist or {or}"))
    }

    /// The value at the path, or a given value, has the wrong JSON type.
    pub fn json_wrong_kind(expected: &str, found: &str) -> ReplyError {
        ReplyError::from_text(format!(
            "WRONGTYPE wrong type of path value - expected {expected} but found {found}"
        ))
    }
}

/// Errors of Redis Cluster.
impl ReplyError {
    /// The keys of a command are in different slots.
    pub const CROSS_SLOT: ReplyError =
        ReplyError::new("CROSSSLOT Keys in request don't hash to the same slot");
    /// A CLUSTER subcommand got an invalid slot.
    pub const INVALID_SLOT: ReplyError = ReplyError::new("ERR Invalid slot");
    /// The slot is invalid, or the number of keys is negative.
    pub const INVALID_SLOT_OR_COUNT: ReplyError = ReplyError::new("ERR Invalid slot or number of keys");
    /// A write was sent to a read-only replica. The command was not applied.
    pub const READ_ONLY: ReplyError =
        ReplyError::new("READONLY You can't write against a read only replica.");
    /// A restore has closed the database. The command was not applied.
    pub const LOADING: ReplyError = ReplyError::new("LOADING Redis is loading the dataset in memory");
    /// The command's fencing token is not that of the database. The command was not applied, and never will be.
    pub const FENCED: ReplyError =
        ReplyError::new("ERR another restore or migration has taken over the database, or it was reopened");
    /// This restore has written the key before, or has found it there. The command was not applied.
    pub const RESTORED_BEFORE: ReplyError = ReplyError::new("ERR the key was restored before");
    /// An earlier key of the slot is not restored yet. The command was not applied, and may be sent again.
    pub const RESTORE_OVERTAKES: ReplyError =
        ReplyError::new("ERR an earlier key of its slot is not restored");
}

/// Errors of sharding and replication. The error code tells clients whether to retry.
impl ReplyError {
    /// The shard had no leader until the command's deadline. Nothing was applied, so a retry is safe.
    pub const NOT_APPLIED_NO_LEADER: ReplyError =
        ReplyError::new(not_applied!("CLUSTERDOWN The shard of the key has no leader now"));
    /// The command was waiting behind one that has timed out.
    pub const NOT_APPLIED_BEHIND_TIMEOUT: ReplyError =
        ReplyError::new(not_applied!("CLUSTERDOWN An earlier command of this connection has timed out"));
    /// The disk of the shard's leader, or the disks of most of its followers, have no space for more writes.
    pub const DISK_FULL: ReplyError =
        ReplyError::new(not_applied!("MISCONF No space left on the disk of the shard's leader"));
    /// The command was sent, but no reply came before the deadline. It may or may not have been applied.
    pub const OUTCOME_UNKNOWN: ReplyError =
        ReplyError::new("TIMEOUT No answer from the shard in time, the command may or may not be applied");
    /// An SDK has sent a request twice, and the other attempt cannot be ruled out.
    pub const OTHER_ATTEMPT: ReplyError = ReplyError::new(
        "TIMEOUT The SDK has sent this request more than once, and another attempt may or may not be applied",
    );
    /// There is no cluster map, or the map does not have the database.
    pub const NO_MAP: ReplyError =
        ReplyError::new(not_applied!("CLUSTERDOWN The cluster is not initialised"));
    /// The keys of a command that cannot be split are on different shards.
    pub const CROSS_SHARD: ReplyError = ReplyError::new(
        "CROSSSLOT Keys in request don't hash to the same slot and live on several shards, give them one hash tag",
    );
    /// The keys that a transaction uses or watches are on different shards.
    pub const TRANSACTION_OVER_SHARDS: ReplyError = ReplyError::new(
        "CROSSSLOT Keys of a transaction live on several shards, and atomic transactions over shards are not supported yet: \
         give them one hash tag",
    );
    /// A message between processes is malformed.
    pub const INTERNAL_MALFORMED: ReplyError =
        ReplyError::new("ERR internal error: malformed message between nodes");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_one_line_for_any_client_input() {
        let error = ReplyError::unknown_command(&[b"a\r\nb", b"x\0y", b"\xff"]);
        assert_eq!(error.line(), b"ERR unknown command 'a  b', with args beginning with: 'x' '\xff' ");
        assert_eq!(ReplyError::from_text("ERR x\r\n").line(), b"ERR x");
        assert_eq!(error.code(), "ERR");
    }

    #[test]
    fn arguments_quoted_in_errors_are_truncated() {
        let long = [b'x'; 1000];
        let line = ReplyError::unknown_command(&[&long, &long, &long]).line().len();
        assert!(line < 128 * 2 + 64, "{line}");
        assert!(ReplyError::unknown_subcommand(&long, b"client").line().len() < 128 + 64);
    }
}
