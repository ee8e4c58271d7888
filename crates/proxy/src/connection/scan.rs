//! SCAN across several shards: if a shard is exhausted before the page is full, the next shard fills the rest.
//!
//! Otherwise a small database would begin with one empty or nearly empty page per shard.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use meridian_command::{CURSOR_HASH_BITS, ReplyError, ReplyWriter, number::parse_i64, wire};
use meridian_resp::elements;
use meridian_router::{
    Router, RoutingTable, ShardCall,
    plan::{Plan, plan},
};
use meridian_rt::clock::Instant;
use meridian_topology::{DatabaseId, Slot};

use super::batch_builder::CommandContext;
use crate::DatabaseState;

/// The default for `COUNT`.
const DEFAULT_COUNT: usize = 10;
/// A partial page is returned after this long and a round trip for each shard, since the next may be without a leader.
const PAGE_FILL_TIMEOUT: Duration = Duration::from_millis(250);

/// Starts a SCAN call.
pub(super) fn begin(
    db: &DatabaseState,
    table: &Arc<RoutingTable>,
    context: CommandContext,
    head: wire::Head,
    words: &[&[u8]],
) -> BoxFuture<'static, Vec<u8>> {
    let scan = Scan {
        router: Arc::clone(&db.process.router),
        table: Arc::clone(table),
        client: context.client,
        database: context.database,
        head,
        manner: context.manner,
        call: words.iter().map(|word| word.to_vec()).collect(),
    };
    Box::pin(scan.page())
}

/// A SCAN call in progress.
struct Scan {
    client: u64,
    router: Arc<Router>,
    table: Arc<RoutingTable>,
    database: DatabaseId,
    head: wire::Head,
    manner: wire::ExecutionMode,
    /// The whole call, its name first.
    call: Vec<Vec<u8>>,
}

/// One shard's reply to SCAN.
struct ScanPage {
    next: Vec<u8>,
    /// The keys, encoded as RESP, and the number of elements.
    found: Vec<u8>,
    length: usize,
    /// The shard's slot range is exhausted.
    ended: bool,
}

impl Scan {
    /// Builds the reply to the call.
    async fn page(mut self) -> Vec<u8> {
        let (wanted, elements_per_key) = self.wanted();
        let started = Instant::now();
        let mut page = if self.go_on() {
            match self.ask().await {
                Ok(page) => page,
                Err(reply) => return reply,
            }
        } else {
            ScanPage { next: b"0".to_vec(), found: Vec::new(), length: 0, ended: true }
        };
        let until =
            started + PAGE_FILL_TIMEOUT + started.elapsed() * self.table.owners(self.database).len() as u32;
        self.pass_over(&mut page);
        while page.ended && page.length / elements_per_key < wanted && page.next != b"0" {
            self.call[1].clone_from(&page.next);
            // If `COUNT` is given twice, the last one applies.
            let left = wanted - page.length / elements_per_key;
            self.call.extend([b"COUNT".to_vec(), left.to_string().into_bytes()]);
            // On an error or timeout, return the partial page. The client meets the error when it continues from the
            // cursor.
            let Ok(Ok(more)) = tokio::time::timeout_at(until, self.ask()).await else { break };
            page.found.extend(more.found);
            page.length += more.length;
            (page.next, page.ended) = (more.next, more.ended);
            self.pass_over(&mut page);
        }
        let mut reply = Vec::with_capacity(page.found.len() + 64);
        let mut writer = ReplyWriter::new(&mut reply, self.head.protocol);
        writer.array(2);
        writer.bulk(&page.next);
        writer.array(page.length);
        writer.raw(&page.found);
        reply
    }

    /// Advances the cursor past shards that the client does not see. Returns false if no shard remains.
    fn go_on(&mut self) -> bool {
        let cursor: Option<u64> =
            std::str::from_utf8(&self.call[1]).ok().and_then(|cursor| cursor.parse().ok());
        // A cursor in the middle of a slot, or an invalid one, is left for the shard to handle.
        let Some(cursor) = cursor.filter(|cursor| cursor.trailing_zeros() >= CURSOR_HASH_BITS) else {
            return true;
        };
        let slot = u16::try_from(cursor >> CURSOR_HASH_BITS).ok().and_then(Slot::new);
        let Some(slot) = slot else { return true };
        match self.table.scan_from(self.database, slot) {
            Some(next) if next != slot => {
                let next = u64::from(next.number()) << CURSOR_HASH_BITS;
                self.call[1] = next.to_string().into_bytes();
                true
            }
            next => next.is_some(),
        }
    }

    /// Advances the cursor that a page returns past shards that the client does not see.
    fn pass_over(&mut self, page: &mut ScanPage) {
        if page.next == b"0" {
            return;
        }
        self.call[1].clone_from(&page.next);
        page.next = if self.go_on() { self.call[1].clone() } else { b"0".to_vec() };
    }

    /// Returns the requested number of keys, and the number of reply elements per key. The arguments are validated by
    /// the shard.
    fn wanted(&self) -> (usize, usize) {
        let mut count = DEFAULT_COUNT;
        let mut elements = 1;
        let mut options = self.call.iter().skip(2);
        while let Some(option) = options.next() {
            if option.eq_ignore_ascii_case(b"WITHTYPE") {
                elements = 2;
                continue;
            }
            let value = options.next();
            if option.eq_ignore_ascii_case(b"COUNT") {
                let given = value.and_then(|value| parse_i64(value));
                count = given.and_then(|given| usize::try_from(given).ok()).unwrap_or(count);
            }
        }
        (count, elements)
    }

    /// Fetches a page from the shard that the cursor points to. An error is returned as an encoded reply.
    async fn ask(&self) -> Result<ScanPage, Vec<u8>> {
        self.try_ask().await.map_err(|error| {
            let mut reply = Vec::new();
            error.write(&mut reply);
            reply
        })
    }

    async fn try_ask(&self) -> Result<ScanPage, ReplyError> {
        let call: Vec<&[u8]> = self.call.iter().map(Vec::as_slice).collect();
        let planned = plan(self.head.command.spec(), &call, 1, &self.table, self.database)?;
        let Plan::Cursor { link, last_slot } = planned else { return Err(ReplyError::INTERNAL_MALFORMED) };
        let last = last_slot.number().to_string();
        let args: Vec<&[u8]> = std::iter::once(last.as_bytes()).chain(call[1..].iter().copied()).collect();

        let link = self.table.link(link);
        let version = self.table.version_on(self.database, link.shard());
        let mut record = Vec::new();
        wire::encode(&mut record, self.head, args.into_iter());
        self.manner.note(&mut record);
        let page =
            ShardCall::encoded(self.database, false, 1, record).for_client(self.client).planned_at(version);
        let replies = self.router.execute(link, page).await?;
        let reply = replies.first()?;
        if let Some(error) = ReplyError::from_reply(reply) {
            return Err(error);
        }
        let behind = (u64::from(last_slot.number()) + 1) << CURSOR_HASH_BITS;
        ScanPage::read(reply, behind).ok_or(ReplyError::INTERNAL_MALFORMED)
    }
}

impl ScanPage {
    /// Parses a shard's reply. `behind` is the cursor that follows the last slot of the shard's slot range.
    fn read(reply: &[u8], behind: u64) -> Option<ScanPage> {
        let mut parts = elements(reply)?;
        let next = parts.next()?.split(|byte| matches!(byte, b'\r' | b'\n')).nth(2)?.to_vec();
        let keys = elements(parts.next()?)?;
        let length = usize::try_from(keys.left()).ok()?;
        let ended = next == b"0" || next == behind.to_string().as_bytes();
        Some(ScanPage { next, found: keys.collect::<Vec<_>>().concat(), length, ended })
    }
}
