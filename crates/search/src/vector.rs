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
/// A scan of fewer compares so many at a time.
const GATHERED_MAX: usize = 256;
/// A scan of more codes takes over a millisecond.
const QUICK_SCAN_BYTES_MAX: usize = 4 << 20;
const EF_RUNTIME_MIN: usize = 32;
/// Codes are prefetched so many places ahead.
const PREFETCH_AHEAD: usize = 6;

/// A document's vectors are a list of nodes.
#[derive(Clone, Copy, Debug, Default)]
struct Owner {
    id: u32,
    next: Option<u32>,
    /// Meaningless for the first node.
    previous: u32,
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
    /// Some document has had several vectors. Otherwise a scan need not read the owners.
    has_lists: bool,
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
            has_lists: false,
            sample: Some(BTreeMap::new()),
            graph: None,
        }
    }

    #[cfg(test)]
    pub(crate) fn ids(&self) -> &Ids {
        &self.nodes
    }

    pub(crate) fn node_bytes(&self) -> usize {
        let node = self.codes.node_bytes() + self.owners.row_bytes() + self.first_nodes.row_bytes();
        node + self.graph.as_ref().map_or(0, Graph::node_bytes)
    }

    pub(crate) fn bytes(&self) -> usize {
        let whole =
            self.sample.as_ref().map_or(1, BTreeMap::len) * self.options.dimensions * size_of::<f64>();
        size_of::<Vectors>() + whole + self.count * self.node_bytes()
    }

    pub(crate) fn idle_bytes(&self) -> usize {
        self.nodes.idle() * self.node_bytes()
    }

    pub(crate) fn unlinked(&self) -> usize {
        self.graph.as_ref().map_or(0, |graph| graph.unlinked.len() as usize)
    }

    /// See [`crate::Index::link`].
    pub(crate) fn link(&mut self) -> bool {
        self.graph.as_mut().is_some_and(|graph| graph.maintain(&self.codes, &mut self.nodes))
    }

    pub(crate) fn insert(&mut self, id: u32, vectors: Vec<Vec<f64>>) {
        self.has_lists |= vectors.len() > 1;
        for vector in vectors {
            let node = self.nodes.take();
            let next = self.first_nodes.get_mut(id).replace(node);
            self.place(node, Owner { id, next, previous: node });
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
        while let Some(node) = *self.first_nodes.get(id) {
            *self.first_nodes.get_mut(id) = self.owners.get(node).next;
            self.count -= 1;
            if let Some(sample) = &mut self.sample {
                sample.remove(&node);
            }
            let unused = match self.graph.as_ref().and_then(|graph| graph.copies_of(node).next()) {
                Some(copy) => {
                    self.take_over(node, copy);
                    copy
                }
                None => node,
            };
            match &mut self.graph {
                Some(graph) => graph.remove(&self.codes, unused, &mut self.nodes),
                None => self.nodes.free(unused),
            }
        }
    }

    fn place(&mut self, node: u32, owner: Owner) {
        *self.owners.get_mut(node) = owner;
        if let Some(next) = owner.next {
            self.owners.get_mut(next).previous = node;
        }
    }

    /// Puts a node in the place of its copy in that one's document, so that the graph keeps it.
    fn take_over(&mut self, node: u32, copy: u32) {
        let owner = *self.owners.get(copy);
        self.place(node, owner);
        if *self.first_nodes.get(owner.id) == Some(copy) {
            *self.first_nodes.get_mut(owner.id) = Some(node);
        } else {
            self.owners.get_mut(owner.previous).next = Some(node);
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
        if self.count.min(among.len() as usize) * self.codes.node_bytes() > QUICK_SCAN_BYTES_MAX {
            budget.expect_long()?;
        }
        let mut visit = |id| -> Result<Option<f32>, SearchError> {
            let first = *self.first_nodes.get(id);
            let mut least = f32::INFINITY;
            let mut most = f32::INFINITY;
            for node in self.nodes_of(id) {
                budget.tick()?;
                let (lower, upper) = self.codes.bounds(query, node);
                (least, most) = (least.min(lower), most.min(upper));
            }
            Ok(first.map(|_| each(id, least, most)))
        };
        let mut visited = RoaringBitmap::new();
        let mut limit = f32::INFINITY;
        let mut sift = |node: u32, lower: f32| -> Result<(), SearchError> {
            if lower > limit {
                return Ok(());
            }
            // An unused node names any document, which only costs a visit.
            let id = self.owners.get(node).id;
            if among.contains(id) && visited.insert(id) {
                limit = visit(id)?.unwrap_or(limit);
            }
            Ok(())
        };
        if among.len() as usize > self.nodes.end() / SWEPT_SHARE {
            return self.codes.sweep(query, |first, lowers| {
                (first..).zip(lowers).try_for_each(|(node, lower)| sift(node, *lower))?;
                budget.check()
            });
        }
        let mut all = among.iter().flat_map(|id| self.nodes_of(id));
        let mut nodes = Vec::new();
        loop {
            nodes.clear();
            nodes.extend(all.by_ref().take(GATHERED_MAX));
            if nodes.is_empty() {
                return Ok(());
            }
            budget.check()?;
            nodes
                .iter()
                .zip(self.codes.gather(query, &nodes))
                .try_for_each(|(node, lower)| sift(*node, lower))?;
        }
    }

    fn nodes_of(&self, id: u32) -> impl Iterator<Item = u32> {
        std::iter::successors(*self.first_nodes.get(id), |node| {
            self.has_lists.then(|| self.owners.get(*node).next)?
        })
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
        let owners = |node| {
            std::iter::once(node).chain(graph.copies_of(node)).map(owner).filter(|id| among.contains(*id))
        };
        let near = graph.search(&self.codes, query, breadth, |node| owners(node).next().is_some(), budget)?;
        let mut found: RoaringBitmap =
            near.iter().flat_map(|near| owners(near.node()).take(breadth)).collect();
        if near.len() < breadth || (found.len() as usize) < count {
            return Ok(None);
        }
        found.extend(graph.unlinked.iter().map(owner).filter(|id| among.contains(*id)));
        Ok(Some(found))
    }
}
