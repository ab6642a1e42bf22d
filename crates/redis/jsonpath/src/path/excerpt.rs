//! Lets a path run on an excerpt of a document.

use std::ops::Range;

use super::{Path, Step};
use crate::array::position;

/// The children of a value that one step can match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cover<'p> {
    Name(&'p str),
    /// It may be the length of the array.
    Index(usize),
    Names(Vec<&'p str>),
    Slice(Range<usize>),
    /// Any child. A filter can also match a string itself.
    All,
}

impl Path {
    /// The cover of the step with this number, for a value with `length` children. `None` behind the
    /// last step.
    pub fn cover(&self, step: usize, length: usize) -> Option<Cover<'_>> {
        let place = |index| position(index, length);
        Some(match self.steps.get(step)? {
            _ if step == 0 && uses_root(&self.steps) => Cover::All,
            Step::Name(name) => Cover::Name(name),
            Step::Index(index) => Cover::Index(place(*index)),
            Step::Slice { start, end, .. } => {
                Cover::Slice(start.map_or(0, place)..end.map_or(length, place))
            }
            Step::Union(parts) => {
                let names = parts
                    .iter()
                    .map(|it| if let Step::Name(name) = it { Some(&**name) } else { None });
                names.collect::<Option<_>>().map_or(Cover::All, Cover::Names)
            }
            _ => Cover::All,
        })
    }

    /// The steps from this one on, for an excerpt with only the [cover](Path::cover) of that step.
    /// The text stays the same, for messages.
    pub fn rest(&self, step: usize) -> Path {
        let mut steps = self.steps[step..].to_vec();
        match steps.first_mut().filter(|_| !uses_root(&self.steps)) {
            Some(Step::Index(index)) => *index = 0,
            Some(Step::Slice { start, end, .. }) => (*start, *end) = (None, None),
            _ => {}
        }
        Path { text: self.text.clone(), steps, around: step }
    }
}

/// Whether a filter has a path from `$`.
pub(super) fn uses_root(steps: &[Step]) -> bool {
    steps.iter().any(|step| matches!(step, Step::Filter(filter) if filter.uses_root()))
}
