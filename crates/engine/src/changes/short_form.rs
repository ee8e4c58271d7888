//! Defines the commands that may stand for a change, and lets handlers write them.
//!
//! The result of a short form depends only on its arguments and its key's value: not on the time, random numbers,
//! settings, the entry's format, the value's encoding, or fields and members that have expired. Archives outlive releases, so
//! a later version must keep the effect of these commands.

use meridian_command::{Args, EngineCommand};

use super::Recorder;
use crate::value::stream::StreamId;

/// Whether a successful call is its own short form. Such a command changes no key but its first argument.
pub(super) fn is_recorded_as_sent(command: EngineCommand, args: Args<'_>) -> bool {
    // The option FORMAT is an error in RESP2, which a Redis replica's link speaks.
    let needs_resp3 = || args.get(1).is_some_and(|word| word.eq_ignore_ascii_case(b"FORMAT"));
    is_self_contained(command) && !(command == EngineCommand::JsonArrpop && needs_resp3())
}

#[rustfmt::skip]
fn is_self_contained(command: EngineCommand) -> bool {
    use EngineCommand as C;
    matches!(
        command,
        C::Append | C::Setrange | C::Setbit | C::Bitfield | C::Pfadd
            | C::Hset | C::Hmset | C::Hdel | C::Sadd | C::Srem
            | C::Lpush | C::Rpush | C::Lpushx | C::Rpushx | C::Lset | C::Linsert | C::Lrem | C::Ltrim
            | C::Zadd | C::Zincrby | C::Zrem | C::Geoadd
            | C::Xack | C::Xackdel | C::Xnack | C::Xdel | C::Xdelex | C::Xsetid
            | C::XgroupDestroy | C::XgroupCreateconsumer | C::XgroupDelconsumer
            | C::Arset | C::Armset | C::Ardel | C::Ardelrange | C::Arinsert | C::Arring | C::Arseek
            | C::JsonSet | C::JsonMerge | C::JsonDel | C::JsonForget | C::JsonClear | C::JsonToggle
            | C::JsonNumincrby | C::JsonNummultby | C::JsonNumpowby | C::JsonStrappend
            | C::JsonArrappend | C::JsonArrinsert | C::JsonArrpop | C::JsonArrtrim
            | C::BfReserve | C::BfAdd | C::BfMadd | C::BfInsert | C::BfLoadchunk
    )
}

/// Whether a change record may hold this command: as it was sent, or with arguments that a handler has chosen.
#[rustfmt::skip]
pub(crate) fn is_short_form(command: EngineCommand) -> bool {
    use EngineCommand as C;
    is_self_contained(command)
        || matches!(
            command,
            C::Pexpireat | C::Persist | C::Rename | C::Hpexpireat | C::Hpersist | C::Spexpireat | C::Spersist
                | C::Lpop | C::Rpop | C::Zpopmin | C::Zpopmax | C::Zremrangebyrank
                | C::Xadd | C::Xtrim | C::Xclaim | C::XgroupCreate | C::XgroupSetid
                | C::Xcfgset | C::Xidmprecord
        )
}

/// Writes the commands that describe a change of one key.
#[derive(Debug)]
pub(crate) struct ShortForm<'a> {
    recorder: &'a mut Recorder,
    db_index: u8,
    key: &'a [u8],
    /// Whether the first command creates the key.
    creates: bool,
    has_command: bool,
    is_exact: bool,
}

impl<'a> ShortForm<'a> {
    #[inline]
    pub(super) fn new(
        recorder: &'a mut Recorder,
        db_index: u8,
        key: &'a [u8],
        creates: bool,
    ) -> ShortForm<'a> {
        ShortForm { recorder, db_index, key, creates, has_command: false, is_exact: true }
    }

    /// Begins a command. The key is its first argument.
    pub(crate) fn command(&mut self, command: EngineCommand) -> &mut Self {
        assert!(is_short_form(command), "the decoder rejects {command:?}");
        if self.has_command {
            self.recorder.end_args();
        }
        self.recorder.begin_command(self.db_index, self.key, command, self.creates && !self.has_command);
        self.has_command = true;
        self
    }

    #[inline]
    pub(crate) fn arg(&mut self, arg: &[u8]) -> &mut Self {
        self.recorder.put_arg(arg);
        self
    }

    pub(crate) fn args<'b>(&mut self, args: impl IntoIterator<Item = &'b [u8]>) -> &mut Self {
        args.into_iter().for_each(|arg| self.recorder.put_arg(arg));
        self
    }

    pub(crate) fn number(&mut self, number: impl itoa::Integer) -> &mut Self {
        self.arg(itoa::Buffer::new().format(number).as_bytes())
    }

    /// Adds a time of the shard, as the real time.
    pub(crate) fn expiry(&mut self, at_ms: u64) -> &mut Self {
        self.number(self.recorder.real_time.to_real(at_ms))
    }

    pub(crate) fn id(&mut self, id: StreamId) -> &mut Self {
        let mut ms = itoa::Buffer::new();
        let mut seq = itoa::Buffer::new();
        let mut text = [0; 2 * 20 + 1];
        let mut length = 0;
        for part in [ms.format(id.ms), "-", seq.format(id.seq)] {
            text[length..length + part.len()].copy_from_slice(part.as_bytes());
            length += part.len();
        }
        self.arg(&text[..length])
    }

    /// Declares that commands cannot express the change. The key's value is recorded after those written so far.
    pub(crate) fn fall_back_to_value(&mut self) {
        self.is_exact = false;
    }

    /// Ends the last command. Returns whether the commands describe the whole change.
    #[inline]
    pub(super) fn finish(self) -> bool {
        if self.has_command {
            self.recorder.end_args();
        }
        self.is_exact && (self.has_command || !self.creates)
    }
}
