//! The options of a vector field.

use meridian_command::ReplyError;

use crate::words::{Words, keyword, name_of, refusal, unknown};

const DIMENSIONS_MAX: usize = 32_768;

/// The type of a vector's components.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Element {
    Float64,
    Float32,
    Float16,
    BrainFloat16,
    Int8,
    Uint8,
}

pub(crate) const ELEMENTS: &[(&str, Element)] = &[
    ("FLOAT64", Element::Float64),
    ("FLOAT32", Element::Float32),
    ("FLOAT16", Element::Float16),
    ("BFLOAT16", Element::BrainFloat16),
    ("INT8", Element::Int8),
    ("UINT8", Element::Uint8),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine.
    Cosine,
}

pub(crate) const METRICS: &[(&str, Metric)] =
    &[("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VectorAlgorithm {
    Flat,
    Hnsw,
    /// Served as HNSW.
    Vamana,
}

const ALGORITHMS: &[(&str, VectorAlgorithm)] = &[
    ("FLAT", VectorAlgorithm::Flat),
    ("HNSW", VectorAlgorithm::Hnsw),
    ("SVS-VAMANA", VectorAlgorithm::Vamana),
];

impl VectorAlgorithm {
    pub(crate) fn name(self) -> &'static str {
        name_of(ALGORITHMS, &self)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct VectorOptions {
    pub(crate) algorithm: VectorAlgorithm,
    pub(crate) element: Element,
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
    /// HNSW's `M`: the links of a node on an upper level. The lowest has twice as many.
    pub(crate) degree: usize,
    pub(crate) ef_construction: usize,
    pub(crate) ef_runtime: usize,
}

impl VectorOptions {
    pub(super) fn parse(words: &mut Words<'_>) -> Result<VectorOptions, ReplyError> {
        use VectorAlgorithm::{Hnsw, Vamana};
        let algorithm = words.choice("VECTOR", ALGORITHMS)?;
        let mut words = words.counted("vector similarity")?;
        let mut element = None;
        let mut dimensions = None;
        let mut metric = None;
        let [mut degree, mut ef_construction, mut ef_runtime] = [16, 200, 64];
        while let Some(word) = words.pop() {
            let name = &keyword(word)[..];
            match (name, algorithm) {
                ("TYPE", _) => element = Some(words.choice(name, ELEMENTS)?),
                ("DIM", _) => dimensions = Some(words.within(name, 1, DIMENSIONS_MAX)?),
                ("DISTANCE_METRIC", _) => metric = Some(words.choice(name, METRICS)?),
                ("M", Hnsw) => degree = words.within(name, 2, 512)?,
                ("GRAPH_MAX_DEGREE", Vamana) => degree = words.within(name, 4, 1024)? / 2,
                ("EF_CONSTRUCTION", Hnsw) | ("CONSTRUCTION_WINDOW_SIZE", Vamana) => {
                    ef_construction = words.within(name, 1, 4096)?
                }
                ("EF_RUNTIME", Hnsw) | ("SEARCH_WINDOW_SIZE", Vamana) => {
                    ef_runtime = words.within(name, 1, 1 << 20)?
                }
                // Ranges are exact, memory grows by itself, and all codes are compressed alike.
                ("INITIAL_CAP" | "BLOCK_SIZE", _)
                | ("EPSILON", Hnsw | Vamana)
                | ("TRAINING_THRESHOLD" | "REDUCE", Vamana) => {
                    words.number::<f64>(name)?;
                }
                ("COMPRESSION", Vamana) => _ = words.text(name)?,
                _ => return Err(unknown(word)),
            }
        }
        let missing = |name| {
            refusal!(
                "Missing mandatory parameter: cannot create {} index without specifying {name} argument",
                algorithm.name()
            )
        };
        Ok(VectorOptions {
            algorithm,
            element: element.ok_or_else(|| missing("TYPE"))?,
            dimensions: dimensions.ok_or_else(|| missing("DIM"))?,
            metric: metric.ok_or_else(|| missing("DISTANCE_METRIC"))?,
            degree,
            ef_construction,
            ef_runtime,
        })
    }
}
