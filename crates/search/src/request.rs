//! Parses `FT.SEARCH`, `FT.AGGREGATE` and `FT.HYBRID`. The proxy and the shards that it sends them to parse the same arguments.

mod hybrid;

use std::time::Duration;

use bytes::Bytes;
use meridian_command::ReplyError;
use rust_stemmers::Algorithm;

use crate::{
    Operation, Stage, WordCounts,
    aggregate::{Expression, Grouping, Step, parse_sort, property},
    query::{self, Attributes, Node, Parameters, Query, RESULTS_MAX},
    schema::FIELDS_MAX,
    score::{SCORERS, Scorer},
    text::LANGUAGES,
    words::{Words, keyword, quoted, refusal, unknown, unsupported},
};
pub(crate) use hybrid::{Fusion, Hybrid};

pub(crate) const KEY: Bytes = Bytes::from_static(b"__key");
pub(crate) const SCORE: Bytes = Bytes::from_static(b"__score");
const STEPS_MAX: usize = 64;
const CURSOR_IDLE_MAX: Duration = Duration::from_secs(300);

/// The options of `WITHCURSOR`.
#[derive(Clone, Copy, Debug)]
pub struct CursorOptions {
    /// The rows of a page.
    pub count: usize,
    pub idle_max: Duration,
}

/// A field of `RETURN` or `LOAD`.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    /// A field of the schema or of the hash, or a JSON path.
    pub(crate) source: Bytes,
    pub(crate) name: Bytes,
}

/// A parsed query with its options.
#[derive(Debug, Default)]
pub struct Request<'a> {
    /// One; for `FT.HYBRID` that of the text and that of the vector.
    pub(crate) queries: Vec<Query>,
    pub(crate) dialect: Option<u8>,
    pub(crate) scorer: Scorer,
    pub(crate) language: Option<Algorithm>,
    pub(crate) is_verbatim: bool,
    pub(crate) keeps_stop_words: bool,
    pub(crate) proximity: Attributes,
    pub(crate) in_keys: Option<&'a [&'a [u8]]>,
    pub(crate) in_fields: Option<&'a [&'a [u8]]>,
    pub(crate) loads: Vec<Load>,
    pub(crate) loads_all: bool,
    pub(crate) with_scores: bool,
    /// Only `FT.SEARCH` has it.
    pub(crate) page: Option<Page>,
    pub(crate) steps: Vec<Step>,
    pub(crate) hybrid: Option<Hybrid>,
    pub cursor: Option<CursorOptions>,
    pub(crate) stage: Stage,
    pub timeout: Option<Duration>,
    pub word_counts: WordCounts<'a>,
}

/// The documents that `FT.SEARCH` returns.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) offset: usize,
    pub(crate) count: usize,
    pub(crate) sort_by: Option<Bytes>,
    pub(crate) is_descending: bool,
    pub(crate) has_content: bool,
    pub(crate) with_sort_keys: bool,
}

/// The parts of a request that wait for its last argument.
#[derive(Default)]
struct Deferred<'a> {
    parameters: Parameters<'a>,
    filters: Vec<Node>,
    /// The texts of the steps' expressions, in order.
    expressions: Vec<&'a [u8]>,
}

impl<'a> Request<'a> {
    /// The limit of a search command's arguments together.
    pub const BYTES_MAX: usize = 1 << 20;

    /// Parses the arguments of a command, from the index's name on.
    ///
    /// # Errors
    /// The reply to the command.
    pub fn parse(operation: Operation, args: &'a [&'a [u8]]) -> Result<Request<'a>, ReplyError> {
        let words = &mut Words(args.get(1..).unwrap_or_default());
        let mut request = Request { loads_all: operation == Operation::Search, ..Request::default() };
        let mut deferred = Deferred::default();
        let head = (operation == Operation::Hybrid)
            .then(|| hybrid::Head::parse(words, &mut request.scorer))
            .transpose()?;
        let text = if head.is_none() { words.text("the query")? } else { &[] };
        let mut page = (operation == Operation::Search).then(|| Page {
            count: 10,
            has_content: true,
            ..Page::default()
        });
        while let Some(word) = words.pop() {
            let name = &keyword(word);
            let is_known = request.common_option(name, words, &mut deferred)?
                || match &mut page {
                    Some(page) => request.search_option(name, words, page, &mut deferred)?,
                    None => {
                        request.aggregate_option(name, words, &mut deferred)?
                            || head.is_some() && name == "NOSORT"
                    }
                };
            if !is_known {
                return Err(unknown(word));
            }
        }
        if request.steps.len() > STEPS_MAX
            || request.loads.len() + request.steps.iter().map(Step::width).sum::<usize>() > FIELDS_MAX
        {
            return Err(refusal!("ERR A query can have at most {STEPS_MAX} steps and {FIELDS_MAX} fields"));
        }
        for (expression, text) in
            request.steps.iter_mut().filter_map(Step::expression).zip(deferred.expressions)
        {
            *expression = Expression::parse(text, &deferred.parameters)?;
        }
        request.page = page;
        if let Some(head) = head {
            return head.finish(request, &deferred.parameters);
        }
        let mut query = query::parse(text, &deferred.parameters, request.dialect)?;
        if !deferred.filters.is_empty() {
            deferred.filters.push(query.filter);
            query.filter = Node::And(deferred.filters);
        }
        request.queries.push(query);
        Ok(request)
    }

    fn common_option(
        &mut self,
        name: &str,
        words: &mut Words<'a>,
        deferred: &mut Deferred<'a>,
    ) -> Result<bool, ReplyError> {
        match name {
            "DIALECT" => self.dialect = Some(words.within(name, 1, 4)?),
            "SCORER" => self.scorer = words.choice(name, SCORERS)?,
            "LANGUAGE" => self.language = Some(words.choice(name, LANGUAGES)?),
            "VERBATIM" => self.is_verbatim = true,
            "NOSTOPWORDS" => self.keeps_stop_words = true,
            "SLOP" => self.proximity.slop = words.number::<i64>(name)?.try_into().ok(),
            "INORDER" => self.proximity.is_ordered = Some(true),
            "INKEYS" => self.in_keys = Some(words.counted(name)?.0),
            "INFIELDS" => self.in_fields = Some(words.counted(name)?.0).filter(|fields| !fields.is_empty()),
            "TIMEOUT" => {
                self.timeout = Some(Duration::from_millis(words.number(name)?)).filter(|time| !time.is_zero())
            }
            "FORMAT" => words.choice(name, &[("STRING", ())])?,
            // The total is always exact.
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "PARAMS" => {
                let mut pairs = words.counted(name)?;
                while let Some(parameter) = pairs.pop() {
                    if deferred.parameters.insert(parameter, pairs.text(name)?).is_some() {
                        return Err(refusal!("Duplicate parameter `{}`", quoted(parameter)));
                    }
                }
            }
            "HIGHLIGHT" | "SUMMARIZE" | "WITHPAYLOADS" | "PAYLOAD" | "EXPANDER" | "EXPLAINSCORE" => {
                return Err(unsupported(name));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn search_option(
        &mut self,
        name: &str,
        words: &mut Words<'a>,
        page: &mut Page,
        deferred: &mut Deferred<'a>,
    ) -> Result<bool, ReplyError> {
        match name {
            "NOCONTENT" => page.has_content = false,
            "WITHSCORES" => self.with_scores = true,
            "WITHSORTKEYS" => page.with_sort_keys = true,
            "FILTER" => deferred.filters.push(Node::range(words.text(name)?, words)?),
            "GEOFILTER" => deferred.filters.push(Node::circle(words.text(name)?, words)?),
            "SORTBY" => {
                (page.sort_by, page.is_descending) =
                    (Some(property(words.text(name)?)), words.is_descending())
            }
            "RETURN" => {
                self.parse_loads(words.counted(name)?, Bytes::copy_from_slice)?;
                self.loads_all = false;
                page.has_content &= !self.loads.is_empty();
            }
            "LIMIT" => {
                (page.offset, page.count) = (words.number(name)?, words.number(name)?);
                if page.offset.max(page.count) > RESULTS_MAX {
                    return Err(refusal!("LIMIT exceeds maximum of {RESULTS_MAX}"));
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn aggregate_option(
        &mut self,
        name: &str,
        words: &mut Words<'a>,
        deferred: &mut Deferred<'a>,
    ) -> Result<bool, ReplyError> {
        match (name, &mut self.cursor) {
            ("ADDSCORES", _) => self.with_scores = true,
            ("LOAD", _) if self.steps.iter().any(|step| matches!(step, Step::Group(_))) => {
                return Err(ReplyError::new("LOAD cannot be applied after projectors or reducers"));
            }
            ("LOAD", _) if words.eat("*") => self.loads_all = true,
            ("LOAD", _) => self.parse_loads(words.counted(name)?, property)?,
            ("WITHCURSOR", _) => self.cursor = Some(CursorOptions { count: 1000, idle_max: CURSOR_IDLE_MAX }),
            ("COUNT", Some(cursor)) => cursor.count = words.within(name, 1, usize::MAX)?,
            ("MAXIDLE", Some(cursor)) => {
                cursor.idle_max =
                    CURSOR_IDLE_MAX.min(Duration::from_millis(words.within(name, 1, u64::MAX)?))
            }
            ("GROUPBY", _) => self.steps.push(Step::Group(Grouping::parse(words)?)),
            ("SORTBY", _) => {
                let sort = parse_sort(words.counted(name)?);
                // A `LIMIT` just before it applies to the sorted rows.
                let limit = self.steps.pop_if(|step| matches!(step, Step::Limit(..)));
                if matches!(self.steps.last(), Some(Step::Sort(_))) {
                    return Err(ReplyError::new(
                        "Multiple SORTBY steps are not allowed. Sort multiple fields in a single step",
                    ));
                }
                self.steps.extend(std::iter::once(sort).chain(limit));
                if words.eat("MAX") {
                    self.steps.extend(
                        Some(words.number("MAX")?).filter(|most| *most > 0).map(|most| Step::Limit(0, most)),
                    );
                }
            }
            ("LIMIT", _) => {
                self.steps.pop_if(|step| matches!(step, Step::Limit(..)));
                self.steps.push(Step::Limit(words.number(name)?, words.number(name)?));
            }
            ("FILTER", _) => {
                deferred.expressions.push(words.text(name)?);
                self.steps.push(Step::Filter(Expression::NULL));
            }
            ("APPLY", _) => {
                let text = words.text(name)?;
                deferred.expressions.push(text);
                self.steps.push(Step::Apply(
                    Expression::NULL,
                    Bytes::copy_from_slice(words.optional("AS")?.unwrap_or(text)),
                ));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn parse_loads(&mut self, mut words: Words<'_>, named: fn(&[u8]) -> Bytes) -> Result<(), ReplyError> {
        while let Some(source) = words.pop().map(named) {
            let name = words.optional("AS")?.map_or_else(|| source.clone(), Bytes::copy_from_slice);
            self.loads.push(Load { source, name });
        }
        Ok(())
    }

    /// The first steps, which each shard can run on its own rows. The proxy finishes a grouping or an ordering at their end.
    pub(crate) fn local_steps(&self) -> &[Step] {
        // Only the proxy knows which neighbours are the nearest.
        if self.hybrid.is_some() || self.queries.iter().any(|query| query.nearest.is_some()) {
            return &[];
        }
        let by_row = self.steps.iter().take_while(|step| step.is_by_row()).count();
        let more = match self.steps[by_row..] {
            [Step::Sort(_), Step::Limit(..), ..] => 2,
            [Step::Group(_) | Step::Limit(..), ..] => 1,
            _ => 0,
        };
        &self.steps[..by_row + more]
    }
}
