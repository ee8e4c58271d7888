//! Merges the replies of several shards into one reply. Pure.

use bytes::Bytes;
use meridian_command::{Merge, Protocol, ReplyError, ReplyWriter, wire::Replies};
use meridian_resp::elements;
use smallvec::SmallVec;

/// One shard's result for its share of a command: the reply, or the error that prevented one.
pub type ShareReply<'a> = Result<&'a [u8], &'a ReplyError>;

/// The first byte of a reply that supersedes the replies of all other shards: one shard redirected the command, and it
/// was executed again on all shards. No reply to a client begins with this byte.
const WHOLE: u8 = 4;

/// Appends the mark of a reply that supersedes the replies of all other shards.
pub(crate) fn mark_whole(out: &mut Vec<u8>) {
    out.push(WHOLE);
}

/// Strips the internal mark from a reply, so that it can be sent to the client.
#[inline]
pub fn without_mark(reply: &[u8]) -> &[u8] {
    reply.strip_prefix(&[WHOLE]).unwrap_or(reply)
}

/// Strips the internal marks from a sequence of length-prefixed replies.
pub(crate) fn without_marks(replies: Bytes) -> Bytes {
    if !Replies::new(&replies).any(|reply| reply.first() == Some(&WHOLE)) {
        return replies;
    }
    let mut out = Vec::with_capacity(replies.len());
    Replies::new(&replies).for_each(|reply| Replies::put(&mut out, without_mark(reply)));
    out.into()
}

/// Merges the shards' results for one command, which are given in the order of its shares.
///
/// `writes` says whether the command may have changed data on the shards that executed it. `by_key` has, for every key
/// of the command, the index of its share. If a share has failed, the merged reply is the error from [`failure`].
pub fn merge(
    how: Merge,
    writes: bool,
    protocol: Protocol,
    answers: &[ShareReply<'_>],
    by_key: &[u16],
    out: &mut Vec<u8>,
) {
    let replies = || answers.iter().filter_map(|answer| answer.ok());
    if let Some(whole) = replies().find_map(|reply| reply.strip_prefix(&[WHOLE])) {
        out.extend_from_slice(whole);
        return;
    }
    if how == Merge::AnyOk
        && let Some(done) = replies().find(|reply| !is_error(reply))
    {
        out.extend_from_slice(done);
        return;
    }
    if let Some(error) = failure(writes, answers) {
        error.write(out);
        return;
    }
    let replies: SmallVec<&[u8], 8> = replies().collect();
    let start = out.len();
    let mut writer = ReplyWriter::new(out, protocol);
    let merged = match how {
        Merge::Either => either(&replies, &mut writer),
        Merge::Single | Merge::AllOk | Merge::AnyOk => {
            writer.raw(replies.first().copied().unwrap_or_default());
            Some(())
        }
        Merge::Sum => sum(&replies).map(|sum| writer.integer(sum)),
        Merge::Concat => concat(&replies, &mut writer),
        Merge::ByKey => interleave(&replies, by_key, &mut writer),
    };
    if merged.is_none() {
        out.truncate(start);
        ReplyError::INTERNAL_MALFORMED.write(out);
    }
}

/// The error for a command of which at least one share has failed; `None` if all were executed.
///
/// For a write, the error says that nothing was applied only if that is true of every share. If some shares were
/// executed, or may have been, it is a `TIMEOUT` that says so.
pub fn failure(writes: bool, answers: &[ShareReply<'_>]) -> Option<ReplyError> {
    let error_of = |answer: &ShareReply<'_>| match answer {
        Ok(reply) => ReplyError::from_reply(reply),
        Err(error) => Some(ReplyError::clone(error)),
    };
    let first = answers.iter().find_map(error_of)?;
    if !writes {
        return Some(first);
    }
    // A shard that has answered with an error has changed nothing.
    let applied = answers.iter().filter(|answer| answer.is_ok_and(|reply| !is_error(reply))).count();
    let unknown = answers.iter().filter_map(|answer| answer.err()).find(|error| !error.is_not_applied());
    let reason = unknown.cloned().unwrap_or(first);
    Some(if applied == 0 { reason } else { ReplyError::partly_applied(applied, answers.len(), &reason) })
}

fn is_error(reply: &[u8]) -> bool {
    reply.first() == Some(&b'-')
}

fn sum(replies: &[&[u8]]) -> Option<i64> {
    replies.iter().map(|reply| integer(reply)).sum()
}

fn integer(reply: &[u8]) -> Option<i64> {
    let line = reply.strip_prefix(b":")?.strip_suffix(b"\r\n")?;
    std::str::from_utf8(line).ok()?.parse().ok()
}

fn concat(replies: &[&[u8]], writer: &mut ReplyWriter<'_>) -> Option<()> {
    let parts: Option<Vec<_>> = replies.iter().map(|reply| elements(reply)).collect();
    let parts = parts?;
    let count: u64 = parts.iter().map(|part| part.left()).sum();
    writer.array(usize::try_from(count).ok()?);
    for element in parts.into_iter().flatten() {
        writer.raw(element);
    }
    Some(())
}

fn either(replies: &[&[u8]], writer: &mut ReplyWriter<'_>) -> Option<()> {
    let mut parts = replies.iter().map(|reply| elements(reply)).collect::<Option<Vec<_>>>()?;
    let count = parts.first()?.left();
    writer.array(usize::try_from(count).ok()?);
    for _ in 0..count {
        let mut any = false;
        for part in &mut parts {
            any |= integer(part.next()?)? != 0;
        }
        writer.integer(i64::from(any));
    }
    Some(())
}

fn interleave(replies: &[&[u8]], by_key: &[u16], writer: &mut ReplyWriter<'_>) -> Option<()> {
    let parts: Option<Vec<_>> = replies.iter().map(|reply| elements(reply)).collect();
    let mut parts = parts?;
    writer.array(by_key.len());
    for share in by_key {
        writer.raw(parts.get_mut(usize::from(*share))?.next()?);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(how: Merge, replies: &[&[u8]], by_key: &[u16]) -> String {
        let answers: Vec<ShareReply<'_>> = replies.iter().map(|reply| Ok(*reply)).collect();
        let mut out = Vec::new();
        merge(how, false, Protocol::Resp2, &answers, by_key, &mut out);
        String::from_utf8(out).expect("ASCII")
    }

    #[test]
    fn integers_are_added() {
        assert_eq!(merged(Merge::Sum, &[b":1\r\n", b":41\r\n"], &[]), ":42\r\n");
    }

    #[test]
    fn an_error_of_one_share_is_the_answer() {
        assert_eq!(merged(Merge::AllOk, &[b"+OK\r\n", b"-ERR no\r\n"], &[]), "-ERR no\r\n");
    }

    #[test]
    fn nothing_was_applied_only_if_every_share_says_so() {
        let down = ReplyError::NOT_APPLIED_NO_LEADER;
        let full = ReplyError::DISK_FULL;
        let unknown = ReplyError::OUTCOME_UNKNOWN;
        let refused = b"-OOM no room\r\n";
        let writes = |answers: &[ShareReply<'_>]| failure(true, answers);
        assert_eq!(writes(&[Ok(b"+OK\r\n"), Ok(b"+OK\r\n")]), None);
        assert_eq!(writes(&[Err(&down), Err(&full)]), Some(down.clone()));
        assert_eq!(writes(&[Ok(refused), Err(&down)]), Some(ReplyError::new("OOM no room")));
        assert_eq!(writes(&[Err(&down), Err(&unknown)]), Some(unknown.clone()));
        for failed in [Err(&down), Err(&full), Err(&unknown), Ok(&refused[..])] {
            let error = writes(&[Ok(b"+OK\r\n"), failed, Err(&down)]).expect("an error");
            assert!(error.code() == "TIMEOUT" && !error.is_not_applied(), "{error}");
        }
        // A read changes nothing anywhere.
        assert_eq!(failure(false, &[Ok(b":1\r\n"), Err(&down)]), Some(down.clone()));
    }

    #[test]
    fn values_come_back_in_the_order_of_the_keys() {
        let replies: [&[u8]; 2] = [b"*2\r\n$1\r\na\r\n$-1\r\n", b"*1\r\n$1\r\nb\r\n"];
        assert_eq!(merged(Merge::ByKey, &replies, &[0, 1, 0]), "*3\r\n$1\r\na\r\n$1\r\nb\r\n$-1\r\n");
    }

    #[test]
    fn arrays_are_put_together() {
        let replies: [&[u8]; 2] = [b"*1\r\n$1\r\na\r\n", b"*0\r\n"];
        assert_eq!(merged(Merge::Concat, &replies, &[]), "*1\r\n$1\r\na\r\n");
    }

    #[test]
    fn one_answer_that_is_no_error_is_enough() {
        assert_eq!(merged(Merge::AnyOk, &[b"-NOTBUSY no\r\n", b"+OK\r\n"], &[]), "+OK\r\n");
        assert_eq!(merged(Merge::AnyOk, &[b"-NOTBUSY no\r\n"], &[]), "-NOTBUSY no\r\n");
        let replies: [&[u8]; 2] = [b"*2\r\n:1\r\n:0\r\n", b"*2\r\n:0\r\n:0\r\n"];
        assert_eq!(merged(Merge::Either, &replies, &[]), "*2\r\n:1\r\n:0\r\n");
    }

    #[test]
    fn unmergeable_replies_yield_an_error() {
        assert!(merged(Merge::Sum, &[b":1\r\n", b"+OK\r\n"], &[]).starts_with("-ERR"));
        assert!(merged(Merge::ByKey, &[b"*1\r\n:1\r\n"], &[0, 0]).starts_with("-ERR"));
    }
}
