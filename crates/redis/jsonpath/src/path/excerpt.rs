//! Evaluates a path on an excerpt of a document, so that only the part that the path can match has
//! to be loaded.

use std::ops::Range;

use super::{Path, PathStep};
use crate::array::clamp_index;

/// The subset of a value's children that one step of a path can match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CandidateChildren<'p> {
    Name(&'p str),
    /// A single array element. An out-of-range index is represented by the array's length.
    Index(usize),
    Names(Vec<&'p str>),
    Slice(Range<usize>),
    /// Any child may match. A filter applied to a string can also match the string itself.
    All,
}

impl Path {
    /// Returns which children the step at index `step_index` can match in a value with
    /// `child_count` children, or `None` if the path has no such step.
    pub fn candidate_children(
        &self,
        step_index: usize,
        child_count: usize,
    ) -> Option<CandidateChildren<'_>> {
        let place = |index| clamp_index(index, child_count);
        Some(match self.steps.get(step_index)? {
            _ if step_index == 0 && references_root(&self.steps) => CandidateChildren::All,
            PathStep::Name(name) => CandidateChildren::Name(name),
            PathStep::Index(index) => CandidateChildren::Index(place(*index)),
            PathStep::Slice { start, end, .. } => {
                CandidateChildren::Slice(start.map_or(0, place)..end.map_or(child_count, place))
            }
            PathStep::Union(parts) => {
                let names = parts
                    .iter()
                    .map(|it| if let PathStep::Name(name) = it { Some(&**name) } else { None });
                names
                    .collect::<Option<_>>()
                    .map_or(CandidateChildren::All, CandidateChildren::Names)
            }
            _ => CandidateChildren::All,
        })
    }

    /// Returns how many leading and trailing items of an array the step at `step_index` depends on.
    /// Removing the items between them does not change its matches. Returns `None` unless the step
    /// is an index, a slice or a wildcard, or if the path needs the whole document.
    pub fn required_array_ends(&self, step_index: usize) -> Option<(usize, usize)> {
        let count = |index: i64| usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
        Some(match *self.steps.get(step_index)? {
            _ if step_index == 0 && references_root(&self.steps) => return None,
            PathStep::Index(index) if index < 0 => (0, count(index)),
            PathStep::Index(index) => (count(index).saturating_add(1), 0),
            PathStep::Slice { start, end, .. } => match (start.unwrap_or(0), end) {
                (0.., Some(end @ 0..)) => (count(end), 0),
                (start @ ..0, None | Some(..0)) => (0, count(start)),
                _ => (usize::MAX, 0),
            },
            PathStep::Children => (usize::MAX, 0),
            _ => return None,
        })
    }

    /// Returns the remainder of the path, starting at `step`. The result is meant for an excerpt of
    /// the document that contains only the [children that this step can
    /// match](Path::candidate_children), so the step's indexes are adjusted accordingly. The
    /// original path text is kept for error messages.
    pub fn suffix_from(&self, step: usize) -> Path {
        let mut steps = self.steps[step..].to_vec();
        match steps.first_mut().filter(|_| !references_root(&self.steps)) {
            Some(PathStep::Index(index)) => *index = 0,
            Some(PathStep::Slice { start, end, .. }) => (*start, *end) = (None, None),
            _ => {}
        }
        Path { text: self.text.clone(), steps, around: step }
    }
}

/// Returns whether any filter in `steps` refers to the document root, `$`.
pub(super) fn references_root(steps: &[PathStep]) -> bool {
    steps.iter().any(|step| matches!(step, PathStep::Filter(filter) if filter.references_root()))
}
