//! Parses `[KNN …]` and `[VECTOR_RANGE …]`.

use std::sync::Arc;

use super::parse::Parser;
use super::{KnnQuery, Node, SimilarityQuery};
use crate::error::{Result, check_limit, invalid_request, sanitize_for_error};
use crate::request::MAX_RESULTS;
use crate::schema::{FieldKind, FieldNumber};
use crate::words::{parse, parse_number};

/// Parses a `KNN` clause, starting after `=>[`.
pub(super) fn parse_knn(parser: &mut Parser<'_>) -> Result<KnnQuery> {
    parser.input.expect("KNN")?;
    let count = parser.input.parse_argument(parse)?;
    check_limit(count, MAX_RESULTS, "results")?;
    parser.input.expect("@")?;
    let offset = parser.input.at - 1;
    let field = parser.parse_known_field()?;
    let mut to = similarity(parser, Some(field), offset)?;
    let mut name = [b"__", &*parser.schema.fields[field].name, b"_score"].concat();
    let mut options = Vec::new();
    while !parser.input.consume_token("]") {
        let option = sanitize_for_error(parser.input.read_argument()?).to_ascii_lowercase();
        options.push((option, parser.input.read_argument()?));
    }
    for (option, value) in options.into_iter().chain(parser.input.parse_attributes()?) {
        match option.as_str() {
            "as" | "yield_distance_as" => name = value.to_vec(),
            "ef_runtime" => {
                let effort = parse(value).filter(|it| (1..=MAX_RESULTS).contains(it));
                to.effort =
                    Some(effort.ok_or_else(|| invalid_request("Invalid value for EF_RUNTIME"))?);
            }
            // These execution hints are accepted but ignored. Each shard always returns its k
            // nearest neighbors.
            "hybrid_policy" | "batch_size" | "shard_k_ratio" => {}
            _ => return Err(invalid_request(format!("Invalid option of KNN: {option}"))),
        }
    }
    check_name(parser, &name)?;
    Ok(KnnQuery { count, to, name })
}

/// Parses the arguments of a vector range condition, starting after `[VECTOR_RANGE`.
pub(super) fn parse_vector_range(
    parser: &mut Parser<'_>,
    field: Option<FieldNumber>,
    offset: usize,
) -> Result<Node> {
    let radius = parser.input.parse_argument(parse_number)? as f32;
    if radius < 0.0 {
        return Err(invalid_request("Error parsing vector similarity query: negative radius"));
    }
    let mut to = SimilarityQuery { radius, ..similarity(parser, field, offset)? };
    let mut name = None;
    parser.input.expect("]")?;
    for (option, value) in parser.input.parse_attributes()? {
        match option.as_str() {
            "yield_distance_as" => name = Some(value),
            "epsilon" => {
                let epsilon = parse(value).filter(|it| (0.0..f32::INFINITY).contains(it));
                to.epsilon = epsilon.ok_or_else(|| invalid_request("Invalid value for EPSILON"))?;
            }
            _ => return Err(invalid_request(format!("Invalid attribute {option}"))),
        }
    }
    let to = Arc::new(to);
    if let Some(name) = name {
        check_name(parser, name)?;
        parser.count_term_against_limits(name.len())?;
        parser.ranges.push((name.to_vec(), Arc::clone(&to)));
    }
    Ok(Node::Similar(to))
}

/// Parses the `$parameter` that holds the query vector, and decodes it for the given field.
fn similarity(
    parser: &mut Parser<'_>,
    field: Option<FieldNumber>,
    offset: usize,
) -> Result<SimilarityQuery> {
    let found = field.map(|number| (number, parser.schema.fields[number].kind));
    let Some((field, FieldKind::Vector(kind))) = found else {
        return Err(invalid_request(format!("Expected a VECTOR field at offset {offset}")));
    };
    parser.input.expect("$")?;
    let bytes = parser.input.read_parameter()?;
    parser.count_term_against_limits(bytes.len())?;
    let vector = kind.decode(bytes).map_err(|why| {
        invalid_request(format!("Error parsing vector similarity query: query {why}"))
    })?;
    let effort = kind.effort;
    let epsilon = kind.epsilon;
    Ok(SimilarityQuery { field, vector, radius: f32::INFINITY, effort, epsilon })
}

fn check_name(parser: &Parser<'_>, name: &[u8]) -> Result<()> {
    match parser.schema.find_field(name) {
        Some(_) => Err(invalid_request(format!(
            "Property `{}` already exists in schema",
            sanitize_for_error(name)
        ))),
        None => Ok(()),
    }
}
