//! Distance metrics, computed exactly on unquantized vectors.

/// A distance metric. Smaller values mean more similar vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// The squared Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine similarity. A zero vector is at distance 1 from every vector.
    Cosine,
}

impl Metric {
    /// Returns the exact distance between two vectors, rounded to `f32` only at the end. For finite
    /// inputs it can be infinite, but never NaN.
    pub fn distance(self, a: &[f32], b: &[f32]) -> f32 {
        let distance = match self {
            Metric::L2 => sum(a, b, |a, b| (a - b) * (a - b)),
            Metric::InnerProduct => 1.0 - product(a, b),
            Metric::Cosine => {
                let norms = (product(a, a) * product(b, b)).sqrt();
                if norms == 0.0 {
                    return 1.0;
                }
                (1.0 - product(a, b) / norms).clamp(0.0, 2.0)
            }
        };
        distance as f32
    }
}

fn product(a: &[f32], b: &[f32]) -> f64 {
    sum(a, b, |a, b| a * b)
}

/// Sums `term` over all dimensions in `f64`, where products of `f32` values cannot overflow or
/// underflow. Independent accumulators allow SIMD.
fn sum(a: &[f32], b: &[f32], term: impl Fn(f64, f64) -> f64) -> f64 {
    const WIDTH: usize = 8;
    let length = a.len().min(b.len());
    let (a, a_rest) = a[..length].as_chunks::<WIDTH>();
    let (b, b_rest) = b[..length].as_chunks::<WIDTH>();
    let mut sums = [0.0; WIDTH];
    for (a, b) in a.iter().zip(b) {
        for i in 0..WIDTH {
            sums[i] += term(a[i].into(), b[i].into());
        }
    }
    let rest = a_rest.iter().zip(b_rest).map(|(&a, &b)| term(a.into(), b.into()));
    sums.into_iter().chain(rest).fold(0.0, |sum, term| sum + term)
}
