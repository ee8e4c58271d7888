//! Defines the interface through which a script executes commands, its only access to data outside the sandbox.

use meridian_command::{Command, Protocol};

/// Why the host did not execute a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The command exists, but scripts may not call it.
    NotFromScripts,
    /// The command failed with this error message, which starts with the error code and has no leading `-`.
    Error(Vec<u8>),
}

/// Executes the commands of one script.
pub trait ScriptHost {
    /// Whether the command exists for this script. Replicas of older versions do not know newer commands, so all
    /// replicas must treat those as unknown while the cluster may contain such a replica.
    fn knows(&mut self, _command: Command) -> bool {
        true
    }

    /// Checks that the script's user may run a command, which has already been resolved. `asked` is true if the script
    /// only queries the permission (`redis.acl_check_cmd`).
    ///
    /// # Errors
    /// The error message for the script if permission is denied. It starts with the error code and has no leading `-`.
    fn permit(&mut self, command: Command, words: &[&[u8]], name: usize, asked: bool) -> Result<(), Vec<u8>>;

    /// Executes a command and appends its reply, which may be an error reply, to `reply`. The caller has checked that
    /// the command exists, has the right arity and is allowed in scripts. The first `name` words are its name. Unless
    /// `is_reply_used`, the script sees only whether the reply is an error.
    ///
    /// Returns the cost of the command's own work in Lua instructions, which must be equal on every replica. The
    /// caller already charges for the size of the words and of the reply.
    ///
    /// # Errors
    /// If the command is not executed at all.
    fn execute(
        &mut self,
        command: Command,
        words: &[&[u8]],
        name: usize,
        protocol: Protocol,
        is_reply_used: bool,
        reply: &mut Vec<u8>,
    ) -> Result<u64, Refused>;
}
