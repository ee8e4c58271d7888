//! Recognizes the errors by which a limit refuses a command, so that the doctor can name the limit and its remedy.
//!
//! The quotas on rates and connections, memory and the limits that stop scripts have findings of their own.

/// A limit that an operator can raise.
#[derive(Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The name of its setting or flag. Samples carry it, so it never changes.
    pub name: &'static str,
    /// How its error begins, and further words that the error has.
    error: [&'static str; 2],
    /// `{}` stands for the database.
    remedy: &'static str,
}

const REFUSALS: [Refusal; 8] = [
    Refusal {
        name: "maxclients",
        error: ["ERR max number of clients reached", ""],
        remedy: "raise the setting `max_clients`, or use fewer connections",
    },
    Refusal {
        name: "--request-size",
        error: ["ERR max request size exceeded", ""],
        remedy: "raise it with `meridian db alter {} --request-size SIZE`, or send less at once",
    },
    Refusal {
        name: "client buffers",
        error: ["ERR max client buffers of the database exceeded", ""],
        remedy: "they grow with `meridian db alter {} --memory SIZE`; `INFO memory` shows which is full",
    },
    Refusal {
        name: "audit_rate",
        error: ["ERR max audit rate of the database exceeded", ""],
        remedy: "raise the setting `audit_rate`, or send fewer administrative commands",
    },
    Refusal {
        name: "command-max-work",
        error: ["ERR the command exceeds the limit", "(command-max-work)"],
        remedy: "raise it with `meridian db alter {} --max-work UNITS`, or do less in one command",
    },
    Refusal {
        name: "command-max-memory",
        error: ["", "(command-max-memory)"],
        remedy: "raise it with `CONFIG SET command-max-memory BYTES`, or do less in one command",
    },
    Refusal {
        name: "proto-max-bulk-len",
        error: ["ERR ", "proto-max-bulk-len"],
        remedy: "raise it with `CONFIG SET proto-max-bulk-len BYTES`, or use shorter strings",
    },
    Refusal {
        name: "idempotency keys",
        error: ["TRYAGAIN not executed: too many commands with idempotency keys", ""],
        remedy: "send fewer requests with such a key in a minute",
    },
];

/// No error of a limit is longer. A script's may be.
const ERROR_BYTES_MAX: usize = 256;

impl Refusal {
    /// The limit that an error names, if any. The line lacks the leading `-`.
    pub fn of_error(line: &[u8]) -> Option<&'static Refusal> {
        let text = str::from_utf8(line).ok().filter(|text| text.len() <= ERROR_BYTES_MAX)?;
        if text.starts_with("EXECABORT") || text.contains("script") {
            return None;
        }
        REFUSALS.iter().find(|refusal| text.starts_with(refusal.error[0]) && text.contains(refusal.error[1]))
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
        assert_eq!(name(ReplyError::OUTCOME_UNKNOWN), None);
    }
}
