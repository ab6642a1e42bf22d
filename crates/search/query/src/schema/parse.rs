//! Parses the arguments of `FT.CREATE`.

use std::collections::BTreeSet;

use aryavarth_resp::Args;

use super::{DocumentType, Schema, Selector, fields};
use crate::aggregate::Expression;
use crate::error::{Result, SearchError, check_limit, invalid_request};
use crate::text::{Language, STOP_WORDS, lower_case};
use crate::word_lists::Synonyms;
use crate::words::{ArgumentReader, bad_arguments_error};

/// Maximum number of key prefixes per index.
const MAX_PREFIXES: usize = 128;

impl Schema {
    /// Parses the `FT.CREATE` arguments that follow the index name.
    ///
    /// # Errors
    /// Fails if an argument is malformed or requests an unsupported feature.
    pub fn parse(args: Args<'_>) -> Result<Schema> {
        let mut words = ArgumentReader(args);
        let mut schema = Schema {
            source: DocumentType::Hash,
            prefixes: Vec::new(),
            filter: None,
            filter_inputs: Vec::new(),
            language: Language::default(),
            language_field: None,
            score: 1.0,
            score_field: None,
            payload_field: None,
            stop_words: STOP_WORDS.split(' ').map(Vec::from).collect(),
            has_own_stop_words: false,
            synonyms: Synonyms::default(),
            hints: Vec::new(),
            fields: Vec::new(),
        };
        // Defer parsing these field names, because a later `ON JSON` would make them JSON paths.
        let mut language_field = None;
        let mut score_field = None;
        let mut payload_field = None;
        loop {
            let option = words.next_keyword().ok_or_else(|| invalid_request("No schema found"))?;
            match option.as_str() {
                "SCHEMA" => break,
                "LANGUAGE_FIELD" => language_field = Some(words.next_value(&option)?),
                "SCORE_FIELD" => score_field = Some(words.next_value(&option)?),
                "PAYLOAD_FIELD" => payload_field = Some(words.next_value(&option)?),
                _ => schema.parse_option(option, &mut words)?,
            }
        }
        let source = schema.source;
        let selector = |text: Option<&[u8]>| text.map(|it| Selector::new(source, it)).transpose();
        schema.language_field = selector(language_field)?;
        schema.score_field = selector(score_field)?;
        schema.payload_field = selector(payload_field)?;
        if schema.prefixes.is_empty() {
            schema.prefixes.push(Vec::new());
        }
        schema.fields = fields::parse_fields(source, words)?;
        if let Some((_, filter)) = &schema.filter {
            let names = BTreeSet::from_iter(filter.referenced_properties());
            let inputs =
                names.into_iter().map(|it| (it.to_vec(), schema.resolve_selector(it))).collect();
            schema.filter_inputs = inputs;
        }
        Ok(schema)
    }

    fn parse_option(&mut self, option: String, words: &mut ArgumentReader<'_>) -> Result<()> {
        match option.as_str() {
            "ON" => {
                self.source = match words.next_keyword().as_deref() {
                    Some("HASH") => DocumentType::Hash,
                    Some("JSON") => DocumentType::Json,
                    _ => return Err(invalid_request("Invalid rule type: ON takes HASH or JSON")),
                };
            }
            "PREFIX" => {
                self.prefixes = words.next_counted_list(&option)?.0.iter().map(Vec::from).collect();
                check_limit(self.prefixes.len(), MAX_PREFIXES, "prefixes")?;
            }
            "FILTER" => {
                let text = words.next_value(&option)?;
                self.filter = Some((text.to_vec(), Expression::parse(text)?));
            }
            "LANGUAGE" => self.language = Language::parse(words.next_value(&option)?)?,
            "SCORE" => {
                self.score = words.next_number(&option)?;
                if !(0.0..=1.0).contains(&self.score) {
                    return Err(bad_arguments_error(&option, "Expected a number from 0 to 1"));
                }
            }
            "STOPWORDS" => {
                let list = words.next_counted_list(&option)?.0;
                self.stop_words = list.iter().map(|word| lower_case(word.to_vec())).collect();
                self.has_own_stop_words = true;
            }
            "MAXTEXTFIELDS" | "NOOFFSETS" | "NOHL" | "NOFIELDS" | "NOFREQS" => {
                self.hints.push(option);
            }
            // These options are unsupported, because an index always contains all keys with its
            // prefixes and exists until it is dropped.
            "SKIPINITIALSCAN" | "TEMPORARY" | "INDEXALL" => {
                return Err(SearchError::Unsupported(option));
            }
            _ => return Err(invalid_request(format!("Unknown argument `{option}`"))),
        }
        Ok(())
    }
}
