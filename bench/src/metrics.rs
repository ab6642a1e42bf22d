//! The metrics of a benchmark run, and their medians over several runs.

use std::collections::BTreeMap;

/// The metrics of one run, keyed by name.
pub type Figures = BTreeMap<String, f64>;

/// Returns the median of `values`, averaging the two middle ones if their count is even.
pub fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_unstable_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => None,
        n if n % 2 == 1 => Some(values[middle]),
        _ => Some(f64::midpoint(values[middle - 1], values[middle])),
    }
}

/// Returns the median of each metric across `runs`.
pub fn medians(runs: &[Figures]) -> Figures {
    let mut names: Vec<&String> = runs.iter().flat_map(BTreeMap::keys).collect();
    names.sort_unstable();
    names.dedup();
    let of = |name: &String| median(runs.iter().filter_map(|run| run.get(name).copied()).collect());
    names.into_iter().filter_map(|name| Some((name.clone(), of(name)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians_are_taken_name_by_name() {
        let run = |a: f64| Figures::from([("a".to_owned(), a)]);
        assert_eq!(medians(&[run(3.0), run(1.0), run(2.0)])["a"], 2.0);
        assert_eq!(medians(&[run(3.0), run(1.0)])["a"], 2.0);
        assert!(medians(&[]).is_empty());
    }
}
