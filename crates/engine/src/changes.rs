//! Records the effects of log entries on a database's data, and replays them.
//!
//! Change records are output of apply, not replicated state. Replicas may write different records for an entry,
//! provided that these have the same result. [`recorder`] writes the batches that [`batch`] defines, [`replay`]
//! applies them to a backup's keys, and [`feed`] converts them to commands for a Redis, in the order that [`merge`] gives
//! the batches of several shards.
//!
//! A consumer's data may differ from the shard's in keys and hash fields that have expired: a backup omits them, and
//! they disappear without a record while their slot is being moved. No record depends on such data.

mod batch;
mod feed;
mod merge;
mod position;
mod recorder;
mod replay;
mod short_form;
mod tenure;

pub use batch::{ChangeArgs, ChangeBatch, ChangeRecord, CorruptChanges, DataChange, KeyChange};
pub use feed::{FeedError, RedisFeed};
pub use merge::{FeedMerger, FeedWait};
pub use position::FeedPosition;
pub(crate) use recorder::{Recorder, price_of_value};
pub use replay::{Replay, ReplayError, ReplayStep};
pub(crate) use replay::{decode, restore};
pub(crate) use short_form::{ShortForm, is_short_form};
pub use tenure::ReplayBase;
