//! Splits a command into the shares of its shards, and merges their replies. Pure.
//!
//! A connection's batch, a redirected part and a transaction all divide their commands here.

use meridian_command::{
    EngineCommand, Protocol, ReplyWriter, Route,
    wire::{self, Head},
};
use smallvec::SmallVec;

use crate::{
    merge::{ShareReply, merge},
    plan::{ByKey, Plan, SplitCommand},
};

/// The portion of a command that one shard gets.
#[derive(Clone, Copy, Debug)]
pub struct Share<'a> {
    /// The shard's link.
    pub link: usize,
    /// The arguments after the command's name.
    pub args: &'a [&'a [u8]],
    /// The fingerprint of the whole command, if that is split by its keys and has an idempotency key.
    pub whole: Option<u128>,
}

/// A command as a client has sent it.
#[derive(Clone, Copy, Debug)]
pub struct WholeCommand<'a> {
    pub head: Head,
    /// All its words, of which the first `name` are its name.
    pub call: &'a [&'a [u8]],
    pub name: usize,
    pub has_idempotency_key: bool,
}

/// A command that several shards answer.
#[derive(Debug)]
pub struct Shares {
    command: EngineCommand,
    protocol: Protocol,
    /// For each share, the part or piece that carries it.
    pub parts: SmallVec<usize, 4>,
    by_key: ByKey,
}

impl Shares {
    /// Splits a command by its keys if the plan says so, and otherwise gives all of it to each of `owners`. `put` adds a share
    /// to what is sent, and returns the index of the part that carries it.
    pub fn split(
        plan: Plan,
        WholeCommand { head, call, name, has_idempotency_key }: WholeCommand<'_>,
        owners: impl Iterator<Item = usize>,
        mut put: impl FnMut(Share<'_>) -> usize,
    ) -> Shares {
        let args = &call[name..];
        let (parts, by_key) = if let Plan::Split(split) = plan {
            let SplitCommand { shares, by_key } = *split;
            let whole = has_idempotency_key.then(|| wire::fingerprint(head, args));
            let parts = shares.iter().map(|share| {
                let args: wire::Call<'_> = share.arguments.iter().map(|position| call[*position]).collect();
                put(Share { link: share.link, args: &args, whole })
            });
            (parts.collect(), by_key)
        } else {
            (owners.map(|link| put(Share { link, args, whole: None })).collect(), ByKey::new())
        };
        Shares { command: head.command, protocol: head.protocol, parts, by_key }
    }

    /// Writes the command's reply. `next` takes the next reply of a part.
    pub fn merge<'r>(&self, mut next: impl FnMut(usize) -> ShareReply<'r>, out: &mut Vec<u8>) {
        let answers: SmallVec<ShareReply<'r>, 8> = self.parts.iter().map(|part| next(*part)).collect();
        let spec = self.command.spec();
        if spec.route != Route::RandomShard {
            return merge(spec.merge, spec.is_write(), self.protocol, &answers, &self.by_key, out);
        }
        // Prefer a reply with a key: some shards may be empty.
        let is_key = |answer: &&ShareReply<'_>| {
            answer.is_ok_and(|reply| !matches!(reply.get(..2), Some(b"$-" | b"_\r")))
        };
        match answers.iter().find(is_key).or(answers.first()) {
            Some(Ok(reply)) => out.extend_from_slice(reply),
            Some(Err(error)) => error.write(out),
            None => ReplyWriter::new(out, self.protocol).null(),
        }
    }
}
