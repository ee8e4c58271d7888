//! The parser for JSON paths in `$` syntax.

use meridian_command::ReplyError;

use super::{
    NESTING_MAX, PathStep, Selector,
    filter::{Filter, FilterOperator, Operand, pattern},
    is_limited,
};
use crate::{budget::Meter, value::json::Json};

/// The reason why a path is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PathFault {
    /// The position of a syntax error, and the input that was expected there.
    Syntax {
        position: usize,
        expected: &'static str,
    },
    TooLong,
    PatternTooLarge,
}

impl From<PathFault> for ReplyError {
    fn from(fault: PathFault) -> ReplyError {
        match fault {
            // Worded as in RedisJSON.
            PathFault::Syntax { position, expected } => {
                ReplyError::from_text(format!("Error occurred on position {position}, expected {expected}"))
            }
            PathFault::TooLong => ReplyError::new("ERR JSON path is too long"),
            PathFault::PatternTooLarge => ReplyError::new("ERR regular expression is too large"),
        }
    }
}

/// The most `.`, `|` and `&` in a path. Each may begin a step or a condition, whose memory no budget covers.
const OPERATORS_MAX: usize = 500_000;

/// Parses a complete path that begins with `$`.
pub(super) fn path(text: &str, meter: &Meter) -> Result<Vec<PathStep>, PathFault> {
    let mut operators = memchr::memchr3_iter(b'.', b'|', b'&', text.as_bytes());
    if is_limited(meter) && operators.nth(OPERATORS_MAX).is_some() {
        return Err(PathFault::TooLong);
    }
    let mut reader = PathParser { text, meter, at: 0, nesting: 0 };
    reader.expect("$", "'$'")?;
    let steps = reader.steps()?;
    if reader.rest().is_empty() { Ok(steps) } else { reader.fault("'.' or '['") }
}

struct PathParser<'t> {
    text: &'t str,
    meter: &'t Meter,
    at: usize,
    nesting: usize,
}

impl<'t> PathParser<'t> {
    fn rest(&self) -> &'t str {
        &self.text[self.at..]
    }

    fn fault<T>(&self, expected: &'static str) -> Result<T, PathFault> {
        Err(PathFault::Syntax { position: self.at, expected })
    }

    fn take(&mut self, token: &str) -> bool {
        let found = self.rest().starts_with(token);
        if found {
            self.at += token.len();
        }
        found
    }

    fn expect(&mut self, token: &str, expected: &'static str) -> Result<(), PathFault> {
        if self.take(token) { Ok(()) } else { self.fault(expected) }
    }

    fn spaces(&mut self) {
        while self.rest().starts_with([' ', '\t', '\r', '\n']) {
            self.at += 1;
        }
    }

    /// Runs `read` one nesting level deeper, and fails if that exceeds the nesting limit.
    fn nested<T>(
        &mut self,
        read: impl FnOnce(&mut PathParser<'t>) -> Result<T, PathFault>,
    ) -> Result<T, PathFault> {
        if self.nesting >= NESTING_MAX {
            return self.fault("less nesting");
        }
        self.nesting += 1;
        let outcome = read(self);
        self.nesting -= 1;
        outcome
    }

    /// Parses steps until the input no longer continues the path.
    fn steps(&mut self) -> Result<Vec<PathStep>, PathFault> {
        let mut steps = Vec::new();
        loop {
            self.spaces();
            let deep = self.take("..");
            let dotted = deep || self.take(".");
            self.spaces();
            let selector = if self.rest().starts_with('[') {
                self.nested(PathParser::bracket)?
            } else if !dotted {
                return Ok(steps);
            } else if self.take("*") {
                Selector::All
            } else {
                Selector::Name(self.name()?)
            };
            steps.push(PathStep { deep, selector });
        }
    }

    /// Parses an unquoted member name.
    fn name(&mut self) -> Result<Box<str>, PathFault> {
        let part_of_name =
            |char: char| char.is_alphanumeric() || !char.is_ascii() || "_-$^:+/%~#".contains(char);
        let rest = self.rest();
        let end = rest.find(|char| !part_of_name(char)).unwrap_or(rest.len());
        if end == 0 {
            return self.fault("a name, '*' or '['");
        }
        self.at += end;
        Ok(rest[..end].into())
    }

    fn bracket(&mut self) -> Result<Selector, PathFault> {
        self.expect("[", "'['")?;
        self.spaces();
        let selector = if self.take("*") {
            Selector::All
        } else if self.take("?") {
            self.spaces();
            Selector::Filter(Box::new(self.any()?))
        } else if self.rest().starts_with(['"', '\'']) {
            self.names()?
        } else {
            self.indexes()?
        };
        self.spaces();
        self.expect("]", "']'")?;
        Ok(selector)
    }

    fn names(&mut self) -> Result<Selector, PathFault> {
        let mut names = vec![self.quoted()?.into_boxed_str()];
        loop {
            self.spaces();
            if !self.take(",") {
                break;
            }
            self.spaces();
            names.push(self.quoted()?.into_boxed_str());
        }
        Ok(match names.len() {
            1 => Selector::Name(names.remove(0)),
            _ => Selector::Names(names),
        })
    }

    fn indexes(&mut self) -> Result<Selector, PathFault> {
        let first = self.index()?;
        self.spaces();
        if self.take(":") {
            self.spaces();
            let end = self.index()?;
            self.spaces();
            let mut step = 1;
            if self.take(":") {
                self.spaces();
                if let Some(wanted) = self.index()? {
                    step = u64::try_from(wanted).or_else(|_| self.fault("a positive step"))?;
                }
            }
            return Ok(Selector::Slice { start: first, end, step });
        }
        let Some(first) = first else { return self.fault("a name, an index, '*', ':' or '?'") };
        let mut indexes = vec![first];
        while self.take(",") {
            self.spaces();
            match self.index()? {
                Some(index) => indexes.push(index),
                None => return self.fault("an index"),
            }
            self.spaces();
        }
        Ok(if indexes.len() == 1 { Selector::Index(first) } else { Selector::Indexes(indexes) })
    }

    /// Parses an optional integer.
    fn index(&mut self) -> Result<Option<i64>, PathFault> {
        let rest = self.rest();
        let digits = rest.strip_prefix('-').unwrap_or(rest);
        let count = digits.find(|char: char| !char.is_ascii_digit()).unwrap_or(digits.len());
        if count == 0 {
            return if digits.len() < rest.len() { self.fault("a digit") } else { Ok(None) };
        }
        let text = &rest[..rest.len() - digits.len() + count];
        let Ok(index) = text.parse() else { return self.fault("a smaller index") };
        self.at += text.len();
        Ok(Some(index))
    }

    /// Parses a string in single or double quotes.
    fn quoted(&mut self) -> Result<String, PathFault> {
        let Some(quote @ ('"' | '\'')) = self.rest().chars().next() else { return self.fault("quotes") };
        self.at += 1;
        let mut text = String::new();
        while let Some(char) = self.rest().chars().next() {
            self.at += char.len_utf8();
            match char {
                char if char == quote => return Ok(text),
                '\\' => text.push(self.escaped()?),
                char => text.push(char),
            }
        }
        self.fault("a quote")
    }

    /// Parses the escape sequence after a backslash.
    fn escaped(&mut self) -> Result<char, PathFault> {
        let Some(char) = self.rest().chars().next() else { return self.fault("an escape") };
        self.at += char.len_utf8();
        Ok(match char {
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'b' => '\u{8}',
            'f' => '\u{c}',
            'u' => {
                let digits = self.rest().get(..4).and_then(|digits| u32::from_str_radix(digits, 16).ok());
                let Some(char) = digits.and_then(char::from_u32) else {
                    return self.fault("four hex digits");
                };
                self.at += 4;
                char
            }
            other => other,
        })
    }

    fn any(&mut self) -> Result<Filter, PathFault> {
        let mut filters = vec![self.all()?];
        while self.operator("||") {
            filters.push(self.all()?);
        }
        Ok(if filters.len() == 1 { filters.remove(0) } else { Filter::Any(filters) })
    }

    fn all(&mut self) -> Result<Filter, PathFault> {
        let mut filters = vec![self.condition()?];
        while self.operator("&&") {
            filters.push(self.condition()?);
        }
        Ok(if filters.len() == 1 { filters.remove(0) } else { Filter::All(filters) })
    }

    fn operator(&mut self, token: &str) -> bool {
        self.spaces();
        let found = self.take(token);
        if found {
            self.spaces();
        }
        found
    }

    fn condition(&mut self) -> Result<Filter, PathFault> {
        self.spaces();
        if self.take("(") {
            return self.nested(|reader| {
                let filter = reader.any()?;
                reader.spaces();
                reader.expect(")", "')'")?;
                Ok(filter)
            });
        }
        if self.rest().starts_with('!') && !self.rest().starts_with("!=") {
            self.at += 1;
            return self.nested(|reader| Ok(Filter::Not(Box::new(reader.condition()?))));
        }
        let left = self.operand()?;
        self.spaces();
        if self.take("=~") {
            self.spaces();
            let right = match self.operand()? {
                Operand::Literal(Json::Text(text)) => Operand::Pattern(pattern(&text, self.meter)?),
                operand => operand,
            };
            return Ok(Filter::Matches(left, right));
        }
        const COMPARISONS: [(&str, FilterOperator); 6] = [
            ("==", FilterOperator::Equal),
            ("!=", FilterOperator::Unequal),
            ("<=", FilterOperator::LessOrEqual),
            (">=", FilterOperator::GreaterOrEqual),
            ("<", FilterOperator::Less),
            (">", FilterOperator::Greater),
        ];
        for (token, how) in COMPARISONS {
            if self.take(token) {
                self.spaces();
                return Ok(Filter::Compare(left, how, self.operand()?));
            }
        }
        Ok(Filter::Exists(left))
    }

    fn operand(&mut self) -> Result<Operand, PathFault> {
        if self.take("@") {
            return Ok(Operand::Here(self.nested(PathParser::steps)?));
        }
        if self.take("$") {
            return Ok(Operand::Root(self.nested(PathParser::steps)?));
        }
        if self.rest().starts_with(['"', '\'']) {
            return Ok(Operand::Literal(Json::Text(self.quoted()?.into_boxed_str())));
        }
        for (word, value) in [("true", Json::Bool(true)), ("false", Json::Bool(false)), ("null", Json::Null)]
        {
            if self.take(word) {
                return Ok(Operand::Literal(value));
            }
        }
        let rest = self.rest();
        let end =
            rest.find(|char: char| !char.is_ascii_digit() && !"+-.eE".contains(char)).unwrap_or(rest.len());
        match crate::value::json::parse(&rest.as_bytes()[..end]) {
            Ok(number) => {
                self.at += end;
                Ok(Operand::Literal(number))
            }
            Err(_) => self.fault("'@', '$', a number, a text, true, false or null"),
        }
    }
}
