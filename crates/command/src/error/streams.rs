//! Error replies of the stream commands.

use super::{ReplyError, quoted};
use crate::CommandSpec;

impl ReplyError {
    /// The key or the consumer group does not exist. `after` is appended to the message as context.
    pub fn no_group(key: &[u8], group: &[u8], after: &str) -> ReplyError {
        let parts = [b"NOGROUP No such key '", quoted(key, usize::MAX), b"' or consumer group '"];
        let line = [&parts.concat(), quoted(group, usize::MAX), b"'", after.as_bytes()].concat();
        ReplyError::from_bytes(line)
    }

    /// The key exists, but the consumer group does not.
    pub fn no_group_of_key(key: &[u8], group: &[u8]) -> ReplyError {
        let parts = [b"NOGROUP No such consumer group '", quoted(group, usize::MAX), b"' for key name '"];
        ReplyError::from_bytes([&parts.concat(), quoted(key, usize::MAX), b"'"].concat())
    }

    /// XREAD or XREADGROUP got different numbers of keys and ids.
    pub fn unbalanced_streams(spec: &CommandSpec, special: &str) -> ReplyError {
        ReplyError::from_text(format!(
            "ERR Unbalanced '{}' list of streams: for each stream key an ID{special} must be specified.",
            spec.name.to_ascii_lowercase()
        ))
    }

    /// XNACK got an unknown option.
    pub fn xnack_option(option: &[u8]) -> ReplyError {
        ReplyError::from_bytes(
            [b"ERR Unrecognized XNACK option '", quoted(option, usize::MAX), b"'"].concat(),
        )
    }

    /// An option of XADD has an empty producer id or message id.
    pub fn idmp_empty(option: &str, id: &str) -> ReplyError {
        ReplyError::from_text(format!("ERR syntax error, {option} requires a non-empty {id} ID"))
    }

    /// An option of XCFGSET is given twice.
    pub fn xcfgset_twice(option: &str) -> ReplyError {
        ReplyError::from_text(format!("ERR {option} specified multiple times"))
    }

    /// An option of XCFGSET is out of range.
    pub fn xcfgset_range(option: &str, most: i64, unit: &str) -> ReplyError {
        ReplyError::from_text(format!("ERR {option} must be between 1 and {most} {unit}"))
    }

    /// XCFGSET without an option.
    pub const XCFGSET_NOTHING: ReplyError = ReplyError::new("ERR At least one parameter must be specified");
    /// IDMP or IDMPAUTO is given more than once.
    pub const IDMP_TWICE: ReplyError =
        ReplyError::new("ERR syntax error, IDMP/IDMPAUTO specified multiple times");
    /// IDMP or IDMPAUTO with an entry id other than `*`.
    pub const IDMP_EXPLICIT_ID: ReplyError =
        ReplyError::new("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs");
    /// XIDMPRECORD with an empty producer id.
    pub const IDMP_NO_PRODUCER: ReplyError = ReplyError::new("ERR producer ID must be non-empty");
    /// XIDMPRECORD with an empty message id.
    pub const IDMP_NO_MESSAGE: ReplyError = ReplyError::new("ERR idempotent ID must be non-empty");
    /// XIDMPRECORD for an entry that does not exist.
    pub const IDMP_NO_ENTRY: ReplyError = ReplyError::new("ERR No such message in stream");
    /// XIDMPRECORD for a message id that already maps to another entry.
    pub const IDMP_OTHER_ENTRY: ReplyError =
        ReplyError::new("ERR IID already exists for this producer with a different stream ID");
    /// XNACK with an unknown mode.
    pub const XNACK_MODE: ReplyError = ReplyError::new("ERR mode must be SILENT, FAIL, or FATAL");
    /// The `numids` of XNACK is not a positive integer.
    pub const XNACK_COUNT: ReplyError = ReplyError::new("ERR numids must be a positive integer");
    /// XNACK got fewer ids than `numids`.
    pub const XNACK_TOO_FEW: ReplyError = ReplyError::new("ERR number of IDs doesn't match numids");
    /// XNACK without the IDS keyword.
    pub const XNACK_NO_IDS: ReplyError = ReplyError::new("ERR syntax error, expected IDS keyword");
    /// XNACK with a negative RETRYCOUNT.
    pub const XNACK_RETRY_COUNT: ReplyError = ReplyError::new("ERR Invalid RETRYCOUNT value, must be >= 0");

    /// XCLAIM got an unknown option.
    pub fn xclaim_option(option: &[u8]) -> ReplyError {
        let text = b"ERR Unrecognized XCLAIM option '";
        ReplyError::from_bytes([text, quoted(option, usize::MAX), b"'"].concat())
    }

    /// The argument is not a valid stream id.
    pub const STREAM_ID: ReplyError =
        ReplyError::new("ERR Invalid stream ID specified as stream command argument");
    /// XADD with the id `0-0`.
    pub const STREAM_ID_ZERO: ReplyError =
        ReplyError::new("ERR The ID specified in XADD must be greater than 0-0");
    /// XADD with an id that is not greater than the stream's last id.
    pub const STREAM_ID_TOO_SMALL: ReplyError =
        ReplyError::new("ERR The ID specified in XADD is equal or smaller than the target stream top item");
    /// XADD to a stream that has used the largest possible id.
    pub const STREAM_EXHAUSTED: ReplyError =
        ReplyError::new("ERR The stream has exhausted the last possible ID, unable to add more items");
    /// The fields and values of XADD are too large in total.
    pub const STREAM_ENTRY_TOO_LARGE: ReplyError = ReplyError::new("ERR Elements are too large to be stored");
    /// Both MAXLEN and MINID.
    pub const STREAM_TWO_STRATEGIES: ReplyError =
        ReplyError::new("ERR syntax error, MAXLEN and MINID options at the same time are not compatible");
    /// MAXLEN below zero.
    pub const STREAM_LENGTH_NEGATIVE: ReplyError = ReplyError::new("ERR The MAXLEN argument must be >= 0.");
    /// LIMIT below zero.
    pub const STREAM_LIMIT_NEGATIVE: ReplyError = ReplyError::new("ERR The LIMIT argument must be >= 0.");
    /// LIMIT without MAXLEN or MINID.
    pub const STREAM_LIMIT_ALONE: ReplyError =
        ReplyError::new("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy");
    /// LIMIT with exact trimming, that is, without `~`.
    pub const STREAM_LIMIT_EXACT: ReplyError =
        ReplyError::new("ERR syntax error, LIMIT cannot be used without the special ~ option");
    /// XTRIM without MAXLEN or MINID.
    pub const STREAM_NO_STRATEGY: ReplyError =
        ReplyError::new("ERR syntax error, XTRIM must be called with a trimming strategy");
    /// The range would start after the largest possible id.
    pub const STREAM_START: ReplyError = ReplyError::new("ERR invalid start ID for the interval");
    /// The range would end before the smallest possible id.
    pub const STREAM_END: ReplyError = ReplyError::new("ERR invalid end ID for the interval");
    /// XREAD with GROUP.
    pub const XREAD_GROUP: ReplyError =
        ReplyError::new("ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.");
    /// XREAD with NOACK.
    pub const XREAD_NOACK: ReplyError =
        ReplyError::new("ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.");
    /// XREAD with CLAIM.
    pub const XREAD_CLAIM: ReplyError =
        ReplyError::new("ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.");
    /// The `min-idle-time` of XREADGROUP is not an integer.
    pub const MIN_IDLE_NOT_AN_INTEGER: ReplyError =
        ReplyError::new("ERR min-idle-time is not an integer or out of range");
    /// XREADGROUP with a negative idle time.
    pub const MIN_IDLE_NEGATIVE: ReplyError = ReplyError::new("ERR min-idle-time must be a positive integer");
    /// XREADGROUP without GROUP.
    pub const XREADGROUP_NO_GROUP: ReplyError = ReplyError::new("ERR Missing GROUP option for XREADGROUP");
    /// XREADGROUP with the id `$`.
    pub const XREADGROUP_LAST: ReplyError = ReplyError::new(
        "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this \
         consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return \
         an empty result set.",
    );
    /// XREADGROUP with the id `+`.
    pub const XREADGROUP_PLUS: ReplyError = ReplyError::new(
        "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of this \
         consumer by specifying a proper ID, or use the > ID to get new messages. The + ID would just return \
         an empty result set.",
    );
    /// XREAD with the id `>`.
    pub const XREAD_NEW: ReplyError = ReplyError::new(
        "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> \
         option.",
    );
    /// XGROUP of a key that does not exist.
    pub const XGROUP_NO_KEY: ReplyError = ReplyError::new(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the \
         MKSTREAM option to create an empty stream automatically.",
    );
    /// A group of that name exists.
    pub const XGROUP_BUSY: ReplyError = ReplyError::new("BUSYGROUP Consumer Group name already exists");
    /// ENTRIESREAD below -1.
    pub const XGROUP_ENTRIES_READ: ReplyError =
        ReplyError::new("ERR value for ENTRIESREAD must be positive or -1");
    /// ENTRIESADDED below zero.
    pub const XSETID_ADDED_NEGATIVE: ReplyError = ReplyError::new("ERR entries_added must be positive");
    /// XSETID of an id below its MAXDELETEDID.
    pub const XSETID_BELOW_GIVEN_DELETED: ReplyError =
        ReplyError::new("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id");
    /// XSETID of an id below the largest deleted one.
    pub const XSETID_BELOW_DELETED: ReplyError =
        ReplyError::new("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id");
    /// XSETID of an id below the last entry's.
    pub const XSETID_BELOW_LAST: ReplyError =
        ReplyError::new("ERR The ID specified in XSETID is smaller than the target stream top item");
    /// ENTRIESADDED below the stream's length.
    pub const XSETID_ADDED_TOO_FEW: ReplyError =
        ReplyError::new("ERR The entries_added specified in XSETID is smaller than the target stream length");
    /// The `min-idle-time` of XCLAIM is not an integer.
    pub const XCLAIM_MIN_IDLE: ReplyError = ReplyError::new("ERR Invalid min-idle-time argument for XCLAIM");
    /// The IDLE of XCLAIM is not an integer.
    pub const XCLAIM_IDLE: ReplyError = ReplyError::new("ERR Invalid IDLE option argument for XCLAIM");
    /// The TIME of XCLAIM is not an integer.
    pub const XCLAIM_TIME: ReplyError = ReplyError::new("ERR Invalid TIME option argument for XCLAIM");
    /// The RETRYCOUNT of XCLAIM is not an integer.
    pub const XCLAIM_RETRY_COUNT: ReplyError =
        ReplyError::new("ERR Invalid RETRYCOUNT option argument for XCLAIM");
    /// The `min-idle-time` of XAUTOCLAIM is not an integer.
    pub const XAUTOCLAIM_MIN_IDLE: ReplyError =
        ReplyError::new("ERR Invalid min-idle-time argument for XAUTOCLAIM");
    /// XAUTOCLAIM with a COUNT that is not positive or far too large.
    pub const XAUTOCLAIM_COUNT: ReplyError = ReplyError::new("ERR COUNT must be > 0");
    /// `numids` is not a positive integer.
    pub const ID_COUNT: ReplyError = ReplyError::new("ERR Number of IDs must be a positive integer");
    /// `numids` does not match the number of ids given.
    pub const ID_COUNT_MISMATCH: ReplyError =
        ReplyError::new("ERR The `numids` parameter must match the number of arguments");
}
