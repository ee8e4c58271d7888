//! A Redis replica of the database, which often reconnects. Each of its states counts as a copy.

use std::{sync::Arc, time::Duration};

use bytes::Buf;
use meridian_engine::FeedPosition;
use meridian_feed::{Dialect, Feed, FeedHead};
use meridian_resp::{Value, decode};

use super::{PROGRESS, Run, TENANT, copies::Copies};
use crate::{
    draw::Draw,
    invariants::{Violation, whole_copies::DataCopy},
    world::now,
};

/// The nodes record changes for longer than any run.
const KEEP: Duration = Duration::from_secs(3600);

pub(super) struct Replica<'r> {
    run: &'r Run,
    /// `None` after a gap.
    feed: Option<Feed>,
    data: DataCopy,
    draw: Draw,
}

fn resume(run: &Run, position: FeedPosition) -> Feed {
    Feed::resume(Arc::clone(&run.router), TENANT, position, Dialect::Redis, KEEP)
}

impl<'r> Replica<'r> {
    /// The database must still be empty.
    pub(super) async fn attach(run: &'r Run) -> Result<Replica<'r>, Violation> {
        let head = FeedHead::find(&run.router, TENANT, KEEP).await;
        let head = head.map_err(|error| Violation::new(PROGRESS, error.to_string()))?;
        let draw = Draw::new(run.world.scenario.seed, 50);
        Ok(Replica { run, feed: Some(resume(run, head.position())), data: DataCopy::default(), draw })
    }

    /// Dropping the future loses nothing.
    pub(super) async fn follow(&mut self, copies: &Copies<'_>) -> Violation {
        loop {
            if let Err(violation) = self.advance(copies).await {
                return violation;
            }
        }
    }

    /// Follows until it has the `last` data, or a gap.
    pub(super) async fn catch_up(mut self, copies: &Copies<'_>, last: &DataCopy) -> Result<(), Violation> {
        while self.feed.is_some() && self.data != *last {
            self.advance(copies).await?;
        }
        Ok(())
    }

    async fn advance(&mut self, copies: &Copies<'_>) -> Result<(), Violation> {
        let Some(feed) = &mut self.feed else { return std::future::pending().await };
        let mut commands = match feed.next().await {
            Ok(commands) => commands,
            // The nodes keep the changes in memory.
            Err(gap) if self.run.world.stopped.lock().len() > 1 => {
                self.run.world.note(format!("the replica has a gap: {gap}"));
                self.feed = None;
                return Ok(());
            }
            Err(gap) => return Err(Violation::new("a feed survives the loss of a node", gap.to_string())),
        };
        if self.draw.percent(5) {
            *feed = resume(self.run, feed.position().clone());
        }
        let mut is_in_multi = false;
        let mut has_changed = false;
        while let Some((command, length)) = decode(&commands).expect("a feed is RESP") {
            commands.advance(length);
            let words = command.as_array().unwrap_or_default().iter();
            let words: Vec<&[u8]> = words
                .filter_map(|word| if let Value::Bulk(bytes) = word { Some(&bytes[..]) } else { None })
                .collect();
            is_in_multi = words[0] == b"MULTI" || is_in_multi && words[0] != b"EXEC";
            has_changed |= self.data.apply(&words)?;
            if !is_in_multi && std::mem::take(&mut has_changed) {
                copies.add("states of a replica", 0..=now(), self.data.clone())?;
            }
        }
        Ok(())
    }
}
