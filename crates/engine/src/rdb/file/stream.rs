//! Reads past a stream in an RDB file, without decoding it.

use std::io::Read;

use super::{RdbError, RdbFile, kind};

impl<R: Read> RdbFile<R> {
    pub(super) fn stream(&mut self, kind: u8) -> Result<(), RdbError> {
        self.repeat(|file| file.skip_text().and_then(|()| file.skip_text()))?;
        self.counts(if kind == kind::STREAM_LISTPACKS { 3 } else { 8 })?;
        self.repeat(|file| file.group(kind))?;
        if kind >= kind::STREAM_LISTPACKS_4 {
            self.counts(2)?;
            self.repeat(|file| {
                file.skip_text()?;
                file.repeat(|file| file.skip_text().and_then(|()| file.counts(2)))
            })?;
            self.counts(2)?;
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
        self.repeat(|file| {
            file.skip_text()?;
            file.bytes(if kind >= kind::STREAM_LISTPACKS_3 { 16 } else { 8 })?;
            file.repeat(|file| file.bytes(16))
        })?;
        if kind >= kind::STREAM_LISTPACKS_5 { self.repeat(|file| file.bytes(16)) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use crate::rdb::{Dialect, Plain, RdbFile, RdbItem};

    /// A DUMP by Redis 8.8 of a stream with four entries. The group `g` has read three, the consumer `c1` has released
    /// the first with XNACK, and that entry was added with a producer id.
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

    #[test]
    fn released_entries_and_producers_survive_a_file() {
        let value = Plain::of_payload(GIVEN_BACK).unwrap();
        let Plain::Stream(stream) = &value else { panic!("{value:?}") };
        let group = &stream.groups[0];
        assert_eq!((group.pending.len(), &group.released[..]), (2, &[(stream.entries[0].0, 1)][..]));
        let ids = [(b"p1".to_vec(), vec![(b"i1".to_vec(), stream.entries[0].0)])];
        assert_eq!(stream.producers.as_ref().unwrap().ids, ids);

        let file = [&b"REDIS0014"[..], &value.item(Dialect::Redis, 0, b"k", None)].concat();
        let mut file = RdbFile::open(&file[..]).unwrap();
        assert_eq!(file.next_item().unwrap(), Some(RdbItem::Database(0)));
        let Some(RdbItem::Key { payload, .. }) = file.next_item().unwrap() else { panic!("no key") };
        assert_eq!(Plain::of_payload(&payload), Some(value));
    }
}
