//! Plans which fields an aggregation reads, and when.
//!
//! An aggregation without `GROUPBY` can run in two stages. The first, its *selection*, determines
//! the documents and their order, and reads only the fields that this requires. The second loads
//! the selected documents, which a cursor does [one page at a time](crate::PendingRows).
//!
//! ```text
//!  request     LOAD *  APPLY upper(@a) AS b  SORTBY 1 @n  FILTER @b!=''  LIMIT 0 50
//!  selection   LOAD 1 @n                     SORTBY 1 @n
//!  loading     LOAD *  APPLY upper(@a) AS b               FILTER @b!=''  LIMIT 0 50
//! ```

use std::collections::BTreeSet;

use super::{MAX_OUTPUTS, ParsedSearch, SearchKind, ValueOrigin};
use crate::DocumentType;
use crate::aggregate::AggregationStep;
use crate::error::Result;

impl ParsedSearch {
    /// Returns the request for the first stage, if this aggregation runs in two stages.
    pub fn selection(&self) -> Option<&ParsedSearch> {
        match &self.kind {
            SearchKind::Aggregate(aggregation) => aggregation.selection.as_deref(),
            SearchKind::Search(_) => None,
        }
    }

    /// Returns the steps of an aggregation. `FT.SEARCH` has none.
    fn steps(&self) -> &[AggregationStep] {
        match &self.kind {
            SearchKind::Aggregate(aggregation) => &aggregation.steps,
            SearchKind::Search(_) => &[],
        }
    }

    /// Returns the steps that run on each loaded row in the second stage. They include the filters
    /// of the selection, because a document may have changed since it was selected.
    pub(crate) fn loading_steps(&self) -> Vec<&AggregationStep> {
        let (selecting, rest) = self.steps().split_at(selection_length(self.steps()));
        let repeated = selecting
            .iter()
            .filter(|it| matches!(it, AggregationStep::Apply(..) | AggregationStep::Filter(_)));
        repeated.chain(rest).collect()
    }

    /// Arranges for an aggregation to load as few fields as possible, as late as possible. `parse`
    /// must return another copy of the request.
    pub(super) fn plan_loading(
        &mut self,
        parse: impl FnOnce() -> Result<ParsedSearch>,
    ) -> Result<()> {
        let steps = self.steps();
        if let Some(group) = steps.iter().position(|it| matches!(it, AggregationStep::Group(..))) {
            let mut needed = BTreeSet::new();
            steps[..=group].iter().rev().for_each(|step| add_inputs(step, &mut needed));
            self.load_only(needed);
            return Ok(());
        }
        // Without a cursor, two stages pay off only if a sort discards rows. A later filter rules
        // them out, because the reply starts with the number of rows that pass it.
        let discards_rows = selection_discards_rows(steps);
        let has_cursor = self.cursor().is_some();
        if !has_cursor && !discards_rows {
            return Ok(());
        }
        let selection = parse()?.into_selection();
        let reads_less = self.shows_all_fields
            || selection.required_fields().len() < self.required_fields().len();
        if (has_cursor || reads_less)
            && let SearchKind::Aggregate(aggregation) = &mut self.kind
        {
            aggregation.selection = Some(Box::new(selection));
        }
        Ok(())
    }

    /// Removes the steps and fields that do not affect which documents are selected, or their order.
    fn into_selection(mut self) -> ParsedSearch {
        let mut needed: BTreeSet<Vec<u8>> = BTreeSet::new();
        if let SearchKind::Aggregate(aggregation) = &mut self.kind {
            let length = selection_length(&aggregation.steps);
            for step in std::mem::take(&mut aggregation.steps).into_iter().take(length).rev() {
                if !matches!(&step, AggregationStep::Apply(_, name) if !needed.contains(name)) {
                    add_inputs(&step, &mut needed);
                    aggregation.steps.push(step);
                }
            }
            aggregation.steps.reverse();
        }
        self.load_only(needed);
        self
    }

    /// Restricts the fields of each row to `needed`. Scores are always kept, because they are not
    /// computed otherwise, and the second stage takes them from the first.
    fn load_only(&mut self, mut needed: BTreeSet<Vec<u8>>) {
        let loaded = std::mem::take(&mut self.outputs).into_iter();
        self.outputs = loaded
            .filter(|(name, origin)| needed.remove(name) || matches!(origin, ValueOrigin::Score))
            .collect();
        // Any remaining names refer to fields that only `LOAD *` provides.
        if self.schema.source == DocumentType::Json {
            self.shows_all_fields &= !needed.is_empty();
        } else if self.shows_all_fields && needed.len() <= MAX_OUTPUTS {
            self.shows_all_fields = false;
            for name in needed {
                let selector = self.schema.resolve_selector(&name);
                self.outputs.extend(selector.map(|it| (name, ValueOrigin::Stored(it))));
            }
        }
    }
}

/// Returns how many of `steps` belong to the selection. It ends before the first filter that no
/// sort follows.
fn selection_length(steps: &[AggregationStep]) -> usize {
    let last_sort = steps.iter().rposition(|it| matches!(it, AggregationStep::Sort(..)));
    (last_sort.unwrap_or(0)..steps.len())
        .find(|number| matches!(steps[*number], AggregationStep::Filter(_)))
        .unwrap_or(steps.len())
}

/// Returns whether the selection covers all of `steps`, and includes a sort with a row limit.
fn selection_discards_rows(steps: &[AggregationStep]) -> bool {
    selection_length(steps) == steps.len()
        && steps.iter().any(|it| matches!(it, AggregationStep::Sort(_, most) if *most < usize::MAX))
}

/// Turns the set of properties that are needed after `step` into the set that is needed before it.
fn add_inputs(step: &AggregationStep, needed: &mut BTreeSet<Vec<u8>>) {
    if let AggregationStep::Apply(_, name) = step {
        needed.remove(name);
    }
    needed.extend(step.input_properties().into_iter().map(<[u8]>::to_vec));
}
