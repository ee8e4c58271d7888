//! ARGREP: searches an array for elements that match exact strings, substrings, globs or regular expressions.

mod bracket;
mod expression;

use memchr::memmem::Finder;
use meridian_command::{Args, ReplyError, ReplyWriter};
use regex::bytes::Regex;

use super::{array, between, index, limit, reply_pair};
use crate::{
    budget::{
        Meter,
        cost::{pay_regex, regex_width},
    },
    family::Outcome,
    keyspace::Reader,
    value::array::Array,
};

/// The maximum number of predicates in one command.
const PREDICATES_MAX: usize = 250;
/// The maximum length of a regular expression, in bytes.
const EXPRESSION_MAX: usize = 2048;

/// The start or end of the index range to search.
#[derive(Clone, Copy, Debug)]
enum Bound {
    First,
    Last,
    At(u64),
}

impl Bound {
    fn read(text: &[u8]) -> Result<Bound, ReplyError> {
        match text {
            b"-" => Ok(Bound::First),
            b"+" => Ok(Bound::Last),
            text => index(text).map(Bound::At),
        }
    }

    fn of(self, array: &Array) -> u64 {
        match self {
            Bound::First => 0,
            Bound::Last => array.len().saturating_sub(1),
            Bound::At(index) => index,
        }
    }
}

/// The kind of a predicate, as named by its keyword.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PredicateKind {
    Exact,
    Match,
    Glob,
    Expression,
}

impl PredicateKind {
    fn of(word: &[u8]) -> Option<PredicateKind> {
        let words = [
            (&b"EXACT"[..], PredicateKind::Exact),
            (b"MATCH", PredicateKind::Match),
            (b"GLOB", PredicateKind::Glob),
            (b"RE", PredicateKind::Expression),
        ];
        words.into_iter().find(|(known, _)| word.eq_ignore_ascii_case(known)).map(|(_, kind)| kind)
    }
}

/// A compiled test that is applied to each element.
#[derive(Debug)]
enum Predicate<'a> {
    Exact(&'a [u8]),
    /// A substring search. With NOCASE, the needle is in lower case.
    Contains(Box<Finder<'static>>),
    Glob(&'a [u8]),
    /// A regular expression and its width, which scales the cost of matching: see [`regex_width`].
    Expression(Regex, usize),
}

impl<'a> Predicate<'a> {
    fn new(kind: PredicateKind, text: &'a [u8], ignores_case: bool) -> Result<Predicate<'a>, ReplyError> {
        Ok(match kind {
            PredicateKind::Exact => Predicate::Exact(text),
            PredicateKind::Match if ignores_case => {
                Predicate::Contains(Box::new(Finder::new(&text.to_ascii_lowercase()).into_owned()))
            }
            PredicateKind::Match => Predicate::Contains(Box::new(Finder::new(text).into_owned())),
            PredicateKind::Glob => Predicate::Glob(text),
            PredicateKind::Expression if text.is_empty() => return Err(ReplyError::GREP_EMPTY),
            PredicateKind::Expression => {
                Predicate::Expression(expression::compile(text, ignores_case)?, regex_width(text))
            }
        })
    }

    fn admits(&self, meter: &Meter, text: &[u8], ignores_case: bool) -> Result<bool, ReplyError> {
        let width = if let Predicate::Expression(_, width) = self { *width * 3 } else { 1 };
        meter.spend(4 + text.len().saturating_mul(width) / 16)?;
        Ok(match self {
            Predicate::Exact(wanted) if ignores_case => text.eq_ignore_ascii_case(wanted),
            Predicate::Exact(wanted) => text == *wanted,
            Predicate::Contains(wanted) if ignores_case => wanted.find(&text.to_ascii_lowercase()).is_some(),
            Predicate::Contains(wanted) => wanted.find(text).is_some(),
            Predicate::Glob(pattern) => meter.glob(pattern, text, ignores_case)?,
            Predicate::Expression(expression, _) => expression.is_match(text),
        })
    }
}

/// The predicates and options of ARGREP: all arguments after the bounds.
#[derive(Debug)]
struct GrepSearch<'a> {
    predicates: Vec<Predicate<'a>>,
    /// Whether an element must match all predicates (AND) instead of any (OR).
    needs_all: bool,
    ignores_case: bool,
    with_values: bool,
    limit: usize,
}

impl<'a> GrepSearch<'a> {
    /// Parses the predicates and options, which may come in any order. Of conflicting options, the last one wins.
    fn read(meter: &Meter, args: Args<'a>) -> Result<GrepSearch<'a>, ReplyError> {
        let mut search = GrepSearch {
            predicates: Vec::new(),
            needs_all: false,
            ignores_case: false,
            with_values: false,
            limit: usize::MAX,
        };
        let mut rest = args.iter();
        let mut wanted = Vec::new();
        while let Some(word) = rest.next() {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            if let Some(kind) = PredicateKind::of(word) {
                let text = rest.next().ok_or(ReplyError::SYNTAX)?;
                if wanted.len() == PREDICATES_MAX {
                    return Err(ReplyError::GREP_PREDICATES);
                }
                if kind == PredicateKind::Expression && text.len() > EXPRESSION_MAX {
                    return Err(ReplyError::GREP_LENGTH);
                }
                if kind == PredicateKind::Expression {
                    pay_regex(meter, text)?;
                }
                wanted.push((kind, text));
            } else if is(b"LIMIT") {
                search.limit = limit(rest.next().ok_or(ReplyError::SYNTAX)?)?;
            } else if is(b"WITHVALUES") {
                search.with_values = true;
            } else if is(b"NOCASE") {
                search.ignores_case = true;
            } else if is(b"AND") || is(b"OR") {
                search.needs_all = is(b"AND");
            } else {
                return Err(ReplyError::SYNTAX);
            }
        }
        if wanted.is_empty() {
            return Err(ReplyError::SYNTAX);
        }
        let predicates =
            wanted.into_iter().map(|(kind, text)| Predicate::new(kind, text, search.ignores_case));
        search.predicates = predicates.collect::<Result<_, _>>()?;
        Ok(search)
    }

    fn admits(&self, meter: &Meter, text: &[u8]) -> Result<bool, ReplyError> {
        for predicate in &self.predicates {
            if predicate.admits(meter, text, self.ignores_case)? != self.needs_all {
                return Ok(!self.needs_all);
            }
        }
        Ok(self.needs_all)
    }
}

pub(crate) fn argrep(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let start = Bound::read(&args[1])?;
    let end = Bound::read(&args[2])?;
    let search = GrepSearch::read(reader.meter(), args.from(3))?;
    let array = array(reader, &args[0])?;
    let elements = array.into_iter().flat_map(|array| between(array, start.of(array), end.of(array)));
    let mut found = Vec::new();
    for (index, item) in elements {
        if found.len() == search.limit {
            break;
        }
        if search.admits(reader.meter(), &item.text())? {
            found.push((index, item));
        }
    }
    reply.array(found.len());
    for (index, item) in found {
        if search.with_values {
            reply_pair(index, item, reply);
        } else {
            reply.unsigned(index);
        }
    }
    Ok(())
}
