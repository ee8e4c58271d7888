//! Turns the conditions that Valkey's EXEC takes into commands for the shards.

use meridian_command::{Args, Command, EngineCommand, ProxyCommand, ReplyError};
use meridian_topology::Format;

use super::{QueuedCommand, Transaction};
use crate::auth::users::UserAccount;

const SYNTAX: ReplyError = ReplyError::new("invalid check condition syntax");
/// The limit of the conditions of one EXEC.
const CONDITIONS_MAX: usize = 1024;
const TOO_MANY: ReplyError = ReplyError::new("EXEC can have at most 1024 conditions");

impl Transaction {
    /// Makes the transaction depend on the arguments of EXEC. It aborts if they are malformed, or name a key that the user
    /// may not read.
    pub(crate) fn require(&mut self, conditions: Args<'_>, account: &UserAccount, format: Format) {
        match guards(conditions.as_slice(), account, format) {
            Ok(guards) => self.guards = guards,
            Err(error) => _ = self.refusal.get_or_insert_with(|| error.aborting_transaction()),
        }
    }
}

fn guards(
    mut words: &[&[u8]],
    account: &UserAccount,
    format: Format,
) -> Result<Vec<QueuedCommand>, ReplyError> {
    let spec = EngineCommand::ExecIf.spec();
    let mut guards = Vec::new();
    while let [condition, rest @ ..] = words {
        if !format.includes(spec.format) {
            return Err(ReplyError::wrong_arity(ProxyCommand::Exec.spec()));
        }
        if guards.len() == CONDITIONS_MAX {
            return Err(TOO_MANY);
        }
        let condition = condition.to_ascii_uppercase();
        let (key, value);
        (key, value, words) = match (&condition[..], rest) {
            (b"IFEQ" | b"IFNE", [key, value, rest @ ..]) => (*key, *value, rest),
            (b"NX" | b"XX", [key, rest @ ..]) => (*key, &b""[..], rest),
            _ => return Err(SYNTAX),
        };
        let get = Command::Engine(EngineCommand::Get);
        account
            .rules
            .check(get, &[b"GET", key], 1)
            .map_err(|denial| denial.error(&account.name, get.spec()))?;
        let words = vec![spec.name.into(), key.to_vec(), condition, value.to_vec()];
        guards.push(QueuedCommand {
            command: Command::Engine(EngineCommand::ExecIf),
            words,
            name: 1,
            denied: None,
        });
    }
    Ok(guards)
}
