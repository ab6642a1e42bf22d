//! Loads the members of a sorted set that a geospatial search needs.
//!
//! A search area is covered by up to nine grid cells, each of which is a range of scores. Only the
//! members in those ranges are read.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use aryavarth_types::geo::Point;
use aryavarth_types::geo::area::Area;
use aryavarth_types::sorted_set::SortedSet;

use crate::Context;
use crate::error::CommandError;
use crate::handles::map::CollectionMap;

/// A sorted set whose scores encode geographic coordinates.
pub struct GeoSet<'k> {
    map: CollectionMap<'k, SortedSet>,
    centers: SortedSet,
}

impl<'k> GeoSet<'k> {
    /// Opens the sorted set at `key` for a geospatial search, or returns `None` if it does not
    /// exist. `centers` lists the members that may serve as the center.
    pub fn open(
        cx: &mut Context<'_, '_>,
        key: &'k [u8],
        centers: &[&[u8]],
    ) -> Result<Option<GeoSet<'k>>, CommandError> {
        let mut map = CollectionMap::<SortedSet>::open_for_names(cx, key, centers.len())?;
        let mut found = BTreeMap::new();
        for &center in centers {
            found.extend(map.get(cx, center)?.map(|score| (center, score)));
        }
        Ok(map.exists().then(|| GeoSet { map, centers: found.into_iter().collect() }))
    }

    /// Returns the members that were named as possible search centers when the set was opened.
    /// Names that are not in the set are omitted.
    pub fn center_candidates(&self) -> &SortedSet {
        &self.centers
    }

    /// Returns the members within `area`. `enough` is the number of matches after which the search
    /// stops.
    pub fn members_in_area(
        &self,
        cx: &mut Context<'_, '_>,
        area: &Area,
        enough: usize,
    ) -> Result<Vec<GeoMatch>, CommandError> {
        let mut found = Vec::new();
        for scores in area.score_ranges() {
            if found.len() >= enough {
                break;
            }
            self.map.view(cx).range_by_score(&scores, |member, score| {
                let point = Point::from_score(score);
                if let Some(distance) = area.distance_if_inside(point) {
                    found.push(GeoMatch { member: member.to_vec(), score, point, distance });
                }
                if found.len() < enough {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            })?;
        }
        Ok(found)
    }
}

/// A member found within the search area.
pub struct GeoMatch {
    pub member: Vec<u8>,
    pub score: f64,
    pub point: Point,
    /// The distance from the center of the search area, in meters.
    pub distance: f64,
}
