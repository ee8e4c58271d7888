//! Error replies of the commands that take `MEMBERS`.

use super::ReplyError;

impl ReplyError {
    /// `MEMBERS` is given twice.
    pub const MEMBERS_TWICE: ReplyError = ReplyError::new("ERR MEMBERS keyword specified multiple times");
    /// `MEMBERS` is missing among options that may have any order.
    pub const MEMBERS_ABSENT: ReplyError = ReplyError::new("ERR missing MEMBERS argument");
    /// `MEMBERS` is not followed by a count and a member.
    pub const MEMBERS_EMPTY: ReplyError =
        ReplyError::new("ERR MEMBERS requires at least nummembers and one member argument");
    /// `MEMBERS` does not follow the key.
    pub const MEMBERS_MISSING: ReplyError =
        ReplyError::new("ERR Mandatory argument MEMBERS is missing or not at the right position");
    /// `nummembers` is not the number of members.
    pub const NUMMEMBERS_MISMATCH: ReplyError =
        ReplyError::new("ERR The `nummembers` parameter must match the number of arguments");
    /// `nummembers` is not positive (SEXPIRE).
    pub const NUMMEMBERS_NOT_POSITIVE: ReplyError =
        ReplyError::new("ERR Parameter `numMembers` should be greater than 0");
    /// `nummembers` is not positive (STTL, SPERSIST, ZMOVEMEMBER).
    pub const MEMBER_COUNT_NOT_POSITIVE: ReplyError =
        ReplyError::new("ERR Number of members must be a positive integer");
    /// `nummembers` is not positive (SADDEX).
    pub const INVALID_MEMBER_COUNT: ReplyError = ReplyError::new("ERR invalid number of members");
    /// SADDEX with more than one condition.
    pub const SADDEX_CONDITIONS: ReplyError =
        ReplyError::new("ERR Only one of MXX or MNX arguments can be specified");
    /// ZMOVEMEMBER has fewer members than it announces.
    pub const ZMOVEMEMBER_COUNT: ReplyError =
        ReplyError::new("ERR The `num-members` parameter must match the number of arguments");
    /// ZMOVEMEMBER lacks `MEMBERS`.
    pub const ZMOVEMEMBER_NO_MEMBERS: ReplyError =
        ReplyError::new("ERR Mandatory argument MEMBERS is missing");
}
