//! Scores of members that several sorted sets have.
//!
//! Scores are combined from the smallest set to the largest, as in Redis, since sums of `f64`
//! depend on the order.

/// How scores of the same member are combined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
    /// The sum of the weights of the inputs with the member; their scores do not count.
    Count,
}

impl Aggregate {
    /// What a member with this score contributes. NaN for infinity times 0.
    pub fn weigh(self, weight: f64, score: f64) -> f64 {
        match self {
            Aggregate::Count => weight,
            Aggregate::Sum | Aggregate::Min | Aggregate::Max => weight * score,
        }
    }

    /// The score from that of smaller sets, `None` for the smallest one, and the contribution of
    /// the next set.
    pub fn combine(self, one: Option<f64>, other: f64) -> f64 {
        let Some(one) = one else { return number_or_zero(other) };
        match self {
            Aggregate::Sum | Aggregate::Count => number_or_zero(one + other),
            Aggregate::Min if other < one => other,
            Aggregate::Max if other > one => other,
            Aggregate::Min | Aggregate::Max => one,
        }
    }
}

/// Infinity less infinity counts as 0, and so does infinity times 0.
pub fn number_or_zero(number: f64) -> f64 {
    if number.is_nan() { 0.0 } else { number }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_are_weighed_and_combined() {
        let combine = |aggregate: Aggregate| {
            let first = aggregate.combine(None, aggregate.weigh(1.0, 7.0));
            aggregate.combine(Some(first), aggregate.weigh(2.0, 5.0))
        };
        let aggregates = [Aggregate::Sum, Aggregate::Min, Aggregate::Max, Aggregate::Count];
        assert_eq!(aggregates.map(combine), [17.0, 7.0, 10.0, 3.0]);
    }

    #[test]
    fn infinities_that_cancel_are_zero() {
        let high = f64::INFINITY;
        let low = f64::NEG_INFINITY;
        assert_eq!(Aggregate::Sum.combine(Some(high), low), 0.0);
        assert_eq!(Aggregate::Sum.combine(None, Aggregate::Sum.weigh(0.0, high)), 0.0);
        assert_eq!(Aggregate::Min.combine(Some(1.0), f64::NAN), 1.0);
    }
}
