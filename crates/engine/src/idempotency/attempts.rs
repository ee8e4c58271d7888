//! Remembers the requests that may have been applied, in four bytes each, for clients that mark their retries.
//!
//! A *page* has the sorted fingerprints of one period and one range of hashes. It is an idempotency record under a key that no
//! client can choose, so snapshots, digests and slot moves carry it. It does not count against the limits of the other records,
//! or against its database's memory: a write is never refused for it.
//!
//! **Invariant.** A request that was noted is found for at least [`KEEP_MS`]. A full page finds every request.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_command::Protocol;

use super::{FRAME, IdempotencyKey, IdempotencyRecord};

/// Node.js gives up on a response after 5 minutes, and Linux on a silent connection after 16.
pub(crate) const KEEP_MS: u64 = 20 * 60_000;
const PERIOD_MS: u64 = KEEP_MS / 10;
/// The fingerprints of a full page. The 256 pages of a period hold 4,000 requests a second, and all periods 23 MB.
const PAGE_ENTRIES: usize = 2048;
/// A client's key begins with the position of a command, which is lower. So these keys sort behind all others.
const PREFIX: [u8; 5] = [u8::MAX; 5];

/// The database, the period, and the first byte of the hashes.
type PageId = (u32, u64, u8);
type Page = (IdempotencyKey, IdempotencyRecord);

/// The pages of all databases of a shard.
#[derive(Debug, Default)]
pub(crate) struct AttemptPages {
    pages: BTreeMap<PageId, Page>,
    bytes: usize,
    /// The period of the last sweep. Another one in the same period would remove nothing, so this need not be replicated.
    swept: u64,
}

fn fingerprint(hash: u64) -> [u8; 4] {
    ((hash >> 8) as u32).to_be_bytes()
}

fn entries(page: &IdempotencyRecord) -> &[[u8; 4]] {
    page.reply.as_deref().unwrap_or_default().as_chunks().0
}

/// The position at which a page would take an entry; `None` if it finds it already.
fn place_for(page: &IdempotencyRecord, entry: [u8; 4]) -> Option<usize> {
    let known = entries(page);
    let wanted = u32::from_be_bytes(entry);
    let place = known.binary_search_by_key(&wanted, |one| u32::from_be_bytes(*one)).err();
    if known.len() < PAGE_ENTRIES { place } else { None }
}

fn until_ms(period: u64) -> u64 {
    period.saturating_add(1).saturating_mul(PERIOD_MS).saturating_add(KEEP_MS)
}

fn page((database, period, range): PageId, entries: &[u8]) -> Page {
    let name = IdempotencyKey::new(database, &[&PREFIX[..], &period.to_be_bytes(), &[range]].concat());
    let reply = Some(Bytes::copy_from_slice(entries));
    let until_ms = until_ms(period);
    (name, IdempotencyRecord { fingerprint: 0, since_ms: 0, until_ms, protocol: Protocol::Resp2, reply })
}

/// The page that a key names, if it names one.
pub(super) fn id_of(name: &IdempotencyKey) -> Option<PageId> {
    let (period, [range]) = name.key.strip_prefix(&PREFIX)?.split_first_chunk()? else { return None };
    Some((name.database, u64::from_be_bytes(*period), *range))
}

impl AttemptPages {
    /// Whether a hash may have been noted.
    pub(crate) fn may_have(&self, database: u32, hash: u64, now_ms: u64) -> bool {
        // A page that has moved here may be of a shard whose time is ahead.
        let mut pages = self.of(database, now_ms.saturating_sub(KEEP_MS) / PERIOD_MS);
        pages.any(|((.., range), (_, page))| {
            *range == hash as u8 && place_for(page, fingerprint(hash)).is_none()
        })
    }

    /// Notes a hash, and returns whether that has changed anything.
    pub(crate) fn note(&mut self, database: u32, hash: u64, now_ms: u64) -> bool {
        self.insert((database, now_ms / PERIOD_MS, hash as u8), fingerprint(hash))
    }

    /// A page with only this hash, which a slot move sends in place of the whole one.
    pub(crate) fn change(database: u32, hash: u64, now_ms: u64) -> Page {
        page((database, now_ms / PERIOD_MS, hash as u8), &fingerprint(hash))
    }

    fn insert(&mut self, id: PageId, entry: [u8; 4]) -> bool {
        let (_, page) = self.pages.entry(id).or_insert_with(|| {
            self.bytes += FRAME;
            page(id, &[])
        });
        let Some(place) = place_for(page, entry) else { return false };
        // This copies the bytes only while a snapshot shares them.
        let mut bytes = Vec::from(page.reply.take().unwrap_or_default());
        let at = place * entry.len();
        let end = bytes.len();
        bytes.extend_from_slice(&entry);
        bytes.copy_within(at..end, at + entry.len());
        bytes[at..at + entry.len()].copy_from_slice(&entry);
        page.reply = Some(bytes.into());
        self.bytes += entry.len();
        true
    }

    /// Adds the entries of a page from a snapshot or from another shard.
    pub(super) fn merge(&mut self, id: PageId, other: &IdempotencyRecord) {
        let own = self.pages.get(&id).map(|(_, own)| entries(own));
        let before = own.map_or(0, |own| FRAME + size_of_val(own));
        let mut all = [own.unwrap_or_default(), entries(other)].concat();
        all.sort();
        all.dedup();
        all.truncate(PAGE_ENTRIES);
        self.bytes = self.bytes - before + FRAME + all.as_flattened().len();
        self.pages.insert(id, page(id, all.as_flattened()));
    }

    /// Removes the expired pages.
    pub(super) fn sweep(&mut self, now_ms: u64) {
        if std::mem::replace(&mut self.swept, now_ms / PERIOD_MS) != self.swept {
            self.remove(|(_, period, _)| until_ms(period) <= now_ms);
        }
    }

    /// Removes the pages of a database.
    pub(super) fn forget(&mut self, database: u32) {
        self.remove(|(own, ..)| own == database);
    }

    fn remove(&mut self, is_removed: impl Fn(PageId) -> bool) {
        for (_, (_, page)) in self.pages.extract_if(.., |id, _| is_removed(*id)) {
            self.bytes -= FRAME + size_of_val(entries(&page));
        }
    }

    /// The pages of a database from a period on, in the order of their keys.
    pub(super) fn of(&self, database: u32, period: u64) -> impl Iterator<Item = (&PageId, &Page)> {
        self.pages.range((database, period, 0)..=(database, u64::MAX, u8::MAX))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&IdempotencyKey, &IdempotencyRecord)> {
        self.pages.values().map(|(name, page)| (name, page))
    }

    /// Approximate bytes of all pages.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_found_in_its_database_for_at_least_its_time() {
        let mut pages = AttemptPages::default();
        let noted_ms = PERIOD_MS - 1;
        assert!(pages.note(1, 0x700, noted_ms) && pages.note(1, 0x500, 0) && !pages.note(1, 0x700, 0));
        pages.sweep(noted_ms + KEEP_MS);
        let found = |database, hash| pages.may_have(database, hash, noted_ms + KEEP_MS);
        assert!(found(1, 0x700) && found(1, 0x500));
        assert!(!found(1, 0x600) && !found(1, 0x701) && !found(2, 0x700));
        pages.sweep(PERIOD_MS + KEEP_MS);
        assert_eq!((pages.bytes(), pages.iter().count()), (0, 0));
    }

    #[test]
    fn a_full_page_stops_growing_and_finds_every_request_also_after_a_move() {
        let mut pages = AttemptPages::default();
        (0..3 * PAGE_ENTRIES as u64).for_each(|number| _ = pages.note(1, number << 8, 0));
        let mut target = AttemptPages::default();
        target.note(1, 1 << 30, 0);
        pages.iter().for_each(|(name, page)| target.merge(id_of(name).expect("a page"), page));
        for pages in [pages, target] {
            assert_eq!(pages.bytes(), FRAME + 4 * PAGE_ENTRIES);
            assert!(pages.may_have(1, 1 << 31, 0) && !pages.may_have(1, 1, 0));
        }
    }
}
