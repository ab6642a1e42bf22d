//! Parses `FT.SEARCH`.

use std::sync::Arc;

use aryavarth_resp::Args;

use super::common::{Common, distances, named, not_loaded, window};
use super::defaults::check_window;
use super::{Defaults, Kind, Listing, MAX_OUTPUTS, Origin, PARSING_COST, Request, Scorer};
use crate::budget::Memory;
use crate::error::{Result, limit};
use crate::query::{self, Node, Proximity, Query};
use crate::row::Direction;
use crate::schema::{FieldKind, Flag, Schema};
use crate::words::{Words, bad, parse_number};

impl Request {
    /// Parses the arguments of `FT.SEARCH`, starting with the query.
    ///
    /// # Errors
    /// Fails if an argument is malformed or unsupported, or if the budget in `memory` is exhausted.
    pub fn search(
        schema: &Arc<Schema>,
        args: Args<'_>,
        defaults: Defaults,
        memory: &dyn Memory,
    ) -> Result<Request> {
        let mut words = Words(args);
        let mut common = Common::new(schema, defaults, Scorer::Bm25);
        let text = words.value("the query")?;
        let mut returned = None;
        let mut sort = None;
        let mut keys = None;
        let mut filters = Vec::new();
        let mut listing = Listing {
            window: 0..defaults.max_search_results.min(10),
            sort: None,
            shows_content: true,
            shows_scores: false,
            shows_payloads: false,
            shows_sort_keys: false,
        };
        while let Some(option) = words.keyword() {
            memory.spend(PARSING_COST)?;
            match option.as_str() {
                "NOCONTENT" => listing.shows_content = false,
                "WITHSCORES" => listing.shows_scores = true,
                "WITHPAYLOADS" => listing.shows_payloads = true,
                "WITHSORTKEYS" => listing.shows_sort_keys = true,
                "LIMIT" => listing.window = window(&mut words)?,
                "RETURN" => returned = Some(named(&mut words, &option)?),
                "INKEYS" => keys = Some(words.list(&option)?.0.iter().map(Vec::from).collect()),
                "SORTBY" => sort = Some((words.value(&option)?, direction(&mut words))),
                "FILTER" => filters.push(numeric_filter(&mut words, schema)?),
                "GEOFILTER" => filters.push(geo_filter(&mut words, schema)?),
                _ => common.parse(&option, &mut words, schema)?,
            }
            limit(filters.len(), MAX_OUTPUTS, "filters")?;
        }
        check_window(&listing.window, defaults.max_search_results)?;
        listing.window.end = listing.window.end.min(defaults.max_search_results);
        let mut query = Query::parse(text, schema, &common.query, memory)?;
        if !filters.is_empty() {
            filters.push(query.filter);
            query.filter = Node::And(filters, Proximity::ANY);
        }
        let distances = distances(&query)?;
        let origin = |name: &[u8]| match distances.iter().find(|(known, _)| known == name) {
            Some((_, origin)) => Some(origin.clone()),
            None if name == b"__key" => Some(Origin::Key),
            None => schema.selector(name).map(Origin::Stored),
        };
        let sort = sort.map(|(name, it)| (name.strip_prefix(b"@").unwrap_or(name), it));
        if let Some((name, direction)) = sort {
            let is_known = schema.find(name).is_some() || distances.iter().any(|it| it.0 == name);
            let origin = column(schema, name).or_else(|| origin(name).filter(|_| is_known));
            listing.sort = Some((origin.ok_or_else(|| not_loaded(name))?, direction));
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
        let mut outputs: Vec<(Vec<u8>, Origin)> = Vec::new();
        for (name, alias) in names {
            memory.spend(PARSING_COST)?;
            let is_new = outputs.iter().all(|(known, _)| known != alias);
            outputs.extend(origin(name).filter(|_| is_new).map(|origin| (alias.to_vec(), origin)));
        }
        Ok(Request {
            shows_all_fields: listing.shows_content && returned.is_none(),
            kind: Kind::Search(listing),
            timeout: common.timeout,
            dialect: common.query.dialect,
            expansion: common.expansion(),
            schema: Arc::clone(schema),
            query,
            scorer: common.scorer,
            json_form: common.json_form(),
            keys,
            outputs,
        })
    }
}

/// Parses `ASC` or `DESC` if one follows.
pub(super) fn direction(words: &mut Words<'_>) -> Direction {
    if words.take("ASC") || !words.take("DESC") {
        Direction::Ascending
    } else {
        Direction::Descending
    }
}

/// Returns the index column of the named field, if the index stores its sort values.
pub(super) fn column(schema: &Schema, name: &[u8]) -> Option<Origin> {
    let number = schema.find(name)?;
    let field = &schema.fields[number];
    (field.has(Flag::Sortable) || matches!(field.kind, FieldKind::Numeric))
        .then_some(Origin::Column(number))
}

fn numeric_filter(words: &mut Words<'_>, schema: &Schema) -> Result<Node> {
    let field = schema.find(words.value("FILTER")?);
    let mut bound =
        || query::bound(words.value("FILTER")?).ok_or_else(|| bad("FILTER", "Bad range"));
    let range = (bound()?, bound()?);
    Ok(field.map_or(Node::NOTHING, |field| Node::Range(field, range)))
}

fn geo_filter(words: &mut Words<'_>, schema: &Schema) -> Result<Node> {
    const OPTION: &str = "GEOFILTER";
    let field = schema.find(words.value(OPTION)?);
    let mut number = || parse_number(words.value(OPTION)?).ok_or_else(|| bad(OPTION, "Bad number"));
    let numbers = [number()?, number()?, number()?];
    query::circle(field, numbers, words.value(OPTION)?)
}
