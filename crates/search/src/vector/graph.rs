//! A hierarchical navigable small world graph (Malkov and Yashunin) over the codes.
//!
//! A deleted node gets no new links, and routes searches until a sweep has replaced all links to it. Then its id is free.
//!
//! Of equal vectors only one is linked. Its *copies* would otherwise fill the links of their neighbours, and the beam of a search.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    hash::RandomState,
};

use roaring::RoaringBitmap;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    codes::{Code, Codes, Near},
    kernel::prefetch,
};
use crate::{
    Budget, SearchError,
    index::{Ids, Paged},
    schema::VectorOptions,
};

/// A sweep begins when there is a deleted node for so many live ones.
const SWEEP_SHARE: u64 = 10;
/// The limits of `M` and of `EF_CONSTRUCTION`, each times the dimensions.
const DEGREE_DIMENSIONS_MAX: usize = 100_000;
const BREADTH_DIMENSIONS_MAX: usize = 2_000_000;
/// The nodes that a sweep repairs in one step.
const SWEEP_STEP: u32 = 16;
/// The memory of the upper levels of a node that has any, besides its links.
const UPPER_BYTES: usize = 96;
/// The memory of a node in the set of originals or of copies.
const FINGERPRINT_BYTES: usize = 20;

#[derive(Debug)]
pub(super) struct Graph {
    options: VectorOptions,
    /// The number of a node's links on level 0, and those.
    base: Paged<u32>,
    /// The links from level 1 on.
    upper: BTreeMap<u32, Vec<Vec<u32>>>,
    /// A node of the highest level.
    entry: Option<u32>,
    /// One more than the highest node that was linked.
    end: u32,
    insertions: u64,
    pub(super) unlinked: RoaringBitmap,
    live: RoaringBitmap,
    /// The live nodes by the fingerprints of their codes, which are keyed so that no client can make two collide.
    originals: BTreeMap<u64, u32>,
    hasher: RandomState,
    /// Live nodes, each with a copy.
    copies: BTreeSet<(u32, u32)>,
    deleted: RoaringBitmap,
    /// The deleted nodes that the current sweep removes, and the node that it repairs next.
    sweep: Option<(RoaringBitmap, u32)>,
}

impl Graph {
    pub(super) fn new(mut options: VectorOptions, unlinked: RoaringBitmap) -> Graph {
        // Linking a node cannot be interrupted, and its work grows with the cube of the degree.
        options.degree = options.degree.min((DEGREE_DIMENSIONS_MAX / options.dimensions).clamp(16, 64));
        options.ef_construction = options.ef_construction.min(BREADTH_DIMENSIONS_MAX / options.dimensions);
        let (upper, live, deleted) = Default::default();
        let base = Paged::new(1 + 2 * options.degree);
        Graph {
            options,
            base,
            upper,
            entry: None,
            end: 0,
            insertions: 0,
            unlinked,
            live,
            originals: BTreeMap::new(),
            hasher: RandomState::new(),
            copies: BTreeSet::new(),
            deleted,
            sweep: None,
        }
    }

    pub(super) fn node_bytes(&self) -> usize {
        self.base.row_bytes() + size_of::<u32>() + FINGERPRINT_BYTES + UPPER_BYTES / self.options.degree
    }

    /// The nodes for which a live one stands.
    pub(super) fn copies_of(&self, node: u32) -> impl Iterator<Item = u32> {
        self.copies.range((node, 0)..=(node, u32::MAX)).map(|(_, copy)| *copy)
    }

    fn top_level(&self, node: u32) -> usize {
        self.upper.get(&node).map_or(0, Vec::len)
    }

    fn links_max(&self, level: usize) -> usize {
        self.options.degree * if level == 0 { 2 } else { 1 }
    }

    fn links(&self, node: u32, level: usize) -> &[u32] {
        match level {
            0 => self.base.row(node).split_first().map_or(&[], |(count, links)| &links[..*count as usize]),
            _ => &self.upper[&node][level - 1],
        }
    }

    fn set_links(&mut self, node: u32, level: usize, links: &[u32]) {
        if level == 0 {
            let row = self.base.row_mut(node);
            row[0] = links.len() as u32;
            row[1..=links.len()].copy_from_slice(links);
        } else if let Some(levels) = self.upper.get_mut(&node) {
            levels[level - 1] = links.to_vec();
        }
    }

    /// Walks greedily from the entry down to `level`.
    fn descend(&self, codes: &Codes, query: Code<'_>, level: usize) -> Option<Near> {
        let mut best = codes.near(query, self.entry?);
        for level in (level + 1..=self.top_level(best.node())).rev() {
            loop {
                let links = self.links(best.node(), level);
                for node in links.iter() {
                    codes.prefetch(*node);
                }
                match links.iter().map(|node| codes.near(query, *node)).min() {
                    Some(nearer) if nearer < best => best = nearer,
                    _ => break,
                }
            }
        }
        Some(best)
    }

    /// Up to `breadth` live nodes that are accepted, the nearest first.
    pub(super) fn search(
        &self,
        codes: &Codes,
        query: Code<'_>,
        breadth: usize,
        accepts: impl Fn(u32) -> bool,
        budget: &Budget<'_>,
    ) -> Result<Vec<Near>, SearchError> {
        let start = self.descend(codes, query, 0);
        start.map_or(Ok(Vec::new()), |start| self.explore(codes, query, (start, 0), breadth, accepts, budget))
    }

    /// Like [`Graph::search`], from a node on one level.
    fn explore(
        &self,
        codes: &Codes,
        query: Code<'_>,
        (start, level): (Near, usize),
        breadth: usize,
        accepts: impl Fn(u32) -> bool,
        budget: &Budget<'_>,
    ) -> Result<Vec<Near>, SearchError> {
        let mut seen = vec![0_u64; self.end.div_ceil(u64::BITS) as usize];
        let mut is_new = |node: u32| {
            let word = &mut seen[(node / u64::BITS) as usize];
            let bit = 1 << (node % u64::BITS);
            std::mem::replace(word, *word | bit) & bit == 0
        };
        let mut ranked = Vec::new();
        let mut open = BinaryHeap::new();
        let mut found: BinaryHeap<Near> = BinaryHeap::new();
        let is_beyond =
            |found: &BinaryHeap<Near>, near: Near| found.len() == breadth && found.peek() < Some(&near);
        let mut next = Vec::from_iter(is_new(start.node()).then_some(start.node()));
        loop {
            budget.tick()?;
            codes.rank(query, &next, &mut ranked);
            next.clear();
            for near in ranked.drain(..) {
                if is_beyond(&found, near) {
                    continue;
                }
                open.push(Reverse(near));
                prefetch(self.base.row(near.node()));
                if !self.deleted.contains(near.node()) && accepts(near.node()) {
                    if found.len() == breadth {
                        found.pop();
                    }
                    found.push(near);
                }
            }
            let Some(Reverse(nearest)) = open.pop().filter(|nearest| !is_beyond(&found, nearest.0)) else {
                return Ok(found.into_sorted_vec());
            };
            next.extend(self.links(nearest.node(), level).iter().filter(|node| is_new(**node)));
        }
    }

    fn link(&mut self, codes: &Codes, node: u32) {
        let original = *self.originals.entry(codes.of(node).fingerprint(&self.hasher)).or_insert(node);
        if original != node {
            self.copies.insert((original, node));
            return;
        }
        self.insertions += 1;
        let top = (u64::MAX / xxh3_64(&self.insertions.to_le_bytes()).max(1)).ilog(self.options.degree as u64)
            as usize;
        self.upper.extend((top > 0).then(|| (node, vec![Vec::new(); top])));
        self.set_links(node, 0, &[]);
        self.end = self.end.max(node + 1);
        self.live.insert(node);
        let query = codes.of(node);
        let highest = self.entry.map(|entry| self.top_level(entry));
        if let Some((mut start, highest)) = self.descend(codes, query, top).zip(highest) {
            let breadth = self.options.ef_construction.max(self.options.degree);
            for level in (0..=top.min(highest)).rev() {
                let found =
                    self.explore(codes, query, (start, level), breadth, |_| true, &Budget::unlimited());
                let found = found.expect("the budget has no limit");
                start = found.first().copied().unwrap_or(start);
                let mut links = diversify(codes, Vec::new(), &found, self.links_max(level));
                // Searches would miss a node with few links.
                top_up(&mut links, found, self.links_max(level) / 3);
                self.set_links(node, level, &links);
                for neighbour in links.iter() {
                    self.add_link(codes, *neighbour, level, node);
                }
            }
        }
        if highest < Some(top) {
            self.entry = Some(node);
        }
    }

    fn add_link(&mut self, codes: &Codes, from: u32, level: usize, to: u32) {
        let mut links = [self.links(from, level), &[to]].concat();
        if links.len() > self.links_max(level) {
            links = diversify(codes, Vec::new(), &self.ranked(codes, from, links), self.links_max(level));
        }
        self.set_links(from, level, &links);
    }

    /// The live ones of some nodes, by their distance from another.
    fn ranked(&self, codes: &Codes, from: u32, mut nodes: Vec<u32>) -> Vec<Near> {
        nodes.retain(|node| *node != from && !self.deleted.contains(*node));
        for node in nodes.iter() {
            codes.prefetch(*node);
        }
        let mut ranked: Vec<Near> = nodes.into_iter().map(|node| codes.near(codes.of(from), node)).collect();
        ranked.sort_unstable();
        ranked.dedup();
        ranked
    }

    /// Removes a node that has no copies.
    pub(super) fn remove(&mut self, codes: &Codes, node: u32, nodes: &mut Ids) {
        if self.unlinked.remove(node) {
            return nodes.free(node);
        }
        let fingerprint = codes.of(node).fingerprint(&self.hasher);
        if self.originals.get(&fingerprint).is_some_and(|original| self.copies.remove(&(*original, node))) {
            return nodes.free(node);
        }
        self.originals.remove(&fingerprint);
        self.live.remove(node);
        self.deleted.insert(node);
        // Repairs reach only two links far, which would not hold such a graph together.
        if self.deleted.len() > self.live.len() {
            self.deleted.iter().for_each(|node| nodes.free(node));
            let copies: RoaringBitmap = self.copies.iter().map(|(_, copy)| *copy).collect();
            *self = Graph::new(self.options, copies | &self.unlinked | &self.live);
        }
    }

    /// Links a node, and continues a sweep. Returns whether there was anything to do.
    pub(super) fn maintain(&mut self, codes: &Codes, nodes: &mut Ids) -> bool {
        let is_due = self.deleted.len() * SWEEP_SHARE > self.live.len();
        let sweep = self.sweep.take().or_else(|| is_due.then(|| (self.deleted.clone(), 0)));
        let has_work = sweep.is_some() || !self.unlinked.is_empty();
        match sweep {
            Some((swept, next)) if next >= self.end => self.forget(&swept, nodes),
            Some((swept, next)) => {
                for node in (next..next + SWEEP_STEP).filter(|node| !swept.contains(*node)) {
                    (0..=self.top_level(node)).for_each(|level| self.repair(codes, node, level, &swept));
                }
                self.sweep = Some((swept, next + SWEEP_STEP));
            }
            None => {}
        }
        if let Some(node) = self.unlinked.min() {
            self.unlinked.remove(node);
            self.link(codes, node);
        }
        has_work
    }

    /// Replaces a node's links to swept nodes with links to their neighbours.
    fn repair(&mut self, codes: &Codes, node: u32, level: usize, swept: &RoaringBitmap) {
        let (lost, kept): (Vec<u32>, Vec<u32>) =
            self.links(node, level).iter().partition(|link| swept.contains(**link));
        if lost.is_empty() {
            return;
        }
        let count = lost.len() + kept.len();
        let beyond =
            lost.iter().flat_map(|lost| self.links(*lost, level)).filter(|link| !kept.contains(link));
        let mut ranked = self.ranked(codes, node, beyond.copied().collect());
        ranked.truncate(self.options.ef_construction.max(count));
        let mut links = diversify(codes, kept, &ranked, count);
        top_up(&mut links, ranked, count);
        self.set_links(node, level, &links);
    }

    fn forget(&mut self, swept: &RoaringBitmap, nodes: &mut Ids) {
        for node in swept {
            self.set_links(node, 0, &[]);
            self.upper.remove(&node);
            nodes.free(node);
        }
        self.deleted -= swept;
        if self.entry.is_some_and(|entry| swept.contains(entry)) {
            self.entry = self
                .upper
                .iter()
                .max_by_key(|(_, levels)| levels.len())
                .map(|(node, _)| *node)
                .or(self.live.min());
        }
    }
}

/// Extends `links` up to `count` with the nearest other candidates.
fn top_up(links: &mut Vec<u32>, mut candidates: Vec<Near>, count: usize) {
    candidates.retain(|near| !links.contains(&near.node()));
    links.extend(candidates.iter().map(|near| near.node()).take(count.saturating_sub(links.len())));
}

/// Extends `links` up to `count` with the candidates, nearest first, that no link already leads towards.
fn diversify(codes: &Codes, mut links: Vec<u32>, candidates: &[Near], count: usize) -> Vec<u32> {
    for candidate in candidates {
        let code = codes.of(candidate.node());
        if links.len() < count
            && links.iter().all(|link| codes.near(code, *link).distance() >= candidate.distance())
        {
            links.push(candidate.node());
        }
    }
    links
}
