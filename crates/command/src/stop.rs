//! Describes a script or a transaction that a limit of the server has stopped, for its error, the log and the doctor.

use crate::ReplyError;

/// The most bytes of a function's name that a [`Stop`] keeps.
const NAME_BYTES_MAX: usize = 100;

/// A limit that Redis does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The units of work.
    Work,
    /// The bytes of replies and temporary memory, which also bound the added data.
    Memory,
    /// The bytes of the Lua state.
    LuaMemory,
    /// The added data, in relation to the database's memory limit.
    Quota,
    /// The number of values that a library function of Lua takes, or the depth of its pattern. No setting changes it.
    Values,
    /// With `maxdata`: the size of the stored values that a command opens, and of one collection.
    Opened,
}

impl Limit {
    const ALL: [Limit; 6] =
        [Limit::Work, Limit::Memory, Limit::LuaMemory, Limit::Quota, Limit::Values, Limit::Opened];

    /// The inverse of `as u64`. Replies and samples carry this number, so it never changes.
    pub fn from_number(number: u64) -> Option<Limit> {
        Limit::ALL.into_iter().find(|limit| *limit as u64 == number)
    }

    /// The limit that a shard's error names, if any. Added data is bounded by the memory limit of a database that `has_quota`.
    pub fn of_error(error: &ReplyError, has_quota: bool) -> Option<Limit> {
        let text = str::from_utf8(error.line()).ok()?;
        let limits = [
            ("(command-max-work)", Limit::Work),
            ("(command-max-memory)", Limit::Memory),
            ("(an eighth of maxmemory or of the cache)", Limit::Opened),
            ("far beyond 'maxmemory'", if has_quota { Limit::Quota } else { Limit::Memory }),
        ];
        limits.into_iter().find_map(|(words, limit)| text.contains(words).then_some(limit))
    }

    /// What the limit bounds, as in "its limit of work".
    pub fn subject(self) -> &'static str {
        match self {
            Limit::Work => "work",
            Limit::Memory => "reply and temporary memory",
            Limit::LuaMemory => "Lua memory",
            Limit::Quota => "added data",
            Limit::Values => "arguments of a Lua function",
            Limit::Opened => "opened values",
        }
    }

    /// What an operator can do about the limit of `database`.
    pub fn remedy(self, database: &str) -> String {
        match self {
            Limit::Work => format!("raise it with `meridian db alter {database} --max-work UNITS`"),
            Limit::Memory => {
                "raise it with `CONFIG SET command-max-memory BYTES`, within twice the database's memory \
                              limit and half of maxmemory"
                    .to_owned()
            }
            Limit::LuaMemory => {
                "raise it with `CONFIG SET script-max-memory BYTES`, within twice the limit of replies"
                    .to_owned()
            }
            Limit::Quota => {
                format!(
                    "raise it with `meridian db alter {database} --total-memory SIZE`, or with `--memory SIZE`"
                )
            }
            Limit::Values => "pass fewer values or a simpler pattern".to_owned(),
            Limit::Opened => {
                "use fewer or smaller keys at a time, or raise maxmemory (without maxdata, the cache)"
                    .to_owned()
            }
        }
    }
}

/// A script or a transaction that has run into a limit, and so has had no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stop {
    /// The limit.
    pub limit: Limit,
    /// The script's SHA-1 or the function's name. Empty for a transaction that was stopped outside its scripts.
    script: String,
}

impl Stop {
    /// The stop of the script with this SHA-1 or the function with this name; of a transaction if `script` is empty.
    pub fn new(limit: Limit, script: &str) -> Stop {
        let name = script.chars().filter(|letter| letter.is_ascii_alphanumeric() || *letter == '_');
        Stop { limit, script: name.take(NAME_BYTES_MAX).collect() }
    }

    /// A short text that [`Stop::decode`] reads.
    pub fn encode(&self) -> String {
        format!("{} {}", self.limit as u64, self.script)
    }

    /// Returns `None` for any other text than that of [`Stop::encode`], and for a limit of a later version.
    pub fn decode(text: &str) -> Option<Stop> {
        let (limit, script) = text.split_once(' ')?;
        Some(Stop::new(Limit::from_number(limit.parse().ok()?)?, script))
    }

    /// Names what was stopped, as the subject of a sentence.
    pub fn subject(&self) -> String {
        match self.script.len() {
            0 => "a transaction".to_owned(),
            40 if self.script.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
                format!("the script {}", self.script)
            }
            _ => format!("the function {}", self.script),
        }
    }

    /// One sentence with the script, its database, the limit and the remedy.
    pub fn explain(&self, database: &str) -> String {
        format!(
            "{} of the database {database} was stopped at its limit of {} and had no effect: {}",
            self.subject(),
            self.limit.subject(),
            self.limit.remedy(database)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_errors_of_budgets_name_their_limits() {
        for (error, limit) in [
            (ReplyError::too_much_work(1), Some(Limit::Work)),
            (ReplyError::transaction_too_large(1), Some(Limit::Work)),
            (ReplyError::too_much_memory(1), Some(Limit::Memory)),
            (ReplyError::too_much_growth(1, ""), Some(Limit::Quota)),
            (ReplyError::too_much_opened(1), Some(Limit::Opened)),
            (ReplyError::collection_too_large(1), Some(Limit::Opened)),
            (ReplyError::OUT_OF_MEMORY, None),
        ] {
            assert_eq!(Limit::of_error(&error, true), limit, "{error:?}");
        }
    }

    #[test]
    fn a_stop_reads_back_and_names_the_command_that_raises_its_limit() {
        for limit in Limit::ALL {
            for script in ["", "pop_job"] {
                assert_eq!(Stop::decode(&Stop::new(limit, script).encode()), Some(Stop::new(limit, script)));
            }
        }
        assert_eq!(Stop::decode("99 f"), None);
        assert_eq!(
            Stop::new(Limit::Work, "pop\r\n").explain("shop"),
            "the function pop of the database shop was stopped at its limit of work and had no effect: raise it with \
             `meridian db alter shop --max-work UNITS`"
        );
    }
}
