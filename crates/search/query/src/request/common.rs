//! Parses the options that `FT.SEARCH` and `FT.AGGREGATE` share.

use std::ops::Range;

use super::{MAX_OUTPUTS, Scorer, SearchDefaults, TermExpansionLimits, ValueOrigin};
use crate::document::JsonReplyFormat;
use crate::error::{Result, SearchError, check_limit, invalid_request, sanitize_for_error};
use crate::query::{Query, QueryOptions};
use crate::schema::Schema;
use crate::text::Language;
use crate::words::{ArgumentReader, bad_arguments_error};

/// Maximum length of a result field's name, in bytes. The limit bounds memory usage: every row
/// stores a copy of the name, and a name that is a JSON path takes far more memory once it is
/// parsed.
const LONGEST_NAME: usize = 4096;

pub(super) struct CommonOptions<'a> {
    pub query: QueryOptions<'a>,
    pub scorer: Scorer,
    pub timeout: u64,
    max_terms: usize,
}

impl<'a> CommonOptions<'a> {
    pub fn new(schema: &Schema, defaults: SearchDefaults, scorer: Scorer) -> CommonOptions<'a> {
        let dialect = defaults.dialect;
        let language = schema.language;
        let TermExpansionLimits { min_prefix, max_terms } = defaults.expansion;
        let query = QueryOptions { dialect, min_prefix, language, ..QueryOptions::default() };
        CommonOptions { query, scorer, timeout: defaults.timeout, max_terms }
    }

    pub fn parse(
        &mut self,
        option: &str,
        words: &mut ArgumentReader<'a>,
        schema: &Schema,
    ) -> Result<()> {
        let query = &mut self.query;
        match option {
            "VERBATIM" => query.is_verbatim = true,
            "NOSTOPWORDS" => query.keeps_stop_words = true,
            "INORDER" => query.proximity.is_ordered = true,
            "SLOP" => query.proximity.slop = words.next_number::<i64>(option)?.try_into().ok(),
            "LANGUAGE" => query.language = Language::parse(words.next_value(option)?)?,
            "INFIELDS" => {
                let names = words.next_counted_list(option)?.0;
                check_limit(names.len(), MAX_OUTPUTS, "fields")?;
                query.fields =
                    Some(names.iter().filter_map(|name| schema.find_field(name)).collect());
            }
            "PARAMS" => {
                let pairs = words.next_counted_list(option)?.0;
                if pairs.len() % 2 == 1 {
                    return Err(invalid_request(
                        "Parameters must be specified in PARAM VALUE pairs",
                    ));
                }
                for (name, value) in pairs.pairs() {
                    if query.parameters.insert(name, value).is_some() {
                        return Err(invalid_request(format!(
                            "Duplicate parameter `{}`",
                            sanitize_for_error(name)
                        )));
                    }
                }
            }
            "DIALECT" => {
                query.dialect = words.next_number(option)?;
                if !(1..=4).contains(&query.dialect) {
                    return Err(bad_arguments_error(option, "Expected a number from 1 to 4"));
                }
            }
            "SCORER" => self.scorer = Scorer::parse(words.next_value(option)?)?,
            "TIMEOUT" => self.timeout = words.next_number(option)?,
            // These internal options are added by the node that forwards a request. They can only
            // tighten a limit, so clients cannot use them to bypass a setting.
            "_MINPREFIX" => query.min_prefix = query.min_prefix.max(words.next_number(option)?),
            "_MAXEXPANSIONS" => self.max_terms = self.max_terms.min(words.next_number(option)?),
            // These options have no effect, because the result count is always exact.
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "FORMAT" if words.consume_keyword("STRING") => {}
            "FORMAT" => return Err(SearchError::unsupported(b"FORMAT EXPAND")),
            // `FT.SEARCH` parses these two options itself.
            "HIGHLIGHT" | "SUMMARIZE" => {
                return Err(invalid_request(format!("{option} is not supported on FT.AGGREGATE")));
            }
            "EXPLAINSCORE" | "EXPANDER" | "PAYLOAD" => {
                return Err(SearchError::Unsupported(option.to_owned()));
            }
            _ => return Err(invalid_request(format!("Unknown argument `{option}`"))),
        }
        Ok(())
    }

    pub fn term_expansion_limits(&self) -> TermExpansionLimits {
        TermExpansionLimits { min_prefix: self.query.min_prefix, max_terms: self.max_terms }
    }

    pub fn json_reply_format(&self) -> JsonReplyFormat {
        if self.query.dialect >= 3 { JsonReplyFormat::All } else { JsonReplyFormat::First }
    }
}

/// Parses the arguments of `LIMIT`.
pub(super) fn parse_limit(words: &mut ArgumentReader<'_>) -> Result<Range<usize>> {
    let offset: usize = words.next_number("LIMIT")?;
    let count: usize = words.next_number("LIMIT")?;
    if count == 0 && offset > 0 {
        return Err(invalid_request("The `offset` of the LIMIT must be 0 when `num` is 0"));
    }
    Ok(offset..offset.saturating_add(count))
}

/// Parses `count name [AS alias] …`, and returns each field name together with its name in the
/// results.
pub(super) fn parse_field_aliases<'a>(
    words: &mut ArgumentReader<'a>,
    option: &str,
) -> Result<Vec<(&'a [u8], &'a [u8])>> {
    let mut list = words.next_counted_list(option)?;
    let mut names = Vec::new();
    while let Some(name) = list.next() {
        let name = if option == "LOAD" { name.strip_prefix(b"@").unwrap_or(name) } else { name };
        let alias = if list.consume_keyword("AS") { list.next_value("AS")? } else { name };
        names.push((check_field_name_length(name)?, check_field_name_length(alias)?));
        check_limit(names.len(), MAX_OUTPUTS, "fields")?;
    }
    Ok(names)
}

pub(super) fn check_field_name_length(name: &[u8]) -> Result<&[u8]> {
    check_limit(name.len(), LONGEST_NAME, "bytes in the name of a field").map(|()| name)
}

/// Returns the vector distances that a query adds to each result, with their property names.
pub(super) fn distance_properties(query: &Query) -> Result<Vec<(Vec<u8>, ValueOrigin)>> {
    check_limit(query.ranges.len(), MAX_OUTPUTS, "fields")?;
    let nearest = query.nearest.iter().map(|nearest| (&nearest.name, ValueOrigin::Nearest));
    let ranges = query.ranges.iter().map(|(name, to)| (name, ValueOrigin::Range(to.clone())));
    nearest
        .chain(ranges)
        .map(|(name, origin)| Ok((check_field_name_length(name)?.to_vec(), origin)))
        .collect()
}

pub(super) fn property_not_loaded_error(name: &[u8]) -> SearchError {
    invalid_request(format!("Property `{}` not loaded nor in schema", sanitize_for_error(name)))
}
