//! One node's time series of metrics and events. It is sent between nodes in this JSON format:
//!
//! ```text
//!  [ [point, …], [[time, tone, text, shards], …] ]
//! ```
//!
//! New columns are only ever appended to a point, so nodes that run different releases remain
//! compatible.

use std::collections::{BTreeSet, VecDeque};

use serde_json::{Value, json};

use super::events::Event;

/// Maximum number of data points retained, which covers one hour.
const MAX_POINTS: usize = 720;
pub const MAX_EVENTS: usize = 500;

/// One value for each of `history::COLUMNS`. Latencies and percentages are `None` for an interval
/// without requests.
pub type DataPoint = Vec<Option<f64>>;

type EventFields = (u64, String, String, BTreeSet<u16>);

#[derive(Default)]
pub struct TimeSeries {
    /// The data points, oldest first.
    points: VecDeque<DataPoint>,
    pub events: VecDeque<Event>,
}

/// Returns a data point's timestamp, in seconds since the Unix epoch.
fn time(point: &[Option<f64>]) -> u64 {
    point.first().copied().flatten().unwrap_or(0.0) as u64
}

impl TimeSeries {
    pub fn add_point(&mut self, point: DataPoint) {
        // The clock may have jumped backward, so drop any points that are not older than the new
        // one.
        self.points.truncate(self.points.partition_point(|it| time(it) < time(&point)));
        self.points.push_back(point);
        self.points.drain(..self.points.len().saturating_sub(MAX_POINTS));
    }

    pub fn add_events(&mut self, events: impl IntoIterator<Item = Event>) {
        for event in events {
            if !self.events.contains(&event) {
                self.events.push_back(event);
            }
        }
        self.events.drain(..self.events.len().saturating_sub(MAX_EVENTS));
    }

    /// Returns the timestamp of the newest point, or 0 if there are none.
    pub fn latest_timestamp(&self) -> u64 {
        self.points.back().map_or(0, |point| time(point))
    }

    pub fn points_since(&self, since: u64) -> Value {
        self.points.iter().filter(|point| time(point) >= since).map(|point| json!(point)).collect()
    }

    /// Encodes the points and events at or after the Unix time `since`, in seconds, as JSON.
    pub fn encode(&self, since: u64) -> String {
        let events = self.events.iter().filter(|event| event.time / 1000 >= since);
        let events = events.map(|it| json!([it.time, it.tone, it.text, it.shards]));
        json!([self.points_since(since), events.collect::<Value>()]).to_string()
    }

    /// Adds the points and events from JSON produced by [`encode`](TimeSeries::encode).
    pub fn extend(&mut self, encoded: &str) -> serde_json::Result<()> {
        let (points, events): (Vec<DataPoint>, Vec<EventFields>) = serde_json::from_str(encoded)?;
        points.into_iter().for_each(|point| self.add_point(point));
        let event = |(time, tone, text, shards)| Event { time, tone, text, shards };
        self.add_events(events.into_iter().map(event));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_follows_the_last_hour_without_repeating_anything() {
        let mut own = TimeSeries::default();
        let mut copy = TimeSeries::default();
        for second in 0..1000_u32 {
            own.add_point(vec![Some(second.into()), None]);
            let time = u64::from(second) * 1000;
            let tone = String::new();
            let text = String::new();
            own.add_events([Event { time, tone, text, shards: BTreeSet::from([7]) }]);
            if second % 111 == 0 {
                copy.extend(&own.encode(copy.latest_timestamp())).unwrap();
            }
        }
        assert_eq!((own.points.len(), time(&own.points[0]), own.events.len()), (720, 280, 500));
        assert_eq!(copy.encode(0), own.encode(0));
    }
}
