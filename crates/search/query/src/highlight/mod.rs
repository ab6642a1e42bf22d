//! Implements `HIGHLIGHT`, which marks the words of a query in the returned fields, and
//! `SUMMARIZE`, which shortens the fields to the fragments around those words.
//!
//! The index stores no byte offsets. It only reports which words of the query a document matches,
//! and each returned text is then tokenized again to locate them. This happens on the node that
//! reads the document, so the rows of several shards are merged like any others.
//!
//! ```text
//!  query    run -cat
//!  text     At dawn the old dog was running along the river
//!  result   dog was <b>running</b> along the...
//! ```

mod occurrences;
mod options;
mod render;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use self::occurrences::MatchedWord;
use self::occurrences::WordFinder;
pub(crate) use self::options::HighlightOptions;
use crate::budget::SearchBudget;
use crate::error::Result;
use crate::row::Value;
use crate::schema::Schema;
use crate::text::Language;

/// Describes how `HIGHLIGHT` and `SUMMARIZE` rewrite the fields of each result.
#[derive(Debug)]
pub struct Highlighter {
    options: HighlightOptions,
    schema: Arc<Schema>,
    /// The role of each result field, by name. A field without an entry has no words to mark, but
    /// may still be shortened.
    roles: BTreeMap<Vec<u8>, FieldRole>,
}

/// Determines how a [`Highlighter`] treats a result field.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FieldRole {
    /// The field is an indexed text, in which the words of the query are located.
    Text { uses_stemming: bool },
    /// The field is always returned unchanged, for example because it is a number.
    Unchanged,
}

impl Highlighter {
    pub(crate) fn new(
        options: HighlightOptions,
        schema: Arc<Schema>,
        roles: BTreeMap<Vec<u8>, FieldRole>,
    ) -> Highlighter {
        Highlighter { options, schema, roles }
    }

    /// Rewrites the `fields` of a document that is written in `language` and matches `words`.
    ///
    /// # Errors
    /// Fails if `budget` is exhausted.
    pub fn rewrite_fields(
        &self,
        fields: &mut [(Vec<u8>, Value)],
        words: &[MatchedWord<'_>],
        language: Language,
        budget: &dyn SearchBudget,
    ) -> Result<()> {
        let finder = WordFinder::new(words, language, &self.schema.stop_words, budget)?;
        for (name, value) in fields {
            budget.spend(1)?;
            let Value::Text(text) = value else { continue };
            let Some(style) = self.options.field_style(name) else { continue };
            let found = match self.roles.get(name.as_slice()).copied() {
                Some(FieldRole::Text { uses_stemming }) => finder.find(text, uses_stemming)?,
                Some(FieldRole::Unchanged) => continue,
                None => Vec::new(),
            };
            // As in Redis, `HIGHLIGHT` also keeps a text without matches from being shortened.
            if !found.is_empty() || style.tags.is_none() {
                *text = render::render(text, language, &found, &style, budget)?;
            }
        }
        Ok(())
    }
}
