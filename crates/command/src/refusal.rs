//! Recognizes the errors by which a limit refuses a command, so that the doctor can name the limit and its remedy.
//!
//! The quotas on rates and connections, memory and the limits that stop scripts have findings of their own.

/// A limit that an operator can raise.
#[derive(Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The name of its setting or flag. Samples carry it, so it never changes.
    pub name: &'static str,
    /// Its errors: how each begins, and further words that it has. The start must quote nothing of the request.
    errors: &'static [[&'static str; 2]],
    /// `{}` stands for the database.
    remedy: &'static str,
}

const REFUSALS: [Refusal; 9] = [
    Refusal {
        name: "maxclients",
        errors: &[["ERR max number of clients reached", ""]],
        remedy: "raise the setting `max_clients`, or use fewer connections",
    },
    Refusal {
        name: "--request-size",
        errors: &[["ERR max request size exceeded", ""]],
        remedy: "raise it with `meridian db alter {} --request-size SIZE`, or send less at once",
    },
    Refusal {
        name: "client buffers",
        errors: &[["ERR max client buffers of the database exceeded", ""]],
        remedy: "they grow with `meridian db alter {} --memory SIZE`; `INFO memory` shows which is full",
    },
    Refusal {
        name: "audit_rate",
        errors: &[["ERR max audit rate of the database exceeded", ""]],
        remedy: "raise the setting `audit_rate`, or send fewer administrative commands",
    },
    Refusal {
        name: "command-max-work",
        errors: &[["ERR the command exceeds the limit", "(command-max-work)"]],
        remedy: "raise it with `meridian db alter {} --max-work UNITS`, or do less in one command",
    },
    Refusal {
        name: "command-max-memory",
        errors: &[
            ["ERR the command exceeds the limit", "(command-max-memory)"],
            ["OOM the blocked commands", ""],
        ],
        remedy: "raise it with `CONFIG SET command-max-memory BYTES`, or do less in one command",
    },
    Refusal {
        name: "proto-max-bulk-len",
        errors: &[
            ["ERR Protocol error: invalid bulk length (proto-max-bulk-len)", ""],
            ["ERR string exceeds maximum allowed size", ""],
            ["ERR Insufficient memory, transient", ""],
            ["ERR max single record size exceeded", ""],
        ],
        remedy: "raise it with `CONFIG SET proto-max-bulk-len BYTES`, or use shorter strings",
    },
    Refusal {
        name: "added data",
        errors: &[["OOM command not allowed when it adds more than", ""]],
        remedy: "raise the quota with `meridian db alter {} --total-memory SIZE`, or without one `command-max-memory`",
    },
    Refusal {
        name: "idempotency keys",
        errors: &[["TRYAGAIN not executed: too many commands with idempotency keys", ""]],
        remedy: "send fewer requests with such a key in a minute",
    },
];

impl Refusal {
    /// The limit that an error names, if any. The line lacks the leading `-`, and must not come from a script.
    pub fn of_error(line: &[u8]) -> Option<&'static Refusal> {
        let is_given = |[start, words]: &[&str; 2]| {
            line.starts_with(start.as_bytes()) && str::from_utf8(line).is_ok_and(|text| text.contains(words))
        };
        REFUSALS.iter().find(|refusal| refusal.errors.iter().any(is_given))
    }

    /// The limit with this name. `None` for one of a later version.
    pub fn named(name: &str) -> Option<&'static Refusal> {
        REFUSALS.iter().find(|refusal| refusal.name == name)
    }

    /// What an operator can do about it in `database`.
    pub fn remedy(&self, database: &str) -> String {
        self.remedy.replace("{}", database)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ReplyError;

    #[test]
    fn an_error_names_its_limit() {
        let name = |error: ReplyError| Refusal::of_error(error.line()).map(|refusal| refusal.name);
        assert_eq!(name(ReplyError::MAX_CLIENTS), Some("maxclients"));
        assert_eq!(name(ReplyError::too_much_work(5)), Some("command-max-work"));
        assert_eq!(name(ReplyError::too_much_memory(5)), Some("command-max-memory"));
        assert_eq!(name(ReplyError::STRING_TOO_LONG), Some("proto-max-bulk-len"));
        assert_eq!(name(ReplyError::TOO_MANY_KEYS), Some("idempotency keys"));
        assert_eq!(name(ReplyError::too_much_blocked(5)), Some("command-max-memory"));
        assert_eq!(name(ReplyError::too_much_growth(5, "")), Some("added data"));
        assert_eq!(name(ReplyError::OUTCOME_UNKNOWN), None);
        assert_eq!(
            name(ReplyError::unknown_command(&[b"GETT", b"proto-max-bulk-len (command-max-memory)"])),
            None
        );
    }
}
