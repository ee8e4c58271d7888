//! Asks the leaders of a database's shards what more shards would do to its commands, and words their objections.
//!
//! The doc comments of the JSON types and their fields become descriptions in the OpenAPI document.

use std::time::Duration;

use futures_util::future::try_join_all;
use meridian_proto::{
    admin::{ForecastSplitRequest, SplitForecast},
    convert::bytes_of_u128,
};
use meridian_topology::{ClusterMap, SLOT_COUNT, ShardId};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{AdminError, ClusterClient};

/// A leader samples for 3 seconds before it answers.
const FORECAST_TIMEOUT: Duration = Duration::from_secs(8);

/// The predicted effect of splitting one shard, from a sample of its commands.
#[derive(Debug, Default, Serialize, JsonSchema)]
#[schemars(rename = "SplitForecast")]
pub struct SplitDescription {
    /// The id of the shard.
    pub shard: u32,
    /// The work of its busiest part, as a share of its present work; null if it has had too few commands.
    pub busiest_share: Option<f64>,
    /// The name of the condition that the split would not meet.
    pub condition: Option<String>,
    /// The command or script that is the cause, with the key; null for a role that may not see keys.
    pub call: Option<String>,
    /// The verdict, for people.
    pub text: String,
}

impl SplitDescription {
    fn of(shard: ShardId, forecast: Option<SplitForecast>, shows_keys: bool) -> SplitDescription {
        let busiest_share = forecast.as_ref().map(|one| f64::from(one.busiest_permille) / 1e3);
        let text = busiest_share.map_or_else(
            || "too few commands to judge a split".to_owned(),
            |share| {
                format!(
                    "a split would help, and leave one shard with {:.0} % of the present work",
                    share * 100.0
                )
            },
        );
        let plain = SplitDescription { shard: shard.0, busiest_share, text, ..SplitDescription::default() };
        let Some(objection) = forecast.and_then(|forecast| forecast.objection) else { return plain };
        let call = Some(objection.call).filter(|call| shows_keys && !call.is_empty());
        let reason = with_call(objection.reason, call.as_deref().unwrap_or_default());
        let text = format!("a split would not help, as {reason}. Remedy: {}", remedy(&objection.condition));
        SplitDescription { condition: Some(objection.condition), call, text, ..plain }
    }
}

/// Appends the call that is the cause, if it is known.
pub fn with_call(reason: String, call: &str) -> String {
    if call.is_empty() { reason } else { format!("{reason}: \"{call}\"") }
}

/// The remedy for the unmet condition of this name.
pub fn remedy(condition: &str) -> &'static str {
    match condition {
        "hot_key" | "big_key" => "divide the key or the hash tag into several",
        "locked_key" | "slower_call" => "give the keys of that call one hash tag, or a database of their own",
        "crossing" | "crossing_work" => {
            "give keys that are used together one hash tag, or for pipelines set `--cross-shard unordered`"
        }
        "most_shards" => "raise MAX in `--spread auto:MIN-MAX`",
        "no_room" => "add nodes, or larger ones",
        _ => "wait for the next attempt",
    }
}

impl ClusterClient {
    /// Forecasts the effect of giving a database `spread` shards, which takes some seconds. Each present shard is divided into
    /// equally many parts, rounded up. Keys and scripts are named only with `shows_keys`, and if the client's role allows it.
    ///
    /// # Errors
    /// [`AdminError::NotFound`], [`AdminError::Invalid`] unless that is more shards than it has, or a leader does not answer.
    #[meridian_rt::boxed]
    pub async fn forecast_splits(
        &self,
        name: &str,
        spread: u32,
        shows_keys: bool,
    ) -> Result<Vec<SplitDescription>, AdminError> {
        let map = self.map().await?;
        let (id, database) = map.database_named(name).ok_or_else(|| AdminError::no_database(name))?;
        let shards = database.slots.shards();
        let count = shards.len() as u32;
        if spread <= count || spread > SLOT_COUNT.into() {
            return Err(AdminError::invalid(format!(
                "a forecast needs a spread above the present {count}, and up to {SLOT_COUNT}"
            )));
        }
        let map: &ClusterMap = &map;
        let forecasts = shards.into_iter().map(|shard| async move {
            let leader = map.shards.get(&shard).and_then(|info| map.nodes.get(&info.leader_hint?));
            let leader =
                leader.ok_or_else(|| AdminError::NotApplied(format!("shard {shard} has no leader")))?;
            let request = ForecastSplitRequest {
                cluster: bytes_of_u128(map.cluster.0),
                database: id.0,
                shard: shard.0,
                parts: spread.div_ceil(count),
            };
            let answer = self.call_node(leader, FORECAST_TIMEOUT, request).await?;
            Ok(SplitDescription::of(shard, answer.forecast, shows_keys))
        });
        try_join_all(forecasts).await
    }
}
