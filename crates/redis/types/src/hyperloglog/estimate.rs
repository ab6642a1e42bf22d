//! The cardinality estimator from Otmar Ertl, "New cardinality estimation algorithms for
//! HyperLogLog sketches", <https://arxiv.org/abs/1702.01284>.

use super::REGISTERS;

/// Largest value of a register.
const HIGHEST: usize = 64 - REGISTERS.trailing_zeros() as usize + 1;
/// The estimator's bias correction constant, 1 / (2 ln 2).
const ALPHA: f64 = 0.721_347_520_444_481_7;

/// Estimates the cardinality, where `histogram[value]` is the number of registers holding `value`.
pub(super) fn estimate_cardinality(histogram: &[u32; 64]) -> u64 {
    let registers = REGISTERS as f64;
    let count = |value: usize| f64::from(histogram[value]);
    let mut sum = registers * tau((registers - count(HIGHEST)) / registers);
    for value in (1..HIGHEST).rev() {
        sum = (sum + count(value)) * 0.5;
    }
    sum += registers * sigma(count(0) / registers);
    (ALPHA * registers * registers / sum).round() as u64
}

/// Computes the correction term for registers that are still 0.
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let mut factor = 1.0;
    let mut sum = x;
    loop {
        x *= x;
        let before = sum;
        sum += x * factor;
        factor += factor;
        if sum == before {
            return sum;
        }
    }
}

/// Computes the correction term for saturated registers.
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let mut factor = 1.0;
    let mut sum = 1.0 - x;
    loop {
        x = x.sqrt();
        let before = sum;
        factor *= 0.5;
        sum -= (1.0 - x).powi(2) * factor;
        if sum == before {
            return sum / 3.0;
        }
    }
}
