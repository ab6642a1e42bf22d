//! The list of percentiles in `latency-tracking-info-percentiles`.

use super::super::kind::{SettingType, parse_list};
use super::super::refusal::InvalidValue;
use super::super::setting::Bounds;

/// A list of percentiles, each from 0 to 100.
#[derive(Clone, Debug, PartialEq)]
pub struct Percentiles(pub Vec<f64>);

impl SettingType for Percentiles {
    const SHAPE: &'static str = "numbers from 0 to 100, such as 50 99.9, or empty";

    fn parse(text: &str, _: Option<Bounds>) -> Result<Percentiles, InvalidValue> {
        let percentile = |word: &str| match word.parse::<f64>() {
            Ok(number) if (0.0..=100.0).contains(&number) => Ok(number),
            Ok(number) if !number.is_nan() => Err(InvalidValue::other(
                "latency-tracking-info-percentiles parameters should sit between [0.0,100.0]",
            )),
            _ => Err(InvalidValue::other("Invalid latency-tracking-info-percentiles parameters")),
        };
        parse_list(text, percentile).map(Percentiles)
    }

    fn show(&self) -> String {
        self.0.iter().map(f64::to_string).collect::<Vec<_>>().join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_printed_as_in_redis() {
        for (text, shown) in [("", ""), ("0 50.50 100.0", "0 50.5 100"), ("99.9", "99.9")] {
            assert_eq!(Percentiles::parse(text, None).unwrap().show(), shown);
        }
        for (text, why) in
            [("50 101", "between"), ("-1", "between"), ("a", "Invalid"), ("nan", "Invalid")]
        {
            let refusal = Percentiles::parse(text, None).unwrap_err();
            assert!(refusal.client_message().contains(why), "{text}");
        }
    }
}
