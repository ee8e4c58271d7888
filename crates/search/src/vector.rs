//! The vectors of one field. Their [`codes`] only choose candidates, whose distances are then [measured](exact) from their keys.

mod codes;
mod exact;
mod graph;
mod kernel;

use std::collections::{BTreeMap, BinaryHeap};

use roaring::RoaringBitmap;

use crate::{
    Budget, SearchError,
    index::{Ids, Paged},
    schema::{VectorAlgorithm, VectorOptions},
};
use codes::{Code, Codes, Near};
pub(crate) use exact::{distance, query_vector, vectors_in};
use graph::Graph;

/// The centre of the codes is the median of so many vectors.
const CENTRE_SAMPLE: usize = 256;
/// Fewer vectors are scanned, and need no graph.
const GRAPH_VECTORS_MIN: usize = if cfg!(test) { 500 } else { 5000 };
/// The documents of a filter are scanned if it passes at most one in so many.
const SCANNED_SHARE: usize = 10;
/// A scan of more than one in so many vectors reads all of them, in the order of memory.
const SWEPT_SHARE: usize = 3;
const EF_RUNTIME_MIN: usize = 32;
/// Codes are prefetched so many places ahead.
const PREFETCH_AHEAD: usize = 6;

/// A document's vectors are a list of nodes.
#[derive(Clone, Copy, Debug, Default)]
struct Owner {
    id: u32,
    next: Option<u32>,
}

#[derive(Debug)]
pub(crate) struct Vectors {
    pub(crate) options: VectorOptions,
    codes: Codes,
    nodes: Ids,
    owners: Paged<Owner>,
    first_nodes: Paged<Option<u32>>,
    /// The number of nodes that have a document.
    count: usize,
    /// The vectors themselves, until there are enough for a centre.
    sample: Option<BTreeMap<u32, Vec<f64>>>,
    graph: Option<Graph>,
}

impl Vectors {
    pub(crate) fn new(options: VectorOptions) -> Vectors {
        Vectors {
            options,
            codes: Codes::new(&options),
            nodes: Ids::default(),
            owners: Paged::new(1),
            first_nodes: Paged::new(1),
            count: 0,
            sample: Some(BTreeMap::new()),
            graph: None,
        }
    }

    pub(crate) fn ids(&self) -> &Ids {
        &self.nodes
    }

    pub(crate) fn bytes(&self) -> usize {
        let node = self.codes.node_bytes() + self.owners.row_bytes() + self.first_nodes.row_bytes();
        let whole =
            self.sample.as_ref().map_or(1, BTreeMap::len) * self.options.dimensions * size_of::<f64>();
        size_of::<Vectors>() + whole + self.count * (node + self.graph.as_ref().map_or(0, Graph::node_bytes))
    }

    pub(crate) fn unlinked(&self) -> usize {
        self.graph.as_ref().map_or(0, |graph| graph.unlinked.len() as usize)
    }

    /// See [`crate::Index::link`].
    pub(crate) fn link(&mut self) -> bool {
        self.graph.as_mut().is_some_and(|graph| graph.maintain(&self.codes, &mut self.nodes))
    }

    pub(crate) fn insert(&mut self, id: u32, vectors: Vec<Vec<f64>>) {
        for vector in vectors {
            let node = self.nodes.take();
            *self.owners.get_mut(node) = Owner { id, next: self.first_nodes.get_mut(id).replace(node) };
            self.count += 1;
            self.codes.set(node, &vector);
            if let Some(sample) = &mut self.sample {
                sample.insert(node, vector);
            }
            if let Some(sample) = self.sample.take_if(|sample| sample.len() == CENTRE_SAMPLE) {
                self.codes.centre_on(&sample);
            }
            if let Some(graph) = &mut self.graph {
                graph.unlinked.insert(node);
            } else if self.options.algorithm != VectorAlgorithm::Flat && self.count == GRAPH_VECTORS_MIN {
                self.graph = Some(Graph::new(self.options, self.nodes.used_from(0).collect()));
            }
        }
    }

    pub(crate) fn remove(&mut self, id: u32) {
        let mut next = self.first_nodes.get_mut(id).take();
        while let Some(node) = next {
            next = self.owners.get(node).next;
            self.count -= 1;
            if let Some(sample) = &mut self.sample {
                sample.remove(&node);
            }
            match &mut self.graph {
                Some(graph) => graph.remove(node, &mut self.nodes),
                None => self.nodes.free(node),
            }
        }
    }

    /// Calls `each` once with documents of `among` and the bounds of their distances. It returns a limit that never grows,
    /// and misses no document whose lower bound is within that.
    fn scan(
        &self,
        query: Code<'_>,
        among: &RoaringBitmap,
        budget: &Budget<'_>,
        mut each: impl FnMut(u32, f32, f32) -> f32,
    ) -> Result<(), SearchError> {
        let price = self.codes.price();
        budget.expect(self.count.min(among.len() as usize) * price)?;
        let mut visit = |id| -> Result<Option<f32>, SearchError> {
            let first = *self.first_nodes.get(id);
            let mut least = f32::INFINITY;
            let mut most = f32::INFINITY;
            for node in std::iter::successors(first, |node| self.owners.get(*node).next) {
                budget.spend(price)?;
                let (lower, upper) = self.codes.bounds(query, node);
                (least, most) = (least.min(lower), most.min(upper));
            }
            Ok(first.map(|_| each(id, least, most)))
        };
        if among.len() as usize > self.nodes.end() / SWEPT_SHARE {
            let mut visited = RoaringBitmap::new();
            let mut limit = f32::INFINITY;
            return self.codes.sweep(query, |first, lowers| {
                for (node, lower) in (first..).zip(lowers) {
                    if *lower > limit {
                        continue;
                    }
                    // An unused node names any document, which only costs a visit.
                    let id = self.owners.get(node).id;
                    if among.contains(id) && visited.insert(id) {
                        limit = visit(id)?.unwrap_or(limit);
                    }
                }
                budget.spend(lowers.len() * price)
            });
        }
        budget.spend(among.len() as usize)?;
        let mut ahead = among.iter().skip(PREFETCH_AHEAD);
        for id in among {
            if let Some(node) = ahead.next().and_then(|id| *self.first_nodes.get(id)) {
                self.codes.prefetch(node);
                kernel::prefetch(self.owners.row(node));
            }
            visit(id)?;
        }
        Ok(())
    }

    /// The documents that may be within `radius` of the query.
    pub(crate) fn within(
        &self,
        query: &[f64],
        radius: f64,
        among: &RoaringBitmap,
        budget: &Budget<'_>,
    ) -> Result<Vec<u32>, SearchError> {
        let mut found = Vec::new();
        let query = self.codes.encode(query);
        self.scan(query.code(), among, budget, |id, least, _| {
            found.extend((least <= radius as f32).then_some(id));
            radius as f32
        })?;
        Ok(found)
    }

    /// The documents that may be among the `count` nearest. Only a graph can miss one.
    pub(crate) fn nearest(
        &self,
        query: &[f64],
        count: usize,
        ef_runtime: Option<usize>,
        among: &RoaringBitmap,
        budget: &Budget<'_>,
    ) -> Result<Vec<u32>, SearchError> {
        let query = self.codes.encode(query);
        let breadth = ef_runtime.unwrap_or(self.options.ef_runtime).max(EF_RUNTIME_MIN).max(2 * count);
        let walked = self.walk(query.code(), count, breadth, among, budget)?;
        let mut uppers = BinaryHeap::new();
        let mut limit = if count == 0 { f32::NEG_INFINITY } else { f32::INFINITY };
        let mut found = Vec::new();
        self.scan(query.code(), walked.as_ref().unwrap_or(among), budget, |id, least, most| {
            if least <= limit {
                found.push((least, id));
                uppers.push(Near::new(most, id));
                if uppers.len() > count {
                    uppers.pop();
                    limit = uppers.peek().map_or(limit, |worst| worst.distance());
                }
            }
            limit
        })?;
        Ok(found.into_iter().filter(|(least, _)| *least <= limit).map(|(_, id)| id).collect())
    }

    /// The documents that the graph finds, and those that it lacks. `None` if a scan is faster, or it finds too few.
    fn walk(
        &self,
        query: Code<'_>,
        count: usize,
        breadth: usize,
        among: &RoaringBitmap,
        budget: &Budget<'_>,
    ) -> Result<Option<RoaringBitmap>, SearchError> {
        let is_worthwhile = |graph: &&Graph| {
            among.len() as usize > (self.count / SCANNED_SHARE).max(breadth)
                && 2 * (graph.unlinked.len() as usize) < self.count
        };
        let Some(graph) = self.graph.as_ref().filter(is_worthwhile) else { return Ok(None) };
        let owner = |node| self.owners.get(node).id;
        let near = graph.search(&self.codes, query, breadth, |node| among.contains(owner(node)), budget)?;
        let mut found: RoaringBitmap = near.iter().map(|near| owner(near.node())).collect();
        if near.len() < breadth || (found.len() as usize) < count {
            return Ok(None);
        }
        budget.spend(2 * graph.unlinked.len() as usize)?;
        found.extend(graph.unlinked.iter().map(owner).filter(|id| among.contains(*id)));
        Ok(Some(found))
    }
}
