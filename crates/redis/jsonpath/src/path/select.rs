//! Evaluates a JSON path step by step, charging every visited value to the budget.

use super::Step;
use super::filter::Patterns;
use crate::size::{children, is_container};
use crate::{Budget, JsonError, Value};

/// Maximum number of matches that any step of a path may produce.
pub(crate) const MAX_MATCHES: usize = 10_000_000;

pub(super) struct Search<'v, 'b, 'g> {
    pub root: &'v Value,
    pub budget: &'b mut Budget<'g>,
    pub patterns: Patterns,
    /// A pool of empty vectors for reuse. A filter evaluates its paths for every candidate, and
    /// would otherwise allocate each time.
    unused: Vec<Vec<&'v Value>>,
}

impl<'v, 'b, 'g> Search<'v, 'b, 'g> {
    pub fn new(root: &'v Value, budget: &'b mut Budget<'g>) -> Self {
        Search { root, budget, patterns: Patterns::default(), unused: Vec::new() }
    }

    pub fn follow(&mut self, steps: &[Step], from: &'v Value) -> Result<Vec<&'v Value>, JsonError> {
        let mut matches = self.unused.pop().unwrap_or_default();
        self.add(from, &mut matches)?;
        for step in steps {
            let mut next = self.unused.pop().unwrap_or_default();
            self.budget.spend(1)?;
            matches.iter().try_for_each(|value| self.take_step(step, value, &mut next))?;
            self.recycle(std::mem::replace(&mut matches, next));
        }
        Ok(matches)
    }

    pub fn recycle(&mut self, mut matches: Vec<&'v Value>) {
        matches.clear();
        self.unused.push(matches);
    }

    fn take_step(
        &mut self,
        step: &Step,
        value: &'v Value,
        found: &mut Vec<&'v Value>,
    ) -> Result<(), JsonError> {
        self.budget.spend(1)?;
        let elements = value.as_array().map_or(&[][..], Vec::as_slice);
        // As in Redis, a negative index that is out of range is clamped to the first element.
        let place = |index: i64| crate::array::position(index, elements.len());
        match step {
            Step::Name(name) => {
                self.budget.read(name.len())?;
                value.get(name).map_or(Ok(()), |it| self.add(it, found))
            }
            Step::Index(index) => {
                elements.get(place(*index)).map_or(Ok(()), |it| self.add(it, found))
            }
            Step::Union(parts) => parts.iter().try_for_each(|it| self.take_step(it, value, found)),
            Step::Slice { start, end, stride } => {
                let range = start.map_or(0, place)..end.map_or(elements.len(), place);
                let range = elements.get(range).unwrap_or_default();
                range.iter().step_by(*stride).try_for_each(|it| self.add(it, found))
            }
            Step::Children => children(value).try_for_each(|it| self.add(it, found)),
            Step::Descendants => {
                self.add(value, found)?;
                children(value).try_for_each(|it| self.take_step(step, it, found))
            }
            Step::Filter(filter) => {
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
        self.budget.spend(1)?;
        self.budget.reserve(found, 1)?;
        found.push(value);
        Ok(())
    }
}
