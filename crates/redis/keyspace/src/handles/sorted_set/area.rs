//! The members of a sorted set that a search for points reads.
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

/// A sorted set whose scores are points.
pub struct Points {
    /// Of a large set, only the members that may be the center.
    set: SortedSet,
    /// `None` if the set is small.
    large: Option<CollectionId>,
}

impl Points {
    /// The sorted set at `key`, for a search. `centers` are the members that may be the center.
    /// `None` if the set does not exist.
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

    /// A set with each member that may be the center.
    pub fn centers(&self) -> &SortedSet {
        &self.set
    }

    /// A set with all members in `area`, or with `enough` of them.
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
