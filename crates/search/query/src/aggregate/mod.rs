//! The `FT.AGGREGATE` pipeline. Rows stream through its steps one at a time, and only grouping and
//! sorting steps buffer data.

mod expression;
mod functions;
mod reducer;
mod time;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

pub use self::expression::Expression;
pub use self::reducer::{Accumulator, Reducer};
use crate::budget::{BYTES_PER_WORK_UNIT, SearchHost, comparison_weight, sort_within_budget};
use crate::error::Result;
use crate::request::{CursorOptions, ParsedSearch};
use crate::row::{Direction, Row, SearchResults, Value, lookup_cost};

#[derive(Debug)]
pub struct Aggregation {
    pub steps: Vec<AggregationStep>,
    pub cursor: Option<CursorOptions>,
    /// The first stage, if documents are selected before their fields are loaded.
    pub(crate) selection: Option<Box<ParsedSearch>>,
}

#[derive(Debug)]
pub enum AggregationStep {
    Apply(Expression, Vec<u8>),
    Filter(Expression),
    Group(Vec<Vec<u8>>, Vec<Reducer>),
    /// A `SORTBY` step, with its sort keys and the maximum number of rows to keep.
    Sort(Vec<(Vec<u8>, Direction)>, usize),
    Limit(Range<usize>),
}

/// Returns a property name without its leading `@`.
pub(crate) fn strip_property_prefix(word: &[u8]) -> Vec<u8> {
    word.strip_prefix(b"@").unwrap_or(word).to_vec()
}

impl Aggregation {
    /// Returns how many input documents can affect the result, or `usize::MAX` if all of them can.
    pub fn max_input_rows(&self) -> usize {
        match self.steps.iter().find(|step| !matches!(step, AggregationStep::Apply(..))) {
            Some(AggregationStep::Limit(window)) => window.end,
            _ => usize::MAX,
        }
    }

    /// Returns the steps that each node runs on its partial results, so that it sends fewer rows.
    /// The merging node runs all steps again, so only a leading sort with a row limit qualifies.
    pub fn partial_steps(&self) -> &[AggregationStep] {
        match self.steps.first() {
            Some(AggregationStep::Sort(_, most)) if *most < usize::MAX => &self.steps[..1],
            _ => &[],
        }
    }

    /// Returns the keys and reducers of the first step, if it is a `GROUPBY` whose result does not
    /// depend on row order.
    pub fn order_independent_grouping(&self) -> Option<(&[Vec<u8>], &[Reducer])> {
        let AggregationStep::Group(keys, reducers) = self.steps.first()? else { return None };
        reducers.iter().all(Reducer::is_order_independent).then_some((keys, reducers))
    }
}

impl AggregationStep {
    /// Runs an `APPLY`, `FILTER` or `LIMIT` on one row, and returns whether the row is kept. Other
    /// steps keep it unchanged. `seen` counts the rows that have reached this step.
    pub(crate) fn process_row(
        &self,
        row: &mut Row,
        seen: &mut usize,
        host: &dyn SearchHost,
    ) -> Result<bool> {
        host.spend(1)?;
        *seen += 1;
        match self {
            AggregationStep::Apply(expression, name) => {
                expression.check_input_size(row, host)?;
                host.spend(lookup_cost(row.fields.len(), name))?;
                let value = expression.evaluate(row, host)?;
                row.set(name, value);
                Ok(true)
            }
            AggregationStep::Filter(expression) => {
                expression.check_input_size(row, host)?;
                Ok(expression.evaluate(row, host)?.is_truthy())
            }
            AggregationStep::Limit(window) => Ok(window.contains(&(*seen - 1))),
            AggregationStep::Group(..) | AggregationStep::Sort(..) => Ok(true),
        }
    }

    /// Returns the names of the properties that this step reads.
    pub fn input_properties(&self) -> Vec<&[u8]> {
        match self {
            AggregationStep::Apply(expression, _) | AggregationStep::Filter(expression) => {
                expression.referenced_properties()
            }
            AggregationStep::Group(keys, reducers) => keys
                .iter()
                .map(Vec::as_slice)
                .chain(reducers.iter().flat_map(Reducer::input_properties))
                .collect(),
            AggregationStep::Sort(keys, _) => keys.iter().map(|(name, _)| &**name).collect(),
            AggregationStep::Limit(_) => Vec::new(),
        }
    }
}

/// Wraps a value with a total ordering, so that it can be used as a map key.
#[derive(Clone)]
struct Ordered(Value);

impl Ord for Ordered {
    fn cmp(&self, other: &Ordered) -> Ordering {
        self.0.compare(&other.0)
    }
}

impl PartialOrd for Ordered {
    fn partial_cmp(&self, other: &Ordered) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ordered {
    fn eq(&self, other: &Ordered) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Ordered {}

/// The execution state of one pipeline step.
#[derive(Default)]
struct StepState {
    /// The number of rows that this step has passed to the next one.
    passed: u64,
    seen: usize,
    rows: Vec<Row>,
    /// Maps each group key to its index in `groups`. Groups are numbered in order of first
    /// appearance.
    numbers: BTreeMap<Vec<Ordered>, usize>,
    groups: Vec<Vec<Accumulator>>,
}

/// A running aggregation, which converts each of its output rows into an `R`.
pub struct Pipeline<'p, R> {
    steps: &'p [AggregationStep],
    states: Vec<StepState>,
    results: Vec<R>,
    host: &'p dyn SearchHost,
}

impl<'p, R: From<Row>> Pipeline<'p, R> {
    pub fn new(steps: &'p [AggregationStep], host: &'p dyn SearchHost) -> Pipeline<'p, R> {
        let states = steps.iter().map(|_| StepState::default()).collect();
        Pipeline { steps, states, results: Vec::new(), host }
    }

    pub fn push(&mut self, row: Row) -> Result<()> {
        self.push_from(0, row)
    }

    /// Adds an already accumulated group to an
    /// [unordered grouping](Aggregation::order_independent_grouping). The key must not have been added
    /// before.
    pub fn push_group(&mut self, key: Vec<Value>, accumulators: Vec<Accumulator>) {
        let state = &mut self.states[0];
        state.numbers.insert(key.into_iter().map(Ordered).collect(), state.groups.len());
        state.groups.push(accumulators);
    }

    fn push_from(&mut self, first: usize, mut row: Row) -> Result<()> {
        let host = self.host;
        for (step, state) in self.steps.iter().zip(&mut self.states).skip(first) {
            if !step.process_row(&mut row, &mut state.seen, host)? {
                return Ok(());
            }
            match step {
                AggregationStep::Apply(..)
                | AggregationStep::Filter(_)
                | AggregationStep::Limit(_) => {}
                AggregationStep::Group(keys, reducers) => {
                    return state.group(keys, reducers, &row, host);
                }
                AggregationStep::Sort(keys, most) => {
                    state.rows.push(row);
                    if state.rows.len() / 2 > *most {
                        state.sort(keys, *most, host)?;
                    }
                    return Ok(());
                }
            }
            state.passed += 1;
        }
        self.results.push(R::from(row));
        host.spend(1)
    }

    /// Flushes the grouping and sorting steps and returns the results. `total` is the number of
    /// documents that match the query.
    pub fn finish(mut self, mut total: u64) -> Result<SearchResults<R>> {
        for (number, step) in self.steps.iter().enumerate() {
            let mut state = std::mem::take(&mut self.states[number]);
            match step {
                AggregationStep::Filter(_) => total = state.passed,
                AggregationStep::Group(keys, reducers) => {
                    total = state.groups.len() as u64;
                    state.end_groups(keys, reducers, self.host)?;
                }
                AggregationStep::Sort(keys, most) => state.sort(keys, *most, self.host)?,
                AggregationStep::Apply(..) | AggregationStep::Limit(_) => {}
            }
            for row in state.rows {
                self.push_from(number + 1, row)?;
            }
        }
        Ok(SearchResults { total, rows: self.results })
    }
}

impl StepState {
    fn sort(
        &mut self,
        keys: &[(Vec<u8>, Direction)],
        most: usize,
        host: &dyn SearchHost,
    ) -> Result<()> {
        let weight = keys.len().max(1) * comparison_weight(self.rows.iter().map(Row::memory_usage));
        sort_within_budget(&mut self.rows, weight, host, &|one, other| {
            let mut by_key =
                keys.iter().map(|(name, it)| it.compare_optional(one.find(name), other.find(name)));
            by_key.find(|ordering| ordering.is_ne()).unwrap_or(Ordering::Equal)
        })?;
        self.rows.truncate(most);
        Ok(())
    }

    /// Adds a row to its group. If the keys are lists, the row is added to one group for each
    /// combination of their items.
    fn group(
        &mut self,
        names: &[Vec<u8>],
        reducers: &[Reducer],
        row: &Row,
        host: &dyn SearchHost,
    ) -> Result<()> {
        let choices = names.iter().map(|name| match row.get_with_budget(name, host)? {
            Value::List(items) if !items.is_empty() => Ok(&items[..]),
            value => Ok(std::slice::from_ref(value)),
        });
        let choices: Vec<&[Value]> = choices.collect::<Result<_>>()?;
        let combinations = choices.iter().fold(1_usize, |all, it| all.saturating_mul(it.len()));
        for mut combination in 0..combinations {
            host.spend(1)?;
            let mut key = Vec::new();
            for items in &choices {
                let item = &items[combination % items.len()];
                host.spend(1 + item.memory_usage() / BYTES_PER_WORK_UNIT)?;
                key.push(Ordered(item.clone()));
                combination /= items.len();
            }
            let number = *self.numbers.entry(key).or_insert(self.groups.len());
            if number == self.groups.len() {
                self.groups.push(reducers.iter().map(|_| Accumulator::default()).collect());
            }
            for (reducer, accumulator) in reducers.iter().zip(&mut self.groups[number]) {
                host.spend(1)?;
                reducer.accumulate(accumulator, row, host)?;
            }
        }
        Ok(())
    }

    fn end_groups(
        &mut self,
        names: &[Vec<u8>],
        reducers: &[Reducer],
        host: &dyn SearchHost,
    ) -> Result<()> {
        host.reserve(self.groups.len() * size_of::<Row>())?;
        self.rows.resize_with(self.groups.len(), Row::default);
        for (key, number) in std::mem::take(&mut self.numbers) {
            let accumulators = std::mem::take(&mut self.groups[number]);
            let results = reducers
                .iter()
                .zip(accumulators)
                .map(|(it, all)| (&it.name, all.len(), it.finalize(all)));
            let row = &mut self.rows[number];
            let keys = names.iter().zip(key).map(|(name, value)| (name, 0, value.0));
            for (name, reduced, value) in keys.chain(results) {
                host.spend(1 + reduced + lookup_cost(row.fields.len(), name))?;
                row.set(name, value);
            }
        }
        Ok(())
    }
}
