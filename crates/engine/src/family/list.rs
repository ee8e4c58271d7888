//! Commands on lists.

mod blocking;
mod modify;
pub(crate) mod move_many;
mod pop;
mod push;
mod read;
mod transfer;

pub(crate) use blocking::{blmove, blmpop, blpop, brpop, brpoplpush};
pub(crate) use modify::{linsert, lrem, lset, ltrim};
pub(crate) use move_many::{blmovem, lmovem};
pub(crate) use pop::{lmpop, lpop, rpop};
pub(crate) use push::{lpush, lpushx, rpush, rpushx};
pub(crate) use read::{lindex, llen, lpos, lrange};
pub(crate) use transfer::{lmove, rpoplpush};

use meridian_command::{EngineCommand, ReplyError};

use crate::{
    changes::ShortForm,
    effect::EventClass,
    keyspace::{Key, Writer},
    value::End,
};

/// Parses a LEFT or RIGHT argument.
fn end(text: &[u8]) -> Result<End, ReplyError> {
    if text.eq_ignore_ascii_case(b"LEFT") {
        Ok(End::Front)
    } else if text.eq_ignore_ascii_case(b"RIGHT") {
        Ok(End::Back)
    } else {
        Err(ReplyError::SYNTAX)
    }
}

/// Records that `count` elements were popped.
fn record_pop(form: &mut ShortForm<'_>, end: End, count: usize) {
    form.command(if end == End::Front { EngineCommand::Lpop } else { EngineCommand::Rpop });
    if count != 1 {
        form.number(count);
    }
}

/// Emits the `lpush` or `rpush` event.
fn tell_pushed(writer: &mut Writer<'_>, key: Key<'_>, end: End) {
    writer.event(EventClass::List, if end == End::Front { "lpush" } else { "rpush" }, key);
}

/// Emits the `lpop` or `rpop` event, followed by `del` if the list became empty.
fn tell_popped(writer: &mut Writer<'_>, key: Key<'_>, end: End) {
    tell_removed(writer, key, if end == End::Front { "lpop" } else { "rpop" });
}

/// Emits a list event, followed by `del` if the change removed the key.
fn tell_removed(writer: &mut Writer<'_>, key: Key<'_>, event: &'static str) {
    writer.event(EventClass::List, event, key);
    if !writer.exists(key) {
        writer.event(EventClass::Generic, "del", key);
    }
}
