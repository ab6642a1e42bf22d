//! Writes the replies of `FT.SEARCH` and `FT.AGGREGATE` in RESP2 and RESP3.

use aryavarth_resp::{Protocol, Reply};

use crate::error::SearchError;
use crate::request::{ParsedSearch, ResultOptions};
use crate::row::{Row, SearchResults, Value, format_number};

pub fn write_search_results(
    options: &ResultOptions,
    results: &SearchResults,
    reply: &mut Reply<'_>,
) {
    let ResultOptions { shows_content, shows_scores, shows_payloads, shows_sort_keys, .. } =
        *options;
    let shown = [shows_content, shows_scores, shows_payloads, shows_sort_keys];
    let parts = 1 + shown.into_iter().filter(|is_shown| *is_shown).count();
    write_results(results.total, &results.rows, None, parts, reply, |row, reply| {
        named(reply, "id").bulk(&row.key);
        if shows_scores {
            named(reply, "score").double(row.rank.score);
        }
        if shows_payloads {
            write_value(&row.payload, named(reply, "payload"));
        }
        if shows_sort_keys {
            let key = match row.rank.sort_key.as_operand() {
                Value::Number(number) => Some(format!("#{number}").into_bytes()),
                other => other.to_text().map(|text| [b"$", &*text].concat()),
            };
            named(reply, "sortkey").bulk_or_null(key.as_deref());
        }
        if shows_content {
            write_content(row, reply);
        }
    });
}

/// Writes rows of an aggregation.
pub fn write_rows(total: u64, rows: &[Row], reply: &mut Reply<'_>) {
    write_results(total, rows, None, 1, reply, write_content);
}

/// Writes the empty reply for a request that timed out. Only RESP3 can include the timeout warning.
pub fn write_timeout_reply(request: &ParsedSearch, reply: &mut Reply<'_>) {
    if request.cursor().is_some() {
        reply.array_header(2);
    }
    write_results(0, &[], Some(SearchError::Timeout), 1, reply, write_content);
    if request.cursor().is_some() {
        reply.integer(0);
    }
}

/// Writes a result set. `write` is called once per row and must add exactly `parts` values.
fn write_results(
    total: u64,
    rows: &[Row],
    warning: Option<SearchError>,
    parts: usize,
    reply: &mut Reply<'_>,
    write: impl Fn(&Row, &mut Reply<'_>),
) {
    if reply.protocol() == Protocol::Two {
        reply.array_header(1 + parts * rows.len());
        reply.integer(total as i64);
        return rows.iter().for_each(|row| write(row, reply));
    }
    reply.map_header(5);
    named(reply, "attributes").array_header(0);
    named(reply, "total_results").integer(total as i64);
    named(reply, "format").simple_string("STRING");
    named(reply, "results").array_header(rows.len());
    for row in rows {
        reply.map_header(parts + 1);
        write(row, reply);
        named(reply, "values").array_header(0);
    }
    named(reply, "warning").array_header(warning.iter().len());
    if let Some(warning) = warning {
        reply.simple_string(&warning.to_string());
    }
}

/// Writes the map key for the next value in RESP3. Does nothing in RESP2.
fn named<'r, 'b>(reply: &'r mut Reply<'b>, name: &str) -> &'r mut Reply<'b> {
    if reply.protocol() == Protocol::Three {
        reply.simple_string(name);
    }
    reply
}

fn write_content(row: &Row, reply: &mut Reply<'_>) {
    write_fields(row, named(reply, "extra_attributes"));
}

/// Writes a row's field names and values as one flat array, even in RESP3.
pub fn write_field_list(row: &Row, reply: &mut Reply<'_>) {
    reply.array_header(2 * row.fields.len());
    write_pairs(row, reply);
}

fn write_fields(row: &Row, reply: &mut Reply<'_>) {
    reply.map_header(row.fields.len());
    write_pairs(row, reply);
}

fn write_pairs(row: &Row, reply: &mut Reply<'_>) {
    for (name, value) in &row.fields {
        reply.bulk(name);
        write_value(value, reply);
    }
}

fn write_value(value: &Value, reply: &mut Reply<'_>) {
    match value {
        Value::Null => reply.null(),
        Value::Number(number) => reply.bulk(format_number(*number).as_bytes()),
        Value::Text(text) => reply.bulk(text),
        Value::Json(json) => reply.bulk(&json.1),
        Value::List(items) => {
            reply.array_header(items.len());
            items.iter().for_each(|item| write_value(item, reply));
        }
    }
}
