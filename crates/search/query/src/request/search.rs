//! Parses `FT.SEARCH`.

use std::collections::BTreeMap;
use std::sync::Arc;

use aryavarth_resp::Args;

use super::common::{
    CommonOptions, distance_properties, parse_field_aliases, parse_limit, property_not_loaded_error,
};
use super::defaults::check_result_limit;
use super::{
    MAX_OUTPUTS, PARSING_COST, ParsedSearch, ResultOptions, Scorer, SearchDefaults, SearchKind,
    ValueOrigin,
};
use crate::budget::SearchBudget;
use crate::document::JsonReplyFormat;
use crate::error::{Result, check_limit};
use crate::highlight::{FieldRole, HighlightOptions, Highlighter};
use crate::query::{self, Node, ProximityConstraint, Query};
use crate::row::Direction;
use crate::schema::{DocumentType, FieldKind, Flag, Schema};
use crate::words::{ArgumentReader, bad_arguments_error, parse_number};

impl ParsedSearch {
    /// Parses the arguments of `FT.SEARCH`, starting with the query.
    ///
    /// # Errors
    /// Fails if an argument is malformed or unsupported, or if the budget in `memory` is exhausted.
    pub fn parse_search(
        schema: &Arc<Schema>,
        args: Args<'_>,
        defaults: SearchDefaults,
        memory: &dyn SearchBudget,
    ) -> Result<ParsedSearch> {
        let mut words = ArgumentReader(args);
        let mut common = CommonOptions::new(schema, defaults, Scorer::Bm25);
        let text = words.next_value("the query")?;
        let mut returned = None;
        let mut sort = None;
        let mut keys = None;
        let mut filters = Vec::new();
        let mut highlights = HighlightOptions::default();
        let mut listing = ResultOptions {
            window: 0..defaults.max_search_results.min(10),
            sort: None,
            shows_content: true,
            shows_scores: false,
            shows_payloads: false,
            shows_sort_keys: false,
            highlighter: None,
        };
        while let Some(option) = words.next_keyword() {
            memory.spend(PARSING_COST)?;
            match option.as_str() {
                "NOCONTENT" => listing.shows_content = false,
                "WITHSCORES" => listing.shows_scores = true,
                "WITHPAYLOADS" => listing.shows_payloads = true,
                "WITHSORTKEYS" => listing.shows_sort_keys = true,
                "LIMIT" => listing.window = parse_limit(&mut words)?,
                "RETURN" => returned = Some(parse_field_aliases(&mut words, &option)?),
                "INKEYS" => {
                    keys = Some(words.next_counted_list(&option)?.0.iter().map(Vec::from).collect())
                }
                "SORTBY" => {
                    sort = Some((words.next_value(&option)?, parse_sort_direction(&mut words)))
                }
                "HIGHLIGHT" => highlights.parse_highlight(&mut words, memory)?,
                "SUMMARIZE" => highlights.parse_summarize(&mut words, memory)?,
                "FILTER" => filters.push(numeric_filter(&mut words, schema)?),
                "GEOFILTER" => filters.push(geo_filter(&mut words, schema)?),
                _ => common.parse(&option, &mut words, schema)?,
            }
            check_limit(filters.len(), MAX_OUTPUTS, "filters")?;
        }
        check_result_limit(&listing.window, defaults.max_search_results)?;
        listing.window.end = listing.window.end.min(defaults.max_search_results);
        let mut query = Query::parse(text, schema, &common.query, memory)?;
        if !filters.is_empty() {
            filters.push(query.filter);
            query.filter = Node::And(filters, ProximityConstraint::ANY);
        }
        let distances = distance_properties(&query)?;
        let origin = |name: &[u8]| match distances.iter().find(|(known, _)| known == name) {
            Some((_, origin)) => Some(origin.clone()),
            None if name == b"__key" => Some(ValueOrigin::Key),
            None => schema.resolve_selector(name).map(ValueOrigin::Stored),
        };
        let sort = sort.map(|(name, it)| (name.strip_prefix(b"@").unwrap_or(name), it));
        if let Some((name, direction)) = sort {
            let is_known =
                schema.find_field(name).is_some() || distances.iter().any(|it| it.0 == name);
            let origin = sort_column(schema, name).or_else(|| origin(name).filter(|_| is_known));
            listing.sort =
                Some((origin.ok_or_else(|| property_not_loaded_error(name))?, direction));
        }
        listing.shows_content &= returned.as_ref().is_none_or(|names| !names.is_empty());
        let names = match &mut returned {
            _ if !listing.shows_content => Vec::new(),
            Some(names) => {
                highlights.arrange_returned(names, schema)?;
                names.clone()
            }
            None => {
                let names = distances.iter().map(|(name, _)| &**name).chain(sort.map(|it| it.0));
                let listed = highlights.arrange_whole_document(schema)?;
                names.chain(listed).map(|name| (name, name)).collect()
            }
        };
        let mut outputs: Vec<(Vec<u8>, ValueOrigin)> = Vec::new();
        for (name, alias) in names {
            memory.spend(PARSING_COST)?;
            let is_new = outputs.iter().all(|(known, _)| known != alias);
            outputs.extend(origin(name).filter(|_| is_new).map(|origin| (alias.to_vec(), origin)));
        }
        if listing.shows_content && !highlights.is_empty() {
            let roles = field_roles(schema, &outputs, common.json_reply_format());
            listing.highlighter =
                Some(Box::new(Highlighter::new(highlights, Arc::clone(schema), roles)));
        }
        Ok(ParsedSearch {
            shows_all_fields: listing.shows_content && returned.is_none(),
            kind: SearchKind::Search(listing),
            timeout: common.timeout,
            dialect: common.query.dialect,
            expansion: common.term_expansion_limits(),
            schema: Arc::clone(schema),
            query,
            scorer: common.scorer,
            json_form: common.json_reply_format(),
            keys,
            outputs,
        })
    }
}

/// Determines in which result fields words can be marked, and which must not be rewritten.
fn field_roles(
    schema: &Schema,
    outputs: &[(Vec<u8>, ValueOrigin)],
    json_form: JsonReplyFormat,
) -> BTreeMap<Vec<u8>, FieldRole> {
    let texts = schema.fields.iter().filter(|it| it.is_text() && !it.has_flag(Flag::NoIndex));
    let mut roles = BTreeMap::new();
    // As in Redis, words are marked only in a text that is returned under its schema name.
    for field in texts {
        let is_returned = match outputs.iter().find(|(name, _)| *name == field.name) {
            Some((_, ValueOrigin::Stored(selector))) => selector.text == field.selector.text,
            Some(_) => false,
            None => field.name == field.selector.text,
        };
        if is_returned {
            let role = FieldRole::Text { uses_stemming: field.uses_stemming() };
            roles.insert(field.name.clone(), role);
        }
    }
    for (name, origin) in outputs {
        let is_unchanged = match origin {
            ValueOrigin::Stored(selector) => schema.fields.iter().any(|it| {
                Arc::ptr_eq(&it.selector, selector) && matches!(it.kind, FieldKind::Numeric)
            }),
            _ => true,
        };
        if is_unchanged {
            roles.insert(name.clone(), FieldRole::Unchanged);
        }
    }
    if schema.source == DocumentType::Json && json_form == JsonReplyFormat::All {
        roles.insert(b"$".to_vec(), FieldRole::Unchanged);
    }
    roles
}

/// Parses `ASC` or `DESC` if one follows.
pub(super) fn parse_sort_direction(words: &mut ArgumentReader<'_>) -> Direction {
    if words.consume_keyword("ASC") || !words.consume_keyword("DESC") {
        Direction::Ascending
    } else {
        Direction::Descending
    }
}

/// Returns the index column of the named field, if the index stores its sort values.
pub(super) fn sort_column(schema: &Schema, name: &[u8]) -> Option<ValueOrigin> {
    let number = schema.find_field(name)?;
    let field = &schema.fields[number];
    (field.has_flag(Flag::Sortable) || matches!(field.kind, FieldKind::Numeric))
        .then_some(ValueOrigin::Column(number))
}

fn numeric_filter(words: &mut ArgumentReader<'_>, schema: &Schema) -> Result<Node> {
    let field = schema.find_field(words.next_value("FILTER")?);
    let mut bound = || {
        query::parse_bound(words.next_value("FILTER")?)
            .ok_or_else(|| bad_arguments_error("FILTER", "Bad range"))
    };
    let range = (bound()?, bound()?);
    Ok(field.map_or(Node::NOTHING, |field| Node::Range(field, range)))
}

fn geo_filter(words: &mut ArgumentReader<'_>, schema: &Schema) -> Result<Node> {
    const OPTION: &str = "GEOFILTER";
    let field = schema.find_field(words.next_value(OPTION)?);
    let mut number = || {
        parse_number(words.next_value(OPTION)?)
            .ok_or_else(|| bad_arguments_error(OPTION, "Bad number"))
    };
    let numbers = [number()?, number()?, number()?];
    query::parse_geo_radius(field, numbers, words.next_value(OPTION)?)
}
