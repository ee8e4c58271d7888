//! Error replies of scripts and functions.

use super::{QUOTED_MAX, ReplyError, quoted};

/// Errors of scripts and functions.
impl ReplyError {
    /// EVALSHA of a script that is not known.
    pub const NO_SCRIPT: ReplyError = ReplyError::new("NOSCRIPT No matching script. Please use EVAL.");
    /// SCRIPT KILL or FUNCTION KILL while no script is running.
    pub const NOT_BUSY: ReplyError = ReplyError::new("NOTBUSY No scripts in execution right now.");
    /// `numkeys` exceeds the number of arguments.
    pub const SCRIPT_KEYS_MANY: ReplyError =
        ReplyError::new("ERR Number of keys can't be greater than number of args");
    /// `numkeys` is negative.
    pub const SCRIPT_KEYS_NEGATIVE: ReplyError = ReplyError::new("ERR Number of keys can't be negative");
    /// The `numkeys` of FCALL is not an integer.
    pub const FUNCTION_KEYS: ReplyError = ReplyError::new("ERR Bad number of keys provided");
    /// A script returned a value that is nested too deeply.
    pub const SCRIPT_STACK: ReplyError = ReplyError::new("ERR reached lua stack limit");
    /// A script returned a map or set whose keys have no deterministic order.
    pub const SCRIPT_UNORDERED: ReplyError = ReplyError::new(
        "ERR a map or set with tables or functions as keys has no order that all replicas share",
    );
    /// SCRIPT FLUSH with an unknown mode.
    pub const SCRIPT_FLUSH_MODE: ReplyError =
        ReplyError::new("ERR SCRIPT FLUSH only support SYNC|ASYNC option");
    /// SCRIPT DEBUG with an unknown mode.
    pub const SCRIPT_DEBUG_MODE: ReplyError = ReplyError::new("ERR Use SCRIPT DEBUG YES/SYNC/NO");
    /// SCRIPT DEBUG cannot be enabled, because a breakpoint would stop every replica.
    pub const SCRIPT_DEBUG: ReplyError =
        ReplyError::new("ERR scripts run on every replica and cannot be stepped through");
    /// The shebang line does not end with a newline.
    pub const SHEBANG_INVALID: ReplyError = ReplyError::new("ERR Invalid script shebang");
    /// The shebang has unbalanced quotes.
    pub const SHEBANG_ENGINE_INVALID: ReplyError = ReplyError::new("ERR Invalid engine in script shebang");
    /// FCALL_RO or EVAL_RO got a function or script that may write.
    pub const SCRIPT_RO_WRITES: ReplyError =
        ReplyError::new("ERR Can not execute a script with write flag using *_ro command.");
    /// A script passed more values in one call than the Lua binding can hold.
    pub const SCRIPT_VALUES: ReplyError =
        ReplyError::new("ERR Error running script: too many values in one call");
    /// FCALL of a function that is not known.
    pub const FUNCTION_NOT_FOUND: ReplyError = ReplyError::new("ERR Function not found");
    /// FUNCTION DELETE of a library that is not known.
    pub const LIBRARY_NOT_FOUND: ReplyError = ReplyError::new("ERR Library not found");
    /// A library without a shebang.
    pub const LIBRARY_NO_METADATA: ReplyError = ReplyError::new("ERR Missing library metadata");
    /// A library's shebang has no newline or has unbalanced quotes.
    pub const LIBRARY_INVALID_METADATA: ReplyError = ReplyError::new("ERR Invalid library metadata");
    /// A library without a name.
    pub const LIBRARY_NO_NAME: ReplyError = ReplyError::new("ERR Library name was not given");
    /// A library with two names.
    pub const LIBRARY_NAME_TWICE: ReplyError =
        ReplyError::new("ERR Invalid metadata value, name argument was given multiple times");
    /// The library name is empty or has invalid characters.
    pub const LIBRARY_NAME: ReplyError = ReplyError::new(
        "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character \
         long",
    );
    /// A library that registers no function.
    pub const LIBRARY_EMPTY: ReplyError = ReplyError::new("ERR No functions registered");
    /// FUNCTION LIST LIBRARYNAME without a name.
    pub const LIBRARY_NAME_MISSING: ReplyError = ReplyError::new("ERR library name argument was not given");
    /// FUNCTION FLUSH with an unknown mode.
    pub const FUNCTION_FLUSH_MODE: ReplyError =
        ReplyError::new("ERR FUNCTION FLUSH only supports SYNC|ASYNC option");
    /// FUNCTION RESTORE with an unknown policy.
    pub const FUNCTION_POLICY: ReplyError =
        ReplyError::new("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.");
    /// FUNCTION RESTORE got a payload with a wrong checksum or a newer RDB version.
    pub const FUNCTION_PAYLOAD: ReplyError =
        ReplyError::new("ERR DUMP payload version or checksum are wrong");
    /// FUNCTION RESTORE got a payload with a record that is not a library.
    pub const FUNCTION_NOT_IN_PAYLOAD: ReplyError = ReplyError::new("ERR given type is not a function");

    /// A script accessed an undeclared key that belongs to another shard.
    pub fn script_key_elsewhere(key: &[u8]) -> ReplyError {
        let text = b"ERR Script attempted to access a key of another shard that it did not declare: '";
        ReplyError::from_bytes([text, quoted(key, QUOTED_MAX), b"'"].concat())
    }

    /// A script that may write called a command whose reply differs between replicas.
    pub fn script_own(name: &str) -> ReplyError {
        let name = name.replace('|', " ");
        ReplyError::from_text(format!(
            "ERR {name} differs from replica to replica: only scripts that do not write can call it"
        ))
    }

    /// A script in a database with several shards called a command that would see only one shard's keys.
    pub fn script_one_shard(name: &str) -> ReplyError {
        ReplyError::from_text(format!(
            "ERR {name} in a script would see only one of the shards of this database: call it outside the script, or \
             use a pattern that begins with the hash tag of the script's keys"
        ))
    }

    /// The script does not compile.
    pub fn script_syntax(problem: &[u8]) -> ReplyError {
        ReplyError::from_bytes([b"ERR Error compiling script (new function): ", problem].concat())
    }

    /// The shebang names an engine other than Lua.
    pub fn shebang_engine(engine: &[u8]) -> ReplyError {
        ReplyError::from_bytes([b"ERR Unexpected engine in script shebang: ", engine].concat())
    }

    /// The shebang has an unknown option.
    pub fn shebang_option(option: &[u8]) -> ReplyError {
        ReplyError::from_bytes([b"ERR Unknown lua shebang option: ", option].concat())
    }

    /// The shebang has an unknown flag.
    pub fn shebang_flag(flag: &[u8]) -> ReplyError {
        ReplyError::from_bytes([b"ERR Unexpected flag in script shebang: ", flag].concat())
    }

    /// A library's shebang names an engine other than Lua.
    pub fn library_engine(engine: &[u8]) -> ReplyError {
        ReplyError::from_bytes([b"ERR Engine '", engine, b"' not found"].concat())
    }

    /// A library's shebang has an unknown option.
    pub fn library_metadata(word: &[u8]) -> ReplyError {
        ReplyError::from_bytes([b"ERR Invalid metadata value given: ", word].concat())
    }

    /// A library with this name already exists.
    pub fn library_exists(name: &str) -> ReplyError {
        ReplyError::from_text(format!("ERR Library '{name}' already exists"))
    }

    /// A library with this name already exists, in the wording of FUNCTION RESTORE.
    pub fn restored_library_exists(name: &str) -> ReplyError {
        ReplyError::from_text(format!("ERR Library {name} already exists"))
    }

    /// A function with this name already exists.
    pub fn function_exists(name: &str) -> ReplyError {
        ReplyError::from_text(format!("ERR Function {name} already exists"))
    }

    /// FUNCTION LIST with an unknown option.
    pub fn function_list_argument(word: &[u8]) -> ReplyError {
        ReplyError::from_bytes([b"ERR Unknown argument ", word].concat())
    }

    /// FUNCTION LOAD with an unknown option.
    pub fn unknown_option_given(word: &[u8]) -> ReplyError {
        ReplyError::from_bytes([b"ERR Unknown option given: ", word].concat())
    }
}
