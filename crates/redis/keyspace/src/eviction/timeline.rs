//! A bounded history of timestamps that is dense for the last few seconds and sparser further back,
//! so that the age of any event is known with roughly the same relative precision.
//!
//! ```text
//!  ──┬───────────────┬───────┬───┬─┬┬┬▶ now
//! ```

use std::time::Duration;

/// A timestamp and the value observed at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimelinePoint<T> {
    pub at: Duration,
    pub value: T,
}

/// A history of at most `capacity` timestamped values, oldest first.
#[derive(Debug)]
pub struct Timeline<T> {
    points: Vec<TimelinePoint<T>>,
    capacity: usize,
}

impl<T> Timeline<T> {
    pub fn new(capacity: usize) -> Timeline<T> {
        assert!(capacity >= 2, "one point is dropped for another");
        Timeline { points: Vec::new(), capacity }
    }

    pub fn points(&self) -> &[TimelinePoint<T>] {
        &self.points
    }

    /// Appends a point for the current time. If the timeline is full, this first removes the point
    /// that contributes least to its precision, and returns the index of the removed point.
    pub fn add(&mut self, at: Duration, value: T) -> Option<usize> {
        let dropped = (self.points.len() == self.capacity).then(|| self.most_redundant_point(at));
        if let Some(dropped) = dropped {
            self.points.remove(dropped);
        }
        self.points.push(TimelinePoint { at, value });
        dropped
    }

    /// Returns the index of the point whose neighbors are closest together relative to their age.
    /// The oldest point is never chosen, so that the whole period stays covered.
    fn most_redundant_point(&self, now: Duration) -> usize {
        let gap = |index: usize| {
            let before = self.points[index - 1].at;
            let after = self.points.get(index + 1).map_or(now, |point| point.at);
            let age = now.saturating_sub(before).as_secs_f64().max(1e-9);
            after.saturating_sub(before).as_secs_f64() / age
        };
        (1..self.points.len()).min_by(|a, b| gap(*a).total_cmp(&gap(*b))).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_are_known_with_the_same_relative_precision() {
        let mut timeline = Timeline::new(15);
        const DAY: u64 = 86_400;
        for second in 0..DAY {
            timeline.add(Duration::from_secs(second), ());
        }
        assert_eq!(timeline.points().len(), 15);
        let ages: Vec<u64> = timeline.points().iter().map(|it| DAY - it.at.as_secs()).collect();
        assert_eq!((ages[0], ages[14]), (DAY, 1));
        assert!(ages.windows(2).all(|pair| pair[0] <= pair[1] * 4), "{ages:?}");
    }
}
