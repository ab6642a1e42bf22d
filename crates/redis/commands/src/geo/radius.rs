//! The deprecated `GEORADIUS` and `GEORADIUSBYMEMBER` commands, which `GEOSEARCH` supersedes.

use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::CommandResult;
use aryavarth_keyspace::handles::sorted_set::GeoSet;
use aryavarth_resp::{Args, Arguments, Reply};

use super::query::{GeoCommand, GeoQuery, GeoStoreMode, find_store_key};
use super::{COUNT, LATITUDE, LONGITUDE, UNIT, WITHCOORD, WITHDIST, WITHHASH};
use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("georadius", georadius)
        .arity(-6)
        .flags("write denyoom")
        .key(1, "RO access")
        .key_after(("STORE", 6), |args| stored_in(args, 6, GeoStoreMode::Points), "OW update")
        .key_after(
            ("STOREDIST", 6),
            |args| stored_in(args, 6, GeoStoreMode::Distances),
            "OW update",
        )
        .counts_hits()
        .docs(
            "Finds the points in a circle around coordinates, and can store them",
            "3.2.0",
            "O(M*log M) for M points in up to nine grid cells around the area",
        )
        .deprecated("6.2.0", "`GEOSEARCH ... BYRADIUS`, or `GEOSEARCHSTORE`")
        .arguments(&[
            arg::KEY,
            LONGITUDE,
            LATITUDE,
            arg::double("radius"),
            UNIT,
            WITHCOORD,
            WITHDIST,
            WITHHASH,
            COUNT_WITH_LATER_ANY,
            arg::ORDER,
            arg::key("key", 1).token("STORE").optional(),
            arg::key("key", 2).token("STOREDIST").optional(),
        ]),
    Command::new("georadius_ro", georadius_ro)
        .arity(-6)
        .flags("readonly")
        .key(1, "RO access")
        .docs(
            "Finds the points in a circle around coordinates",
            "3.2.10",
            "O(M*log M) for M points in up to nine grid cells around the area",
        )
        .deprecated("6.2.0", "`GEOSEARCH ... BYRADIUS`")
        .arguments(&[
            arg::KEY,
            LONGITUDE,
            LATITUDE,
            arg::double("radius"),
            UNIT,
            WITHCOORD,
            WITHDIST,
            WITHHASH,
            COUNT_WITH_LATER_ANY,
            arg::ORDER,
        ]),
    Command::new("georadiusbymember", georadiusbymember)
        .arity(-5)
        .flags("write denyoom")
        .key(1, "RO access")
        .key_after(("STORE", 5), |args| stored_in(args, 5, GeoStoreMode::Points), "OW update")
        .key_after(
            ("STOREDIST", 5),
            |args| stored_in(args, 5, GeoStoreMode::Distances),
            "OW update",
        )
        .counts_hits()
        .docs(
            "Finds the points in a circle around a member, and can store them",
            "3.2.0",
            "O(M*log M) for M points in up to nine grid cells around the area",
        )
        .deprecated("6.2.0", "`GEOSEARCH ... FROMMEMBER ... BYRADIUS`, or `GEOSEARCHSTORE`")
        .arguments(&[
            arg::KEY,
            arg::string("member"),
            arg::double("radius"),
            UNIT,
            WITHCOORD,
            WITHDIST,
            WITHHASH,
            COUNT,
            arg::ORDER,
            arg::key("key", 1).token("STORE").optional(),
            arg::key("key", 2).token("STOREDIST").optional(),
        ]),
    Command::new("georadiusbymember_ro", georadiusbymember_ro)
        .arity(-5)
        .flags("readonly")
        .key(1, "RO access")
        .docs(
            "Finds the points in a circle around a member",
            "3.2.10",
            "O(M*log M) for M points in up to nine grid cells around the area",
        )
        .deprecated("6.2.0", "`GEOSEARCH ... FROMMEMBER ... BYRADIUS`")
        .arguments(&[
            arg::KEY,
            arg::string("member"),
            arg::double("radius"),
            UNIT,
            WITHCOORD,
            WITHDIST,
            WITHHASH,
            COUNT,
            arg::ORDER,
        ]),
];

const COUNT_WITH_LATER_ANY: Argument = arg::block(
    "count",
    &[arg::integer("count").token("COUNT"), arg::token("any", "ANY").optional().since("6.2.0")],
)
.optional();

/// Returns the argument index of the destination key, provided that the `STORE` or `STOREDIST`
/// option that takes effect matches `scores`.
fn stored_in(args: &dyn Arguments, from: usize, scores: GeoStoreMode) -> Option<usize> {
    find_store_key(args, from).filter(|(_, stored)| *stored == scores).map(|(number, _)| number)
}

/// `GEORADIUS key longitude latitude radius unit [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count
/// [ANY]] [ASC | DESC] [STORE key | STOREDIST key]`
fn georadius(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    around_point(cx, args, GeoCommand::Radius, reply)
}

/// `GEORADIUS_RO`, the read-only variant of `GEORADIUS` without `STORE` and `STOREDIST`.
fn georadius_ro(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    around_point(cx, args, GeoCommand::ReadOnlyRadius, reply)
}

fn around_point(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    taker: GeoCommand,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let index = GeoSet::open(cx, &args[1], &[])?;
    let mut query = GeoQuery::new(taker, args);
    query.set_center(&args[2], &args[3])?;
    query.set_radius(&args[4], &args[5])?;
    query.parse(args.starting_at(6), None)?;
    query.run(cx, index.as_ref(), reply)
}

/// `GEORADIUSBYMEMBER key member radius unit …`, with the options of `GEORADIUS`.
fn georadiusbymember(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    around_member(cx, args, GeoCommand::Radius, reply)
}

/// `GEORADIUSBYMEMBER_RO`, the read-only variant of `GEORADIUSBYMEMBER` without `STORE` and
/// `STOREDIST`.
fn georadiusbymember_ro(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    around_member(cx, args, GeoCommand::ReadOnlyRadius, reply)
}

fn around_member(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    taker: GeoCommand,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let index = GeoSet::open(cx, &args[1], &[&args[2]])?;
    let set = index.as_ref().map(GeoSet::center_candidates);
    let mut query = GeoQuery::new(taker, args);
    // If the key does not exist, Redis does not check the radius.
    if set.is_some() {
        query.set_center_member(set, &args[2])?;
        query.set_radius(&args[3], &args[4])?;
    }
    query.parse(args.starting_at(5), set)?;
    query.run(cx, index.as_ref(), reply)
}
