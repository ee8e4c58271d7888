//! Parses the clauses `SEARCH`, `VSIM` and `COMBINE` of `FT.HYBRID`.

use bytes::Bytes;
use meridian_command::ReplyError;

use super::{KEY, Load, Request, SCORE};
use crate::{
    aggregate::{Step, property},
    query::{self, Node, Parameters, Probe, Query, RESULTS_MAX, Scanner},
    score::{SCORERS, Scorer},
    words::{Words, keyword, number, unknown, unsupported},
};

const YIELD: &str = "YIELD_SCORE_AS";

/// How two rankings become one.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fusion {
    /// Reciprocal rank fusion, with its constant.
    Ranks(f64),
    /// The weights of the text's score and the vector's similarity.
    Linear([f64; 2]),
}

#[derive(Debug)]
pub(crate) struct Hybrid {
    pub(crate) fusion: Fusion,
    /// The documents of each ranking that count.
    pub(crate) window: usize,
    /// The names of the text's, the vector's and the combined score.
    pub(crate) aliases: [Option<Bytes>; 3],
}

/// The clauses, before their parameters are known.
pub(super) struct Head<'a> {
    text: &'a [u8],
    filter: &'a [u8],
    probe: Probe,
    count: usize,
    radius: Option<f64>,
    hybrid: Hybrid,
}

impl<'a> Head<'a> {
    pub(super) fn parse(words: &mut Words<'a>, scorer: &mut Scorer) -> Result<Head<'a>, ReplyError> {
        let text = words.optional("SEARCH")?.ok_or(ReplyError::new("SEARCH argument is required"))?;
        let hybrid = Hybrid { fusion: Fusion::Ranks(60.0), window: 20, aliases: Default::default() };
        let mut head = Head { text, filter: b"*", probe: Probe::default(), count: 10, radius: None, hybrid };
        while !words.eat("VSIM") {
            if words.eat("SCORER") {
                *scorer = words.choice("SCORER", SCORERS)?;
            } else if !head.alias(0, words)? {
                return Err(words.pop().map_or(ReplyError::new("VSIM argument is required"), unknown));
            }
        }
        head.probe.field = property(words.text("VSIM")?).into();
        head.probe.blob = words.text("VSIM")?.to_vec();
        head.parse_vector(words)?;
        if words.eat("COMBINE") {
            head.parse_fusion(words)?;
        }
        Ok(head)
    }

    /// Reads the name of a score, if one follows.
    fn alias(&mut self, which: usize, words: &mut Words<'_>) -> Result<bool, ReplyError> {
        let Some(name) = words.optional(YIELD)? else { return Ok(false) };
        self.hybrid.aliases[which] = Some(Bytes::copy_from_slice(name));
        Ok(true)
    }

    fn parse_vector(&mut self, words: &mut Words<'a>) -> Result<(), ReplyError> {
        let is_range = words.eat("RANGE");
        let mut options = if is_range || words.eat("KNN") { words.counted("VSIM")? } else { Words(&[]) };
        while let Some(word) = options.pop() {
            match keyword(word).as_str() {
                "K" if !is_range => self.count = options.within("K", 1, RESULTS_MAX)?,
                "RADIUS" if is_range => self.radius = Some(options.number("RADIUS")?),
                YIELD => self.hybrid.aliases[1] = Some(Bytes::copy_from_slice(options.text(YIELD)?)),
                name => self.probe.set(word, options.text(name)?)?,
            }
        }
        if is_range && self.radius.is_none() {
            return Err(ReplyError::new("Missing required argument RADIUS"));
        }
        self.alias(1, words)?;
        if words.eat("FILTER") {
            let is_counted = words.0.first().is_some_and(|word| number::<usize>(word).is_some());
            let mut counted = is_counted.then(|| words.counted("FILTER")).transpose()?;
            let filter = counted.as_mut().unwrap_or(words);
            self.filter = filter.text("FILTER")?;
            while filter.optional("POLICY")?.or(filter.optional("BATCH_SIZE")?).is_some() {}
            counted.map_or(Ok(()), Words::end)?;
        }
        self.alias(1, words).map(drop)
    }

    fn parse_fusion(&mut self, words: &mut Words<'_>) -> Result<(), ReplyError> {
        let Hybrid { fusion, window, aliases } = &mut self.hybrid;
        *fusion = words.choice("COMBINE", &[("RRF", *fusion), ("LINEAR", Fusion::Linear([0.3, 0.7]))])?;
        let is_counted = words.0.first().is_some_and(|word| number::<usize>(word).is_some());
        let mut options = if is_counted { words.counted("COMBINE")? } else { Words(&[]) };
        while let Some(word) = options.pop() {
            let name = &keyword(word)[..];
            match (name, &mut *fusion) {
                ("WINDOW", _) => *window = options.within(name, 1, RESULTS_MAX)?,
                (YIELD, _) => aliases[2] = Some(Bytes::copy_from_slice(options.text(name)?)),
                ("CONSTANT", Fusion::Ranks(value))
                | ("ALPHA", Fusion::Linear([value, _]))
                | ("BETA", Fusion::Linear([_, value])) => {
                    *value = options.within(name, 0.0, 1e9)?;
                }
                _ => return Err(unknown(word)),
            }
        }
        self.alias(2, words).map(drop)
    }

    pub(super) fn finish(
        self,
        mut request: Request<'a>,
        parameters: &Parameters<'_>,
    ) -> Result<Request<'a>, ReplyError> {
        let Head { text, filter, mut probe, mut count, radius, hybrid } = self;
        let dialect = request.dialect.or(Some(2));
        let text = query::parse(text, parameters, dialect)?;
        let Query { mut filter, nearest } = query::parse(filter, parameters, dialect)?;
        if text.nearest.is_some() || nearest.is_some() {
            return Err(ReplyError::new("Vector expressions are not allowed in FT.HYBRID"));
        } else if request.cursor.is_some() {
            return Err(unsupported("WITHCURSOR in FT.HYBRID"));
        }
        probe.blob = Scanner::new(&[], parameters).substituted(&probe.blob)?;
        if let Some(radius) = radius {
            filter =
                Node::And(vec![filter, Node::VectorRange(radius, Probe { alias: None, ..probe.clone() })]);
            count = hybrid.window;
        }
        request.queries = vec![text, Query { filter, nearest: Some((count.min(hybrid.window), probe)) }];
        if request.loads.is_empty() && !request.loads_all {
            let names = [KEY].into_iter().chain(hybrid.aliases[2].is_none().then_some(SCORE));
            request.loads.extend(names.map(|name| Load { source: name.clone(), name }));
        }
        if request.with_scores {
            request.loads.push(Load { source: SCORE, name: SCORE });
        }
        if !request.steps.iter().any(|step| matches!(step, Step::Limit(..))) {
            request.steps.push(Step::Limit(0, 10));
        }
        request.hybrid = Some(hybrid);
        Ok(request)
    }
}
