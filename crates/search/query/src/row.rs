//! Search result rows, and their encoding for transfer between nodes.

use std::borrow::Cow;
use std::cmp::Ordering;

use aryavarth_resp::Reply;

use crate::budget::{BYTES_PER_WORK_UNIT, SearchBudget};
use crate::error::Result;
use crate::words::parse_number;

/// Approximate memory overhead of a value or field name, in bytes, excluding its content.
const OVERHEAD: usize = 48;

/// A value in a row.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    #[default]
    Null,
    Number(f64),
    Text(Vec<u8>),
    List(Vec<Value>),
    /// A value from a JSON document, as both the scalar used in computations and the text returned
    /// to clients.
    Json(Box<(Value, Vec<u8>)>),
}

/// A result row, which is either a matching document or an output row of an aggregation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Row {
    pub key: Vec<u8>,
    pub rank: RankingKey,
    pub payload: Value,
    pub fields: Vec<(Vec<u8>, Value)>,
}

/// The values that determine a document's position in the results.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RankingKey {
    pub score: f64,
    /// The distance from the query vector in a `KNN` search, and 0 otherwise.
    pub distance: f64,
    /// A tie-breaker that is lower for documents that were written earlier.
    pub order: u64,
    pub sort_key: Value,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct SearchResults<R = Row> {
    /// The total number of results before `LIMIT` is applied.
    pub total: u64,
    pub rows: Vec<R>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Ascending,
    Descending,
}

impl Direction {
    pub fn apply(self, ordering: Ordering) -> Ordering {
        if self == Direction::Ascending { ordering } else { ordering.reverse() }
    }

    /// Compares two sort keys in this direction. Null values sort last in either direction.
    pub fn compare(self, one: &Value, other: &Value) -> Ordering {
        let is_present = |value: &&Value| !matches!(value.as_operand(), Value::Null);
        self.compare_optional(Some(one).filter(is_present), Some(other).filter(is_present))
    }

    /// Compares two optional sort keys, with `None` always last. An explicit null, such as a group
    /// key, counts as the smallest value.
    pub(crate) fn compare_optional(self, one: Option<&Value>, other: Option<&Value>) -> Ordering {
        match one.zip(other) {
            Some((one, other)) => self.apply(one.compare(other)),
            None => one.is_none().cmp(&other.is_none()),
        }
    }
}

impl Value {
    /// Returns the value to use in comparisons and arithmetic. For a JSON value, this is its scalar
    /// form rather than its text.
    pub(crate) fn as_operand(&self) -> &Value {
        if let Value::Json(json) = self { &json.0 } else { self }
    }

    pub(crate) fn to_number(&self) -> Option<f64> {
        match self {
            Value::Number(number) => Some(*number),
            Value::Text(text) => parse_number(text),
            Value::Json(json) => json.0.to_number(),
            Value::Null | Value::List(_) => None,
        }
    }

    pub(crate) fn to_text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Value::Number(number) => Some(format_number(*number).into_bytes().into()),
            Value::Text(text) => Some(text.into()),
            Value::Json(json) => json.0.to_text(),
            Value::Null | Value::List(_) => None,
        }
    }

    pub(crate) fn is_truthy(&self) -> bool {
        match self {
            Value::Null => false,
            Value::Number(number) => *number != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::List(items) => !items.is_empty(),
            Value::Json(json) => json.0.is_truthy(),
        }
    }

    /// Compares values in a total order: null first, then numbers, strings and lists.
    pub fn compare(&self, other: &Value) -> Ordering {
        let kind = |value: &Value| match value {
            Value::Null => 0,
            Value::Number(_) => 1,
            Value::Text(_) => 2,
            Value::List(_) | Value::Json(_) => 3,
        };
        match (self.as_operand(), other.as_operand()) {
            (Value::Number(one), Value::Number(other)) => (one + 0.0).total_cmp(&(other + 0.0)),
            (Value::Text(one), Value::Text(other)) => one.cmp(other),
            (Value::List(one), Value::List(other)) => {
                let mut pairs = one.iter().zip(other).map(|(one, other)| one.compare(other));
                pairs.find(|it| it.is_ne()).unwrap_or(one.len().cmp(&other.len()))
            }
            (one, other) => kind(one).cmp(&kind(other)),
        }
    }

    pub fn memory_usage(&self) -> usize {
        OVERHEAD
            + match self {
                Value::Null | Value::Number(_) => 0,
                Value::Text(text) => text.len(),
                Value::List(items) => items.iter().map(Value::memory_usage).sum(),
                Value::Json(json) => json.0.memory_usage() + json.1.len(),
            }
    }

    fn encode(&self, reply: &mut Reply<'_>) {
        match self {
            Value::Null => reply.null(),
            Value::Number(number) => reply.integer(number.to_bits() as i64),
            Value::Text(text) => reply.bulk(text),
            Value::Json(json) => {
                reply.array_header(3);
                reply.simple_string("json");
                json.0.encode(reply);
                reply.bulk(&json.1);
            }
            Value::List(items) => {
                reply.array_header(items.len());
                items.iter().for_each(|item| item.encode(reply));
            }
        }
    }

    fn decode(value: aryavarth_resp::Value) -> Value {
        match value {
            aryavarth_resp::Value::Integer(bits) => Value::Number(f64::from_bits(bits as u64)),
            aryavarth_resp::Value::Bulk(text) => Value::Text(text),
            aryavarth_resp::Value::Array(items) => match &items[..] {
                [aryavarth_resp::Value::Simple(_), scalar, aryavarth_resp::Value::Bulk(text)] => {
                    Value::Json((Value::decode(scalar.clone()), text.clone()).into())
                }
                _ => Value::List(items.into_iter().map(Value::decode).collect()),
            },
            _ => Value::Null,
        }
    }
}

/// Formats a number as Redis does: as an integer if possible, and otherwise like C's `%.12g`.
pub(crate) fn format_number(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < 9e18 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.11e}");
    let Some((digits, exponent)) = scientific.split_once('e') else {
        return scientific.to_lowercase();
    };
    let trimmed = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    match exponent.parse::<i32>().unwrap_or_default() {
        exponent @ -4..12 => trimmed(&format!("{number:.*}", (11 - exponent) as usize)),
        exponent => format!("{}e{exponent:+03}", trimmed(digits)),
    }
}

/// Returns the cost to charge to the search budget for finding `name` by a linear scan over
/// `name_count` entries.
pub fn lookup_cost(name_count: usize, name: &[u8]) -> usize {
    name_count * (4 + name.len()) / BYTES_PER_WORK_UNIT
}

impl Row {
    /// Returns a field like [`get`](Row::get), and charges the cost of finding and reading it to
    /// `budget`.
    pub(crate) fn get_with_budget(&self, name: &[u8], budget: &dyn SearchBudget) -> Result<&Value> {
        let value = self.get(name);
        let units =
            1 + lookup_cost(self.fields.len(), name) + value.memory_usage() / BYTES_PER_WORK_UNIT;
        budget.spend(units).map(|()| value)
    }

    pub(crate) fn get(&self, name: &[u8]) -> &Value {
        self.find(name).unwrap_or(&Value::Null)
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<&Value> {
        self.fields.iter().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    pub(crate) fn set(&mut self, name: &[u8], value: Value) {
        match self.fields.iter_mut().find(|(known, _)| known == name) {
            Some(field) => field.1 = value,
            None => self.fields.push((name.to_vec(), value)),
        }
    }

    /// Returns the approximate memory usage of this row, in bytes.
    pub fn memory_usage(&self) -> usize {
        let fields =
            self.fields.iter().map(|(name, value)| OVERHEAD + name.len() + value.memory_usage());
        let values = self.rank.sort_key.memory_usage() + self.payload.memory_usage();
        size_of::<Row>() + self.key.len() + values + fields.sum::<usize>()
    }

    fn decode(row: aryavarth_resp::Value) -> Option<Row> {
        let aryavarth_resp::Value::Array(words) = row else { return None };
        let mut words = words.into_iter();
        let aryavarth_resp::Value::Integer(order) = words.next()? else { return None };
        let mut values = words.map(Value::decode);
        let score = values.next()?.to_number()?;
        let distance = values.next()?.to_number()?;
        let rank = RankingKey { score, distance, order: order as u64, sort_key: values.next()? };
        let (payload, Value::Text(key)) = (values.next()?, values.next()?) else { return None };
        let mut fields = Vec::new();
        while let Some(Value::Text(name)) = values.next() {
            fields.push((name, values.next()?));
        }
        Some(Row { key, rank, payload, fields })
    }
}

impl SearchResults {
    /// Encodes partial results for the node that merges them. Floating-point numbers are
    /// transferred without loss.
    pub fn encode(&self, reply: &mut Reply<'_>) {
        reply.array_header(1 + self.rows.len());
        reply.integer(self.total as i64);
        for Row { key, rank, payload, fields } in &self.rows {
            reply.array_header(6 + 2 * fields.len());
            reply.integer(rank.order as i64);
            Value::Number(rank.score).encode(reply);
            Value::Number(rank.distance).encode(reply);
            rank.sort_key.encode(reply);
            payload.encode(reply);
            reply.bulk(key);
            for (name, value) in fields {
                reply.bulk(name);
                value.encode(reply);
            }
        }
    }

    /// Decodes results written by [`encode`](SearchResults::encode). Returns `None` for any other
    /// reply.
    pub fn decode(reply: aryavarth_resp::Value) -> Option<SearchResults> {
        let aryavarth_resp::Value::Array(parts) = reply else { return None };
        let mut parts = parts.into_iter();
        let aryavarth_resp::Value::Integer(total) = parts.next()? else { return None };
        Some(SearchResults {
            total: total as u64,
            rows: parts.map(Row::decode).collect::<Option<_>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_twelve_digits() {
        let numbers = [2.0 / 3.0, -1.5, 1.7e12, 5.960_464_477_539_063e-8, 1e30, f64::NAN, -0.0];
        let texts = ["0.666666666667", "-1.5", "1700000000000", "5.96046447754e-08", "1e+30"];
        assert_eq!(numbers.map(format_number)[..], [&texts[..], &["nan", "0"]].concat());
    }
}
