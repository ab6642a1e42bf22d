//! `GEOSEARCH` and `GEOSEARCHSTORE`.

use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::sorted_set::GeoSet;
use aryavarth_resp::{Args, Reply};

use super::query::{GeoCommand, GeoQuery};
use super::{COUNT, LATITUDE, LONGITUDE, UNIT, WITHCOORD, WITHDIST, WITHHASH};
use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("geosearch", geosearch)
        .arity(-7)
        .flags("readonly")
        .key(1, "RO access")
        .docs(
            "Finds the points in a circle or a rectangle",
            "6.2.0",
            "O(M*log M) for M points in up to nine grid cells around the area",
        )
        .arguments(&[arg::KEY, FROM, BY, arg::ORDER, COUNT, WITHCOORD, WITHDIST, WITHHASH]),
    Command::new("geosearchstore", geosearchstore)
        .arity(-8)
        .flags("write denyoom")
        .key(1, "OW update")
        .key(2, "RO access")
        .counts_hits()
        .docs(
            "Writes the result of GEOSEARCH to a key",
            "6.2.0",
            "O(M*log M) for M points in up to nine grid cells around the area",
        )
        .arguments(&[
            arg::key("destination", 0),
            arg::key("source", 1),
            FROM,
            BY,
            arg::ORDER,
            COUNT,
            arg::token("storedist", "STOREDIST").optional(),
        ]),
];

const FROM: Argument = arg::one_of(
    "from",
    &[
        arg::string("member").token("FROMMEMBER"),
        arg::block("longitude_latitude", &[LONGITUDE, LATITUDE]).token("FROMLONLAT"),
    ],
);
const BY: Argument = arg::one_of(
    "by",
    &[
        arg::block("circle", &[arg::double("radius").token("BYRADIUS"), UNIT]),
        arg::block("box", &[arg::double("width").token("BYBOX"), arg::double("height"), UNIT]),
    ],
);

/// Opens the geospatial index at `key`, and loads the member that `FROMMEMBER` names.
fn open<'k>(
    cx: &mut Context<'_, '_>,
    key: &'k [u8],
    options: Args<'_>,
) -> Result<Option<GeoSet<'k>>, CommandError> {
    let places = (1..options.len()).filter(|at| options.matches_keyword(at - 1, "FROMMEMBER"));
    let centers: Vec<&[u8]> = places.filter_map(|at| options.get(at)).collect();
    GeoSet::open(cx, key, &centers)
}

/// `GEOSEARCH key FROMMEMBER member | FROMLONLAT longitude latitude BYRADIUS radius unit | BYBOX
/// width height unit [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]`
fn geosearch(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let index = open(cx, &args[1], args.starting_at(2))?;
    let mut query = GeoQuery::new(GeoCommand::Search, args);
    query.parse(args.starting_at(2), index.as_ref().map(GeoSet::center_candidates))?;
    query.run(cx, index.as_ref(), reply)
}

/// `GEOSEARCHSTORE destination source …`, which takes `STOREDIST` and the options of `GEOSEARCH`
/// other than `WITHCOORD`, `WITHDIST` and `WITHHASH`.
fn geosearchstore(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let index = open(cx, &args[2], args.starting_at(3))?;
    let mut query = GeoQuery::new(GeoCommand::SearchStore, args);
    query.set_destination_key(args.get(1));
    query.parse(args.starting_at(3), index.as_ref().map(GeoSet::center_candidates))?;
    query.run(cx, index.as_ref(), reply)
}
