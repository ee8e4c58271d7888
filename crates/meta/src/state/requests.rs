//! Remembers the ids of recent successful requests, so that a retry after a lost response gets the original result.

use std::collections::VecDeque;

use meridian_proto::{
    convert::{bytes_of_u128, u128_of_bytes},
    meta::AnsweredRequest,
};
use meridian_topology::Epoch;

/// The number of ids kept. Retries come within seconds, in which there are fewer changes than this.
const REQUEST_IDS_MAX: usize = 4096;

/// Request ids, each with its resulting epoch, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RecentRequests(VecDeque<(u128, Epoch)>);

impl RecentRequests {
    pub(super) fn epoch_of(&self, request: u128) -> Option<Epoch> {
        self.0.iter().find(|(id, _)| *id == request).map(|(_, epoch)| *epoch)
    }

    pub(super) fn add(&mut self, request: u128, epoch: Epoch) {
        if self.0.len() >= REQUEST_IDS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((request, epoch));
    }

    pub(super) fn encode(&self) -> Vec<AnsweredRequest> {
        self.0
            .iter()
            .map(|(id, epoch)| AnsweredRequest { request: bytes_of_u128(*id), epoch: epoch.0 })
            .collect()
    }

    /// `None` if an id has the wrong length.
    pub(super) fn decode(requests: &[AnsweredRequest]) -> Option<RecentRequests> {
        let requests = requests.iter().map(|one| Some((u128_of_bytes(&one.request)?, Epoch(one.epoch))));
        requests.collect::<Option<_>>().map(RecentRequests)
    }
}
