//! Identifies read batches that only the leader executes, and builds the records that replace them in a log entry.

use meridian_command::{
    EngineCommand, Route,
    wire::{self, Head, Record, Records, encode},
};

use super::run;
use crate::dispatch::{Handler, handler};

/// Whether a batch of reads contains a script or a transaction. These can run long, so followers do not execute them.
pub fn runs_on_leader_alone(commands: &[u8]) -> bool {
    wire::commands(commands).any(|command| {
        command.spec().route == Route::Script
            || matches!(command, EngineCommand::ExecuteAll | EngineCommand::TxFetch | EngineCommand::TxRun)
    })
}

/// Builds the records that replicas must apply in place of a read batch that only the leader executes. Returns their
/// count and encoding.
///
/// The only side effect of a read-only script is that it enters the script cache, where `SCRIPT EXISTS` and `EVALSHA`
/// find it. Returns `None` unless the batch [runs on the leader alone](runs_on_leader_alone) and cannot write; every
/// replica then executes the batch itself.
pub fn in_place_of_reads(commands: &[u8]) -> Option<(u32, Vec<u8>)> {
    let mut count = 0;
    let mut records = Vec::new();
    for call in calls(commands) {
        if matches!(handler(call.head.command), Handler::Write(_)) {
            return None;
        }
        if call.head.command == EngineCommand::EvalRo
            && let Some(text) = run::text_of(&call.args())
        {
            let head = Head { command: EngineCommand::ScriptLearn, ..call.head };
            encode(&mut records, head, [&b"0"[..], text].into_iter());
            count += 1;
        }
    }
    runs_on_leader_alone(commands).then_some((count, records))
}

/// Whether `is_true` holds for the source of any EVAL or EVAL_RO script in a batch.
pub(crate) fn any_text(commands: &[u8], is_true: impl Fn(&[u8]) -> bool) -> bool {
    let mut calls = calls(commands)
        .filter(|call| matches!(call.head.command, EngineCommand::Eval | EngineCommand::EvalRo));
    calls.any(|call| run::text_of(&call.args()).is_some_and(&is_true))
}

/// Iterates over the commands of a batch, replacing each transaction by the commands in it.
fn calls(commands: &[u8]) -> impl Iterator<Item = Record<'_>> {
    Records::new(commands).flatten().flat_map(|record| record.inner().collect::<Vec<_>>())
}
