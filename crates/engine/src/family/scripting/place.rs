//! The records that a log entry holds in the place of reads that the leader alone runs.

use meridian_command::{
    EngineCommand, Route,
    wire::{self, Head, Record, Records, encode},
};

use super::run;
use crate::dispatch::{Handler, handler};

/// Whether a batch of reads holds a script or a transaction. Those may take long, so followers are spared them.
pub fn runs_on_leader_alone(commands: &[u8]) -> bool {
    wire::commands(commands)
        .any(|command| command.spec().route == Route::Script || command == EngineCommand::ExecuteAll)
}

/// The records that replicas need of a batch of reads that only the leader executes, and how many they are.
///
/// Scripts that only read change nothing but which scripts are known: `SCRIPT EXISTS` and `EVALSHA` find them afterwards.
/// `None` unless the batch [runs on the leader alone](runs_on_leader_alone) and cannot write: every replica executes it then.
pub fn in_place_of_reads(commands: &[u8]) -> Option<(u32, Vec<u8>)> {
    let (mut count, mut records) = (0, Vec::new());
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

/// Whether something is true of one of the scripts that a batch only reads with and calls by their text.
pub(crate) fn any_text(commands: &[u8], is_true: impl Fn(&[u8]) -> bool) -> bool {
    let mut calls = calls(commands).filter(|call| call.head.command == EngineCommand::EvalRo);
    calls.any(|call| run::text_of(&call.args()).is_some_and(&is_true))
}

/// The commands of a batch, with those of a transaction in its place.
fn calls(commands: &[u8]) -> impl Iterator<Item = Record<'_>> {
    Records::new(commands).flatten().flat_map(|record| record.inner().collect::<Vec<_>>())
}
