//! The syntax tree of a query. It does not depend on a schema.

mod parse;
mod scanner;

use bytes::Bytes;
use meridian_command::ReplyError;

use crate::{
    index::Point,
    words::{Words, keyword, number, quoted, refusal},
};
pub(crate) use parse::parse;
pub(crate) use scanner::{Parameters, Scanner};

/// The limit of `LIMIT` and of the number of neighbours.
pub(crate) const RESULTS_MAX: usize = 1_000_000;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Query {
    pub(crate) filter: Node,
    /// The number of nearest neighbours to choose among the matches.
    pub(crate) nearest: Option<(usize, Probe)>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Node {
    All,
    Word(Pattern),
    /// Adjacent words, without stemming.
    Phrase(Vec<Vec<u8>>),
    /// Limits the words inside to these text fields.
    Scoped(Vec<Vec<u8>>, Box<Node>),
    Tags(Vec<u8>, Vec<Pattern>),
    /// Both bounds are included.
    Range(Vec<u8>, f64, f64),
    /// The radius is in metres.
    Circle(Vec<u8>, Point, f64),
    Missing(Vec<u8>),
    VectorRange(f64, Probe),
    And(Vec<Node>),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches every document, and adds to the score of some.
    Optional(Box<Node>),
    Attributed(Attributes, Box<Node>),
}

impl Node {
    /// Parses `min max`, where `(` excludes a bound.
    pub(crate) fn range(field: &[u8], words: &mut Words<'_>) -> Result<Node, ReplyError> {
        let mut bound = |side: &str, inwards: fn(f64) -> f64| {
            let text = words.pop().unwrap_or_default();
            let bound =
                text.strip_prefix(b"(").map_or_else(|| number(text), |text| number(text).map(inwards));
            bound.ok_or_else(|| refusal!("Syntax error: Bad {side} range: {}", quoted(text)))
        };
        Ok(Node::Range(field.to_vec(), bound("lower", f64::next_up)?, bound("upper", f64::next_down)?))
    }

    /// Parses `longitude latitude radius unit`.
    pub(crate) fn circle(field: &[u8], words: &mut Words<'_>) -> Result<Node, ReplyError> {
        let centre = Point::new(words.number("longitude")?, words.number("latitude")?);
        let radius = words.within("radius", 0.0, f64::INFINITY)?;
        let unit =
            words.choice("The unit", &[("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)])?;
        Ok(Node::Circle(
            field.to_vec(),
            centre.ok_or(ReplyError::new("Invalid GeoFilter lat/lon"))?,
            radius * unit,
        ))
    }
}

/// Selects words or tags.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Pattern {
    pub(crate) kind: PatternKind,
    pub(crate) text: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PatternKind {
    Exact,
    Prefix,
    Suffix,
    Infix,
    /// A glob pattern.
    Wildcard,
    /// Up to so many edits.
    Fuzzy(usize),
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Attributes {
    pub(crate) weight: Option<f64>,
    /// The most other words between those of an intersection.
    pub(crate) slop: Option<usize>,
    pub(crate) is_ordered: Option<bool>,
}

/// A vector to compare a field with.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Probe {
    pub(crate) field: Vec<u8>,
    pub(crate) blob: Vec<u8>,
    pub(crate) ef_runtime: Option<usize>,
    /// The name of the distance in results.
    pub(crate) alias: Option<Bytes>,
}

impl Probe {
    /// Applies an option, or an attribute without its `$`.
    pub(crate) fn set(&mut self, name: &[u8], value: &[u8]) -> Result<(), ReplyError> {
        match keyword(name).as_str() {
            "AS" | "YIELD_DISTANCE_AS" => self.alias = Some(Bytes::copy_from_slice(value)),
            name @ ("EF_RUNTIME" | "SEARCH_WINDOW_SIZE") => {
                self.ef_runtime = Some(Words(&[value]).within(name, 1, 1 << 20)?)
            }
            // These trade recall for speed in RediSearch. Here the result is as good without them.
            "EPSILON"
            | "HYBRID_POLICY"
            | "BATCH_SIZE"
            | "SHARD_K_RATIO"
            | "USE_SEARCH_HISTORY"
            | "SEARCH_BUFFER_CAPACITY" => {}
            _ => {
                return Err(refusal!(
                    "Error parsing vector similarity parameters: Invalid option {}",
                    quoted(name)
                ));
            }
        }
        Ok(())
    }
}
