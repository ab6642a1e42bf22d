//! Score ranges such as `(1 +inf` and lexicographic member ranges such as `[a (b`.

use crate::score;

/// One end of an interval.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bound<T> {
    /// A bound below all values, written `-` in a lexicographic range.
    Lowest,
    /// A bound above all values, written `+` in a lexicographic range.
    Highest,
    /// An inclusive bound.
    Included(T),
    /// An exclusive bound.
    Excluded(T),
}

/// The values between two bounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Interval<T> {
    pub min: Bound<T>,
    pub max: Bound<T>,
}

impl<T: PartialOrd> Interval<T> {
    /// Returns whether the interval starts after `value`.
    pub fn starts_after(&self, value: &T) -> bool {
        match &self.min {
            Bound::Lowest => false,
            Bound::Highest => true,
            Bound::Included(min) => value < min,
            Bound::Excluded(min) => value <= min,
        }
    }

    /// Returns whether the interval ends before `value`.
    pub fn ends_before(&self, value: &T) -> bool {
        match &self.max {
            Bound::Lowest => true,
            Bound::Highest => false,
            Bound::Included(max) => value > max,
            Bound::Excluded(max) => value >= max,
        }
    }

    pub fn contains(&self, value: &T) -> bool {
        !self.starts_after(value) && !self.ends_before(value)
    }
}

impl Interval<f64> {
    /// Parses score bounds such as `5`, `(5` and `-inf`. Returns `None` if either is not a number.
    pub fn parse_score_range(min: &[u8], max: &[u8]) -> Option<Interval<f64>> {
        let bound = |text: &[u8]| match text {
            [b'(', score @ ..] => score::parse_bound(score).map(Bound::Excluded),
            score => score::parse_bound(score).map(Bound::Included),
        };
        Some(Interval { min: bound(min)?, max: bound(max)? })
    }
}

impl<'a> Interval<&'a [u8]> {
    /// Parses lexicographic bounds such as `[a`, `(a`, `-` and `+`. Returns `None` if either is
    /// malformed.
    pub fn parse_lex_range(min: &'a [u8], max: &'a [u8]) -> Option<Interval<&'a [u8]>> {
        Some(Interval { min: member_bound(min)?, max: member_bound(max)? })
    }
}

fn member_bound(text: &[u8]) -> Option<Bound<&[u8]>> {
    match text {
        b"-" => Some(Bound::Lowest),
        b"+" => Some(Bound::Highest),
        [b'[', member @ ..] => Some(Bound::Included(member)),
        [b'(', member @ ..] => Some(Bound::Excluded(member)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_of_scores() {
        let has = |min: &str, max: &str, score: f64| {
            Interval::parse_score_range(min.as_bytes(), max.as_bytes())
                .map(|range| range.contains(&score))
        };
        assert_eq!(has("1", "2", 1.0), Some(true));
        assert_eq!(has("(1", "2", 1.0), Some(false));
        assert_eq!(has("1", "(2", 2.0), Some(false));
        assert_eq!(has("2", "1", 1.5), Some(false));
        assert_eq!(has("-inf", "+inf", f64::INFINITY), Some(true));
        assert_eq!(has("(", "1", 0.5), Some(true));
        assert_eq!(has("[1", "2", 1.0), None);
        assert_eq!(has("1", "nan", 1.0), None);
    }

    #[test]
    fn intervals_of_members() {
        let has = |min: &'static str, max: &'static str, member: &'static str| {
            Interval::parse_lex_range(min.as_bytes(), max.as_bytes())
                .map(|range| range.contains(&member.as_bytes()))
        };
        assert_eq!(has("-", "+", ""), Some(true));
        assert_eq!(has("[a", "(c", "a"), Some(true));
        assert_eq!(has("(a", "(c", "a"), Some(false));
        assert_eq!(has("[a", "(c", "c"), Some(false));
        assert_eq!(has("+", "-", "a"), Some(false));
        assert_eq!(has("+", "+", "a"), Some(false));
        assert_eq!(has("a", "+", "a"), None);
        assert_eq!(has("-", "", "a"), None);
    }
}
