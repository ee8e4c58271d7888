//! Reconstructs a client's call, and its keys, from a record.

use smallvec::SmallVec;

use super::{Record, Records, WatchCondition, has_inner_records, without_key};
use crate::{Begin, EngineCommand, Find, KeySpec, Route};

/// The words of a call, command name first.
pub type Call<'a> = SmallVec<&'a [u8], 8>;

impl EngineCommand {
    /// Whether it begins or ends watches. All its arguments are keys, which the command table does not describe.
    pub fn is_about_watches(self) -> bool {
        matches!(self, EngineCommand::WatchKeys | EngineCommand::UnwatchKeys | EngineCommand::WatchMoment)
    }

    /// Whether it takes something from its first key, and so changes nothing if that is missing. Blocking pops do not count.
    #[inline]
    pub fn is_pop(self) -> bool {
        let spec = self.spec();
        spec.keys
            .first()
            .is_some_and(|key| key.flags.contains(crate::KeyFlags::ACCESS | crate::KeyFlags::DELETE))
            && !spec.flags.contains(crate::Flags::BLOCKING)
    }

    /// The read-only form of a command that runs a script or a function.
    #[inline]
    pub fn read_only_form(self) -> Option<EngineCommand> {
        match self {
            EngineCommand::Eval => Some(EngineCommand::EvalRo),
            EngineCommand::Evalsha => Some(EngineCommand::EvalshaRo),
            EngineCommand::Fcall => Some(EngineCommand::FcallRo),
            _ => None,
        }
    }
}

impl<'a> Record<'a> {
    /// Returns the call and the number of words in its name. Arguments that the router prepended are left out.
    pub fn call(&self) -> (Call<'a>, usize) {
        let spec = self.head.command.spec();
        let mut call: Call<'a> = spec.name.split('|').map(str::as_bytes).collect();
        let name = call.len();
        call.extend(self.parts.iter().skip(self.added()).copied());
        (call, name)
    }

    /// The number of arguments that the router prepended to the client's.
    pub fn added(&self) -> usize {
        usize::from(matches!(self.head.command.spec().route, Route::Cursor | Route::Script))
    }

    /// The records nested in a transaction, otherwise the record itself; each without its idempotency wrapper.
    /// A transaction with an idempotency key stays whole in a batch, and is unpacked too.
    pub fn inner(&self) -> impl Iterator<Item = Record<'a>> {
        let (itself, records) = self.clone().unpack();
        let inner = Records::new(records).flatten().flat_map(|record| {
            let (itself, records) = record.unpack();
            itself.into_iter().chain(Records::new(records).flatten())
        });
        itself.into_iter().chain(inner)
    }

    /// The record without its idempotency wrapper, or else the records that it wraps.
    fn unpack(self) -> (Option<Record<'a>>, &'a [u8]) {
        let whole = without_key(self);
        if has_inner_records(whole.head.command) {
            (None, whole.parts.get(1).copied().unwrap_or_default())
        } else {
            (Some(whole), &[])
        }
    }

    /// The keys that the record names. For a transaction, these are the keys of its commands, not the watched keys.
    pub fn keys(&self) -> Vec<&'a [u8]> {
        let mut keys = Vec::new();
        for record in self.inner() {
            if record.head.command.is_about_watches() {
                keys.extend(record.parts.iter().copied());
                continue;
            }
            let (call, _) = record.call();
            let positions = record.head.command.spec().key_positions(&call).unwrap_or_default();
            keys.extend(positions.into_iter().filter_map(|at| call.get(at)).copied());
        }
        keys
    }

    /// The first result of `find` for the [`Record::keys`]. Allocates nothing for a command with one key.
    pub fn find_map_key<T>(&self, find: impl FnMut(&'a [u8]) -> Option<T>) -> Option<T> {
        match self.head.command.spec().keys {
            [KeySpec { begin: Begin::Index(1), find: Find::Range { last: 0, .. }, parser: None, .. }]
                if self.added() == 0 =>
            {
                self.parts.first().copied().and_then(find)
            }
            _ => self.keys().into_iter().find_map(find),
        }
    }

    /// For XREAD and XREADGROUP: the arguments before the keys, the keys, and an id for each. `None` for other commands, and
    /// for some that are malformed.
    pub fn streams(&self) -> Option<[&[&'a [u8]]; 3]> {
        if !matches!(self.head.command, EngineCommand::Xread | EngineCommand::Xreadgroup) {
            return None;
        }
        let (call, name) = self.call();
        let positions = self.head.command.spec().key_positions(&call).ok()?;
        let (options, streams) = self.parts.split_at_checked(positions.first()? - name)?;
        let (keys, ids) = streams.split_at_checked(positions.len())?;
        (keys.len() == ids.len()).then_some([options, keys, ids])
    }

    /// The value of the last option with this name, in a read of [streams](Record::streams).
    pub fn stream_option(&self, name: &[u8]) -> Option<&'a [u8]> {
        let [mut options, ..] = self.streams()?;
        let mut found = None;
        while let [option, value, ..] = options {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            found = is(name).then_some(*value).or(found);
            options = options.get(if is(b"GROUP") { 3 } else { 2 - usize::from(is(b"NOACK")) }..)?;
        }
        found
    }

    /// Whether a read of [streams](Record::streams) has a limit for all of them together.
    pub fn limits_all_streams(&self) -> bool {
        self.stream_option(b"MAXCOUNT").or_else(|| self.stream_option(b"MAXSIZE")).is_some()
    }

    /// The records that each read one of the [streams](Record::streams) of this one. `None` also if each read depends on
    /// the earlier ones.
    pub fn by_stream(&self) -> Option<Vec<u8>> {
        if self.limits_all_streams() {
            return None;
        }
        let [options, keys, ids] = self.streams()?;
        let read = |(key, id)| super::record_as(self.head, self.manner, &[options, &[key, id]].concat());
        Some(keys.iter().copied().zip(ids.iter().copied()).flat_map(read).collect())
    }

    /// The watched keys of a transaction; none for other records. `None` if they are malformed.
    pub fn conditions(&self) -> Option<Vec<WatchCondition<'a>>> {
        let inner = without_key(self.clone());
        if inner.head.command != EngineCommand::ExecuteAll {
            return Some(Vec::new());
        }
        WatchCondition::decode_all(inner.parts.first()?)
    }

    /// Whether the record pops from the first of its keys that exists.
    pub fn is_pop(&self) -> bool {
        use EngineCommand as C;
        matches!(self.head.command, C::Blpop | C::Brpop | C::Bzpopmin | C::Bzpopmax) || self.counts_keys()
    }

    /// Whether the record is a pop whose keys follow their number.
    fn counts_keys(&self) -> bool {
        use EngineCommand as C;
        matches!(self.head.command, C::Lmpop | C::Blmpop | C::Zmpop | C::Bzmpop)
    }

    /// The record of a [pop](Record::is_pop) with `key` in place of its keys. `None` if it has none.
    pub fn pop_from(&self, key: &[u8]) -> Option<Vec<u8>> {
        let (words, name) = self.call();
        let positions = self.head.command.spec().key_positions(&words).ok()?;
        let (first, last) = positions.first().zip(positions.last())?;
        let mut args = [&words[name..*first], &[key], &words[last + 1..]].concat();
        if self.counts_keys() {
            args[first - name - 1] = b"1";
            // A missing end is a syntax error, however few keys remain.
            args.extend((last + 1 == words.len()).then_some(&b""[..]));
        }
        Some(super::record_as(self.head, self.manner, &args))
    }

    /// Whether the record has a command for the whole database: one that runs on all shards, or on a random one.
    pub fn is_about_all(&self) -> bool {
        self.inner().any(|record| record.head.command.spec().route.is_about_all())
    }

    /// Whether the record is a script, or a transaction with one.
    pub fn has_script(&self) -> bool {
        self.inner().any(|record| record.head.command.spec().route == Route::Script)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Protocol,
        wire::{Head, encode, put_under_key},
    };

    fn record(command: EngineCommand, args: &[&[u8]]) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(&mut bytes, Head { command, protocol: Protocol::Resp2, db_index: 0 }, args.iter().copied());
        bytes
    }

    fn keys(bytes: &[u8]) -> Vec<String> {
        let record = Records::new(bytes).next().expect("one").expect("well formed");
        record.keys().into_iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect()
    }

    #[test]
    fn keys_are_extracted_from_nested_records() {
        use EngineCommand as C;
        let script = record(C::Eval, &[b"0-5", b"return 1", b"1", b"key", b"word"]);
        assert_eq!(keys(&script), ["key"]);
        assert_eq!(keys(&record(C::WatchKeys, &[b"a", b"b"])), ["a", "b"]);
        let group = record(C::XgroupCreate, &[b"stream", b"group", b"$"]);
        let mut all = record(C::ExecuteAll, &[b"\0\x01\x07watched", &[group, script].concat()]);
        put_under_key(&mut all, 0, b"its key", 5);
        assert_eq!(keys(&all), ["stream", "key"]);
        assert_eq!(keys(&record(C::Keys, &[b"*"])), [""; 0]);
    }

    #[test]
    fn whole_keyspace_commands_are_detected_inside_a_transaction() {
        use EngineCommand as C;
        let is_about_all = |bytes: &[u8]| Records::new(bytes).next().unwrap().unwrap().is_about_all();
        let flush = record(C::Flushdb, &[]);
        assert!(is_about_all(&flush) && is_about_all(&record(C::ExecuteAll, &[b"", &flush])));
        assert!(!is_about_all(&record(C::Get, &[b"key"])));
    }

    #[test]
    fn a_record_yields_the_original_client_command() {
        let scan = record(EngineCommand::Scan, &[b"16383", b"0", b"COUNT", b"5"]);
        let record = Records::new(&scan).next().unwrap().unwrap();
        let (call, name) = record.call();
        assert_eq!((&call[..], name), (&[&b"SCAN"[..], b"0", b"COUNT", b"5"][..], 1));
    }
}
