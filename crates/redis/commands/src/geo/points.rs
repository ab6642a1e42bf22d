//! Commands that add and look up individual locations: `GEOADD`, `GEOPOS`, `GEODIST` and `GEOHASH`.

use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::geo::{DistanceUnit, Point};
use aryavarth_types::sorted_set::{PresenceCondition, ZaddCondition};

use super::{LATITUDE, LONGITUDE, UNIT, parse_point, parse_unit, show_distance, show_point};
use crate::definition::Command;
use crate::keywords::parse_leading_flags;
use crate::sorted_set::{ZaddReply, add_members_and_reply};

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("geoadd", geoadd)
        .arity(-5)
        .flags("write denyoom")
        .key(1, "RW update")
        .docs(
            "Writes named points on the earth into a sorted set",
            "3.2.0",
            "O(log N) per point, with N stored elements",
        )
        .arguments(&[
            arg::KEY,
            arg::NX_OR_XX.since("6.2.0"),
            arg::token("change", "CH").optional().since("6.2.0"),
            arg::block("longitude_latitude_member", &[LONGITUDE, LATITUDE, arg::string("member")])
                .multiple(),
        ]),
    Command::new("geodist", geodist)
        .arity(-4)
        .flags("readonly")
        .key(1, "RO access")
        .docs(
            "Measures how far two stored points are apart",
            "3.2.0",
            "O(log N) with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("member1"), arg::string("member2"), UNIT.optional()]),
    Command::new("geohash", geohash)
        .arity(-2)
        .flags("readonly")
        .key(1, "RO access")
        .docs(
            "Encodes stored points as geohashes of 11 characters",
            "3.2.0",
            "O(log N) per point, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("member").multiple()]),
    Command::new("geopos", geopos)
        .arity(-2)
        .flags("readonly")
        .key(1, "RO access")
        .docs(
            "Reads the coordinates of stored points",
            "3.2.0",
            "O(log N) per point, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("member").multiple()]),
];

/// `GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member …]`
fn geoadd(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (given, rest) = parse_leading_flags(args.starting_at(2), ["NX", "XX", "CH"]);
    let presence = match given {
        [true, true, _] => return Err(CommandError::Syntax),
        [true, ..] => PresenceCondition::Absent,
        [_, true, _] => PresenceCondition::Present,
        _ => PresenceCondition::Any,
    };
    if rest.is_empty() || !rest.len().is_multiple_of(3) {
        return Err(CommandError::Syntax);
    }
    let mut pairs: Vec<(&[u8], f64)> = Vec::with_capacity(rest.len() / 3);
    let mut words = rest.iter();
    while let (Some(longitude), Some(latitude), Some(member)) =
        (words.next(), words.next(), words.next())
    {
        pairs.push((member, parse_point(longitude, latitude)?.score()));
    }
    let answer = if given[2] { ZaddReply::Changed } else { ZaddReply::Added };
    add_members_and_reply(
        cx,
        &args[1],
        &pairs,
        ZaddCondition { presence, ..ZaddCondition::default() },
        answer,
        reply,
    )
}

/// Returns the coordinates of each member, or `None` for members that do not exist.
fn points(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    members: &[&[u8]],
) -> Result<Vec<Option<Point>>, CommandError> {
    let scores = cx.sorted_set(key).scores(members)?;
    Ok(scores.into_iter().map(|score| score.map(Point::from_score)).collect())
}

/// `GEODIST key member1 member2 [M | KM | FT | MI]`
fn geodist(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let unit = match args.get(4) {
        None => DistanceUnit::METERS,
        Some(_) if args.len() > 5 => return Err(CommandError::Syntax),
        Some(unit) => parse_unit(unit)?,
    };
    match points(cx, &args[1], &[&args[2], &args[3]])?[..] {
        [Some(one), Some(other)] => show_distance(unit.from_meters(one.distance(other)), reply),
        _ => reply.null(),
    }
    Ok(())
}

/// `GEOHASH key [member [member …]]`
fn geohash(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let members: Vec<&[u8]> = args.iter().skip(2).collect();
    let points = points(cx, &args[1], &members)?;
    reply.array_header(points.len());
    for point in points {
        reply.bulk_or_null(point.map(Point::geohash).as_ref().map(|text| &text[..]));
    }
    Ok(())
}

/// `GEOPOS key [member [member …]]`
fn geopos(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let members: Vec<&[u8]> = args.iter().skip(2).collect();
    let points = points(cx, &args[1], &members)?;
    reply.array_header(points.len());
    for point in points {
        match point {
            Some(point) => show_point(point, reply),
            None => reply.null_array(),
        }
    }
    Ok(())
}
