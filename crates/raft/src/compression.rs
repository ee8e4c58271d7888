//! Compresses the bytes that go to another region, and counts them for their databases.
//!
//! Each run of one database's bytes has a context of its own. Otherwise a tenant could guess another's data from the sizes.
//! The result is a sequence of runs: `length u32 | stored length u32 | bytes`, little endian. Equal lengths mean that the run is
//! not compressed, and otherwise it is a raw deflate stream.

use std::cell::RefCell;

use bytes::{Buf, BufMut, Bytes};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use meridian_topology::OwnedBytes;

use crate::machine::StateMachine;

/// A shorter run gains too little for the time of setting up a context.
const RUN_BYTES_MIN: usize = 256;
/// Longer data is sent as it is, because expanding it would delay the heartbeats on its stream.
const DATA_BYTES_MAX: usize = 8 << 20;
/// A long run is compressed only if its first bytes shrink. Values that are compressed or encrypted already cost little time so.
const SAMPLE_BYTES: usize = 4 << 10;
/// Compressing more takes milliseconds.
const QUICK_BYTES_MAX: usize = 256 << 10;

/// Where a peer is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Distance {
    /// In the same region.
    #[default]
    Near,
    /// In another region.
    Abroad,
}

/// Compressed data that no node sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed: compressed data")]
pub struct MalformedCompression;

impl From<MalformedCompression> for tonic::Status {
    fn from(error: MalformedCompression) -> Self {
        tonic::Status::data_loss(error.to_string())
    }
}

/// Prepares `data` for another region, and tells `machine` how many bytes each database sends. Returns the compressed form if
/// that is allowed and shorter. Bytes beyond the last of the `owners` belong to no database.
pub fn for_abroad(data: &[u8], owners: &[OwnedBytes], machine: &dyn StateMachine) -> Option<Bytes> {
    let compresses = (RUN_BYTES_MIN..=DATA_BYTES_MAX).contains(&data.len());
    if compresses && data.len() > QUICK_BYTES_MAX {
        meridian_rt::blocking::leave_worker();
    }
    let mut out = Vec::new();
    let mut start = 0;
    // Headers count for the database that follows them.
    let mut uncounted = 0;
    for OwnedBytes { owner, end } in
        owners.iter().copied().chain([OwnedBytes { owner: None, end: data.len() }])
    {
        let Some(run) = data.get(start..end).filter(|run| !run.is_empty()) else { continue };
        start = end;
        uncounted += if compresses { put_run(&mut out, run, owner.is_some()) } else { run.len() };
        if let Some(database) = owner {
            machine.sent_abroad(database, std::mem::take(&mut uncounted));
        }
    }
    (compresses && out.len() < data.len()).then(|| out.into())
}

/// Appends a run, and returns its stored length.
fn put_run(out: &mut Vec<u8>, run: &[u8], may_compress: bool) -> usize {
    let is_promising = || run.len() <= 4 * SAMPLE_BYTES || deflate(&run[..SAMPLE_BYTES]).is_some();
    let deflated =
        (may_compress && run.len() >= RUN_BYTES_MIN && is_promising()).then(|| deflate(run)).flatten();
    let stored = deflated.as_deref().unwrap_or(run);
    out.put_u32_le(run.len() as u32);
    out.put_u32_le(stored.len() as u32);
    out.extend_from_slice(stored);
    stored.len()
}

/// `None` unless it saves a sixteenth.
fn deflate(run: &[u8]) -> Option<Vec<u8>> {
    thread_local! {
        static DEFLATE: RefCell<Compress> = RefCell::new(Compress::new(Compression::fast(), false));
    }
    let mut out = vec![0; run.len() - run.len() / 16];
    DEFLATE.with_borrow_mut(|deflate| {
        deflate.reset();
        let is_whole =
            matches!(deflate.compress(run, &mut out, FlushCompress::Finish), Ok(Status::StreamEnd));
        out.truncate(deflate.total_out() as usize);
        is_whole.then_some(out)
    })
}

/// The inverse of [`for_abroad`].
///
/// # Errors
/// If the bytes are not its result.
pub fn expand(mut runs: &[u8]) -> Result<Bytes, MalformedCompression> {
    let mut out = Vec::new();
    while !runs.is_empty() {
        let mut next_length =
            || runs.try_get_u32_le().map(|length| length as usize).or(Err(MalformedCompression));
        let [length, stored] = [next_length()?, next_length()?];
        let start = out.len();
        if start + length > DATA_BYTES_MAX {
            return Err(MalformedCompression);
        }
        let run = runs.split_off(..stored).ok_or(MalformedCompression)?;
        if stored == length {
            out.extend_from_slice(run);
            continue;
        }
        out.resize(start + length, 0);
        let mut inflate = Decompress::new(false);
        let status = inflate.decompress(run, &mut out[start..], FlushDecompress::Finish);
        if !matches!(status, Ok(Status::StreamEnd)) || inflate.total_out() != length as u64 {
            return Err(MalformedCompression);
        }
    }
    Ok(out.into())
}

#[cfg(test)]
mod tests {
    use std::io;

    use meridian_topology::DatabaseId;
    use parking_lot::Mutex;

    use super::*;
    use crate::{ProposalReply, SnapshotSource};

    #[derive(Default)]
    struct Meter(Mutex<Vec<usize>>);

    impl StateMachine for Meter {
        fn apply(&self, _: u64, _: &Bytes) -> ProposalReply {
            unreachable!("it only counts")
        }

        fn begin_snapshot(&self) -> Box<dyn SnapshotSource> {
            unreachable!("it only counts")
        }

        fn restore(&self, _: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<()> {
            unreachable!("it only counts")
        }

        fn sent_abroad(&self, _: DatabaseId, bytes: usize) {
            self.0.lock().push(bytes);
        }
    }

    /// Text that compresses to about half, and differs by `seed`.
    fn text(seed: u64, length: usize) -> Vec<u8> {
        let numbers = std::iter::successors(Some(seed), |x| {
            Some(x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1))
        });
        numbers.skip(1).map(|x| b'a' + (x >> 60) as u8).take(length).collect()
    }

    /// The bytes that are counted for each run, if each has a database of its own.
    fn counted(runs: &[&[u8]]) -> Vec<usize> {
        let data = runs.concat();
        let ends = runs.iter().scan(0, |end, run| {
            *end += run.len();
            Some(*end)
        });
        let owners: Vec<_> =
            ends.zip(1..).map(|(end, id)| OwnedBytes { owner: Some(DatabaseId(id)), end }).collect();
        let meter = Meter::default();
        if let Some(compressed) = for_abroad(&data, &owners, &meter) {
            assert_eq!(expand(&compressed).unwrap(), data);
            assert!(
                (1..compressed.len())
                    .step_by(97)
                    .all(|cut| expand(&compressed[..cut]).map_or(true, |part| data.starts_with(&part)))
            );
        }
        meter.0.into_inner()
    }

    #[test]
    fn the_size_of_a_run_does_not_depend_on_another_database() {
        let [secret, other] = [1, 2].map(|seed| text(seed, 2000));
        let alone = counted(&[&secret])[0];
        assert!(alone < 1300);
        assert_eq!([&secret, &other].map(|before| counted(&[before, &secret])[1]), [alone; 2]);
    }

    #[test]
    fn short_and_huge_data_stays_as_it_is() {
        assert_eq!(counted(&[&[0; 255], &[0; 255]]), [255, 255]);
        assert_eq!(counted(&[&vec![0; DATA_BYTES_MAX + 1]]), [DATA_BYTES_MAX + 1]);
        assert_eq!(expand(&[0xff, 0xff, 0xff, 0x7f, 0, 0, 0, 0]), Err(MalformedCompression));
    }
}
