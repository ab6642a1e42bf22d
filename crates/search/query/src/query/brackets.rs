//! Parses the numeric and geographic conditions of a query.

use std::ops::Bound::{self, Excluded, Included, Unbounded};

use aryavarth_types::geo::{DistanceUnit, Point};

use super::parse::Parser;
use super::scanner::Scanner;
use super::{Node, vectors};
use crate::error::{Result, SearchError, invalid_request};
use crate::schema::FieldNumber;
use crate::words::parse_number;

/// Parses a numeric range or geographic condition, starting after `@field:[`.
pub(super) fn parse(
    parser: &mut Parser<'_>,
    field: Option<FieldNumber>,
    offset: usize,
) -> Result<Node> {
    if !parser.is_dialect_1() && parser.input.consume_token("VECTOR_RANGE") {
        return vectors::parse_vector_range(parser, field, offset);
    }
    let shapes = ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"];
    if shapes.into_iter().any(|word| parser.input.consume_token(word)) {
        return Err(SearchError::unsupported(b"GEOSHAPE"));
    }
    let input = &mut parser.input;
    let low = next_bound(input)?;
    let high = if input.peek() == Some(b']') { low } else { next_bound(input)? };
    if input.consume_token("]") {
        let field = parser.expect_field_kind(field, "NUMERIC", offset)?;
        return Ok(field.map_or(Node::NOTHING, |field| Node::Range(field, (low, high))));
    }
    let (Included(longitude), Included(latitude)) = (low, high) else {
        return Err(input.syntax_error());
    };
    let radius = input.parse_argument(parse_number)?;
    let unit = input.read_argument()?;
    input.expect("]")?;
    parse_geo_radius(
        parser.expect_field_kind(field, "GEO", offset)?,
        [longitude, latitude, radius],
        unit,
    )
}

/// Parses the operator and value of a numeric comparison such as `@field >= 5`.
pub(super) fn parse_comparison(
    parser: &mut Parser<'_>,
    field: Option<FieldNumber>,
    offset: usize,
) -> Result<Node> {
    let signs = ["==", "!=", ">=", "<=", ">", "<"].into_iter();
    let sign =
        signs.filter(|_| parser.options.dialect > 1).find(|sign| parser.input.consume_token(sign));
    let sign = sign.ok_or_else(|| parser.input.syntax_error())?;
    let value = number(&mut parser.input)?;
    let range = match sign {
        ">=" => (Included(value), Unbounded),
        "<=" => (Unbounded, Included(value)),
        ">" => (Excluded(value), Unbounded),
        "<" => (Unbounded, Excluded(value)),
        _ => (Included(value), Included(value)),
    };
    let field = parser.expect_field_kind(field, "NUMERIC", offset)?;
    let node = field.map_or(Node::NOTHING, |field| Node::Range(field, range));
    Ok(if sign == "!=" { Node::Not(node.into()) } else { node })
}

fn next_bound(input: &mut Scanner<'_>) -> Result<Bound<f64>> {
    input.consume_token(",");
    if input.consume_token("(") {
        return number(input).map(Excluded);
    }
    // The `(` that marks an exclusive bound may also be part of a parameter's value.
    if input.peek() == Some(b'$') {
        input.parse_argument(parse_bound)
    } else {
        number(input).map(Included)
    }
}

fn number(input: &mut Scanner<'_>) -> Result<f64> {
    input.peek();
    let sign = if input.remaining_input().starts_with(b"-$") { -1.0 } else { 1.0 };
    input.at += usize::from(matches!(input.remaining_input(), [b'-' | b'+', b'$', ..]));
    Ok(sign * input.parse_argument(parse_number)? + 0.0)
}

/// Parses a range bound, which is either inclusive (`5`) or exclusive (`(5`).
pub(crate) fn parse_bound(word: &[u8]) -> Option<Bound<f64>> {
    match word.strip_prefix(b"(") {
        Some(number) => parse_number(number).map(Excluded),
        None => parse_number(word).map(Included),
    }
}

pub(crate) fn parse_geo_radius(
    field: Option<FieldNumber>,
    [longitude, latitude, radius]: [f64; 3],
    unit: &[u8],
) -> Result<Node> {
    let center = Point::new(longitude, latitude)
        .ok_or_else(|| invalid_request("Invalid GeoFilter lat/lon"))?;
    let unit =
        DistanceUnit::parse(unit).ok_or_else(|| invalid_request("Invalid GeoFilter unit"))?;
    if radius <= 0.0 {
        return Err(invalid_request("Invalid GeoFilter radius"));
    }
    Ok(field.map_or(Node::NOTHING, |field| Node::Circle(field, center, unit.to_meters(radius))))
}
