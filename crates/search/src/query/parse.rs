//! Parses queries.
//!
//! From dialect 2 on, `-`, `~` and `@field:` take one operand, and an intersection binds tighter than a union. In dialect 1, a
//! run of words is one operand, a union binds tighter, `-` and `~` take the rest of the intersection, and `@field:` a union.

use meridian_command::ReplyError;

use super::{
    Attributes, Node, Parameters, Pattern, PatternKind, Probe, Query, RESULTS_MAX, Scanner,
    scanner::unescaped,
};
use crate::{
    text::{is_letter, pieces, split},
    words::{Words, keyword, quoted, refusal, unsupported},
};

/// Punctuation without a meaning, which separates words like a space.
const IGNORED: &[u8] = b",.!?'#&+/^`<>";

/// Parses a query. Without a `dialect`, it is 2 for a vector query and otherwise 1.
pub(crate) fn parse(
    text: &[u8],
    parameters: &Parameters<'_>,
    dialect: Option<u8>,
) -> Result<Query, ReplyError> {
    let mut parser = Parser {
        input: Scanner::new(text, parameters),
        is_legacy: dialect.unwrap_or(1) == 1,
        has_vector: false,
    };
    let query = parser.query()?;
    if parser.has_vector && dialect.is_none() { parse(text, parameters, Some(2)) } else { Ok(query) }
}

struct Parser<'a> {
    input: Scanner<'a>,
    is_legacy: bool,
    has_vector: bool,
}

type Parsed = Result<Node, ReplyError>;

/// Whether a byte belongs to a number or a name between brackets or braces.
fn is_in_argument(byte: u8) -> bool {
    is_letter(byte) || b".+-".contains(&byte)
}

fn joined(mut nodes: Vec<Node>, join: fn(Vec<Node>) -> Node) -> Node {
    if nodes.len() == 1 { nodes.swap_remove(0) } else { join(nodes) }
}

fn starred(text: Vec<u8>, before: bool, after: bool) -> Pattern {
    let kind = match (before, after) {
        (false, false) => PatternKind::Exact,
        (false, true) => PatternKind::Prefix,
        (true, false) => PatternKind::Suffix,
        (true, true) => PatternKind::Infix,
    };
    Pattern { kind, text }
}

impl Parser<'_> {
    fn query(&mut self) -> Result<Query, ReplyError> {
        let filter = if self.peek().is_none() { Node::Or(Vec::new()) } else { self.expression()? };
        let nearest = self.input.eat_all(&["=>", "[", "KNN"]).then(|| self.nearest()).transpose()?;
        if self.peek().is_some() { Err(self.input.error()) } else { Ok(Query { filter, nearest }) }
    }

    fn peek(&mut self) -> Option<u8> {
        loop {
            match (self.input.peek(), self.input.rest) {
                (next, [b'=', b'>', ..] | [b'\'', b'\'', ..]) => return next,
                (_, [byte, rest @ ..])
                    if IGNORED.contains(byte) || *byte == b'=' || byte.is_ascii_control() =>
                {
                    self.input.rest = rest
                }
                (next, _) => return next,
            }
        }
    }

    fn expression(&mut self) -> Parsed {
        if self.is_legacy {
            self.intersection(|parser| parser.union(Parser::run))
        } else {
            self.union(|parser| parser.intersection(Parser::operand))
        }
    }

    fn union(&mut self, operand: fn(&mut Self) -> Parsed) -> Parsed {
        let mut nodes = vec![operand(self)?];
        while self.peek().is_some() && self.input.eat("|") {
            nodes.push(operand(self)?);
        }
        Ok(joined(nodes, Node::Or))
    }

    fn intersection(&mut self, operand: fn(&mut Self) -> Parsed) -> Parsed {
        let mut nodes = vec![operand(self)?];
        while !matches!(self.peek(), None | Some(b'|' | b')' | b'=')) {
            nodes.push(operand(self)?);
        }
        Ok(joined(nodes, Node::And))
    }

    /// An operand of dialect 1.
    fn run(&mut self) -> Parsed {
        let starts_with_word = self.peek().is_some_and(is_letter);
        let mut nodes = vec![self.operand()?];
        while starts_with_word && self.peek().is_some_and(is_letter) {
            nodes.push(self.operand()?);
        }
        Ok(joined(nodes, Node::And))
    }

    fn operand(&mut self) -> Parsed {
        self.input.descend()?;
        let inner = if self.is_legacy { Parser::expression } else { Parser::operand };
        self.peek();
        let node = if self.input.eat("-") {
            Node::Not(Box::new(inner(self)?))
        } else if self.input.eat("~") {
            Node::Optional(Box::new(inner(self)?))
        } else if self.input.eat("(") {
            let node = self.expression()?;
            self.input.expect(")").map(|()| node)?
        } else if self.input.eat("@") {
            self.field()?
        } else {
            self.term()?
        };
        self.input.depth -= 1;
        self.attributed(node)
    }

    fn term(&mut self) -> Parsed {
        if let Some(pattern) = self.wildcard()? {
            return Ok(Node::Word(pattern));
        }
        let input = &mut self.input;
        if input.eat_all(&["ismissing", "(", "@"]) {
            let field = input.name()?;
            return input.expect(")").map(|()| Node::Missing(field));
        } else if input.eat("''") {
            return Ok(Node::Phrase(vec![Vec::new()]));
        } else if input.eat("\"") {
            let text = input.until(b'"')?;
            let mut words = Vec::from_iter(text.is_empty().then(Vec::new));
            split(text, |word| words.push(word.to_vec()));
            return Ok(Node::Phrase(words));
        } else if let Some(mark) = ["%%%", "%%", "%"].into_iter().find(|mark| input.eat(mark)) {
            let text = input.value(is_letter)?;
            return input
                .expect(mark)
                .map(|()| Node::Word(Pattern { kind: PatternKind::Fuzzy(mark.len()), text }));
        }
        let before = input.eat("*");
        if before && !input.rest.first().is_some_and(|byte| is_letter(*byte) || b"\\$".contains(byte)) {
            return Ok(Node::All);
        }
        let text = input.value(is_letter)?;
        let after = input.eat_adjacent("*");
        let last = pieces(&text).count() - 1;
        let words = pieces(&text).enumerate().filter(|(_, piece)| !piece.is_empty() || text.is_empty());
        let words = words
            .map(|(at, piece)| Node::Word(starred(piece.to_vec(), before && at == 0, after && at == last)));
        Ok(joined(words.collect(), Node::And))
    }

    /// `w'…'`, also in double quotes.
    fn wildcard(&mut self) -> Result<Option<Pattern>, ReplyError> {
        let is_quoted = self.input.eat("\"w'");
        if !is_quoted && !self.input.eat("w'") {
            return Ok(None);
        }
        let raw = self.input.until(b'\'')?;
        let mut text = Vec::new();
        let mut bytes = self.input.substituted(raw)?.into_iter();
        while let Some(byte) = bytes.next() {
            match byte {
                b'\\' => text.extend([b'\\', bytes.next().unwrap_or(byte)]),
                b'[' => text.extend(b"\\["),
                _ => text.push(byte),
            }
        }
        if is_quoted {
            self.input.expect("\"")?;
        }
        Ok(Some(Pattern { kind: PatternKind::Wildcard, text }))
    }

    /// Everything after an `@`.
    fn field(&mut self) -> Parsed {
        let field = self.input.name()?;
        if let Some(operator) =
            ["==", "!=", ">=", "<=", ">", "<"].into_iter().find(|operator| self.input.eat(operator))
        {
            let value: f64 = Words(&[&self.argument()?]).number(operator)?;
            let (least, most) = match operator {
                ">=" => (value, f64::INFINITY),
                ">" => (value.next_up(), f64::INFINITY),
                "<=" => (f64::NEG_INFINITY, value),
                "<" => (f64::NEG_INFINITY, value.next_down()),
                _ => (value, value),
            };
            let range = Node::Range(field, least, most);
            return Ok(if operator == "!=" { Node::Not(Box::new(range)) } else { range });
        } else if self.input.eat_all(&[":", "{"]) {
            return self.tags(field);
        } else if self.input.eat_all(&[":", "["]) {
            return self.brackets(field);
        }
        let mut fields = vec![field];
        while self.input.eat("|") {
            self.input.eat("@");
            fields.push(self.input.name()?);
        }
        self.input.expect(":")?;
        let node = if self.is_legacy { self.union(Parser::run)? } else { self.operand()? };
        Ok(Node::Scoped(fields, Box::new(node)))
    }

    fn tags(&mut self, field: Vec<u8>) -> Parsed {
        let mut tags = vec![self.tag()?];
        while self.input.eat("|") {
            tags.push(self.tag()?);
        }
        self.input.expect("}").map(|()| Node::Tags(field, tags))
    }

    fn tag(&mut self) -> Result<Pattern, ReplyError> {
        if let Some(pattern) = self.wildcard()? {
            return Ok(pattern);
        }
        let input = &mut self.input;
        let before = input.eat("*");
        let text = if input.eat("\"") {
            input.string(b'"')?
        } else if input.eat("'") {
            input.string(b'\'')?
        } else {
            let is_inside = |byte: u8| !b"|{}*".contains(&byte) && !byte.is_ascii_whitespace();
            let mut text = input.value(is_inside)?;
            while input.peek().is_some_and(is_inside) {
                text.push(b' ');
                text.extend(unescaped(input.raw(is_inside)));
            }
            text
        };
        Ok(starred(text, before, input.eat("*")))
    }

    /// A number, a name or a parameter. A `(` and a sign before it are kept.
    fn argument(&mut self) -> Result<Vec<u8>, ReplyError> {
        let is_excluded = self.input.eat("(");
        let is_negated = !self.input.eat("+") && self.input.eat("-");
        let mut value = self.input.value(is_in_argument)?;
        match value.first() {
            Some(b'-') if is_negated => _ = value.remove(0),
            _ if is_negated => value.insert(0, b'-'),
            _ => {}
        }
        if is_excluded {
            value.insert(0, b'(');
        }
        Ok(value)
    }

    fn brackets(&mut self, field: Vec<u8>) -> Parsed {
        let mut arguments = Vec::new();
        while !self.input.eat("]") {
            arguments.push(self.argument()?);
            self.input.eat(",");
        }
        let arguments: Vec<&[u8]> = arguments.iter().map(Vec::as_slice).collect();
        match (keyword(arguments.first().copied().unwrap_or_default()).as_str(), &arguments[..]) {
            ("VECTOR_RANGE", [_, radius, blob]) => {
                self.has_vector = true;
                let radius = Words(&[radius]).number("VECTOR_RANGE")?;
                Ok(Node::VectorRange(radius, Probe { field, blob: blob.to_vec(), ..Probe::default() }))
            }
            ("WITHIN" | "CONTAINS" | "INTERSECTS" | "DISJOINT", _) => Err(unsupported("GEOSHAPE")),
            (_, [only]) => Node::range(&field, &mut Words(&[only, only])),
            (_, [_, _]) => Node::range(&field, &mut Words(&arguments)),
            (_, [_, _, _, _]) => Node::circle(&field, &mut Words(&arguments)),
            _ => Err(self.input.error()),
        }
    }

    /// Everything after `=>[KNN`.
    fn nearest(&mut self) -> Result<(usize, Probe), ReplyError> {
        self.has_vector = true;
        let count = Words(&[&self.argument()?]).within("KNN", 0, RESULTS_MAX)?;
        self.input.expect("@")?;
        let field = self.input.name()?;
        let alias = Some([b"__", &field[..], b"_score"].concat().into());
        let mut probe = Probe { field, blob: self.input.value(|_| false)?, ef_runtime: None, alias };
        while !self.input.eat("]") {
            probe.set(&self.input.name()?, &self.argument()?)?;
        }
        self.attributes(|name, value| probe.set(name, value))?;
        Ok((count, probe))
    }

    /// Calls `each` for the attributes in `=>{$name: value; …}`, if those follow.
    fn attributes(
        &mut self,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<(), ReplyError>,
    ) -> Result<(), ReplyError> {
        if self.input.eat_all(&["=>", "{"]) {
            while !self.input.eat("}") {
                self.input.expect("$")?;
                let name = self.input.name()?;
                self.input.expect(":")?;
                each(&name, &self.argument()?)?;
                self.input.eat(";");
            }
        }
        Ok(())
    }

    fn attributed(&mut self, mut node: Node) -> Parsed {
        let mut attributes = Attributes::default();
        self.attributes(|name, value| {
            let mut words = Words(std::slice::from_ref(&value));
            let truths = &[("true", true), ("1", true), ("false", false), ("0", false)];
            match (keyword(name).as_str(), &mut node) {
                ("WEIGHT", _) => attributes.weight = Some(words.within("$weight", 0.0, 1e9)?),
                ("SLOP", _) => attributes.slop = words.number::<i64>("$slop")?.try_into().ok(),
                ("INORDER", _) => attributes.is_ordered = Some(words.choice("$inorder", truths)?),
                ("PHONETIC", _) => words.choice("$phonetic", &[("false", ())])?,
                (_, Node::VectorRange(_, probe)) => probe.set(name, value)?,
                _ => return Err(refusal!("Invalid attribute {}", quoted(name))),
            }
            Ok(())
        })?;
        Ok(if attributes == Attributes::default() {
            node
        } else {
            Node::Attributed(attributes, Box::new(node))
        })
    }
}
