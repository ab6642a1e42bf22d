//! Geospatial commands, which operate on sorted sets whose scores encode coordinates.
//!
//! ```text
//!  points   GEOADD, GEOPOS, GEODIST, GEOHASH
//!  query    option parsing and replies shared by all searches
//!  radius   GEORADIUS, GEORADIUSBYMEMBER
//!  search   GEOSEARCH, GEOSEARCHSTORE
//! ```

pub(super) mod points;
mod query;
pub(super) mod radius;
pub(super) mod search;

use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::error::CommandError;
use aryavarth_resp::Reply;
use aryavarth_types::geo::{DistanceUnit, Point};
use aryavarth_types::score;

/// The distance unit argument, which several geospatial commands share.
const UNIT: Argument = arg::one_of(
    "unit",
    &[arg::token("m", "M"), arg::token("km", "KM"), arg::token("ft", "FT"), arg::token("mi", "MI")],
);

const LONGITUDE: Argument = arg::double("longitude");
const LATITUDE: Argument = arg::double("latitude");
const WITHCOORD: Argument = arg::token("withcoord", "WITHCOORD").optional();
const WITHDIST: Argument = arg::token("withdist", "WITHDIST").optional();
const WITHHASH: Argument = arg::token("withhash", "WITHHASH").optional();
const COUNT: Argument = arg::block(
    "count",
    &[arg::integer("count").token("COUNT"), arg::token("any", "ANY").optional()],
)
.optional();

const UNKNOWN_MEMBER: CommandError =
    CommandError::text("ERR could not decode requested zset member");

fn parse_point(longitude: &[u8], latitude: &[u8]) -> Result<Point, CommandError> {
    let longitude = score::parse(longitude).ok_or(CommandError::NotAFloat)?;
    let latitude = score::parse(latitude).ok_or(CommandError::NotAFloat)?;
    Point::new(longitude, latitude).ok_or_else(|| {
        CommandError::new(format!(
            "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
        ))
    })
}

fn parse_unit(name: &[u8]) -> Result<DistanceUnit, CommandError> {
    let error = CommandError::text("ERR unsupported unit provided. please use M, KM, FT, MI");
    DistanceUnit::parse(name).ok_or(error)
}

fn show_distance(distance: f64, reply: &mut Reply<'_>) {
    reply.bulk(format!("{distance:.4}").as_bytes());
}

fn show_point(point: Point, reply: &mut Reply<'_>) {
    reply.array_header(2);
    for degrees in [point.longitude, point.latitude] {
        let text = format!("{degrees:.17}");
        reply.preformatted_double(text.trim_end_matches('0').trim_end_matches('.').as_bytes());
    }
}
