//! Tests geospatial encoding and searches. The expected values come from Redis 7.0.

use proptest::prelude::*;

use super::area::{Area, Shape};
use super::*;

/// Counts the points that a search finds when it reads only the score ranges that cover `area`.
fn count_found(scores: &[f64], area: &Area) -> usize {
    let read =
        area.score_ranges().flat_map(|range| scores.iter().filter(move |it| range.contains(it)));
    read.filter_map(|score| area.distance_if_inside(Point::from_score(*score))).count()
}

fn point(longitude: f64, latitude: f64) -> Point {
    Point::new(longitude, latitude).unwrap()
}

fn palermo() -> Point {
    point(13.361_389, 38.115_556)
}

fn catania() -> Point {
    point(15.087_269, 37.502_669)
}

#[test]
fn scores_are_those_of_redis() {
    assert_eq!(palermo().score(), 3_479_099_956_230_698.0);
    assert_eq!(catania().score(), 3_479_447_370_796_909.0);
    assert_eq!(point(-180.0, -MAX_LATITUDE).score(), 0.0);
    let center = Point::from_score(palermo().score());
    assert_eq!(center, point(13.361_389_338_970_184, 38.115_556_395_496_3));
}

#[test]
fn points_at_the_edge_stay_there() {
    let corner = point(180.0, MAX_LATITUDE);
    assert_eq!(corner.score(), 13_510_798_882_111_488.0);
    assert_eq!(Point::from_score(corner.score()), corner);
    assert_eq!(Point::from_score(-110.0), corner);
}

#[test]
fn points_out_of_range() {
    assert_eq!(Point::new(180.1, 0.0), None);
    assert_eq!(Point::new(0.0, -85.06), None);
    assert_eq!(Point::new(f64::INFINITY, 0.0), None);
}

#[test]
fn distances() {
    let [from, to] = [palermo(), catania()].map(|point| Point::from_score(point.score()));
    assert_eq!(format!("{:.4}", from.distance(to)), "166274.1516");
    assert_eq!(
        format!("{:.4}", DistanceUnit::parse(b"KM").unwrap().from_meters(1_500.0)),
        "1.5000"
    );
    assert_eq!(DistanceUnit::parse(b"yd"), None);
}

#[test]
fn geohashes() {
    assert_eq!(&Point::from_score(palermo().score()).geohash(), b"sqc8b49rny0");
    assert_eq!(&Point::from_score(catania().score()).geohash(), b"sqdtr74hyu0");
}

#[test]
fn search_wraps_around_the_antimeridian() {
    let near_the_edge = point(179.999, 10.0);
    let scores = [point(-179.999, 10.0).score()];
    let area = Area { center: near_the_edge, shape: Shape::Circle { radius: 1_000.0 } };
    assert_eq!(count_found(&scores, &area), 1);
}

proptest! {
    #[test]
    fn a_search_finds_what_is_in_the_area(
        places in prop::collection::vec((-20.0..20.0f64, -20.0..20.0f64), 1..60),
        center in (-180.0..180.0f64, -60.0..60.0f64),
        exponent in 2.0..6.0f64,
        is_box: bool,
    ) {
        let radius = 10f64.powf(exponent);
        let center = point(center.0, center.1);
        let shape = match is_box {
            true => Shape::Box { width: radius, height: 2.0 * radius },
            false => Shape::Circle { radius },
        };
        let area = Area { center, shape };
        // Scatter points around the center at distances comparable to the search radius.
        let scale = radius / 2_000_000.0;
        let near = places.iter().filter_map(|(east, north)| {
            Point::new(center.longitude + east * scale, center.latitude + north * scale)
        });
        let scores: Vec<f64> = near.map(Point::score).collect();
        let inside = scores.iter().filter(|score| area.distance_if_inside(Point::from_score(**score)).is_some());
        prop_assert_eq!(count_found(&scores, &area), inside.count());
    }
}
