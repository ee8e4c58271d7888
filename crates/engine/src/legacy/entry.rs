//! The layouts of older entries. Formats 1 to 5 have no claims and no recorded sections, formats 1 to 4 no `admitted`, and
//! format 1 no slot version and no lane.

use meridian_topology::{Feature, Format};

use crate::entry::{CorruptEntry, Entry, HEADER_BYTES, Header, format_byte};

/// Parses what follows the time and the seed, in a format without claims.
pub(crate) fn parse_rest(format: Format, header: Header, rest: &[u8]) -> Result<Entry<'_>, CorruptEntry> {
    let mut entry = Entry {
        format,
        header,
        admitted: u64::MAX,
        real_time: None,
        opened_max: None,
        claims: None,
        sections: rest,
    };
    if format.has(Feature::Budgets) {
        let (admitted, sections) = rest.split_first_chunk().ok_or(CorruptEntry::Malformed)?;
        entry.admitted = u64::from_le_bytes(*admitted);
        entry.sections = sections;
    }
    Ok(entry)
}

/// Converts an entry of format 7, as a [`Builder`](crate::entry::Builder) has it, to an older format. Only the tests of the replay write those.
pub(crate) fn downgraded(bytes: &[u8], format: Format) -> Vec<u8> {
    let mut out = vec![format_byte(format)];
    if format.has(Feature::ClaimedWaiters) {
        out.extend_from_slice(&bytes[1..]);
        return out;
    }
    let entry = Entry::parse(bytes).expect("a builder has made it");
    out.extend_from_slice(&bytes[1..HEADER_BYTES]);
    if format.has(Feature::Budgets) {
        out.extend(entry.admitted.to_le_bytes());
    }
    let mut sections = entry.sections();
    while let Ok(Some((head, commands))) = sections.next() {
        out.extend(head.database.0.to_le_bytes());
        out.extend([head.session, head.first_sequence, head.watermark].map(u64::to_le_bytes).as_flattened());
        out.extend(head.count.to_le_bytes());
        if format.has(Feature::Lanes) {
            out.extend(head.slot_version.to_le_bytes());
            out.extend(head.lane.to_le_bytes());
        }
        out.extend((commands.len() as u32).to_le_bytes());
        out.extend_from_slice(commands);
    }
    out
}
