//! Parses the arguments of `HIGHLIGHT` and `SUMMARIZE`.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::budget::{BYTES_PER_WORK_UNIT, SearchBudget};
use crate::error::{Result, check_limit, invalid_request, sanitize_for_error};
use crate::schema::{DocumentType, Schema};
use crate::words::ArgumentReader;

/// Maximum number of distinct names in all `FIELDS` lists of a request.
const MAX_FIELDS: usize = 1024;

/// The strings that `HIGHLIGHT` inserts around each matching word.
#[derive(Debug)]
pub(super) struct Tags {
    pub open: Vec<u8>,
    pub close: Vec<u8>,
}

/// The parameters of `SUMMARIZE`.
#[derive(Debug)]
pub(super) struct Summary {
    /// Maximum number of fragments.
    pub fragments: usize,
    /// Approximate number of words in a fragment, not counting the matching ones.
    pub context_words: usize,
    /// The string that follows each fragment.
    pub separator: Vec<u8>,
}

/// The options that apply to a field. Fields share them, because the strings can be long.
#[derive(Clone, Debug, Default)]
pub(super) struct Style {
    pub tags: Option<Arc<Tags>>,
    pub summary: Option<Arc<Summary>>,
}

impl Style {
    fn is_empty(&self) -> bool {
        self.tags.is_none() && self.summary.is_none()
    }

    /// Returns this style, with any missing option taken from `fallback`.
    fn or(&self, fallback: &Style) -> Style {
        Style {
            tags: self.tags.as_ref().or(fallback.tags.as_ref()).cloned(),
            summary: self.summary.as_ref().or(fallback.summary.as_ref()).cloned(),
        }
    }
}

/// All `HIGHLIGHT` and `SUMMARIZE` clauses of a request.
#[derive(Debug, Default)]
pub(crate) struct HighlightOptions {
    /// The options of the clauses without `FIELDS`.
    general: Style,
    /// The fields that `FIELDS` lists, each with the order of its first mention and its options.
    listed: BTreeMap<Vec<u8>, (usize, Style)>,
    /// Whether fields that `FIELDS` does not list are exempt from the general options.
    skips_unlisted: bool,
}

impl HighlightOptions {
    /// Parses `[FIELDS count name …] [TAGS open close]`.
    pub fn parse_highlight(
        &mut self,
        words: &mut ArgumentReader<'_>,
        budget: &dyn SearchBudget,
    ) -> Result<()> {
        const OPTION: &str = "HIGHLIGHT";
        let names = parse_field_list(words, OPTION)?;
        let mut tags = Tags { open: b"<b>".to_vec(), close: b"</b>".to_vec() };
        while words.consume_keyword("TAGS") {
            tags.open = copy_argument(words.next_value(OPTION)?, budget)?;
            tags.close = copy_argument(words.next_value(OPTION)?, budget)?;
        }
        self.add_clause(names, &Style { tags: Some(Arc::new(tags)), summary: None }, budget)
    }

    /// Parses `[FIELDS count name …] [FRAGS count] [LEN words] [SEPARATOR string]`.
    pub fn parse_summarize(
        &mut self,
        words: &mut ArgumentReader<'_>,
        budget: &dyn SearchBudget,
    ) -> Result<()> {
        const OPTION: &str = "SUMMARIZE";
        let names = parse_field_list(words, OPTION)?;
        let mut summary = Summary { fragments: 3, context_words: 20, separator: b"... ".to_vec() };
        loop {
            budget.spend(1)?;
            if words.consume_keyword("FRAGS") {
                summary.fragments = words.next_number(OPTION)?;
            } else if words.consume_keyword("LEN") {
                summary.context_words = words.next_number(OPTION)?;
            } else if words.consume_keyword("SEPARATOR") {
                summary.separator = copy_argument(words.next_value(OPTION)?, budget)?;
            } else {
                break;
            }
        }
        self.add_clause(names, &Style { tags: None, summary: Some(Arc::new(summary)) }, budget)
    }

    fn add_clause(
        &mut self,
        names: Option<ArgumentReader<'_>>,
        style: &Style,
        budget: &dyn SearchBudget,
    ) -> Result<()> {
        let Some(mut names) = names else {
            self.general = style.or(&self.general);
            return Ok(());
        };
        while let Some(name) = names.next() {
            let new = (self.listed.len(), Style::default());
            let entry = self.listed.entry(copy_argument(name, budget)?).or_insert(new);
            entry.1 = style.or(&entry.1);
            check_limit(self.listed.len(), MAX_FIELDS, "fields")?;
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.general.is_empty() && self.listed.is_empty()
    }

    /// Moves the listed fields to the front of a `RETURN` list, where Redis puts them. `returned`
    /// holds pairs of a field and its name in the results.
    ///
    /// # Errors
    /// Fails if a listed field is returned under a name that the schema does not have.
    pub fn arrange_returned(&self, returned: &mut [(&[u8], &[u8])], schema: &Schema) -> Result<()> {
        for &(_, name) in returned.iter() {
            if self.listed.contains_key(name) && schema.find_field(name).is_none() {
                let name = sanitize_for_error(name);
                return Err(invalid_request(format!("Property `{name}` is not in schema")));
            }
        }
        returned.sort_by_key(|&(_, name)| self.listed.get(name).map_or(usize::MAX, |it| it.0));
        Ok(())
    }

    /// Adapts the options to a search without `RETURN`, in which any `FIELDS` list exempts all
    /// other fields. Returns the hash fields that Redis puts first in each result.
    ///
    /// # Errors
    /// Fails if a listed field is not in the schema, or if the results are whole JSON documents.
    pub fn arrange_whole_document<'s>(&mut self, schema: &'s Schema) -> Result<Vec<&'s [u8]>> {
        self.skips_unlisted = !self.listed.is_empty();
        let mut first = BTreeMap::new();
        for (name, (order, _)) in &self.listed {
            let number = schema.find_field(name).filter(|_| schema.source == DocumentType::Hash);
            let Some(field) = number.map(|number| &schema.fields[number]) else {
                let name = sanitize_for_error(name);
                return Err(invalid_request(format!("No such property `{name}`")));
            };
            if field.name == field.selector.text {
                first.insert(*order, field.name.as_slice());
            }
        }
        Ok(first.into_values().collect())
    }

    /// Returns the options for the result field `name`, or `None` if no clause applies to it.
    pub(super) fn field_style(&self, name: &[u8]) -> Option<Style> {
        match self.listed.get(name) {
            Some((_, style)) => Some(style.or(&self.general)),
            None if self.skips_unlisted || self.general.is_empty() => None,
            None => Some(self.general.clone()),
        }
    }
}

/// Parses `FIELDS count name …` if it follows. An empty list is equivalent to no list.
fn parse_field_list<'a>(
    words: &mut ArgumentReader<'a>,
    option: &str,
) -> Result<Option<ArgumentReader<'a>>> {
    if !words.consume_keyword("FIELDS") {
        return Ok(None);
    }
    let names = words.next_counted_list(option)?;
    Ok(names.peek().is_some().then_some(names))
}

fn copy_argument(argument: &[u8], budget: &dyn SearchBudget) -> Result<Vec<u8>> {
    budget.spend(1 + argument.len() / BYTES_PER_WORK_UNIT)?;
    budget.reserve(argument.len())?;
    Ok(argument.to_vec())
}
