//! Loads the members of a sorted set that a geospatial search needs.
//!
//! ```text
//!  small set   all members
//!  large set   the member at the center ─▶ cells of the area ─▶ members with scores in these cells
//! ```

use std::borrow::Cow;

use aryavarth_types::elements::{CollectionId, Part, score_and_member};
use aryavarth_types::geo::Point;
use aryavarth_types::geo::area::Area;
use aryavarth_types::list::End;
use aryavarth_types::sorted_set::SortedSet;

use crate::Context;
use crate::error::CommandError;
use crate::handles::collections::{Found, MALFORMED};
use crate::handles::elements::Elements;
use crate::handles::ranked::score_suffixes;
use crate::handles::selection::Needed;

/// A sorted set whose scores encode geographic coordinates.
pub struct Points {
    /// The loaded members. For a large set, these are only the candidates for the center of the
    /// search.
    set: SortedSet,
    /// The collection ID of a large set, or `None` if the set is small.
    large: Option<CollectionId>,
}

impl Points {
    /// Opens the sorted set at `key` for a geospatial search, or returns `None` if it does not
    /// exist. `centers` lists the members that may serve as the center.
    pub fn of(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        centers: &[&[u8]],
    ) -> Result<Option<Points>, CommandError> {
        Ok(match cx.collections().find_decoded::<SortedSet>(key)? {
            Found::Missing => None,
            Found::Small(stored) => Some(Points { set: stored.value, large: None }),
            Found::Large(root) => {
                let set = cx.selections().gather::<SortedSet>(root, Needed::Named(centers))?;
                Some(Points { set, large: Some(root.id) })
            }
        })
    }

    /// Returns a set that includes every candidate for the center of the search.
    pub fn centers(&self) -> &SortedSet {
        &self.set
    }

    /// Returns a set that includes all members within `area`, or at least `enough` of them.
    pub fn members_in(
        &self,
        cx: &mut Context<'_, '_>,
        area: &Area,
        enough: usize,
    ) -> Result<Cow<'_, SortedSet>, CommandError> {
        let Some(id) = self.large else { return Ok(Cow::Borrowed(&self.set)) };
        let mut elements = Elements::of::<SortedSet>(cx, id);
        let mut found: Vec<(Vec<u8>, f64)> = Vec::new();
        for scores in area.scores() {
            let Some((from, to)) = score_suffixes(&scores) else { continue };
            let mut walk = elements.walk(Part::Scores, &from, to.as_deref(), End::Left);
            while found.len() < enough
                && let Some(element) = walk.next(&mut elements)?
            {
                let (score, member) = score_and_member(element.suffix()).ok_or(MALFORMED)?;
                if area.distance(Point::of_score(score)).is_some() {
                    found.push((member.to_vec(), score));
                }
            }
        }
        Ok(Cow::Owned(found.iter().map(|(member, score)| (&member[..], *score)).collect()))
    }
}
