//! The `REDUCE` functions of `FT.AGGREGATE`, which compute one value for each group of rows.

use std::collections::BTreeMap;

use super::{Ordered, strip_property_prefix};
use crate::budget::SearchBudget;
use crate::error::{Result, SearchError, invalid_request, sanitize_for_error};
use crate::row::{Direction, Row, Value};
use crate::words::{ArgumentReader, bad_arguments_error};

#[derive(Debug)]
pub struct Reducer {
    /// The name of the property in which the result is stored.
    pub name: Vec<u8>,
    function: Function,
    /// The property to reduce, or `None` for `COUNT`, which takes no input.
    input: Option<Vec<u8>>,
}

#[derive(Debug)]
enum Function {
    Count,
    CountDistinct,
    Sum,
    Min,
    Max,
    Average,
    Deviation,
    Quantile(f64),
    ToList,
    /// `FIRST_VALUE`, with the sort property and direction of its optional `BY` clause.
    FirstValue(Option<(Vec<u8>, Direction)>),
    RandomSample(usize),
}

/// The intermediate state of one reducer for one group.
#[derive(Default)]
pub struct Accumulator {
    count: usize,
    /// The running sum, minimum or maximum, depending on the reducer.
    number: f64,
    values: Vec<Value>,
    /// The distinct values seen so far, each numbered in order of first occurrence.
    distinct: BTreeMap<Ordered, usize>,
}

impl Accumulator {
    /// Returns the number of values stored in the accumulator.
    pub(super) fn len(&self) -> usize {
        self.values.len() + self.distinct.len()
    }
}

impl Reducer {
    /// Parses `function count argument … [AS name]`.
    pub(crate) fn parse(words: &mut ArgumentReader<'_>) -> Result<Reducer> {
        let name = sanitize_for_error(words.next_value("REDUCE")?).to_ascii_uppercase();
        let all = words.next_counted_list(&name)?;
        let mut list = all;
        let input = (name != "COUNT")
            .then(|| list.next_value(&name).map(strip_property_prefix))
            .transpose()?;
        let function = match name.as_str() {
            "COUNT" => Function::Count,
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Function::CountDistinct,
            "SUM" => Function::Sum,
            "MIN" => Function::Min,
            "MAX" => Function::Max,
            "AVG" => Function::Average,
            "STDDEV" => Function::Deviation,
            "TOLIST" => Function::ToList,
            "QUANTILE" => match list.next_number(&name)? {
                part @ 0.0..=1.0 => Function::Quantile(part),
                _ => return Err(invalid_request("Percentage must be between 0.0 and 1.0")),
            },
            "FIRST_VALUE" if list.consume_keyword("BY") => {
                let by = strip_property_prefix(list.next_value("BY")?);
                let is_ascending = list.consume_keyword("ASC") || !list.consume_keyword("DESC");
                let direction =
                    if is_ascending { Direction::Ascending } else { Direction::Descending };
                Function::FirstValue(Some((by, direction)))
            }
            "FIRST_VALUE" => Function::FirstValue(None),
            "RANDOM_SAMPLE" => Function::RandomSample(list.next_number(&name)?),
            "COLLECT" => return Err(SearchError::Unsupported(name)),
            _ => return Err(invalid_request(format!("No such reducer: {name}"))),
        };
        if list.peek().is_some() {
            return Err(bad_arguments_error(&name, "Too many arguments"));
        }
        let name = match words.consume_keyword("AS") {
            true => words.next_value("AS")?.to_vec(),
            false => {
                let arguments =
                    all.0.iter().map(strip_property_prefix).collect::<Vec<_>>().join(&b',');
                [b"__generated_alias", name.as_bytes(), &arguments].concat().to_ascii_lowercase()
            }
        };
        Ok(Reducer { name, function, input })
    }

    pub fn input_properties(&self) -> impl Iterator<Item = &[u8]> {
        let by =
            if let Function::FirstValue(Some((by, _))) = &self.function { Some(by) } else { None };
        self.input.iter().chain(by).map(Vec::as_slice)
    }

    pub(super) fn is_order_independent(&self) -> bool {
        !matches!(
            self.function,
            Function::ToList | Function::FirstValue(_) | Function::RandomSample(_)
        )
    }

    pub fn accumulate(
        &self,
        all: &mut Accumulator,
        row: &Row,
        memory: &dyn SearchBudget,
    ) -> Result<()> {
        let value = self
            .input
            .as_ref()
            .map_or(Ok(&Value::Null), |name| row.get_with_budget(name, memory))?;
        match (&self.function, value.to_number()) {
            (Function::Count, _) => {}
            (Function::FirstValue(Some(_)), _) if *value == Value::Null => {}
            (Function::FirstValue(by), _) => {
                let key = by
                    .as_ref()
                    .map_or(Ok(&Value::Null), |(name, _)| row.get_with_budget(name, memory))?;
                let is_first = match (by, all.values.get(1)) {
                    (_, None) => true,
                    (Some((_, direction)), Some(best)) => direction.compare(key, best).is_lt(),
                    (None, Some(_)) => false,
                };
                if is_first {
                    all.values = vec![value.clone(), key.clone()];
                }
            }
            _ if *value == Value::Null => return Ok(()),
            (Function::CountDistinct | Function::ToList, _) => {
                let items = if let Value::List(items) = value {
                    items
                } else {
                    std::slice::from_ref(value)
                };
                for item in items {
                    memory.spend(1)?;
                    let count = all.distinct.len();
                    all.distinct.entry(Ordered(item.clone())).or_insert(count);
                }
            }
            // Algorithm R (Vitter, "Random sampling with a reservoir", 1985).
            (Function::RandomSample(size), _) if all.count < *size => {
                all.values.push(value.clone())
            }
            (Function::RandomSample(_), _) => {
                if let Some(replaced) = all.values.get_mut(fastrand::usize(..=all.count)) {
                    replaced.clone_from(value);
                }
            }
            (_, None) => return Ok(()),
            (Function::Min | Function::Max, Some(number)) if all.count == 0 => all.number = number,
            (Function::Min, Some(number)) => all.number = all.number.min(number),
            (Function::Max, Some(number)) => all.number = all.number.max(number),
            (Function::Sum | Function::Average, Some(number)) => all.number += number,
            (Function::Deviation | Function::Quantile(_), Some(number)) => {
                all.values.push(Value::Number(number));
            }
        }
        all.count += 1;
        Ok(())
    }

    pub(super) fn finalize(&self, accumulator: Accumulator) -> Value {
        let Accumulator { count, number, mut values, distinct } = accumulator;
        Value::Number(match self.function {
            Function::Count => count as f64,
            Function::CountDistinct => distinct.len() as f64,
            Function::ToList => {
                let mut items: Vec<_> = distinct.into_iter().collect();
                items.sort_by_key(|(_, place)| *place);
                return Value::List(items.into_iter().map(|(value, _)| value.0).collect());
            }
            Function::FirstValue(_) => return values.into_iter().next().unwrap_or_default(),
            Function::RandomSample(_) => return Value::List(values),
            Function::Min if count == 0 => f64::INFINITY,
            Function::Max if count == 0 => f64::NEG_INFINITY,
            Function::Deviation if count < 2 => 0.0,
            _ if count == 0 => f64::NAN,
            Function::Sum | Function::Min | Function::Max => number,
            Function::Average => number / count as f64,
            Function::Deviation => {
                let numbers = || values.iter().filter_map(Value::to_number);
                let mean = numbers().sum::<f64>() / count as f64;
                (numbers().map(|it| (it - mean).powi(2)).sum::<f64>() / (count - 1) as f64).sqrt()
            }
            Function::Quantile(part) => {
                let place = ((part * count as f64).ceil() as usize).clamp(1, count) - 1;
                return values.select_nth_unstable_by(place, Value::compare).1.clone();
            }
        })
    }
}
