//! Finds the members of a sorted set that are located within a geographic area.

use super::Point;
use super::area::Area;
use crate::sorted_set::SortedSet;

/// A member found within the search area.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct GeoMatch<'s> {
    pub member: &'s [u8],
    pub score: f64,
    pub point: Point,
    /// The distance from the center of the search area, in meters.
    pub distance: f64,
}

/// Returns the members within `area` in no particular order, stopping once `enough` have been
/// found.
pub fn search<'s>(set: &'s SortedSet, area: &Area, enough: usize) -> Vec<GeoMatch<'s>> {
    let mut found = Vec::new();
    for interval in area.score_ranges() {
        for (member, score) in set.slice(set.rank_range_by_score(&interval)) {
            let point = Point::from_score(score);
            if let Some(distance) = area.distance_if_inside(point) {
                found.push(GeoMatch { member, score, point, distance });
                if found.len() >= enough {
                    return found;
                }
            }
        }
    }
    found
}
