//! Aggregates the scores of members that appear in several sorted sets.
//!
//! Floating-point sums depend on the order of addition, so scores are combined from the smallest
//! set to the largest, as in Redis.

/// How scores of the same member are combined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
    /// Sums the weights of the input sets that contain the member, ignoring its scores.
    Count,
}

impl Aggregate {
    /// Returns the weighted contribution of a score. The result is NaN if infinity is multiplied
    /// by 0.
    pub fn weighted_score(self, weight: f64, score: f64) -> f64 {
        match self {
            Aggregate::Count => weight,
            Aggregate::Sum | Aggregate::Min | Aggregate::Max => weight * score,
        }
    }

    /// Combines the score accumulated so far, which is `None` for the first set, with the next
    /// set's contribution.
    pub fn combine(self, accumulated: Option<f64>, score: f64) -> f64 {
        let Some(accumulated) = accumulated else { return nan_to_zero(score) };
        match self {
            Aggregate::Sum | Aggregate::Count => nan_to_zero(accumulated + score),
            Aggregate::Min if score < accumulated => score,
            Aggregate::Max if score > accumulated => score,
            Aggregate::Min | Aggregate::Max => accumulated,
        }
    }
}

/// Maps NaN to 0. NaN results from adding opposite infinities or multiplying infinity by 0.
pub fn nan_to_zero(number: f64) -> f64 {
    if number.is_nan() { 0.0 } else { number }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_are_weighed_and_combined() {
        let combine = |aggregate: Aggregate| {
            let first = aggregate.combine(None, aggregate.weighted_score(1.0, 7.0));
            aggregate.combine(Some(first), aggregate.weighted_score(2.0, 5.0))
        };
        let aggregates = [Aggregate::Sum, Aggregate::Min, Aggregate::Max, Aggregate::Count];
        assert_eq!(aggregates.map(combine), [17.0, 7.0, 10.0, 3.0]);
    }

    #[test]
    fn infinities_that_cancel_are_zero() {
        let high = f64::INFINITY;
        let low = f64::NEG_INFINITY;
        assert_eq!(Aggregate::Sum.combine(Some(high), low), 0.0);
        assert_eq!(Aggregate::Sum.combine(None, Aggregate::Sum.weighted_score(0.0, high)), 0.0);
        assert_eq!(Aggregate::Min.combine(Some(1.0), f64::NAN), 1.0);
    }
}
