//! Vector field definitions, and the decoding of binary vectors.

use aryavarth_vectors::{GraphOptions, Metric, VectorIndexConfig};
use half::{bf16, f16};

use crate::error::{Result, SearchError, check_limit, invalid_request};
use crate::words::{ArgumentReader, bad_arguments_error};

const MAX_DIMENSIONS: usize = 32_768;
const METRICS: [(&str, Metric); 3] =
    [("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

#[derive(Clone, Copy, Debug)]
pub struct VectorField {
    pub shape: VectorIndexConfig,
    pub number_type: VectorElementType,
    /// The `EF_RUNTIME` option: the number of candidates that an HNSW search keeps.
    pub effort: Option<usize>,
    pub epsilon: f32,
}

/// The little-endian encoding of vector components in a hash field or query parameter. Distances
/// are always computed with 32-bit floats.
#[derive(Clone, Copy, Debug)]
pub struct VectorElementType {
    pub name: &'static str,
    pub bytes: usize,
    decode: fn(&[u8]) -> Vec<f32>,
}

const NUMBER_TYPES: [VectorElementType; 6] = [
    VectorElementType { name: "FLOAT32", bytes: 4, decode: |it| each(it, f32::from_le_bytes) },
    VectorElementType {
        name: "FLOAT64",
        bytes: 8,
        decode: |it| each(it, |bytes| f64::from_le_bytes(bytes) as f32),
    },
    VectorElementType {
        name: "FLOAT16",
        bytes: 2,
        decode: |it| each(it, |bytes| f16::from_le_bytes(bytes).into()),
    },
    VectorElementType {
        name: "BFLOAT16",
        bytes: 2,
        decode: |it| each(it, |bytes| bf16::from_le_bytes(bytes).into()),
    },
    VectorElementType {
        name: "INT8",
        bytes: 1,
        decode: |it| each(it, |[byte]| (byte as i8).into()),
    },
    VectorElementType { name: "UINT8", bytes: 1, decode: |it| each(it, |[byte]| byte.into()) },
];

fn each<const N: usize>(bytes: &[u8], decode: impl Fn([u8; N]) -> f32) -> Vec<f32> {
    bytes.as_chunks().0.iter().map(|number| decode(*number)).collect()
}

impl VectorField {
    /// Parses `FLAT|HNSW count name value …`.
    pub(crate) fn parse(words: &mut ArgumentReader<'_>) -> Result<VectorField> {
        let mut graph = match words.next_keyword().as_deref() {
            Some("FLAT") => None,
            Some("HNSW") => Some(GraphOptions { m: 16, ef_construction: 200 }),
            Some(name @ "SVS-VAMANA") => return Err(SearchError::Unsupported(name.to_owned())),
            _ => {
                return Err(bad_arguments_error("vector similarity algorithm", "Unknown argument"));
            }
        };
        let mut options = words.next_counted_list("vector similarity number of parameters")?;
        let mut number_type = None;
        let mut dimensions = None;
        let mut metric = None;
        let mut effort = None;
        let mut epsilon = 0.01;
        while let Some(option) = options.next_keyword() {
            let unknown = || bad_arguments_error(&option, "Unknown argument");
            match (option.as_str(), &mut graph) {
                ("TYPE", _) => {
                    let found =
                        NUMBER_TYPES.into_iter().find(|it| options.consume_keyword(it.name));
                    number_type = Some(found.ok_or_else(unknown)?);
                }
                ("DISTANCE_METRIC", _) => {
                    let found = METRICS.into_iter().find(|(name, _)| options.consume_keyword(name));
                    metric = Some(found.ok_or_else(unknown)?.1);
                }
                ("DIM", _) => dimensions = Some(positive(&mut options, &option)?),
                // These options only control memory allocation in Redis, so they are validated and
                // ignored.
                ("INITIAL_CAP" | "BLOCK_SIZE", _) => _ = options.next_number::<u64>(&option)?,
                ("M", Some(graph)) => graph.m = positive(&mut options, &option)?,
                ("EF_CONSTRUCTION", Some(graph)) => {
                    graph.ef_construction = positive(&mut options, &option)?;
                }
                ("EF_RUNTIME", Some(_)) => effort = Some(positive(&mut options, &option)?),
                ("EPSILON", Some(_)) => epsilon = options.next_number(&option)?,
                ("COMPRESSION" | "RERANK", _) => return Err(SearchError::Unsupported(option)),
                _ => return Err(unknown()),
            }
        }
        let missing =
            |name| invalid_request(format!("Missing mandatory parameter of a vector: {name}"));
        let dimensions = dimensions.ok_or_else(|| missing("DIM"))?;
        check_limit(dimensions, MAX_DIMENSIONS, "dimensions")?;
        if !(0.0..f32::INFINITY).contains(&epsilon) {
            return Err(bad_arguments_error("EPSILON", "Expected a number from 0 on"));
        }
        let metric = metric.ok_or_else(|| missing("DISTANCE_METRIC"))?;
        let number_type = number_type.ok_or_else(|| missing("TYPE"))?;
        Ok(VectorField {
            shape: VectorIndexConfig { dimensions, metric, graph },
            number_type,
            effort,
            epsilon,
        })
    }

    pub fn metric_name(&self) -> &'static str {
        METRICS.iter().find(|(_, metric)| *metric == self.shape.metric).map_or("", |row| row.0)
    }

    /// Decodes a binary vector, or returns a message that explains why it is invalid for this
    /// field.
    pub fn decode(&self, bytes: &[u8]) -> std::result::Result<Vec<f32>, String> {
        let length = bytes.len();
        let expected = self.shape.dimensions * self.number_type.bytes;
        if length != expected {
            return Err(format!(
                "vector blob size ({length}) does not match index's expected size ({expected})."
            ));
        }
        self.validate_vector((self.number_type.decode)(bytes))
    }

    pub fn validate_vector(&self, vector: Vec<f32>) -> std::result::Result<Vec<f32>, String> {
        let length = vector.len();
        let expected = self.shape.dimensions;
        if length != expected {
            return Err(format!("vector has {length} numbers instead of {expected}"));
        }
        let is_finite = vector.iter().fold(true, |all, number| all & number.is_finite());
        is_finite.then_some(vector).ok_or_else(|| "vector has a number that is not finite".into())
    }
}

fn positive(words: &mut ArgumentReader<'_>, option: &str) -> Result<usize> {
    Ok(words.next_number::<std::num::NonZeroU32>(option)?.get() as usize)
}
