//! Evaluates a JSON path step by step, charging every visited value to the budget.

use super::PathStep;
use super::filter::RegexCache;
use crate::size::{children, is_container};
use crate::{JsonError, Value, WorkBudget};

/// Maximum number of matches that any step of a path may produce.
pub(crate) const MAX_MATCHES: usize = 10_000_000;

pub(super) struct PathEvaluator<'v, 'b, 'g> {
    pub root: &'v Value,
    pub budget: &'b mut WorkBudget<'g>,
    pub patterns: RegexCache,
    /// A pool of empty vectors for reuse. A filter evaluates its paths for every candidate, and
    /// would otherwise allocate each time.
    unused: Vec<Vec<&'v Value>>,
}

impl<'v, 'b, 'g> PathEvaluator<'v, 'b, 'g> {
    pub fn new(root: &'v Value, budget: &'b mut WorkBudget<'g>) -> Self {
        PathEvaluator { root, budget, patterns: RegexCache::default(), unused: Vec::new() }
    }

    pub fn evaluate(
        &mut self,
        steps: &[PathStep],
        from: &'v Value,
    ) -> Result<Vec<&'v Value>, JsonError> {
        let mut matches = self.unused.pop().unwrap_or_default();
        self.add(from, &mut matches)?;
        for step in steps {
            let mut next = self.unused.pop().unwrap_or_default();
            self.budget.charge_steps(1)?;
            matches.iter().try_for_each(|value| self.take_step(step, value, &mut next))?;
            self.recycle_buffer(std::mem::replace(&mut matches, next));
        }
        Ok(matches)
    }

    pub fn recycle_buffer(&mut self, mut matches: Vec<&'v Value>) {
        matches.clear();
        self.unused.push(matches);
    }

    fn take_step(
        &mut self,
        step: &PathStep,
        value: &'v Value,
        found: &mut Vec<&'v Value>,
    ) -> Result<(), JsonError> {
        self.budget.charge_steps(1)?;
        let elements = value.as_array().map_or(&[][..], Vec::as_slice);
        // As in Redis, a negative index that is out of range is clamped to the first element.
        let place = |index: i64| crate::array::clamp_index(index, elements.len());
        match step {
            PathStep::Name(name) => {
                self.budget.charge_read(name.len())?;
                value.get(name).map_or(Ok(()), |it| self.add(it, found))
            }
            PathStep::Index(index) => {
                elements.get(place(*index)).map_or(Ok(()), |it| self.add(it, found))
            }
            PathStep::Union(parts) => {
                parts.iter().try_for_each(|it| self.take_step(it, value, found))
            }
            PathStep::Slice { start, end, stride } => {
                let range = start.map_or(0, place)..end.map_or(elements.len(), place);
                let range = elements.get(range).unwrap_or_default();
                range.iter().step_by(*stride).try_for_each(|it| self.add(it, found))
            }
            PathStep::Children => children(value).try_for_each(|it| self.add(it, found)),
            PathStep::Descendants => {
                self.add(value, found)?;
                children(value).try_for_each(|it| self.take_step(step, it, found))
            }
            PathStep::Filter(filter) => {
                // As in Redis, a filter applied to a scalar tests the scalar itself.
                let itself = (!is_container(value)).then_some(value);
                for candidate in children(value).chain(itself) {
                    if filter.accepts(candidate, self)? {
                        self.add(candidate, found)?;
                    }
                }
                Ok(())
            }
        }
    }

    fn add(&mut self, value: &'v Value, found: &mut Vec<&'v Value>) -> Result<(), JsonError> {
        if found.len() == MAX_MATCHES {
            return Err(JsonError::ManyMatches);
        }
        self.budget.charge_steps(1)?;
        self.budget.reserve(found, 1)?;
        found.push(value);
        Ok(())
    }
}
