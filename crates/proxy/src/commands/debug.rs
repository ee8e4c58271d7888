//! The subset of DEBUG that test suites need. SLEEP delays only the calling connection, PROTOCOL returns a sample of
//! each reply type, ERROR returns the given error, and OBJECT describes how a value is stored.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use meridian_command::{Args, EngineCommand, Protocol, ReplyError, ReplyWriter, wire};
use meridian_resp::{Value, decode};
use meridian_router::{Router, ShardCall};
use meridian_topology::{DatabaseId, slot_of};

use super::{HandlerContext, HandlerOutcome};

/// Upper bound for DEBUG SLEEP.
const SLEEP_MAX: Duration = Duration::from_secs(24 * 3600);

const BIG_NUMBER: &str = "1234567999999999999999999999999999999";

const NO_SAMPLE: ReplyError = ReplyError::new(
    "ERR Wrong protocol type name. Please use one of the following: string|integer|double|bignum|null|array|set|map|\
     attrib|push|verbatim|true|false",
);

const HELP: &[&str] = &[
    "DEBUG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ERROR <string>",
    "    Replies with the given error.",
    "OBJECT <key>",
    "    Shows the encoding of a value, its length in the format of DUMP, and",
    "    its idle time in seconds.",
    "PROTOCOL <type>",
    "    Replies with a sample of the given type: string, integer, double, bignum,",
    "    null, array, set, map, attrib, push, verbatim, true, false.",
    "SLEEP <seconds>",
    "    Blocks this connection for the given seconds, decimals allowed.",
    "HELP",
    "    Prints this help.",
];

/// Bytes of framing around a value in a DUMP payload: type, version and checksum.
const DUMP_FRAME: usize = 11;

pub(super) fn debug(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    let sub = &args[0];
    match args.from(1).as_slice() {
        [seconds] if sub.eq_ignore_ascii_case(b"SLEEP") => {
            // As with C's `strtod`, an invalid number counts as zero.
            let seconds = std::str::from_utf8(seconds).ok().and_then(|text| text.parse().ok()).unwrap_or(0.0);
            let pause = Duration::try_from_secs_f64(seconds).unwrap_or_default().min(SLEEP_MAX);
            Ok(HandlerOutcome::Async(Box::pin(async move {
                tokio::time::sleep(pause).await;
                b"+OK\r\n".to_vec()
            })))
        }
        [key] if sub.eq_ignore_ascii_case(b"OBJECT") => {
            let router = Arc::clone(&context.db.process.router);
            let db_index = context.session.db_index();
            let key = key.to_vec();
            Ok(HandlerOutcome::Async(Box::pin(async move {
                let mut bytes = Vec::new();
                // A simple string and an error look alike in both protocols.
                let mut reply = ReplyWriter::new(&mut bytes, Protocol::Resp2);
                match describe(&router, db_index, &key).await {
                    Ok(text) => reply.simple(&text),
                    Err(error) => reply.error(&error),
                }
                bytes
            })))
        }
        [text] if sub.eq_ignore_ascii_case(b"ERROR") => Err(ReplyError::from_bytes(text.to_vec())),
        [kind] if sub.eq_ignore_ascii_case(b"PROTOCOL") => {
            sample(&kind.to_ascii_lowercase(), reply)?;
            Ok(HandlerOutcome::Done)
        }
        [] if sub.eq_ignore_ascii_case(b"HELP") => {
            reply.array(HELP.len());
            for line in HELP {
                reply.simple(line);
            }
            Ok(HandlerOutcome::Done)
        }
        _ => Err(ReplyError::subcommand_syntax(sub, "DEBUG")),
    }
}

/// Builds the reply to DEBUG OBJECT. The memory address is always 0, since the value lives in several processes.
async fn describe(router: &Router, db_index: u8, key: &[u8]) -> Result<String, ReplyError> {
    let table = router.table();
    let link = table.owner(DatabaseId::DEFAULT, slot_of(key)).ok_or(ReplyError::INTERNAL_MALFORMED)?;
    let link = table.link(link);
    let mut call =
        ShardCall::new(DatabaseId::DEFAULT).planned_at(table.version_on(DatabaseId::DEFAULT, link.shard()));
    for command in [EngineCommand::ObjectEncoding, EngineCommand::Dump, EngineCommand::ObjectIdletime] {
        call.push(wire::Head { command, protocol: Protocol::Resp2, db_index }, std::iter::once(key));
    }
    let replies = router.execute(link, call.logged(false)).await?;
    let mut replies = replies.iter();
    let mut next = || Some(decode(&Bytes::copy_from_slice(replies.next()?)).ok()??.0);
    match (next(), next(), next()) {
        (Some(Value::Bulk(encoding)), Some(Value::Bulk(payload)), idle) => {
            let length = payload.len().saturating_sub(DUMP_FRAME);
            // The idle time is unavailable under an LFU `maxmemory-policy`.
            let idle = if let Some(Value::Integer(seconds)) = idle { seconds } else { 0 };
            let encoding = String::from_utf8_lossy(&encoding);
            Ok(format!(
                "Value at:0x0 refcount:1 encoding:{encoding} serializedlength:{length} lru:0 lru_seconds_idle:{idle}"
            ))
        }
        (Some(Value::Null), _, _) => Err(ReplyError::new("ERR no such key")),
        (Some(Value::Error(error)), _, _) => Err(ReplyError::from_text(error)),
        _ => Err(ReplyError::INTERNAL_MALFORMED),
    }
}

/// Writes a sample reply of the given type. RESP2 has no attributes and no push messages.
fn sample(kind: &[u8], reply: &mut ReplyWriter<'_>) -> Result<(), ReplyError> {
    let resp3 = reply.protocol() == Protocol::Resp3;
    match kind {
        b"string" => reply.bulk(b"Hello World"),
        b"integer" => reply.integer(12345),
        b"double" => reply.double_text("3.141"),
        b"null" => reply.null(),
        b"array" => {
            reply.array(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        b"set" => {
            reply.set(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        b"map" => {
            reply.map(3);
            for number in 0..3 {
                reply.integer(number);
                reply.boolean(number == 1);
            }
        }
        b"attrib" => {
            if resp3 {
                reply.raw(b"|1\r\n");
                reply.bulk(b"key-popularity");
                reply.array(2);
                reply.bulk(b"key:123");
                reply.integer(90);
            }
            reply.bulk(b"Some real reply following the attribute");
        }
        b"push" if resp3 => {
            reply.bulk(b"Some real reply following the push reply");
            reply.push(2);
            reply.bulk(b"server-cpu-usage");
            reply.integer(42);
        }
        b"push" => return Err(ReplyError::new("ERR RESP2 is not supported by this command")),
        b"bignum" if resp3 => reply.raw(format!("({BIG_NUMBER}\r\n").as_bytes()),
        b"bignum" => reply.bulk(BIG_NUMBER.as_bytes()),
        b"verbatim" => reply.verbatim("txt", b"This is a verbatim\nstring"),
        b"true" => reply.boolean(true),
        b"false" => reply.boolean(false),
        _ => return Err(NO_SAMPLE),
    }
    Ok(())
}
