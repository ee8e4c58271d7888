//! The property that the formats of `meridian import` share: the data of an accepted file survives an export and an import.

use std::{cell::RefCell, io, rc::Rc, sync::Arc};

use meridian_engine::Plain;
use meridian_transfer::{DumpedKey, ExportFormat, ExportOutput, VerifiedSnapshot};

/// The contents of an export.
#[derive(Clone, Default)]
struct ExportBuffer(Rc<RefCell<Vec<u8>>>);

impl io::Write for ExportBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The file that `meridian export` writes for this data.
pub(crate) fn export(data: &VerifiedSnapshot, format: ExportFormat) -> Vec<u8> {
    let buffer = ExportBuffer::default();
    let output = ExportOutput::stream("memory", Box::new(buffer.clone()));
    // Keys without a known type are left out, as in `keys`.
    let _report = output.write(data, format, false, Arc::new(|_| ())).expect("memory takes everything");
    buffer.0.take()
}

/// Panics unless both formats of an export give the same keys and functions back.
pub(crate) fn check(data: &VerifiedSnapshot) {
    let expected = keys(data);
    for format in
        [ExportFormat::JsonLines, ExportFormat::Rdb { consumer: None, with_json: true, with_bloom: true }]
    {
        let read =
            VerifiedSnapshot::from_bytes(&export(data, format), &[]).expect("an export can be imported");
        assert_eq!(keys(&read), expected, "{format:?}");
        assert_eq!(read.contents.libraries, data.contents.libraries, "{format:?}");
    }
}

/// The keys of known types without their payloads, and their values with unordered members sorted.
fn keys(data: &VerifiedSnapshot) -> Vec<(DumpedKey, Plain)> {
    let mut keys = Vec::new();
    let read = data.each_key(|key| {
        let Some(mut value) = Plain::of_payload(&key.payload) else { return Ok(()) };
        match &mut value {
            Plain::Set(members) => members.sort_unstable(),
            Plain::ExpiringSet(members) => members.sort_unstable(),
            Plain::Hash(fields) => fields.sort_unstable(),
            Plain::SortedSet(members) => members.sort_unstable_by(|one, other| one.0.cmp(&other.0)),
            _ => {}
        }
        keys.push((DumpedKey { payload: Vec::new(), ..key }, value));
        Ok(())
    });
    read.expect("a verified snapshot can be read again");
    keys
}
