//! Recognises the attempts of a request from an SDK that marks its retries, so that no write is applied twice.
//!
//! The Upstash SDKs send a request again if they get no response, with the same body and `Upstash-Telemetry-Retry`. Nothing
//! identifies it, so a hash stands for it. The first reply is not replayed: it may be that of an identical request.

use std::collections::BTreeSet;

use http::{HeaderValue, header::AUTHORIZATION, request::Parts};
use meridian_command::{EngineCommand, Repetition, ReplyError, Route, resolve, wire::AttemptStep};
use meridian_proxy::{Caller, Calls};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::request::RequestCommands;

/// The header with the SDK's name and version. An SDK marks its retries only if it sends this.
pub(crate) const SDK: &str = "upstash-telemetry-sdk";
/// The header that marks a retry.
pub(crate) const RETRY: &str = "upstash-telemetry-retry";

/// The headers that describe an attempt.
#[derive(Clone, Copy)]
pub(crate) struct AttemptHeaders<'h> {
    pub(crate) sdk: &'h HeaderValue,
    pub(crate) is_retry: bool,
    pub(crate) session_token: Option<&'h HeaderValue>,
}

/// A command of a request that may write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Write {
    /// Its index among the calls.
    pub(crate) call: usize,
    pub(crate) command: EngineCommand,
    /// The number of words in its name.
    pub(crate) name: usize,
}

impl Write {
    fn words(self, calls: &Calls) -> SmallVec<&[u8], 8> {
        calls.words(self.call).collect()
    }

    /// Whether it reaches the shards by a path that carries no attempt.
    fn goes_alone(self, calls: &Calls) -> bool {
        let spec = self.command.spec();
        spec.route == Route::AllShards
            || self.command == EngineCommand::Xreadgroup && spec.may_block(&self.words(calls))
    }
}

fn is_repeatable(RequestCommands { writes, calls, .. }: &RequestCommands) -> bool {
    let is_uniform = writes.array_windows().all(|[one, next]| one.command == next.command);
    let mut repetition = Repetition::default();
    writes.iter().all(|write| {
        let args = &write.words(calls)[write.name..];
        if is_uniform {
            Repetition::allows_alone(write.command, args)
        } else {
            repetition.allows(write.command, args)
        }
    }) && !reads_before_writing(writes, calls)
}

/// Whether a key is read and then written, as by `LRANGE` and `DEL`. A second run would not return what the first has removed.
fn reads_before_writing(writes: &[Write], calls: &Calls) -> bool {
    let Some(last) = writes.last().filter(|last| last.call >= writes.len()) else { return false };
    let mut writes = writes.iter().peekable();
    let mut read = BTreeSet::new();
    (0..=last.call).any(|call| {
        let words: SmallVec<&[u8], 8> = calls.words(call).collect();
        let positions =
            resolve(&words).ok().and_then(|(command, _)| command.spec().key_positions(&words).ok());
        let mut keys = positions.into_iter().flatten().filter_map(|at| words.get(at).copied());
        match writes.next_if(|write| write.call == call) {
            Some(write) if write.command.spec().route == Route::AllShards => !read.is_empty(),
            Some(_) => keys.any(|key| read.contains(key)),
            None => {
                read.extend(keys);
                false
            }
        }
    })
}

/// Attaches the attempt to the commands, unless they are repeatable. Returns whether [`admit`] must precede them.
pub(crate) fn attach(
    caller: &Caller,
    commands: &mut RequestCommands,
    headers: AttemptHeaders<'_>,
    (head, body): (&Parts, &[u8]),
) -> bool {
    if is_repeatable(commands) {
        return false;
    }
    // Every response has a new token, so it tells one client's request from all others. Python's SDK shares its headers among
    // concurrent requests, so there a retry may have a later token.
    let keeps_token = headers.sdk.as_bytes().starts_with(b"@upstash/redis");
    let token =
        if keeps_token { headers.session_token.map_or(&[][..], HeaderValue::as_bytes) } else { &[][..] };
    let credential = head.headers.get(AUTHORIZATION).map_or(&[][..], HeaderValue::as_bytes);
    let target = head.uri.path_and_query().map_or("", |target| target.as_str());
    let parts = [credential, token, target.as_bytes(), body];
    let request = parts.into_iter().fold(0, |hash, part| xxh3_64_with_seed(part, hash));
    let step = match headers.is_retry {
        false => AttemptStep::First,
        true if token.is_empty() => AttemptStep::Claim,
        true => AttemptStep::ClaimOwn,
    };
    let RequestCommands { writes, calls, .. } = commands;
    calls.attempt = caller.attempt(request, step);
    headers.is_retry || writes.iter().any(|write| write.goes_alone(calls))
}

/// Asks the shards whether the attempt may run. Its commands then need not carry it.
///
/// # Errors
/// Fails unless it is certain that no other attempt is applied.
pub(crate) async fn admit(caller: &mut Caller, commands: &mut RequestCommands) -> Result<(), ReplyError> {
    let RequestCommands { writes, calls, .. } = commands;
    // A user who may not write must not reach the log.
    let attempt = calls.attempt.take();
    let may_write = attempt.is_some() && writes.iter().any(|write| caller.may_call(&write.words(calls)));
    let attempt = if may_write { attempt } else { None };
    match attempt {
        Some(attempt) => caller.admit(attempt).await,
        None => Ok(()),
    }
}
