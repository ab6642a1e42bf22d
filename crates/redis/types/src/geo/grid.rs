//! Geohash grids of 2^steps by 2^steps cells. A cell's number interleaves longitude and latitude
//! bits, with longitude in the most significant position.

use super::{MAX_LATITUDE, MAX_LONGITUDE, Point};

/// A cell of a grid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    pub(super) bits: u64,
    pub(super) steps: u32,
}

/// A grid that is symmetric around zero, defined by its maximum longitude and latitude.
pub(super) struct Grid {
    longitude: f64,
    latitude: f64,
}

/// The edges of a cell, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct CellBounds {
    pub(super) west: f64,
    pub(super) east: f64,
    pub(super) south: f64,
    pub(super) north: f64,
}

impl Grid {
    /// The grid used to encode points as sorted set scores.
    pub(super) const SCORES: Grid = Grid { longitude: MAX_LONGITUDE, latitude: MAX_LATITUDE };
    /// The grid used by standard geohashes, which extends to the poles.
    pub(super) const STANDARD: Grid = Grid { longitude: 180.0, latitude: 90.0 };

    /// Returns the cell that contains `point`, at a precision of `precision_bits` bits per
    /// coordinate.
    pub(super) fn cell_containing(&self, point: Point, precision_bits: u32) -> Cell {
        let place = |degrees: f64, most: f64| {
            ((degrees + most) / (most + most) * f64::from(1u32 << precision_bits)) as u32
        };
        let longitude = spread(place(point.longitude, self.longitude));
        Cell {
            bits: longitude << 1 | spread(place(point.latitude, self.latitude)),
            steps: precision_bits,
        }
    }

    pub(super) fn cell_bounds(&self, cell: Cell) -> CellBounds {
        let count = f64::from(1u32 << cell.steps);
        let degrees = |place: f64, most: f64| -most + place / count * (most + most);
        let (longitude, latitude) = cell.column_and_row();
        let longitude = f64::from(longitude);
        let latitude = f64::from(latitude);
        CellBounds {
            west: degrees(longitude, self.longitude),
            east: degrees(longitude + 1.0, self.longitude),
            south: degrees(latitude, self.latitude),
            north: degrees(latitude + 1.0, self.latitude),
        }
    }

    pub(super) fn center(&self, cell: Cell) -> Point {
        let edges = self.cell_bounds(cell);
        let longitude = self.longitude;
        let latitude = self.latitude;
        Point {
            longitude: ((edges.west + edges.east) / 2.0).clamp(-longitude, longitude),
            latitude: ((edges.south + edges.north) / 2.0).clamp(-latitude, latitude),
        }
    }
}

impl Cell {
    /// Returns the cell's column and row, counted from the south-west corner.
    fn column_and_row(self) -> (u32, u32) {
        (gather(self.bits >> 1), gather(self.bits))
    }

    /// Returns the cell at the given offsets to the east and north, wrapping around at the edges of
    /// the grid.
    pub(super) fn neighbor(self, east_offset: i32, north_offset: i32) -> Cell {
        let moved = |place: u32, by: i32| match by {
            0 => place,
            by => place.wrapping_add_signed(by) & ((1 << self.steps) - 1),
        };
        let (longitude, latitude) = self.column_and_row();
        let bits =
            spread(moved(longitude, east_offset)) << 1 | spread(moved(latitude, north_offset));
        Cell { bits, ..self }
    }

    /// Returns the half-open range of scores of the points in this cell.
    pub(super) fn score_range(self) -> (f64, f64) {
        let shift = 2 * (super::STEPS - self.steps);
        ((self.bits << shift) as f64, ((self.bits + 1) << shift) as f64)
    }
}

/// Spreads `bits` over the even bit positions of a `u64`, in preparation for interleaving.
fn spread(bits: u32) -> u64 {
    const HALVES: [(u32, u64); 5] = [
        (16, 0x0000_ffff_0000_ffff),
        (8, 0x00ff_00ff_00ff_00ff),
        (4, 0x0f0f_0f0f_0f0f_0f0f),
        (2, 0x3333_3333_3333_3333),
        (1, 0x5555_5555_5555_5555),
    ];
    HALVES.iter().fold(u64::from(bits), |bits, &(shift, mask)| (bits | bits << shift) & mask)
}

/// Extracts the even-numbered bits. This is the inverse of [`spread`].
fn gather(bits: u64) -> u32 {
    const HALVES: [(u32, u64); 5] = [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0f0f_0f0f_0f0f_0f0f),
        (4, 0x00ff_00ff_00ff_00ff),
        (8, 0x0000_ffff_0000_ffff),
        (16, 0x0000_0000_ffff_ffff),
    ];
    let lowest = bits & 0x5555_5555_5555_5555;
    HALVES.iter().fold(lowest, |bits, &(shift, mask)| (bits | bits >> shift) & mask) as u32
}
