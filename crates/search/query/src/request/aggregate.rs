//! Parses `FT.AGGREGATE`.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use aryavarth_resp::Args;

use super::common::{
    CommonOptions, check_field_name_length, distance_properties, parse_field_aliases, parse_limit,
    property_not_loaded_error,
};
use super::defaults::check_result_limit;
use super::search::parse_sort_direction;
use super::{
    CursorOptions, MAX_OUTPUTS, PARSING_COST, ParsedSearch, Scorer, SearchDefaults, SearchKind,
    ValueOrigin,
};
use crate::aggregate::{Aggregation, AggregationStep, Expression, Reducer, strip_property_prefix};
use crate::budget::SearchBudget;
use crate::document::JsonReplyFormat;
use crate::error::{Result, check_limit, invalid_request};
use crate::query::Query;
use crate::schema::{FieldKind, Schema};
use crate::words::ArgumentReader;

const MAX_STEPS: usize = 256;
const MAX_SORT_KEYS: usize = 16;

impl ParsedSearch {
    /// Parses the arguments of `FT.AGGREGATE`, starting with the query.
    ///
    /// # Errors
    /// Fails if an argument is malformed or unsupported, or if the budget in `memory` is exhausted.
    pub fn parse_aggregate(
        schema: &Arc<Schema>,
        args: Args<'_>,
        defaults: SearchDefaults,
        memory: &dyn SearchBudget,
    ) -> Result<ParsedSearch> {
        let parse = || ParsedSearch::parse_pipeline(schema, args, defaults, memory);
        let mut request = parse()?;
        request.plan_loading(parse)?;
        Ok(request)
    }

    /// Parses an aggregation into a request that loads all of its fields before the first step.
    fn parse_pipeline(
        schema: &Arc<Schema>,
        args: Args<'_>,
        defaults: SearchDefaults,
        memory: &dyn SearchBudget,
    ) -> Result<ParsedSearch> {
        let mut words = ArgumentReader(args);
        let mut common = CommonOptions::new(schema, defaults, Scorer::TfIdf);
        let text = words.next_value("the query")?;
        let mut steps = Vec::new();
        let mut loaded = Vec::new();
        let mut cursor = None;
        let mut shows_all_fields = false;
        let mut adds_scores = false;
        while let Some(option) = words.next_keyword() {
            memory.spend(PARSING_COST)?;
            match option.as_str() {
                "LOAD" if steps.iter().any(|step| matches!(step, AggregationStep::Group(..))) => {
                    return Err(invalid_request(
                        "LOAD cannot be applied after projectors or reducers",
                    ));
                }
                "LOAD" if words.consume_keyword("*") => shows_all_fields = true,
                "LOAD" => loaded.extend(parse_field_aliases(&mut words, &option)?),
                "ADDSCORES" => adds_scores = true,
                "WITHCURSOR" => cursor = Some(parse_cursor(&mut words, defaults.cursor_max_idle)?),
                "APPLY" | "FILTER" | "GROUPBY" | "SORTBY" | "LIMIT" => {
                    parse_step(&option, &mut words, &mut steps)?;
                }
                _ => common.parse(&option, &mut words, schema)?,
            }
            check_limit(steps.len(), MAX_STEPS, "steps")?;
            check_limit(loaded.len(), MAX_OUTPUTS, "fields")?;
        }
        limit_results(&mut steps, defaults.max_aggregate_results)?;
        let query = Query::parse(text, schema, &common.query, memory)?;
        let mut outputs = distance_properties(&query)?;
        outputs.extend(adds_scores.then(|| (b"__score".to_vec(), ValueOrigin::Score)));
        let json_form = common.json_reply_format();
        for (name, alias) in loaded {
            memory.spend(PARSING_COST)?;
            let known = outputs.iter().find(|(known, _)| known == name).map(|it| it.1.clone());
            if outputs.iter().all(|(known, _)| known != alias) {
                let origin = known.or_else(|| origin(schema, name, json_form));
                outputs.extend(origin.map(|origin| (alias.to_vec(), origin)));
            }
        }
        for name in undefined(&steps, &outputs)? {
            memory.spend(PARSING_COST)?;
            match sort_key(schema, name)
                .filter(|_| !shows_all_fields)
                .or_else(|| origin(schema, name, json_form))
            {
                Some(origin) if name == b"__key" || schema.find_field(name).is_some() => {
                    outputs.push((name.to_vec(), origin));
                }
                _ if shows_all_fields => {}
                _ => return Err(property_not_loaded_error(name)),
            }
        }
        Ok(ParsedSearch {
            kind: SearchKind::Aggregate(Aggregation { steps, cursor, selection: None }),
            timeout: common.timeout,
            dialect: common.query.dialect,
            expansion: common.term_expansion_limits(),
            schema: Arc::clone(schema),
            query,
            scorer: common.scorer,
            json_form,
            keys: None,
            outputs,
            shows_all_fields,
        })
    }
}

fn origin(schema: &Schema, name: &[u8], form: JsonReplyFormat) -> Option<ValueOrigin> {
    let is_numeric = |number: &usize| matches!(schema.fields[*number].kind, FieldKind::Numeric);
    let is_list = form == JsonReplyFormat::All && schema.source == crate::DocumentType::Json;
    match schema.find_field(name).filter(|number| is_numeric(number) && !is_list) {
        _ if name == b"__key" => Some(ValueOrigin::Key),
        Some(number) => Some(ValueOrigin::Column(number)),
        None => schema.resolve_selector(name).map(ValueOrigin::Stored),
    }
}

/// Returns the index column that holds the sort key of a sortable text or tag field in a hash.
/// Unless the request loads the field explicitly, this sort key (usually lowercase) is used as the
/// field's value.
fn sort_key(schema: &Schema, name: &[u8]) -> Option<ValueOrigin> {
    let field = &schema.fields[schema.find_field(name)?];
    let has_words = field.is_text() || matches!(field.kind, FieldKind::Tag { .. });
    super::search::sort_column(schema, name)
        .filter(|_| has_words && schema.source != crate::DocumentType::Json)
}

/// Returns the document properties that `steps` read but that `outputs` does not provide.
///
/// # Errors
/// Fails if a step reads a property that an earlier `GROUPBY` has dropped.
fn undefined<'s>(
    steps: &'s [AggregationStep],
    outputs: &[(Vec<u8>, ValueOrigin)],
) -> Result<Vec<&'s [u8]>> {
    let mut known: HashSet<&[u8]> = outputs.iter().map(|(name, _)| &**name).collect();
    let mut undefined = Vec::new();
    let mut is_grouped = false;
    for step in steps {
        for name in step.input_properties() {
            match known.insert(name) {
                true if is_grouped => return Err(property_not_loaded_error(name)),
                true => undefined.push(name),
                false => {}
            }
        }
        match step {
            AggregationStep::Apply(_, name) => _ = known.insert(name),
            AggregationStep::Group(keys, reducers) => {
                known =
                    keys.iter().chain(reducers.iter().map(|it| &it.name)).map(|it| &**it).collect();
                is_grouped = true;
            }
            AggregationStep::Filter(_) | AggregationStep::Sort(..) | AggregationStep::Limit(_) => {}
        }
    }
    Ok(undefined)
}

fn parse_step(
    option: &str,
    words: &mut ArgumentReader<'_>,
    steps: &mut Vec<AggregationStep>,
) -> Result<()> {
    let step = match option {
        "APPLY" => {
            let text = words.next_value(option)?;
            let name = if words.consume_keyword("AS") { words.next_value("AS")? } else { text };
            AggregationStep::Apply(
                Expression::parse(text)?,
                check_field_name_length(name)?.to_vec(),
            )
        }
        "FILTER" => AggregationStep::Filter(Expression::parse(words.next_value(option)?)?),
        "GROUPBY" => {
            let names = words.next_counted_list(option)?.0;
            let mut reducers = Vec::new();
            check_limit(names.len(), MAX_OUTPUTS, "fields")?;
            while words.consume_keyword("REDUCE") {
                reducers.push(Reducer::parse(words)?);
                check_field_name_length(&reducers[reducers.len() - 1].name)?;
                check_limit(reducers.len(), MAX_OUTPUTS, "reducers")?;
            }
            let keys =
                names.iter().map(|name| check_field_name_length(name).map(strip_property_prefix));
            AggregationStep::Group(keys.collect::<Result<_>>()?, reducers)
        }
        "SORTBY" => {
            let mut list = words.next_counted_list(option)?;
            let mut keys = Vec::new();
            while let Some(name) = list.next() {
                keys.push((strip_property_prefix(name), parse_sort_direction(&mut list)));
                check_limit(keys.len(), MAX_SORT_KEYS, "fields of SORTBY")?;
            }
            let most = if words.consume_keyword("MAX") { words.next_number("MAX")? } else { 0 };
            // Redis rejects a second `SORTBY`. This server accepts it and applies it to the output
            // of the first.
            let mut since_group =
                steps.iter().rev().take_while(|it| !matches!(it, AggregationStep::Group(..)));
            let is_first = !since_group.any(|step| matches!(step, AggregationStep::Sort(..)));
            let mut window = is_first.then(|| take_window(steps)).flatten();
            if let Some(window) = window.as_mut().filter(|_| most > 0) {
                window.end = window.start.saturating_add(most);
            }
            steps.push(AggregationStep::Sort(keys, if most == 0 { usize::MAX } else { most }));
            let Some(window) = window else { return Ok(()) };
            limit_step(steps, window)
        }
        _ => {
            take_window(steps);
            limit_step(steps, parse_limit(words)?)
        }
    };
    steps.push(step);
    Ok(())
}

/// Removes the pipeline's final step if it is a `LIMIT`, ignoring any trailing `APPLY` steps, and
/// returns its range of rows. This is needed to match Redis, where a later `SORTBY` runs before
/// such a limit and a later `LIMIT` replaces it.
fn take_window(steps: &mut Vec<AggregationStep>) -> Option<Range<usize>> {
    let place = steps.iter().rposition(|step| !matches!(step, AggregationStep::Apply(..)))?;
    let AggregationStep::Limit(window) = &steps[place] else { return None };
    let window = window.clone();
    steps.remove(place);
    Some(window)
}

/// Builds a `LIMIT` step. As in Redis, it overrides the `MAX` of the preceding `SORTBY`.
fn limit_step(steps: &mut [AggregationStep], window: Range<usize>) -> AggregationStep {
    if let Some(AggregationStep::Sort(_, most)) =
        steps.iter_mut().rfind(|it| !matches!(it, AggregationStep::Apply(..)))
    {
        *most = window.end;
    }
    AggregationStep::Limit(window)
}

fn limit_results(steps: &mut Vec<AggregationStep>, most: usize) -> Result<()> {
    for step in &*steps {
        if let AggregationStep::Limit(window) = step {
            check_result_limit(&(0..window.len()), most)?;
        }
    }
    steps.extend((most < usize::MAX).then_some(AggregationStep::Limit(0..most)));
    Ok(())
}

fn parse_cursor(words: &mut ArgumentReader<'_>, max_idle: u64) -> Result<CursorOptions> {
    let mut cursor = CursorOptions { count: 1000, max_idle };
    loop {
        if words.consume_keyword("COUNT") {
            cursor.count = words.next_number::<std::num::NonZeroUsize>("COUNT")?.get();
        } else if words.consume_keyword("MAXIDLE") {
            cursor.max_idle = words.next_number::<u64>("MAXIDLE")?.min(max_idle).max(1);
        } else {
            return Ok(cursor);
        }
    }
}
