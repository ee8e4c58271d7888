//! Fetches a whole cluster map from a node, page by page. Other responses leave the databases out, which may be many.

use std::{sync::Arc, time::Duration};

use meridian_proto::{
    admin::WatchMapRequest,
    convert::{MapAssembler, bytes_of_u128},
};
use meridian_topology::ClusterMap;

use crate::{AdminError, NodeClient};

/// How long a node may take to send a page, or to catch up with the meta leader.
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// How much of each database a map has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MapDetail {
    /// Only `default` has all its users. The others have those that expire soon.
    WithoutUsers,
    Whole,
}

impl NodeClient {
    /// Completes a map that may lack its databases. The result may be of a later epoch.
    pub(crate) async fn complete(
        &self,
        partial: ClusterMap,
        detail: MapDetail,
    ) -> Result<ClusterMap, AdminError> {
        // Every whole map has a database.
        if !partial.databases.is_empty() || partial.shards.is_empty() {
            return Ok(partial);
        }
        let request = WatchMapRequest {
            cluster: bytes_of_u128(partial.cluster.0),
            takes_deltas: true,
            since_epoch: 0,
            omits_users: detail == MapDetail::WithoutUsers,
        };
        let mut pages = self.call(PAGE_TIMEOUT, request).await?;
        let mut assembler = MapAssembler::new(Arc::default());
        loop {
            let page = self.within(PAGE_TIMEOUT, pages.message()).await?;
            let page = page.map_err(|status| AdminError::from_node(self.address(), &status))?;
            let page =
                page.ok_or_else(|| AdminError::NotApplied(format!("{} is stopping", self.address())))?;
            match assembler.take(page).map_err(AdminError::malformed)? {
                Some(map) if map.epoch >= partial.epoch => return Ok(Arc::unwrap_or_clone(map)),
                _ => {}
            }
        }
    }
}
