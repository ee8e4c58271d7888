//! Compresses vectors to integers, and bounds their distances from both sides.
//!
//! With `x` and `y` relative to a centre, every metric is `offset(x) + offset(y) - factor · x·y`. A code is `x` divided by a scale
//! and rounded. By the Cauchy-Schwarz inequality, the lengths of the vectors and of their rounding errors bound the error of `x·y`.

use std::{collections::BTreeMap, hash::BuildHasher};

use fearless_simd::Level;

use super::{
    PREFETCH_AHEAD,
    exact::dot,
    kernel::{self, BLOCK, Block},
};
use crate::{
    index::Paged,
    schema::{Metric, VectorOptions},
};

/// Shorter vectors are closer together, so a second plane of bytes encodes the rounding error of the first.
const ONE_PLANE_DIMENSIONS_MIN: usize = 128;
/// The scale of the first plane, in units of the second.
const PLANE_RATIO: f64 = 128.0;
/// Covers the rounding of floats, relative to the terms of a distance.
const SLACK: f64 = 1e-6;
/// Adding and subtracting it rounds to an integer, without a call.
const ROUNDER: f64 = 1.5 / f64::EPSILON;

/// A node and its distance, ordered by the distance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Near(i64);

/// Maps the bits of a float to an integer with its order, and back.
fn ordered(bits: i32) -> i32 {
    bits ^ (bits >> 31 & i32::MAX)
}

impl Near {
    pub(super) fn new(distance: f32, node: u32) -> Near {
        Near(i64::from(ordered(distance.to_bits().cast_signed())) << 32 | i64::from(node))
    }

    pub(super) fn distance(self) -> f32 {
        f32::from_bits(ordered((self.0 >> 32) as i32).cast_unsigned())
    }

    pub(super) fn node(self) -> u32 {
        self.0 as u32
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Header {
    offset: f32,
    scale: f32,
    length: f32,
    /// The length of the rounding error.
    error: f32,
}

#[derive(Clone, Copy)]
pub(super) struct Code<'c> {
    header: &'c Header,
    blocks: &'c [Block],
}

impl Code<'_> {
    /// Equal for equal vectors.
    pub(super) fn fingerprint(self, keys: &impl BuildHasher) -> u64 {
        let Header { offset, scale, length, error } = *self.header;
        keys.hash_one(([offset, scale, length, error].map(f32::to_bits), self.blocks))
    }
}

pub(super) struct OwnedCode(Header, Vec<Block>);

impl OwnedCode {
    pub(super) fn code(&self) -> Code<'_> {
        Code { header: &self.0, blocks: &self.1 }
    }
}

#[derive(Debug)]
pub(super) struct Codes {
    metric: Metric,
    factor: f64,
    level: Level,
    planes: usize,
    plane_blocks: usize,
    /// Empty for the origin.
    centre: Vec<f64>,
    headers: Paged<Header>,
    blocks: Paged<Block>,
}

impl Codes {
    pub(super) fn new(&VectorOptions { metric, dimensions, .. }: &VectorOptions) -> Codes {
        let planes = if dimensions < ONE_PLANE_DIMENSIONS_MIN { 2 } else { 1 };
        let plane_blocks = dimensions.div_ceil(BLOCK);
        Codes {
            metric,
            factor: if metric == Metric::L2 { 2.0 } else { 1.0 },
            level: Level::new(),
            planes,
            plane_blocks,
            centre: Vec::new(),
            headers: Paged::new(1),
            blocks: Paged::new(planes * plane_blocks),
        }
    }

    pub(super) fn node_bytes(&self) -> usize {
        self.headers.row_bytes() + self.blocks.row_bytes()
    }

    /// Moves the centre to the median of all vectors so far, which an outlier cannot spoil, and encodes them again.
    pub(super) fn centre_on(&mut self, all: &BTreeMap<u32, Vec<f64>>) {
        let median = |at: usize| {
            let mut components: Vec<f64> = all.values().map(|vector| vector[at]).collect();
            *components.select_nth_unstable_by(all.len() / 2, f64::total_cmp).1
        };
        self.centre = (0..all.values().next().map_or(0, Vec::len)).map(median).collect();
        for (node, vector) in all.iter() {
            self.set(*node, vector);
        }
    }

    pub(super) fn encode(&self, vector: &[f64]) -> OwnedCode {
        let mut rest = vector.to_vec();
        rest.iter_mut().zip(&self.centre).for_each(|(component, centre)| *component -= centre);
        let squared = dot(&rest, &rest);
        let offset = match self.metric {
            Metric::InnerProduct => 0.5 - dot(&self.centre, &rest) - dot(&self.centre, &self.centre) / 2.0,
            Metric::L2 | Metric::Cosine => squared * self.factor / 2.0,
        };
        let largest =
            f64::from_bits(rest.iter().map(|component| component.abs().to_bits()).max().unwrap_or(0));
        let scale = ((largest / 127.0) as f32).next_up();
        let mut blocks = vec![Block::default(); self.planes * self.plane_blocks];
        for (plane, step) in
            blocks.chunks_mut(self.plane_blocks).zip([f64::from(scale), f64::from(scale) / PLANE_RATIO])
        {
            let inverse = step.recip();
            for (block, components) in plane.iter_mut().zip(rest.chunks_mut(BLOCK)) {
                for (byte, component) in block.0.iter_mut().zip(components) {
                    let steps = *component * inverse + ROUNDER - ROUNDER;
                    *byte = steps as i8;
                    *component -= steps * step;
                }
            }
        }
        let [length, error] = [squared, dot(&rest, &rest)].map(|squared| (squared.sqrt() as f32).next_up());
        OwnedCode(Header { offset: offset as f32, scale, length, error }, blocks)
    }

    pub(super) fn set(&mut self, node: u32, vector: &[f64]) {
        let OwnedCode(header, blocks) = self.encode(vector);
        *self.headers.get_mut(node) = header;
        self.blocks.row_mut(node).copy_from_slice(&blocks);
    }

    #[inline]
    pub(super) fn of(&self, node: u32) -> Code<'_> {
        Code { header: self.headers.get(node), blocks: self.blocks.row(node) }
    }

    #[inline]
    pub(super) fn prefetch(&self, node: u32) {
        kernel::prefetch(self.headers.row(node));
        kernel::prefetch(self.blocks.row(node));
    }

    /// The product of two codes, without their scales.
    #[inline(always)]
    fn product(&self, one: &[Block], other: &[Block]) -> f64 {
        let dot = |one, other| f64::from(kernel::dot(self.level, one, other));
        if self.planes == 1 {
            return dot(one, other);
        }
        let [(high, low), (other_high, other_low)] =
            [one, other].map(|code| code.split_at(self.plane_blocks));
        dot(high, other_high)
            + (dot(high, other_low) + dot(low, other_high) + dot(low, other_low) / PLANE_RATIO) / PLANE_RATIO
    }

    #[inline(always)]
    fn estimate(&self, one: &Header, other: &Header, product: f64) -> f64 {
        f64::from(one.offset) + f64::from(other.offset)
            - self.factor * f64::from(one.scale) * f64::from(other.scale) * product
    }

    /// A node with its approximate distance.
    #[inline]
    pub(super) fn near(&self, query: Code<'_>, node: u32) -> Near {
        let code = self.of(node);
        Near::new(
            self.estimate(query.header, code.header, self.product(query.blocks, code.blocks)) as f32,
            node,
        )
    }

    /// Appends nodes with their approximate distances. The next codes load while one is compared.
    pub(super) fn rank(&self, query: Code<'_>, nodes: &[u32], ranked: &mut Vec<Near>) {
        let mut ahead = nodes.iter();
        ahead.by_ref().take(PREFETCH_AHEAD).for_each(|node| self.prefetch(*node));
        for node in nodes {
            if let Some(later) = ahead.next() {
                self.prefetch(*later);
            }
            ranked.push(self.near(query, *node));
        }
    }

    /// The least and the most that the exact distance of a node can be.
    #[inline]
    pub(super) fn bounds(&self, query: Code<'_>, node: u32) -> (f32, f32) {
        let code = self.of(node);
        self.bounds_of(query.header, code.header, self.product(query.blocks, code.blocks))
    }

    /// The lower [bounds](Codes::bounds) of scattered nodes. Each step has a loop of its own, so that its cache misses overlap.
    pub(super) fn gather(&self, query: Code<'_>, nodes: &[u32]) -> Vec<f32> {
        if self.planes > 1 {
            return nodes.iter().map(|node| self.bounds(query, *node).0).collect();
        }
        let headers: Vec<Header> = nodes.iter().map(|node| *self.headers.get(*node)).collect();
        let rows: Vec<&[Block]> = nodes.iter().map(|node| self.blocks.row(*node)).collect();
        let mut products = vec![0; nodes.len()];
        kernel::scattered_dots(self.level, query.blocks, &rows, &mut products);
        headers
            .iter()
            .zip(products)
            .map(|(header, product)| self.bounds_of(query.header, header, product.into()).0)
            .collect()
    }

    /// Calls `each` with the lower [bounds](Codes::bounds) of runs of nodes, and with the first node of each. Unused nodes
    /// have any bound.
    pub(super) fn sweep<E>(
        &self,
        query: Code<'_>,
        mut each: impl FnMut(u32, &[f32]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut products = Vec::new();
        let mut lowers = Vec::new();
        let lower = |(header, product)| self.bounds_of(query.header, header, product).0;
        for ((first, headers), (_, blocks)) in self.headers.pages().zip(self.blocks.pages()) {
            lowers.clear();
            if self.planes == 1 {
                products.resize(headers.len(), 0);
                kernel::dots(self.level, query.blocks, blocks, &mut products);
                lowers.extend(headers.iter().zip(products.iter().copied().map(f64::from)).map(lower));
            } else {
                let products =
                    blocks.chunks_exact(query.blocks.len()).map(|code| self.product(query.blocks, code));
                lowers.extend(headers.iter().zip(products).map(lower));
            }
            each(first, &lowers)?;
        }
        Ok(())
    }

    #[inline(always)]
    fn bounds_of(&self, one: &Header, other: &Header, product: f64) -> (f32, f32) {
        let estimate = self.estimate(one, other, product);
        let widen = |header: &Header| {
            (f64::from(header.offset.abs()), f64::from(header.length), f64::from(header.error))
        };
        let (offset, length, error) = widen(one);
        let (other_offset, other_length, other_error) = widen(other);
        let rounding = SLACK * (offset + other_offset + length * other_length) + f64::from(f32::MIN_POSITIVE);
        let margin = self.factor * (length * other_error + error * (other_length + other_error)) + rounding;
        if margin.is_finite() {
            ((estimate - margin) as f32, (estimate + margin) as f32)
        } else {
            (f32::NEG_INFINITY, f32::INFINITY)
        }
    }
}
