//! Circles and boxes around a point, and the cells of the grid that cover them.

use super::grid::{Cell, Grid};
use super::{EARTH_RADIUS, Point, RADIANS, STEPS};
use crate::sorted_set::interval::{Bound, Interval};

/// Half the length of the equator in the map projection underlying the grid, in meters.
const HALF_EQUATOR: f64 = 20_037_726.37;
/// The `(east, north)` offsets of a cell's neighbors. They are listed in Redis's order, which
/// determines the order of unsorted results.
const NEIGHBORS: [(i32, i32); 8] =
    [(0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// The shape of an area. All lengths are in meters.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// A search area: a circle or box centered on a point.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Area {
    pub center: Point,
    pub shape: Shape,
}

impl Area {
    /// Returns the distance in meters from the center to `point`, or `None` if the point is outside
    /// the area.
    pub fn distance_if_inside(&self, point: Point) -> Option<f64> {
        let distance = self.center.distance(point);
        let is_inside = match self.shape {
            Shape::Circle { radius } => distance <= radius,
            Shape::Box { width, height } => {
                let same_longitude = Point { latitude: self.center.latitude, ..point };
                let same_latitude = Point { longitude: self.center.longitude, ..point };
                point.distance(same_longitude) <= height / 2.0
                    && point.distance(same_latitude) <= width / 2.0
            }
        };
        is_inside.then_some(distance)
    }

    /// Returns non-overlapping score ranges, one per grid cell, that together cover the area.
    pub fn score_ranges(&self) -> impl Iterator<Item = Interval<f64>> {
        self.cells().into_iter().map(|cell| {
            let (min, max) = cell.score_range();
            Interval { min: Bound::Included(min), max: Bound::Excluded(max) }
        })
    }

    /// Returns the distinct grid cells that may contain points in the area.
    fn cells(&self) -> Vec<Cell> {
        let grid = Grid::SCORES;
        let (half_width, half_height, reach) = match self.shape {
            Shape::Circle { radius } => (radius, radius, radius),
            Shape::Box { width, height } => {
                (width / 2.0, height / 2.0, (width / 2.0).hypot(height / 2.0))
            }
        };
        let Point { longitude, latitude } = self.center;
        let height = half_height / EARTH_RADIUS / RADIANS;
        let north = latitude + height;
        let south = latitude - height;
        // Use the edge nearest the pole, because circles of latitude are shorter there.
        let nearest_pole = if latitude < 0.0 { south } else { north };
        let width = half_width / EARTH_RADIUS / (nearest_pole * RADIANS).cos() / RADIANS;
        let west = longitude - width;
        let east = longitude + width;

        let mut steps = steps_for(reach, latitude);
        let mut cell = grid.cell_containing(self.center, steps);
        let is_covered = grid.cell_bounds(cell.neighbor(0, 1)).north >= north
            && grid.cell_bounds(cell.neighbor(0, -1)).south <= south
            && grid.cell_bounds(cell.neighbor(1, 0)).east >= east
            && grid.cell_bounds(cell.neighbor(-1, 0)).west <= west;
        if steps > 1 && !is_covered {
            steps -= 1;
            cell = grid.cell_containing(self.center, steps);
        }
        let edges = grid.cell_bounds(cell);
        let is_needed = |(to_east, to_north): (i32, i32)| {
            steps < 2
                || !(to_north < 0 && edges.south < south
                    || to_north > 0 && edges.north > north
                    || to_east < 0 && edges.west < west
                    || to_east > 0 && edges.east > east)
        };
        let mut cells = vec![cell];
        for (to_east, to_north) in NEIGHBORS.into_iter().filter(|direction| is_needed(*direction)) {
            let neighbor = cell.neighbor(to_east, to_north);
            if !cells.contains(&neighbor) {
                cells.push(neighbor);
            }
        }
        cells
    }
}

/// Returns the grid precision, in bits per coordinate, at which a cell is roughly `reach` meters
/// across.
fn steps_for(mut reach: f64, latitude: f64) -> u32 {
    if reach == 0.0 {
        return STEPS;
    }
    let mut steps = 1;
    while reach < HALF_EQUATOR {
        reach *= 2.0;
        steps += 1;
    }
    // Use a coarser grid near the poles, where cells are narrower.
    let margin = 2 + i32::from(latitude.abs() > 66.0) + i32::from(latitude.abs() > 80.0);
    (steps - margin).clamp(1, STEPS as i32) as u32
}
