//! Parses and evaluates the expressions of `APPLY` and `FILTER`. A property that is missing from a
//! row evaluates to null.

use std::borrow::Cow;

use super::functions::Function;
use crate::budget::{BYTES_PER_WORK_UNIT, SearchBudget};
use crate::error::{Result, SearchError, check_limit, invalid_request};
use crate::row::{Row, Value};
use crate::text::is_word_byte;
use crate::words::parse_number;

const MAX_BYTES: usize = 64 << 10;
const MAX_DEPTH: usize = 32;
/// Maximum total size, in bytes, of the properties that one evaluation may read. This bounds the
/// work of an index's `FILTER`, which has no timeout.
const MAX_INPUT: usize = 64 << 20;

/// The binary operators other than `^`, from lowest to highest precedence. Longer operators are
/// listed before their prefixes, such as `<=` before `<`.
const LEVELS: [&[&str]; 5] =
    [&["||"], &["&&"], &["==", "!=", "<=", ">=", "<", ">"], &["+", "-"], &["*", "/", "%"]];
const COMPARISONS: usize = 2;

#[derive(Debug)]
pub enum Expression {
    Constant(Value),
    Property(Vec<u8>),
    Not(Box<Expression>),
    /// A sequence of operands joined by operators of equal precedence, evaluated from left to
    /// right.
    Chain(Box<Expression>, Vec<(&'static str, Expression)>),
    Call(Function, Vec<Expression>),
}

impl Expression {
    pub fn parse(text: &[u8]) -> Result<Expression> {
        check_limit(text.len(), MAX_BYTES, "bytes in an expression")?;
        let mut parser = Parser { text, at: 0, depth: 0 };
        let expression = parser.level(0)?;
        if parser.rest().is_empty() { Ok(expression) } else { Err(parser.error()) }
    }

    fn each_part<'e>(&'e self, visit: &mut impl FnMut(&'e Expression)) {
        visit(self);
        match self {
            Expression::Constant(_) | Expression::Property(_) => {}
            Expression::Not(operand) => operand.each_part(visit),
            Expression::Chain(first, others) => {
                first.each_part(visit);
                others.iter().for_each(|(_, operand)| operand.each_part(visit));
            }
            Expression::Call(_, arguments) => arguments.iter().for_each(|it| it.each_part(visit)),
        }
    }

    pub fn referenced_properties(&self) -> Vec<&[u8]> {
        let mut names = Vec::new();
        self.each_part(&mut |part| {
            if let Expression::Property(name) = part {
                names.push(&**name);
            }
        });
        names
    }

    /// Fails if evaluating the expression for `row` would read more than `MAX_INPUT` bytes.
    pub fn check_input_size(&self, row: &Row, budget: &dyn SearchBudget) -> Result<()> {
        let mut parts = 0;
        let mut bytes = 0;
        self.each_part(&mut |part| {
            parts += 1;
            if let (Expression::Property(name), ..=MAX_INPUT) = (part, bytes) {
                // Include the number of fields, because looking up a property is a linear scan.
                bytes += row.get(name).memory_usage() + row.fields.len();
            }
        });
        check_limit(bytes, MAX_INPUT, "bytes that an expression reads")?;
        budget.spend(parts / 16 + bytes / BYTES_PER_WORK_UNIT)
    }

    pub fn evaluate(&self, row: &Row, budget: &dyn SearchBudget) -> Result<Value> {
        self.evaluate_borrowed(row, budget).map(Cow::into_owned)
    }

    pub(super) fn evaluate_borrowed<'v>(
        &'v self,
        row: &'v Row,
        budget: &dyn SearchBudget,
    ) -> Result<Cow<'v, Value>> {
        let value = match self {
            Expression::Constant(value) => {
                return budget
                    .spend(1 + value.memory_usage() / BYTES_PER_WORK_UNIT)
                    .map(|()| Cow::Borrowed(value));
            }
            Expression::Property(name) => {
                return row.get_with_budget(name, budget).map(Cow::Borrowed);
            }
            Expression::Not(operand) => {
                bool_to_value(!operand.evaluate_borrowed(row, budget)?.is_truthy())
            }
            Expression::Call(function, arguments) => function.call(arguments, row, budget)?,
            Expression::Chain(first, others) => {
                let mut left = first.evaluate_borrowed(row, budget)?;
                for (sign, right) in others {
                    left = Cow::Owned(match *sign {
                        "||" => bool_to_value(
                            left.is_truthy() || right.evaluate_borrowed(row, budget)?.is_truthy(),
                        ),
                        "&&" => bool_to_value(
                            left.is_truthy() && right.evaluate_borrowed(row, budget)?.is_truthy(),
                        ),
                        _ => apply(
                            sign,
                            left.as_operand(),
                            right.evaluate_borrowed(row, budget)?.as_operand(),
                        )?,
                    });
                }
                return Ok(left);
            }
        };
        Ok(Cow::Owned(value))
    }
}

pub(super) fn bool_to_value(boolean: bool) -> Value {
    Value::Number(u8::from(boolean).into())
}

fn apply(sign: &str, left: &Value, right: &Value) -> Result<Value> {
    let is_null = |value: &Value| matches!(value, Value::Null);
    if LEVELS[COMPARISONS].contains(&sign) {
        let has_number = matches!(left, Value::Number(_)) || matches!(right, Value::Number(_));
        let ordering = match left.to_number().zip(right.to_number()).filter(|_| has_number) {
            Some((left, right)) => left.partial_cmp(&right),
            None if is_null(left) != is_null(right) || has_number => None,
            None => Some(left.compare(right)),
        };
        return Ok(bool_to_value(ordering.map_or(sign == "!=", |ordering| match sign {
            "==" => ordering.is_eq(),
            "!=" => ordering.is_ne(),
            "<=" => ordering.is_le(),
            ">=" => ordering.is_ge(),
            "<" => ordering.is_lt(),
            _ => ordering.is_gt(),
        })));
    }
    if is_null(left) || is_null(right) {
        return Ok(Value::Null);
    }
    let (left, right) = left.to_number().zip(right.to_number()).ok_or_else(|| {
        invalid_request(format!("Invalid numeric value: an operand of `{sign}` is no number"))
    })?;
    Ok(Value::Number(match sign {
        "+" => left + right,
        "-" => left - right,
        "*" => left * right,
        "/" => left / right,
        "%" => left % right,
        _ => left.powf(right),
    }))
}

struct Parser<'t> {
    text: &'t [u8],
    at: usize,
    depth: usize,
}

impl<'t> Parser<'t> {
    /// Skips whitespace and returns the remaining input.
    fn rest(&mut self) -> &'t [u8] {
        let rest = self.text[self.at..].trim_ascii_start();
        self.at = self.text.len() - rest.len();
        rest
    }

    fn error(&self) -> SearchError {
        SearchError::syntax(self.text, self.at)
    }

    fn take(&mut self, sign: &str) -> bool {
        let is_next = self.rest().starts_with(sign.as_bytes());
        self.at += if is_next { sign.len() } else { 0 };
        is_next
    }

    fn expect(&mut self, sign: &str) -> Result<()> {
        if self.take(sign) { Ok(()) } else { Err(self.error()) }
    }

    fn level(&mut self, level: usize) -> Result<Expression> {
        let Some(signs) = LEVELS.get(level) else { return self.power() };
        let first = self.level(level + 1)?;
        let mut others = Vec::new();
        while let Some(sign) = signs.iter().find(|sign| self.take(sign)) {
            others.push((*sign, self.level(level + 1)?));
        }
        Ok(if others.is_empty() { first } else { Expression::Chain(first.into(), others) })
    }

    /// Parses an exponentiation, which is right-associative.
    fn power(&mut self) -> Result<Expression> {
        let base = self.operand()?;
        if !self.take("^") {
            return Ok(base);
        }
        self.depth += 1;
        let exponent = self.power()?;
        self.depth -= 1;
        Ok(Expression::Chain(base.into(), vec![("^", exponent)]))
    }

    fn operand(&mut self) -> Result<Expression> {
        self.depth += 1;
        check_limit(self.depth, MAX_DEPTH, "nested parts of an expression")?;
        let expression = if self.take("!") {
            Expression::Not(self.level(COMPARISONS)?.into())
        } else if self.take("-") {
            let zero = Expression::Constant(Value::Number(0.0));
            Expression::Chain(zero.into(), vec![("-", self.operand()?)])
        } else if self.take("+") {
            self.operand()?
        } else if self.take("(") {
            let inner = self.level(0)?;
            self.expect(")").map(|()| inner)?
        } else if self.take("@") {
            let name = self.escaped(is_word_byte);
            if name.is_empty() { Err(self.error()) } else { Ok(Expression::Property(name)) }?
        } else if let [quote @ (b'"' | b'\''), ..] = *self.rest() {
            self.at += 1;
            let text = self.escaped(|byte| byte != quote);
            self.expect(if quote == b'"' { "\"" } else { "'" })?;
            Expression::Constant(Value::Text(text))
        } else {
            self.number_or_call()?
        };
        self.depth -= 1;
        Ok(expression)
    }

    fn escaped(&mut self, is_part: impl Fn(u8) -> bool) -> Vec<u8> {
        let (word, length) = crate::text::read_escaped(&self.text[self.at..], is_part);
        self.at += length;
        word
    }

    fn number_or_call(&mut self) -> Result<Expression> {
        let rest = self.rest();
        let is_exponent = |at: usize| rest[0].is_ascii_digit() && b"eE".contains(&rest[at - 1]);
        let is_part = |at: &usize| match rest[*at] {
            b'+' | b'-' => *at > 0 && is_exponent(*at),
            byte => is_word_byte(byte) || byte == b'.',
        };
        let word = &rest[..(0..rest.len()).take_while(is_part).count()];
        let start = self.at;
        self.at += word.len();
        if let Some(number) = parse_number(word) {
            return Ok(Expression::Constant(Value::Number(number)));
        }
        if word.eq_ignore_ascii_case(b"null") {
            return Ok(Expression::Constant(Value::Null));
        }
        if word.is_empty() || !self.take("(") {
            return Err(SearchError::syntax(self.text, start));
        }
        let mut arguments = Vec::new();
        while !self.take(")") {
            if !arguments.is_empty() {
                self.expect(",")?;
            }
            arguments.push(self.level(0)?);
        }
        Ok(Expression::Call(Function::find(word, arguments.len(), start)?, arguments))
    }
}
