//! The `save` setting, which determines when the RDB file is written.

use super::super::kind::SettingType;
use super::super::refusal::InvalidValue;
use super::super::setting::Bounds;

/// The conditions that trigger a save, each as a number of seconds and a number of changes since
/// the last save.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavePoints(Vec<[u64; 2]>);

impl SavePoints {
    pub fn redis_default() -> SavePoints {
        SavePoints(vec![[3600, 1], [300, 100], [60, 10_000]])
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether any save point has reached both its time and its number of changes.
    pub fn is_save_due(&self, seconds: u64, changes: u64) -> bool {
        self.0.iter().any(|[after, least]| seconds > *after && changes >= *least)
    }
}

impl SettingType for SavePoints {
    const SHAPE: &'static str = "any number of SECONDS CHANGES";
    const EXAMPLES: &'static [&'static str] = &["3600 1 300 100"];

    fn parse(text: &str, _: Option<Bounds>) -> Result<SavePoints, InvalidValue> {
        let number = |word: &str| u64::try_from(word.parse::<i64>().ok()?).ok();
        let numbers: Option<Vec<u64>> = text.split_whitespace().map(number).collect();
        match numbers.as_deref().map(<[u64]>::as_chunks::<2>) {
            Some((points, [])) if points.iter().all(|[seconds, _]| *seconds > 0) => {
                Ok(SavePoints(points.to_vec()))
            }
            _ => Err(InvalidValue::other("Invalid save parameters")),
        }
    }

    fn show(&self) -> String {
        self.0.iter().flatten().map(u64::to_string).collect::<Vec<_>>().join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_needs_its_time_and_its_changes() {
        let points = SavePoints::parse("60 1 10 100", None).unwrap();
        let reached = |seconds, changes| points.is_save_due(seconds, changes);
        assert!(reached(61, 1) && reached(11, 100));
        assert!(!reached(60, 99) && !reached(10, 100) && !reached(1000, 0));
        assert!(!SavePoints::default().is_save_due(1000, 1000));
    }
}
