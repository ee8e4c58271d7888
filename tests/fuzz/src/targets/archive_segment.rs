//! Any bytes as a segment of the archive, and as the index and block of one whose checksums are right.

use bytes::Bytes;
use meridian_backup::SegmentIndex;

use super::change_batch;

pub(crate) fn run(bytes: &[u8]) {
    read(&Bytes::copy_from_slice(bytes));
    if let Some(object) = with_checksums(bytes) {
        read(&object);
    }
}

/// Makes a segment of an index in the first line, and one block after it.
fn with_checksums(bytes: &[u8]) -> Option<Bytes> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    let block = &bytes[end + 1..];
    let index = String::from_utf8_lossy(&bytes[..end])
        .replace("BYTES", &block.len().to_string())
        .replace("CRC", &crc32fast::hash(block).to_string());
    let header = [1, index.len() as u32, crc32fast::hash(index.as_bytes())].map(u32::to_le_bytes);
    Some([b"MSEG", header.as_flattened(), index.as_bytes(), block].concat().into())
}

/// Returns the number of batches. Every block of an index that decodes must lie within the object.
fn read(object: &Bytes) -> usize {
    let Ok(index) = SegmentIndex::decode(object, object.len() as u64) else { return 0 };
    let stored = |block| {
        let range = index.range_of(block);
        object.slice(range.start as usize..range.end as usize)
    };
    let mut count = 0;
    for blocks in &index.databases {
        let _description =
            blocks.description.map(|block| blocks.decode_description(index.name(), stored(block), None));
        let batches =
            blocks.changes.and_then(|block| blocks.decode_changes(index.name(), stored(block), None).ok());
        for batch in batches.into_iter().flatten() {
            assert!(batch.database().0 == blocks.id && (index.first..=index.last).contains(&batch.index()));
            count += 1;
        }
    }
    count
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    const INDEX: &str = concat!(
        r#"{"cluster":"c","shard":1,"timeline":2,"first":1,"last":3,"resolved_ms":9,"clock_ahead_ms":0,"unrecorded":[4],"#,
        r#""databases":[{"id":0,"changes":{"offset":0,"bytes":BYTES,"crc":CRC},"records":1,"events_omitted":0,"#,
        r#""events":[{"index":1,"record":0,"time_ms":5,"change":{"flush":{"keys":1}}}]}]}"#,
        "\n",
    );
    let seed = |batch: Vec<u8>| [INDEX.as_bytes(), &(batch.len() as u32).to_le_bytes(), &batch].concat();
    let seeds: Vec<Vec<u8>> = change_batch::seeds().into_iter().map(seed).collect();
    assert!(seeds.iter().all(|seed| with_checksums(seed).is_some_and(|object| read(&object) == 1)));
    seeds
}
