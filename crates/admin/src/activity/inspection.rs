//! Asks all nodes for their samples, and merges the answers.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use meridian_proto::{
    activity::{DatabaseSample, Sample, Series, Source, Step},
    admin::{InspectRequest, InspectResponse},
    convert::bytes_of_u128,
};
use meridian_topology::{ClusterMap, DatabaseId, NodeId};

use crate::{AdminError, ClusterClient};

/// How long a node may take to answer. A dead node delays the result by this much.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The answers of all nodes to one request.
#[derive(Debug)]
pub struct Inspection {
    pub map: Arc<ClusterMap>,
    /// The cluster time, in milliseconds since 1970.
    pub now_ms: u64,
    /// Without their series.
    pub answers: BTreeMap<NodeId, InspectResponse>,
    pub missing: BTreeMap<NodeId, AdminError>,
    /// The samples of each source by the start of their step.
    pub sources: BTreeMap<u64, (Source, BTreeMap<u64, Sample>)>,
}

impl ClusterClient {
    pub async fn inspect(&self, map: Arc<ClusterMap>, request: InspectRequest) -> Inspection {
        let nodes: Vec<NodeId> = map.nodes.keys().copied().collect();
        self.inspect_nodes(map, &nodes, request).await
    }

    /// Asks only these nodes, so that those which are known to be down cause no delay.
    pub async fn inspect_nodes(
        &self,
        map: Arc<ClusterMap>,
        nodes: &[NodeId],
        request: InspectRequest,
    ) -> Inspection {
        let request = InspectRequest { cluster: bytes_of_u128(map.cluster.0), ..request };
        let calls = map.nodes.values().filter(|node| nodes.contains(&node.id)).map(|node| {
            let answer = self.call_node(node, INSPECT_TIMEOUT, request.clone());
            async { (node.id, answer.await) }
        });
        let answers = join_all(calls).await;
        let mut inspection = Inspection {
            map,
            now_ms: 0,
            answers: BTreeMap::new(),
            missing: BTreeMap::new(),
            sources: BTreeMap::new(),
        };
        for (node, answer) in answers {
            match answer {
                Ok(answer) => inspection.add(answer),
                Err(error) => drop(inspection.missing.insert(node, error)),
            }
        }
        inspection
    }
}

impl Inspection {
    fn add(&mut self, mut answer: InspectResponse) {
        self.now_ms = self.now_ms.max(answer.now_ms);
        for Series { source, steps } in std::mem::take(&mut answer.series) {
            let source = source.unwrap_or_default();
            let (_, known) = self.sources.entry(source.id).or_insert((source, BTreeMap::new()));
            for Step { start_ms, sample } in steps {
                // A proxy without a node may have reported to several nodes. The most complete copy counts.
                let sample = sample.unwrap_or_default();
                let known = known.entry(start_ms).or_default();
                if sample.span_ms > known.span_ms {
                    *known = sample;
                }
            }
        }
        self.answers.insert(NodeId(answer.node), answer);
    }

    /// Fails if no node has answered.
    pub fn answered(mut self) -> Result<Inspection, AdminError> {
        let first_missing = if self.answers.is_empty() { self.missing.first_entry() } else { None };
        match first_missing {
            Some(first) => Err(first.remove()),
            None => Ok(self),
        }
    }

    /// The sum of all steps of each source.
    pub fn totals(&self) -> Vec<(&Source, Sample)> {
        let totals = self.sources.values().map(|(source, steps)| {
            let mut total = Sample::default();
            for step in steps.values() {
                total.add(step);
            }
            (source, total)
        });
        totals.collect()
    }

    /// The sum of all steps and sources for each database.
    pub fn by_database(&self) -> Vec<DatabaseSample> {
        let mut total = Sample::default();
        self.totals().iter().for_each(|(_, sample)| total.add(sample));
        total.databases
    }

    /// The name of a database, unless it was dropped.
    pub fn name(&self, database: u32) -> Option<&str> {
        self.map.databases.get(&DatabaseId(database)).filter(|known| !known.dropped).map(|known| &*known.name)
    }
}
