//! Measures a command for `HOTKEYS`: its keys, and the RESP bytes of its request and reply.

use bytes::Bytes;
use meridian_command::{
    EngineCommand, Route,
    wire::{Record, Records, without_key},
};

/// The resource usage of a command that has keys.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CommandUsage {
    /// Never empty.
    pub(super) keys: Vec<Bytes>,
    pub(super) nanos: u64,
    pub(super) bytes: u64,
}

/// Appends a command's usage to `all`. The commands of a transaction are listed one by one, with equal shares of its
/// time and reply size.
pub(super) fn used(call: &Record<'_>, nanos: u64, reply_bytes: u64, all: &mut Vec<CommandUsage>) {
    let call = without_key(call.clone());
    let args = call.args();
    if call.head.command == EngineCommand::ExecuteAll {
        let inner: Vec<Record<'_>> =
            args.get(1).into_iter().flat_map(Records::new).map_while(Result::ok).collect();
        let count = inner.len().max(1) as u64;
        return inner.iter().for_each(|call| used(call, nanos / count, reply_bytes / count, all));
    }
    let spec = call.head.command.spec();
    // A script call has an internal first argument: the slots that the script may access.
    let internal = usize::from(spec.route == Route::Script);
    let words: Vec<&[u8]> =
        spec.name.split('|').map(str::as_bytes).chain(args.from(internal).iter()).collect();
    let Ok(positions) = spec.key_positions(&words) else { return };
    let keys: Vec<Bytes> = positions.iter().map(|at| Bytes::copy_from_slice(words[*at])).collect();
    if !keys.is_empty() {
        let sent = head_bytes(words.len()) + words.iter().map(|word| bulk_bytes(word.len())).sum::<u64>();
        all.push(CommandUsage { keys, nanos, bytes: sent + reply_bytes });
    }
}

/// The length of a RESP header line: type byte, number and CRLF.
fn head_bytes(number: usize) -> u64 {
    u64::from(number.checked_ilog10().unwrap_or(0)) + 4
}

fn bulk_bytes(length: usize) -> u64 {
    head_bytes(length) + length as u64 + 2
}

#[cfg(test)]
mod tests {
    use meridian_command::{Protocol, wire};

    use super::*;

    fn of(command: EngineCommand, args: &[&[u8]], reply: u64) -> Vec<(Vec<String>, u64)> {
        let mut record = Vec::new();
        let head = wire::Head { command, protocol: Protocol::Resp2, db_index: 0 };
        wire::encode(&mut record, head, args.iter().copied());
        let mut all = Vec::new();
        for call in Records::new(&record) {
            used(&call.expect("well formed"), 8, reply, &mut all);
        }
        let text = |key: &Bytes| String::from_utf8_lossy(key).into_owned();
        all.iter().map(|used| (used.keys.iter().map(text).collect(), used.bytes)).collect()
    }

    /// The expected byte counts are those that Redis 8.8 reports for the same commands.
    #[test]
    fn bytes_are_those_of_the_protocol() {
        let key = |keys: &[&str], bytes| vec![(keys.iter().map(ToString::to_string).collect(), bytes)];
        assert_eq!(of(EngineCommand::Set, &[b"a", b"1"], 5), key(&["a"], 32));
        assert_eq!(of(EngineCommand::Get, &[b"missing"], 5), key(&["missing"], 31));
        let pairs: [&[u8]; 4] = [b"{k}1", b"1", b"{k}2", b"2222222222"];
        assert_eq!(of(EngineCommand::Mset, &pairs, 5), key(&["{k}1", "{k}2"], 63));
        assert_eq!(of(EngineCommand::Dbsize, &[], 4), []);
    }

    #[test]
    fn the_commands_of_a_transaction_count_one_by_one() {
        let mut inner = Vec::new();
        for (command, args) in [(EngineCommand::Set, &[&b"a"[..], b"1"][..]), (EngineCommand::Get, &[b"b"])] {
            let head = wire::Head { command, protocol: Protocol::Resp2, db_index: 0 };
            wire::encode(&mut inner, head, args.iter().copied());
        }
        let all = of(EngineCommand::ExecuteAll, &[b"", &inner], 20);
        assert_eq!(all, [(vec!["a".to_owned()], 27 + 10), (vec!["b".to_owned()], 20 + 10)]);
    }
}
