//! Parses `FT.SEARCH`.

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
use crate::error::{Result, check_limit};
use crate::query::{self, Node, ProximityConstraint, Query};
use crate::row::Direction;
use crate::schema::{FieldKind, Flag, Schema};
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
        let mut listing = ResultOptions {
            window: 0..defaults.max_search_results.min(10),
            sort: None,
            shows_content: true,
            shows_scores: false,
            shows_payloads: false,
            shows_sort_keys: false,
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
        let names = match &returned {
            _ if !listing.shows_content => Vec::new(),
            Some(names) => names.clone(),
            None => {
                let names = distances.iter().map(|(name, _)| &**name).chain(sort.map(|it| it.0));
                names.map(|name| (name, name)).collect()
            }
        };
        let mut outputs: Vec<(Vec<u8>, ValueOrigin)> = Vec::new();
        for (name, alias) in names {
            memory.spend(PARSING_COST)?;
            let is_new = outputs.iter().all(|(known, _)| known != alias);
            outputs.extend(origin(name).filter(|_| is_new).map(|origin| (alias.to_vec(), origin)));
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
