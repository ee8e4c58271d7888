//! ACL denials and their error messages.

use crate::{CommandSpec, ReplyError};

/// The part of a call that is denied, from the least to the most specific. If selectors deny a call for different
/// reasons, the most specific one is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum AclDenial {
    /// The command itself.
    Command,
    /// One of its keys.
    Key,
    /// One of its channels.
    Channel,
}

/// The result of a failed ACL check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Denial {
    /// The part of the call that is denied.
    pub reason: AclDenial,
    /// The position of the denied word in the call.
    pub at: usize,
}

impl AclDenial {
    /// The reason as EXEC reports it if the user's rules changed after the command was queued.
    const fn at_exec(self) -> &'static str {
        match self {
            AclDenial::Command => "no permission to execute the command or subcommand",
            AclDenial::Key => "no permission to touch the specified keys",
            AclDenial::Channel => {
                "no permission to access one of the channels used as argument to the command"
            }
        }
    }
}

impl Denial {
    /// The `object` field of `ACL LOG`: the command name, the key, or the channel.
    pub fn object(self, spec: &CommandSpec, words: &[&[u8]]) -> Vec<u8> {
        match self.reason {
            AclDenial::Command => spec.name.to_ascii_lowercase().into_bytes(),
            AclDenial::Key | AclDenial::Channel => words.get(self.at).copied().unwrap_or_default().to_vec(),
        }
    }

    /// The message for the client, without an error code. It does not name the key or channel, so that it reveals
    /// nothing but the denial.
    pub fn text(self, user: &[u8], spec: &CommandSpec) -> Vec<u8> {
        match self.reason {
            AclDenial::Command => command_text(user, spec),
            AclDenial::Key => b"No permissions to access a key".to_vec(),
            AclDenial::Channel => b"No permissions to access a channel".to_vec(),
        }
    }

    /// The reply of `ACL DRYRUN`, which also names the key or channel.
    pub fn full_text(self, user: &[u8], spec: &CommandSpec, words: &[&[u8]]) -> Vec<u8> {
        let kind = match self.reason {
            AclDenial::Command => return command_text(user, spec),
            AclDenial::Key => &b"' key"[..],
            AclDenial::Channel => b"' channel",
        };
        let object = self.object(spec, words);
        [b"User ", user, b" has no permissions to access the '", object.as_slice(), kind].concat()
    }

    /// The error for a call that a script made.
    pub fn script_text(self, user: &[u8], spec: &CommandSpec) -> Vec<u8> {
        [b"ERR ACL failure in script: ", self.text(user, spec).as_slice()].concat()
    }

    /// The error that EXEC returns for a command that was permitted when it was queued, but no longer is.
    pub fn exec_error(self) -> ReplyError {
        ReplyError::from_text(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This \
             command is no longer allowed for the following reason: {}",
            self.reason.at_exec()
        ))
    }

    /// The `NOPERM` reply to the call.
    pub fn error(self, user: &[u8], spec: &CommandSpec) -> ReplyError {
        ReplyError::from_bytes([b"NOPERM ", self.text(user, spec).as_slice()].concat())
    }
}

fn command_text(user: &[u8], spec: &CommandSpec) -> Vec<u8> {
    let name = spec.name.to_ascii_lowercase();
    [b"User ", user, b" has no permissions to run the '", name.as_bytes(), b"' command"].concat()
}
