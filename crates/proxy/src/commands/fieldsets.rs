//! Keeps a connection's fieldsets: the lists of fields that `HIMPORT PREPARE` names for `HIMPORT SET`.

use std::collections::BTreeMap;

use meridian_command::{Args, Command, ProxyCommand, ReplyError, ReplyWriter, fieldset};

use crate::transaction::QueuedCommand;

/// The limit of a connection's fieldsets, in bytes.
const BYTES_MAX: usize = 1 << 20;
/// The bytes that a fieldset takes besides its name and its fields.
const ENTRY_BYTES: usize = 64;

const DUPLICATE_FIELD: ReplyError = ReplyError::new("ERR duplicate field name in fieldset");
const TOO_LARGE: ReplyError = ReplyError::new("ERR the fieldsets of a connection can take at most 1 MB");

/// The fieldsets of one connection.
#[derive(Debug, Default)]
pub(crate) struct Fieldsets {
    /// The [encoded](fieldset::encode) fields, by name.
    by_name: BTreeMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
}

impl Fieldsets {
    /// Executes `HIMPORT PREPARE`, `DISCARD` or `DISCARDALL`.
    ///
    /// # Errors
    /// Fails if a field occurs twice, or the fieldsets would exceed their limit.
    pub(super) fn execute(
        &mut self,
        command: ProxyCommand,
        args: &Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<(), ReplyError> {
        match command {
            ProxyCommand::HimportPrepare => {
                let fields = checked_fields(args.from(1).as_slice())?;
                let bytes = self.bytes - self.bytes_of(&args[0]) + ENTRY_BYTES + args[0].len() + fields.len();
                if bytes > BYTES_MAX {
                    return Err(TOO_LARGE);
                }
                self.by_name.insert(args[0].to_vec(), fields);
                self.bytes = bytes;
                reply.ok();
            }
            ProxyCommand::HimportDiscard => {
                self.bytes -= self.bytes_of(&args[0]);
                reply.integer(self.by_name.remove(&args[0]).is_some().into());
            }
            _ => reply.integer(std::mem::take(self).by_name.len() as i64),
        }
        Ok(())
    }

    fn bytes_of(&self, name: &[u8]) -> usize {
        self.by_name.get(name).map_or(0, |fields| ENTRY_BYTES + name.len() + fields.len())
    }

    /// The encoded fields that a name has after the `queued` commands of a transaction; no bytes if it has none.
    pub(crate) fn fields(&self, name: &[u8], queued: &[QueuedCommand]) -> Vec<u8> {
        for one in queued.iter().rev() {
            let is_named = || one.words[2] == name;
            match one.command {
                Command::Proxy(ProxyCommand::HimportPrepare)
                    if is_named()
                        && let Ok(fields) = checked_fields(&one.words()[3..]) =>
                {
                    return fields;
                }
                Command::Proxy(ProxyCommand::HimportDiscard) if is_named() => return Vec::new(),
                Command::Proxy(ProxyCommand::HimportDiscardall) => return Vec::new(),
                _ => {}
            }
        }
        self.by_name.get(name).cloned().unwrap_or_default()
    }
}

fn checked_fields(fields: &[&[u8]]) -> Result<Vec<u8>, ReplyError> {
    if fields.iter().map(|field| field.len() + 4).sum::<usize>() > BYTES_MAX {
        return Err(TOO_LARGE);
    }
    let mut sorted = fields.to_vec();
    sorted.sort_unstable();
    if sorted.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(DUPLICATE_FIELD);
    }
    Ok(fieldset::encode(fields.iter().copied()))
}
