//! Scalar quantization of vectors to one byte per dimension, and the distance bounds derived from
//! the quantized vectors.
//!
//! A vector is represented as `scale * digits + residual`, where the digits are signed bytes. Only
//! the norm of the residual is stored. By the Cauchy–Schwarz inequality, that norm bounds the error
//! of any inner product.

use diskann_vector::distance::{self, Distance};

use crate::Metric;

/// Size in bytes of a quantized vector's header, which holds the scale factor, the norm of the
/// quantization error and the sum of the squared components.
const HEADER: usize = 12;
/// Allowance for floating-point error, relative to the product of the norms. The inner product
/// kernel rounds its sum to `f32`.
const ROUNDING: f64 = 5e-7;

#[derive(Clone, Copy)]
pub(crate) struct QuantizedVector<'a> {
    scale: f64,
    residual: f64,
    squares: u32,
    digits: &'a [i8],
}

impl<'a> QuantizedVector<'a> {
    #[inline(always)]
    pub fn read(row: &'a [i8]) -> Self {
        let (header, digits) = row.split_at(HEADER);
        QuantizedVector {
            scale: f32::from_bits(word(header, 0)).into(),
            residual: f32::from_bits(word(header, 4)).into(),
            squares: word(header, 8),
            digits,
        }
    }

    #[inline]
    fn squared_norm(self) -> f64 {
        self.scale * self.scale * f64::from(self.squares)
    }
}

/// Reads a little-endian `u32`. The bytes are listed explicitly so that this compiles to a single
/// load. A version that used `array::from_fn` was not inlined, and took a third of the running
/// time.
#[inline(always)]
fn word(row: &[i8], at: usize) -> u32 {
    u32::from_le_bytes([row[at] as u8, row[at + 1] as u8, row[at + 2] as u8, row[at + 3] as u8])
}

/// A range that is guaranteed to contain the exact distance.
#[derive(Clone, Copy)]
pub(crate) struct DistanceBounds {
    pub at_least: f32,
    pub at_most: f32,
}

/// Encodes and compares the vectors of one index.
#[derive(Clone, Copy)]
pub(crate) struct Quantizer {
    pub dimensions: usize,
    pub metric: Metric,
    negated_product: Distance<i8, i8>,
}

impl Quantizer {
    pub fn new(dimensions: usize, metric: Metric) -> Quantizer {
        let negated_product = Distance::new(distance::Metric::InnerProduct, Some(dimensions));
        Quantizer { dimensions, metric, negated_product }
    }

    pub fn row_width(&self) -> usize {
        HEADER + self.dimensions
    }

    /// Returns roughly how many quantized vectors can be compared in one millisecond.
    pub fn comparisons_per_millisecond(&self) -> usize {
        6_000_000 / (self.dimensions + 200)
    }

    pub fn encode(&self, vector: &[f32], row: &mut [i8]) {
        quantize(&mut self.widen(vector), self.length(), row);
    }

    /// Returns the distance used for building the graph, or `None` if both quantized vectors are
    /// identical. The distance is squared, as the pruning algorithm requires.
    #[inline]
    pub fn construction_distance(
        &self,
        a: QuantizedVector<'_>,
        b: QuantizedVector<'_>,
    ) -> Option<f32> {
        let digits = self.product(a.digits, b.digits);
        if a.squares == b.squares && a.scale == b.scale && digits == f64::from(a.squares as f32) {
            return None;
        }
        // The scale factor of a tiny vector rounds to zero, so its quantized components do not
        // matter.
        if a.scale == 0.0 && b.scale == 0.0 {
            return None;
        }
        let product = a.scale * b.scale * digits;
        let squared = || a.squared_norm() + b.squared_norm() - 2.0 * product;
        let separation = match self.metric {
            Metric::Cosine => 1.0 - product,
            Metric::L2 => squared(),
            // For the inner product metric, measure distances after mapping each vector `v` to
            // `v / |v|²`. This moves long vectors, which have the largest inner products, close to
            // each other in the graph.
            Metric::InnerProduct => squared() / (a.squared_norm() * b.squared_norm()),
        };
        Some((separation as f32).clamp(f32::MIN_POSITIVE, f32::MAX))
    }

    #[inline(always)]
    fn product(&self, a: &[i8], b: &[i8]) -> f64 {
        (-self.negated_product.call(a, b)).into()
    }

    fn length(&self) -> Length {
        if self.metric == Metric::Cosine { Length::Unit } else { Length::Any }
    }

    fn widen(&self, vector: &[f32]) -> Vec<f64> {
        debug_assert_eq!(vector.len(), self.dimensions);
        let mut values: Vec<f64> = vector.iter().map(|&value| value.into()).collect();
        if self.metric == Metric::Cosine {
            let norm = squared_norm(&values).sqrt();
            let factor = if norm > 0.0 { norm.recip() } else { 0.0 };
            values.iter_mut().for_each(|value| *value *= factor);
        }
        values
    }
}

/// Whether a quantized vector must be normalized to unit length.
#[derive(Clone, Copy, PartialEq)]
enum Length {
    Unit,
    Any,
}

fn squared_norm(values: &[f64]) -> f64 {
    values.iter().map(|value| value * value).sum()
}

/// Quantizes `values` into `row`, and leaves the quantization error in `values`.
fn quantize(values: &mut [f64], length: Length, row: &mut [i8]) {
    let (header, digits) = row.split_at_mut(HEADER);
    let peak = values.iter().fold(0.0, |peak: f64, value| peak.max(value.abs()));
    let factor = if peak > 0.0 { 127.0 / peak } else { 0.0 };
    for (digit, value) in digits.iter_mut().zip(&*values) {
        *digit = (value * factor + 0.5f64.copysign(*value)) as i8;
    }
    let squares: u32 = digits.iter().map(|&digit| u32::from(digit.unsigned_abs()).pow(2)).sum();
    let is_unit = length == Length::Unit && squares > 0;
    let scale = if is_unit { f64::from(squares).sqrt().recip() } else { peak / 127.0 } as f32;
    for (&digit, value) in digits.iter().zip(&mut *values) {
        *value -= f64::from(scale) * f64::from(digit);
    }
    let residual = squared_norm(values).sqrt();
    let residual = if residual > 0.0 { (residual as f32).next_up() } else { 0.0 };
    let words = [scale.to_bits(), residual.to_bits(), squares];
    for (target, byte) in header.iter_mut().zip(words.into_iter().flat_map(u32::to_le_bytes)) {
        *target = byte as i8;
    }
}

/// The norm of a quantized approximation of the query, and the norm of its error.
#[derive(Clone, Copy)]
struct Approximation {
    norm: f64,
    residual: f64,
}

/// A quantized query vector. The error of the first quantization is stored as a second quantized
/// vector, which makes the bounds on distances twice as tight.
pub(crate) struct QuantizedQuery {
    coder: Quantizer,
    first: Vec<i8>,
    second: Vec<i8>,
    coarse: Approximation,
    fine: Approximation,
}

impl QuantizedQuery {
    pub fn new(quantizer: Quantizer, vector: &[f32]) -> QuantizedQuery {
        let exact = quantizer.widen(vector);
        let mut rest = exact.clone();
        let mut approximate = |length| {
            let mut row = vec![0; quantizer.row_width()];
            quantize(&mut rest, length, &mut row);
            let squares: f64 = exact.iter().zip(&rest).map(|(a, b)| (a - b) * (a - b)).sum();
            let residual = QuantizedVector::read(&row).residual;
            (row, Approximation { norm: squares.sqrt(), residual })
        };
        let (first, coarse) = approximate(quantizer.length());
        let (second, fine) = approximate(Length::Any);
        QuantizedQuery { coder: quantizer, first, second, coarse, fine }
    }

    /// Returns the best estimate of the distance from the query to `code`.
    #[inline]
    pub fn estimate_distance(&self, code: QuantizedVector<'_>) -> f32 {
        let product = self.product(&self.first, code);
        let distance = match self.coder.metric {
            Metric::L2 => self.coarse.norm * self.coarse.norm + code.squared_norm() - 2.0 * product,
            Metric::InnerProduct | Metric::Cosine => 1.0 - product,
        };
        distance as f32
    }

    #[inline]
    pub fn coarse_distance_bounds(&self, code: QuantizedVector<'_>) -> DistanceBounds {
        self.bounds(self.coarse, self.product(&self.first, code), code)
    }

    pub fn tight_distance_bounds(&self, code: QuantizedVector<'_>) -> DistanceBounds {
        let product = self.product(&self.first, code) + self.product(&self.second, code);
        self.bounds(self.fine, product, code)
    }

    #[inline(always)]
    fn product(&self, row: &[i8], code: QuantizedVector<'_>) -> f64 {
        let own = QuantizedVector::read(row);
        own.scale * code.scale * self.coder.product(own.digits, code.digits)
    }

    #[inline(always)]
    fn bounds(
        &self,
        own: Approximation,
        product: f64,
        code: QuantizedVector<'_>,
    ) -> DistanceBounds {
        let around_product = |norm: f64| {
            let error = own.norm * code.residual + own.residual * (norm + code.residual);
            let error = error * (1.0 + ROUNDING) + ROUNDING * own.norm * norm;
            (1.0 - (product + error), 1.0 - (product - error))
        };
        let (at_least, at_most) = match self.coder.metric {
            Metric::L2 => {
                let squares = own.norm * own.norm + code.squared_norm();
                let squared = squares - 2.0 * product;
                let rounding = ROUNDING * squares;
                let error = (own.residual + code.residual) * (1.0 + ROUNDING);
                let near = ((squared - rounding).max(0.0).sqrt() - error).max(0.0);
                let far = (squared + rounding).sqrt() + error;
                (near * near, far * far)
            }
            Metric::InnerProduct => around_product(code.squared_norm().sqrt()),
            Metric::Cosine => {
                let (at_least, at_most) = around_product(1.0 + ROUNDING);
                (at_least.max(0.0), at_most)
            }
        };
        // The bounds remain valid as `f32`, because rounding is monotonic and `Metric::distance`
        // rounds in the same way.
        DistanceBounds { at_least: at_least as f32, at_most: at_most as f32 }
    }
}
