//! Geographic coordinates, stored as the scores of a sorted set.
//!
//! ```text
//!  longitude, latitude ─▶ cell of a grid of 2^26 by 2^26 ─▶ 52 bits, interleaved ─▶ score
//! ```
//!
//! Nearby points usually have nearby scores, so a search only has to read a few score ranges.
//!
//! | module | contents |
//! |---|---|
//! | `grid` | grid cells and their numbering |
//! | `area` | circles and boxes, and the cells that cover them |

pub mod area;
mod grid;

#[cfg(test)]
mod tests;

use self::grid::{Cell, Grid};

/// The maximum supported latitude in degrees. The square grid excludes the poles.
pub const MAX_LATITUDE: f64 = 85.051_128_78;
pub const MAX_LONGITUDE: f64 = 180.0;

/// Number of score bits used for each coordinate.
const STEPS: u32 = 26;
const EARTH_RADIUS: f64 = 6_372_797.560_856;
const RADIANS: f64 = std::f64::consts::PI / 180.0;

/// A geographic position, as longitude and latitude in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

impl Point {
    /// Creates a point, or returns `None` if a coordinate is out of range.
    pub fn new(longitude: f64, latitude: f64) -> Option<Point> {
        let is_valid = longitude.abs() <= MAX_LONGITUDE && latitude.abs() <= MAX_LATITUDE;
        is_valid.then_some(Point { longitude, latitude })
    }

    /// Decodes a score into the center of its grid cell. As in Redis, negative scores map to the
    /// north-east corner.
    pub fn from_score(score: f64) -> Point {
        let bits = if score < 0.0 { score as i64 as u64 } else { score as u64 };
        Grid::SCORES.center(Cell { bits, steps: STEPS })
    }

    pub fn score(self) -> f64 {
        Grid::SCORES.cell_containing(self, STEPS).bits as f64
    }

    /// Returns the great-circle distance to `other` in meters.
    pub fn distance(self, other: Point) -> f64 {
        let from = self.latitude * RADIANS;
        let to = other.latitude * RADIANS;
        let longitude = ((other.longitude * RADIANS - self.longitude * RADIANS) / 2.0).sin();
        if longitude == 0.0 {
            return EARTH_RADIUS * (to - from).abs();
        }
        let latitude = ((to - from) / 2.0).sin();
        let square = latitude * latitude + from.cos() * to.cos() * longitude * longitude;
        2.0 * EARTH_RADIUS * square.sqrt().asin()
    }

    /// Returns the standard 11-character geohash. The last character is always `0`, because scores
    /// have only 52 bits.
    pub fn geohash(self) -> [u8; 11] {
        const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let bits = Grid::STANDARD.cell_containing(self, STEPS).bits;
        let mut text = [b'0'; 11];
        for (index, character) in text.iter_mut().take(10).enumerate() {
            *character = ALPHABET[(bits >> (47 - 5 * index)) as usize % ALPHABET.len()];
        }
        text
    }
}

/// A unit of length.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DistanceUnit {
    meters: f64,
}

impl DistanceUnit {
    pub const METERS: DistanceUnit = DistanceUnit { meters: 1.0 };

    pub fn parse(name: &[u8]) -> Option<DistanceUnit> {
        let units: [(&[u8], f64); 4] =
            [(b"m", 1.0), (b"km", 1000.0), (b"ft", 0.3048), (b"mi", 1609.34)];
        let mut units = units.into_iter();
        let found = units.find(|(unit, _)| name.eq_ignore_ascii_case(unit));
        found.map(|(_, meters)| DistanceUnit { meters })
    }

    pub fn to_meters(self, length: f64) -> f64 {
        length * self.meters
    }

    pub fn from_meters(self, length: f64) -> f64 {
        length / self.meters
    }
}
