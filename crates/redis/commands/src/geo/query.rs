//! Option parsing, result ordering and replies shared by all geospatial searches.

use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::sorted_set::{GeoMatch, GeoSet};
use aryavarth_resp::{Args, Arguments, Reply};
use aryavarth_types::geo::area::{Area, Shape};
use aryavarth_types::geo::{DistanceUnit, Point};
use aryavarth_types::score;
use aryavarth_types::sorted_set::SortedSet;

use super::{UNKNOWN_MEMBER, parse_point, parse_unit, show_distance, show_point};
use crate::sorted_set::store_sorted_set_and_reply;

/// The order of the members, by their distance from the center.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Ascending,
    Descending,
}

/// Whether a stored search result uses coordinates or distances as its scores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GeoStoreMode {
    Points,
    Distances,
}

/// Finds the last `STORE` or `STOREDIST` option of `GEORADIUS`, searching from argument
/// `start_index`. Returns the index of its key and the kind of scores to store.
pub(super) fn find_store_key(
    args: &dyn Arguments,
    start_index: usize,
) -> Option<(usize, GeoStoreMode)> {
    let mut number = start_index;
    let mut found = None;
    while number + 1 < args.count() {
        let is = |option: &str| args.argument(number).eq_ignore_ascii_case(option.as_bytes());
        let stored = match number {
            _ if is("STORE") => Some(GeoStoreMode::Points),
            _ if is("STOREDIST") => Some(GeoStoreMode::Distances),
            _ => None,
        };
        found = stored.map(|stored| (number + 1, stored)).or(found);
        number += if stored.is_some() || is("COUNT") { 2 } else { 1 };
    }
    found
}

/// The geospatial command being parsed, which determines the allowed options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GeoCommand {
    Radius,
    ReadOnlyRadius,
    Search,
    SearchStore,
}

impl GeoCommand {
    fn is_search(self) -> bool {
        matches!(self, GeoCommand::Search | GeoCommand::SearchStore)
    }
}

/// Whether the center of a search was given as a member or as coordinates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Member,
    Point,
}

/// The parsed options of a geospatial search.
pub(super) struct GeoQuery<'a> {
    taker: GeoCommand,
    /// The command name exactly as the client sent it, for error messages.
    name: &'a [u8],
    center: Option<(Origin, Point)>,
    shape: Option<Shape>,
    /// The unit of all distances.
    unit: DistanceUnit,
    order: Option<Order>,
    count: Option<usize>,
    /// Whether `ANY` was given, which returns the first members found instead of the nearest ones.
    is_any: bool,
    has_distances: bool,
    has_hashes: bool,
    has_points: bool,
    target: Option<&'a [u8]>,
    stored: GeoStoreMode,
}

impl<'a> GeoQuery<'a> {
    /// Creates a query with default options. `args` must start with the command name.
    pub(super) fn new(command: GeoCommand, args: Args<'a>) -> GeoQuery<'a> {
        GeoQuery {
            taker: command,
            name: args.get(0).unwrap_or_default(),
            center: None,
            shape: None,
            unit: DistanceUnit::METERS,
            order: None,
            count: None,
            is_any: false,
            has_distances: false,
            has_hashes: false,
            has_points: false,
            target: None,
            stored: GeoStoreMode::Points,
        }
    }

    /// Sets the key in which the search result is stored.
    pub(super) fn set_destination_key(&mut self, key: Option<&'a [u8]>) {
        self.target = key;
    }

    pub(super) fn set_center(&mut self, longitude: &[u8], latitude: &[u8]) -> CommandResult {
        self.center = Some((Origin::Point, parse_point(longitude, latitude)?));
        Ok(())
    }

    /// Uses a member of `set` as the center. If the set does not exist, the result is empty for any
    /// center.
    pub(super) fn set_center_member(
        &mut self,
        set: Option<&SortedSet>,
        member: &[u8],
    ) -> CommandResult {
        let score = set.map_or(Some(0.0), |set| set.score(member));
        self.center = Some((Origin::Member, Point::from_score(score.ok_or(UNKNOWN_MEMBER)?)));
        Ok(())
    }

    pub(super) fn set_radius(&mut self, radius: &[u8], unit: &[u8]) -> CommandResult {
        let radius = score::parse(radius).ok_or(CommandError::text("ERR need numeric radius"))?;
        if radius < 0.0 {
            return Err(CommandError::text("ERR radius cannot be negative"));
        }
        self.unit = parse_unit(unit)?;
        self.shape = Some(Shape::Circle { radius: self.unit.to_meters(radius) });
        Ok(())
    }

    fn set_box(&mut self, width: &[u8], height: &[u8], unit: &[u8]) -> CommandResult {
        let width = score::parse(width).ok_or(CommandError::text("ERR need numeric width"))?;
        let height = score::parse(height).ok_or(CommandError::text("ERR need numeric height"))?;
        if width < 0.0 || height < 0.0 {
            return Err(CommandError::text("ERR height or width cannot be negative"));
        }
        self.unit = parse_unit(unit)?;
        let width = self.unit.to_meters(width);
        let height = self.unit.to_meters(height);
        self.shape = Some(Shape::Box { width, height });
        Ok(())
    }

    /// Parses the search options and checks that they are compatible.
    pub(super) fn parse(&mut self, args: Args<'a>, set: Option<&SortedSet>) -> CommandResult {
        if self.taker == GeoCommand::Radius
            && let Some((number, stored)) = find_store_key(&args, 0)
        {
            (self.target, self.stored) = (args.get(number), stored);
        }
        let mut rest = args;
        while !rest.is_empty() {
            let taken = match self.parse_flag(rest) {
                true => 1,
                false => self.parse_option(rest, set)?,
            };
            rest = rest.starting_at(taken);
        }
        self.check()
    }

    /// Applies the first argument if it is an option that takes no value, and returns whether it
    /// was.
    fn parse_flag(&mut self, args: Args<'a>) -> bool {
        if args.matches_keyword(0, "WITHDIST") {
            self.has_distances = true;
        } else if args.matches_keyword(0, "WITHHASH") {
            self.has_hashes = true;
        } else if args.matches_keyword(0, "WITHCOORD") {
            self.has_points = true;
        } else if args.matches_keyword(0, "ANY") {
            self.is_any = true;
        } else if args.matches_keyword(0, "ASC") {
            self.order = Some(Order::Ascending);
        } else if args.matches_keyword(0, "DESC") {
            self.order = Some(Order::Descending);
        } else if args.matches_keyword(0, "STOREDIST") && self.taker == GeoCommand::SearchStore {
            self.stored = GeoStoreMode::Distances;
        } else {
            return false;
        }
        true
    }

    /// Parses one option and its values, and returns the number of arguments consumed.
    fn parse_option(
        &mut self,
        args: Args<'a>,
        set: Option<&SortedSet>,
    ) -> Result<usize, CommandError> {
        let has = |word: &str, values: usize| args.matches_keyword(0, word) && args.len() > values;
        let taker = self.taker;
        let origin = self.center.map(|(origin, _)| origin);
        if has("COUNT", 1) {
            let count = usize::try_from(parse_integer(&args[1])?).ok().filter(|count| *count > 0);
            self.count = Some(count.ok_or(CommandError::text("ERR COUNT must be > 0"))?);
            return Ok(2);
        }
        if taker == GeoCommand::Radius && (has("STORE", 1) || has("STOREDIST", 1)) {
            // Skip the option, because `parse` has already recorded the destination key.
            return Ok(2);
        }
        if !taker.is_search() {
            return Err(CommandError::Syntax);
        }
        if has("FROMMEMBER", 1) && origin != Some(Origin::Point) {
            self.set_center_member(set, &args[1])?;
            return Ok(2);
        }
        if has("FROMLONLAT", 2) && origin != Some(Origin::Member) {
            self.set_center(&args[1], &args[2])?;
            return Ok(3);
        }
        if has("BYRADIUS", 2) && !matches!(self.shape, Some(Shape::Box { .. })) {
            self.set_radius(&args[1], &args[2])?;
            return Ok(3);
        }
        if has("BYBOX", 3) && !matches!(self.shape, Some(Shape::Circle { .. })) {
            self.set_box(&args[1], &args[2], &args[3])?;
            return Ok(4);
        }
        Err(CommandError::Syntax)
    }

    /// Checks that the options are complete and compatible with each other.
    fn check(&self) -> CommandResult {
        let name = String::from_utf8_lossy(self.name);
        let shows_more = self.has_distances || self.has_hashes || self.has_points;
        if self.target.is_some() && shows_more {
            let what = match self.taker {
                GeoCommand::SearchStore => "GEOSEARCHSTORE",
                _ => "STORE option in GEORADIUS",
            };
            return Err(CommandError::new(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        if self.taker.is_search() && self.center.is_none() {
            return Err(CommandError::new(format!(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
            )));
        }
        if self.taker.is_search() && self.shape.is_none() {
            return Err(CommandError::new(format!(
                "ERR exactly one of BYRADIUS and BYBOX can be specified for {name}"
            )));
        }
        if self.is_any && self.count.is_none() {
            return Err(CommandError::text("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    /// Searches a sorted set and replies, or stores the result.
    pub(super) fn run(
        &self,
        cx: &mut Context<'_, '_>,
        index: Option<&GeoSet<'_>>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let found = match (index, self.center, self.shape) {
            (Some(index), Some((_, center)), Some(shape)) => {
                let area = Area { center, shape };
                self.sort_and_limit(index.members_in_area(cx, &area, self.enough())?)
            }
            _ => Vec::new(),
        };
        let Some(target) = self.target else {
            self.show(&found, reply);
            return Ok(());
        };
        let stored = found.iter().map(|found| match self.stored {
            GeoStoreMode::Points => (found.member.as_slice(), found.score),
            GeoStoreMode::Distances => {
                (found.member.as_slice(), self.unit.from_meters(found.distance))
            }
        });
        let stored: SortedSet = stored.collect();
        let event = if self.taker.is_search() { "geosearchstore" } else { "georadiusstore" };
        store_sorted_set_and_reply(cx, target, &stored, event, reply)
    }

    /// Returns the number of matches after which the search can stop early.
    fn enough(&self) -> usize {
        self.count.filter(|_| self.is_any).unwrap_or(usize::MAX)
    }

    fn sort_and_limit(&self, mut found: Vec<GeoMatch>) -> Vec<GeoMatch> {
        let count = self.count.unwrap_or(usize::MAX);
        // `COUNT` without `ANY` or an explicit order selects the nearest members.
        let is_nearest = self.count.is_some() && !self.is_any;
        match self.order.or(is_nearest.then_some(Order::Ascending)) {
            None => {}
            Some(Order::Ascending) => {
                found.sort_by(|one, other| one.distance.total_cmp(&other.distance));
            }
            Some(Order::Descending) => {
                found.sort_by(|one, other| other.distance.total_cmp(&one.distance));
            }
        }
        found.truncate(count);
        found
    }

    fn show(&self, found: &[GeoMatch], reply: &mut Reply<'_>) {
        let details = [self.has_distances, self.has_hashes, self.has_points];
        let details = details.into_iter().filter(|is_shown| *is_shown).count();
        reply.array_header(found.len());
        for found in found {
            if details > 0 {
                reply.array_header(1 + details);
            }
            reply.bulk(found.member.as_slice());
            if self.has_distances {
                show_distance(self.unit.from_meters(found.distance), reply);
            }
            if self.has_hashes {
                reply.integer(found.score as i64);
            }
            if self.has_points {
                show_point(found.point, reply);
            }
        }
    }
}
