//! Parses and evaluates the expressions of `APPLY` and `FILTER`. Arithmetic with a missing value gives null.

use std::cmp::Ordering;

use bytes::Bytes;
use meridian_command::ReplyError;

use super::functions::Function;
use crate::{
    Budget, Row, SearchError, Value,
    query::{Parameters, Scanner},
    text::is_letter,
    words::{keyword, number},
};

/// The binary operators, each with its precedence.
const OPERATORS: [(&str, u8, Operator); 14] = [
    ("||", 0, Operator::Until(true)),
    ("&&", 1, Operator::Until(false)),
    ("==", 2, Operator::Equal(true)),
    ("!=", 2, Operator::Equal(false)),
    ("<=", 2, Operator::Order(Ordering::is_le)),
    (">=", 2, Operator::Order(Ordering::is_ge)),
    ("<", 2, Operator::Order(Ordering::is_lt)),
    (">", 2, Operator::Order(Ordering::is_gt)),
    ("+", 3, Operator::Arithmetic(|one, other| one + other)),
    ("-", 3, MINUS),
    ("*", 4, Operator::Arithmetic(|one, other| one * other)),
    ("/", 4, Operator::Arithmetic(|one, other| one / other)),
    ("%", 4, Operator::Arithmetic(|one, other| one % other)),
    ("^", 5, Operator::Arithmetic(f64::powf)),
];
const MINUS: Operator = Operator::Arithmetic(|one, other| one - other);
const UNARY_PRECEDENCE: u8 = 6;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operator {
    /// Logic that ends at an operand with this truth.
    Until(bool),
    Equal(bool),
    Order(fn(Ordering) -> bool),
    Arithmetic(fn(f64, f64) -> f64),
}

#[derive(Debug)]
pub(crate) enum Expression {
    Literal(Value),
    Property(Bytes),
    Not(Box<Expression>),
    /// Operators that apply from left to right.
    Chain(Box<Expression>, Vec<(Operator, Expression)>),
    Call(Function, Vec<Expression>),
}

pub(super) fn is_true(value: &Value) -> bool {
    match value {
        Value::Number(number) => *number != 0.0,
        Value::Text(text) => !text.is_empty(),
        Value::List(list) => !list.is_empty(),
        Value::Null => false,
    }
}

pub(super) fn truth(is_true: bool) -> Value {
    usize::from(is_true).into()
}

/// A text is compared with a number as a number.
fn compare(one: &Value, other: &Value) -> Option<Ordering> {
    match (one, other) {
        (Value::Null, Value::Null) => Some(Ordering::Equal),
        (Value::Null, _) | (_, Value::Null) => None,
        (Value::Number(_), _) | (_, Value::Number(_)) => one.number()?.partial_cmp(&other.number()?),
        _ => Some(one.cmp(other)),
    }
}

impl Operator {
    fn apply(self, one: &Value, other: &Value) -> Result<Value, ReplyError> {
        Ok(match self {
            Operator::Until(_) => truth(is_true(other)),
            Operator::Equal(wanted) => truth(compare(one, other).is_some_and(Ordering::is_eq) == wanted),
            Operator::Order(holds) => truth(compare(one, other).is_some_and(holds)),
            Operator::Arithmetic(_) if *one == Value::Null || *other == Value::Null => Value::Null,
            Operator::Arithmetic(compute) => {
                let (one, other) = one
                    .number()
                    .zip(other.number())
                    .ok_or(ReplyError::new("Could not convert value to a number"))?;
                Value::Number(compute(one, other))
            }
        })
    }
}

impl Expression {
    pub(crate) const NULL: Expression = Expression::Literal(Value::Null);

    pub(crate) fn parse(text: &[u8], parameters: &Parameters<'_>) -> Result<Expression, ReplyError> {
        let input = &mut Scanner::new(text, parameters);
        let expression = chain(input, 0)?;
        if input.peek().is_some() { Err(input.error()) } else { Ok(expression) }
    }

    /// Appends the fields that it reads.
    pub(super) fn properties<'e>(&'e self, names: &mut Vec<&'e Bytes>) {
        match self {
            Expression::Literal(_) => {}
            Expression::Property(name) => names.push(name),
            Expression::Not(inner) => inner.properties(names),
            Expression::Chain(first, rest) => {
                first.properties(names);
                for (_, operand) in rest.iter() {
                    operand.properties(names);
                }
            }
            Expression::Call(_, arguments) => {
                for argument in arguments.iter() {
                    argument.properties(names);
                }
            }
        }
    }

    pub(super) fn evaluate(&self, row: &Row, budget: &Budget<'_>) -> Result<Value, SearchError> {
        budget.tick()?;
        let copy = |value: &Value| budget.borrow(value.bytes()).map(|()| value.clone());
        match self {
            Expression::Literal(value) => copy(value),
            Expression::Property(name) => copy(row.get(name)),
            Expression::Not(inner) => Ok(truth(!is_true(&inner.evaluate(row, budget)?))),
            Expression::Chain(first, rest) => rest.iter().try_fold(
                first.evaluate(row, budget)?,
                |value, (operator, operand)| match operator {
                    Operator::Until(last) if is_true(&value) == *last => Ok(truth(*last)),
                    _ => {
                        budget.hold(value.bytes())?;
                        let other = operand.evaluate(row, budget)?;
                        budget.release(value.bytes());
                        Ok(operator.apply(&value, &other)?)
                    }
                },
            ),
            Expression::Call(Function::Case, arguments) => {
                let holds = is_true(&arguments[0].evaluate(row, budget)?);
                arguments[if holds { 1 } else { 2 }].evaluate(row, budget)
            }
            Expression::Call(function, arguments) => {
                let held = |one: &Expression| {
                    one.evaluate(row, budget).and_then(|value| budget.hold(value.bytes()).map(|()| value))
                };
                let values = arguments.iter().map(held).collect::<Result<Vec<_>, _>>()?;
                let value = function.call(&values, budget);
                budget.release(values.iter().map(Value::bytes).sum());
                value
            }
        }
    }
}

/// An operand, and the operators of at least this precedence after it.
fn chain(input: &mut Scanner<'_>, least: u8) -> Result<Expression, ReplyError> {
    input.descend()?;
    let first = operand(input)?;
    let mut rest = Vec::new();
    while let Some((token, precedence, operator)) =
        OPERATORS.iter().find(|(token, precedence, _)| *precedence >= least && input.eat(token))
    {
        rest.push((*operator, chain(input, precedence + u8::from(*token != "^"))?));
    }
    input.depth -= 1;
    Ok(if rest.is_empty() { first } else { Expression::Chain(Box::new(first), rest) })
}

fn operand(input: &mut Scanner<'_>) -> Result<Expression, ReplyError> {
    let literal = |text: Vec<u8>| Expression::Literal(Value::Text(text.into()));
    if input.eat("(") {
        let inner = chain(input, 0)?;
        input.expect(")").map(|()| inner)
    } else if input.eat("!") {
        Ok(Expression::Not(Box::new(chain(input, UNARY_PRECEDENCE)?)))
    } else if input.eat("-") {
        Ok(Expression::Chain(
            Box::new(Expression::Literal(0.into())),
            vec![(MINUS, chain(input, UNARY_PRECEDENCE)?)],
        ))
    } else if input.eat("+") {
        chain(input, UNARY_PRECEDENCE)
    } else if input.eat("@") {
        Ok(Expression::Property(input.name()?.into()))
    } else if let Some(quote) = ["\"", "'"].into_iter().find(|quote| input.eat(quote)) {
        input.string(quote.as_bytes()[0]).map(literal)
    } else if input.peek() == Some(b'$') {
        input.value(is_letter).map(literal)
    } else {
        word(input)
    }
}

/// A number, `NULL` or a call.
fn word(input: &mut Scanner<'_>) -> Result<Expression, ReplyError> {
    let mut word = input.token(|byte| is_letter(byte) || byte == b'.')?;
    if matches!(word[..], [b'0'..=b'9' | b'.', .., b'e' | b'E'])
        && let Some(sign) = ["+", "-"].into_iter().find(|sign| input.eat_adjacent(sign))
    {
        word.extend(sign.bytes().chain(input.name()?));
    }
    if let Some(number) = number(&word) {
        return Ok(Expression::Literal(Value::Number(number)));
    } else if keyword(&word) == "NULL" {
        return Ok(Expression::NULL);
    }
    input.expect("(")?;
    let mut arguments = Vec::new();
    while !input.eat(")") {
        if !arguments.is_empty() {
            input.expect(",")?;
        }
        arguments.push(chain(input, 0)?);
    }
    Ok(Expression::Call(Function::named(&word, arguments.len())?, arguments))
}
