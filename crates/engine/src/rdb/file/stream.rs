//! Streams in a file, as payloads in the layout of Redis 7.2, which every replica reads.
//!
//! Redis 8.6 also notes what producers have added in the last 100 seconds, so that it can leave out what they send twice. That
//! is not taken along. Redis 8.8 also has pending entries without a consumer, which one has given back. They go to a consumer
//! with an empty name, as which Redis shows them.

use std::{io::Read, ops::Range};

use super::{RdbError, RdbFile, kind, put_count};

/// Consumers of a group, as far as another one has to be put among them.
struct Consumers {
    /// How many there are, and where that stands.
    count: (Range<usize>, u64),
    /// How many entries the one without a name has, and where that stands.
    nameless: Option<(Range<usize>, u64)>,
}

impl<R: Read> RdbFile<R> {
    pub(super) fn stream(&mut self, kind: u8) -> Result<(), RdbError> {
        self.repeat(|file| file.skip_text().and_then(|()| file.skip_text()))?;
        self.counts(if kind == kind::STREAM_LISTPACKS { 3 } else { 8 })?;
        self.repeat(|file| file.group(kind))?;
        if kind >= kind::STREAM_LISTPACKS_4 {
            let end = self.value.len();
            self.counts(2)?;
            self.repeat(|file| {
                file.skip_text()?;
                file.repeat(|file| file.skip_text().and_then(|()| file.counts(2)))
            })?;
            self.counts(2)?;
            self.value.truncate(end);
            self.value[0] = kind::STREAM_LISTPACKS_3;
        }
        Ok(())
    }

    fn group(&mut self, kind: u8) -> Result<(), RdbError> {
        self.skip_text()?;
        self.counts(if kind == kind::STREAM_LISTPACKS { 2 } else { 3 })?;
        self.repeat(|file| {
            file.bytes(24)?;
            file.counts(1)
        })?;
        let mut consumers = Consumers { count: self.placed_count()?, nameless: None };
        for _ in 0..consumers.count.1 {
            let name_at = self.value.len();
            self.skip_text()?;
            let has_name = self.value[name_at..] != [0];
            self.bytes(if kind >= kind::STREAM_LISTPACKS_3 { 16 } else { 8 })?;
            let pending = self.placed_count()?;
            for _ in 0..pending.1 {
                self.bytes(16)?;
            }
            if !has_name {
                consumers.nameless = Some(pending);
            }
        }
        if kind >= kind::STREAM_LISTPACKS_5 { self.given_back(consumers) } else { Ok(()) }
    }

    fn placed_count(&mut self) -> Result<(Range<usize>, u64), RdbError> {
        let start = self.value.len();
        let count = self.count()?;
        Ok((start..self.value.len(), count))
    }

    /// Reads the entries that nobody has, and gives them to the consumer without a name.
    fn given_back(&mut self, consumers: Consumers) -> Result<(), RdbError> {
        let (place, count) = self.placed_count()?;
        for _ in 0..count {
            self.bytes(16)?;
        }
        let ids = self.value.split_off(place.end);
        self.value.truncate(place.start);
        if count == 0 {
            return Ok(());
        }
        let mut written = Vec::new();
        if let Some((place, pending)) = consumers.nameless {
            put_count(&mut written, pending.saturating_add(count));
            written.extend(ids);
            self.value.splice(place, written);
            return Ok(());
        }
        // It has no name, was never seen, and has never read.
        self.value.push(0);
        self.value.extend(0_u64.to_le_bytes());
        self.value.extend(u64::MAX.to_le_bytes());
        put_count(&mut self.value, count);
        self.value.extend(ids);
        let (place, others) = consumers.count;
        put_count(&mut written, others.saturating_add(1));
        self.value.splice(place, written);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::resigned;
    use crate::{
        entry::FORMAT_OF_ARRAYS,
        rdb::{Plain, PlainConsumer, PlainStream, read},
    };

    /// What Redis 8.8 gave for a stream of four entries, of which the group `g` has read three and the consumer `c1` has
    /// given back the first, and which a producer with a name has begun.
    const GIVEN_BACK: &[u8] =
        b"\x1b\x01\x10\0\0\x01\xa2\xa1\xc6{\xc9\0\0\0\0\0\0\0\0\xc37?\x11?\0\0\0\x1b\0\x04\x01\0\x01\x01\x01\
        \x81a\x02\0\x01\x02 \x0a@\x0c\0\x04 \x09@\x16@\x05\x02\x02\x01\x08 \x13\0\x03`\x0f\0\x0c \x09 *\x06b\
        \x02\x04\x01\x06\x01\xff\x04\x81\0\0\x01\xa2\xa1\xc6{\xd5\0\x81\0\0\x01\xa2\xa1\xc6{\xc9\0\0\0\x04\
        \x01\x01g\x81\0\0\x01\xa2\xa1\xc6{\xd1\0\x03\x03\0\0\x01\xa2\xa1\xc6{\xc9\0\0\0\0\0\0\0\0\0\0\0\0\0\
        \0\0\0\x01\0\0\x01\xa2\xa1\xc6{\xcd\0\0\0\0\0\0\0\0\xdd{\xc6\xa1\xa2\x01\0\0\x01\0\0\x01\xa2\xa1\xc6\
        {\xd1\0\0\0\0\0\0\0\0\xdd{\xc6\xa1\xa2\x01\0\0\x01\x01\x02c1\xdd{\xc6\xa1\xa2\x01\0\0\xdd{\xc6\xa1\
        \xa2\x01\0\0\x02\0\0\x01\xa2\xa1\xc6{\xcd\0\0\0\0\0\0\0\0\0\0\x01\xa2\xa1\xc6{\xd1\0\0\0\0\0\0\0\0\
        \x01\0\0\x01\xa2\xa1\xc6{\xc9\0\0\0\0\0\0\0\0@d@d\x01\x02p1\x01\x02i1\x81\0\0\x01\xa2\xa1\xc6{\xc9\0\
        \x01\0\x0e\0l\xddBXD/r=";

    fn stream(payload: &[u8]) -> PlainStream {
        let payload = resigned(payload).unwrap();
        match read(&payload, FORMAT_OF_ARRAYS, &crate::budget::Meter::unlimited()) {
            Ok(Plain::Stream(stream)) => stream,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn entries_that_were_given_back_have_a_consumer_without_a_name() {
        let stream = stream(GIVEN_BACK);
        assert_eq!((stream.entries.len(), stream.entries_added, stream.groups.len()), (4, 4, 1));
        let group = &stream.groups[0];
        let nobody = PlainConsumer { name: Vec::new(), seen_ms: 0, active_ms: None };
        assert_eq!((group.consumers.len(), &group.consumers[1]), (2, &nobody));
        let owners: Vec<_> = group.pending.iter().map(|pending| (pending.id, pending.consumer)).collect();
        let entries: Vec<_> = stream.entries.iter().map(|(id, _)| *id).collect();
        assert_eq!(owners, [(entries[0], 1), (entries[1], 0), (entries[2], 0)]);
    }

    #[test]
    fn a_consumer_without_a_name_that_is_there_gets_them() {
        // The same with another name of the consumer: its length comes before it.
        let name = GIVEN_BACK.windows(3).position(|bytes| bytes == b"\x02c1").unwrap();
        let renamed = [&GIVEN_BACK[..name], &[0], &GIVEN_BACK[name + 3..]].concat();
        let group = &stream(&renamed).groups[0];
        assert_eq!(group.consumers.len(), 1);
        assert!(group.pending.len() == 3 && group.pending.iter().all(|pending| pending.consumer == 0));
    }
}
