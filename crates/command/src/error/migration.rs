//! Error replies of a database during a live migration.

use crate::ReplyError;

/// An error shows this many bytes of a key.
const KEY_BYTES_SHOWN: usize = 256;

impl ReplyError {
    /// FOLLOW continues after a group that was applied in part.
    pub const FOLLOW_DAMAGED: ReplyError = ReplyError::new(
        "ERR a transaction of the source was applied in part, so the source must be copied again",
    );

    /// A command of the source has failed with the error line `reason`. `is_damaged`: a part of its group is applied.
    pub fn follow_failed(command: &str, key: Option<&[u8]>, reason: &[u8], is_damaged: bool) -> ReplyError {
        let shown =
            |key: &[u8]| format!(" for the key \"{}\"", key[..key.len().min(KEY_BYTES_SHOWN)].escape_ascii());
        let command = command.replace('|', " ");
        let key = key.map(shown).unwrap_or_default();
        let state = if is_damaged {
            "a part of its transaction is applied, so the source must be copied again"
        } else {
            "nothing of it is applied"
        };
        let reason = String::from_utf8_lossy(reason);
        ReplyError::from_bytes(
            format!("ERR the source's command {command} fails{key}: {reason}; {state}").into_bytes(),
        )
    }

    /// A write needs something that the migration's source lacks. The command was not applied.
    pub fn source_lacks(server: &str, lacking: &str) -> ReplyError {
        let text = format!(
            "ERR {lacking} is refused until the migration is finished, because its source ({server}) lacks it"
        );
        ReplyError::from_bytes(text.into_bytes())
    }
}
