//! Loads the members of a sorted set that a geospatial search needs.
//!
//! ```text
//!  small set   all members
//!  large set   the member at the center ─▶ cells of the area ─▶ members with scores in these cells
//! ```

use std::borrow::Cow;

use aryavarth_types::elements::{CollectionId, CollectionPart, decode_score_suffix};
use aryavarth_types::geo::Point;
use aryavarth_types::geo::area::Area;
use aryavarth_types::list::ListEnd;
use aryavarth_types::sorted_set::SortedSet;

use crate::Context;
use crate::error::CommandError;
use crate::handles::collections::{CollectionLookup, MALFORMED};
use crate::handles::elements::Elements;
use crate::handles::ranked::score_suffix_range;
use crate::handles::selection::ElementSelector;

/// A sorted set whose scores encode geographic coordinates.
pub struct GeoSet {
    /// The loaded members. For a large set, these are only the candidates for the center of the
    /// search.
    set: SortedSet,
    /// The collection ID of a large set, or `None` if the set is small.
    large: Option<CollectionId>,
}

impl GeoSet {
    /// Opens the sorted set at `key` for a geospatial search, or returns `None` if it does not
    /// exist. `centers` lists the members that may serve as the center.
    pub fn open(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        centers: &[&[u8]],
    ) -> Result<Option<GeoSet>, CommandError> {
        Ok(match cx.collections().find_decoded::<SortedSet>(key)? {
            CollectionLookup::Missing => None,
            CollectionLookup::Small(stored) => Some(GeoSet { set: stored.value, large: None }),
            CollectionLookup::Large(root) => {
                let set = cx
                    .partial_collections()
                    .load_needed::<SortedSet>(root, ElementSelector::Named(centers))?;
                Some(GeoSet { set, large: Some(root.id) })
            }
        })
    }

    /// Returns a set that includes every candidate for the center of the search.
    pub fn center_candidates(&self) -> &SortedSet {
        &self.set
    }

    /// Returns a set that includes all members within `area`, or at least `enough` of them.
    pub fn members_in_area(
        &self,
        cx: &mut Context<'_, '_>,
        area: &Area,
        enough: usize,
    ) -> Result<Cow<'_, SortedSet>, CommandError> {
        let Some(id) = self.large else { return Ok(Cow::Borrowed(&self.set)) };
        let mut elements = Elements::open::<SortedSet>(cx, id);
        let mut found: Vec<(Vec<u8>, f64)> = Vec::new();
        for scores in area.score_ranges() {
            let Some((from, to)) = score_suffix_range(&scores) else { continue };
            let mut walk =
                elements.range_cursor(CollectionPart::Scores, &from, to.as_deref(), ListEnd::Left);
            while found.len() < enough
                && let Some(element) = walk.next(&mut elements)?
            {
                let (score, member) = decode_score_suffix(element.suffix()).ok_or(MALFORMED)?;
                if area.distance_if_inside(Point::from_score(score)).is_some() {
                    found.push((member.to_vec(), score));
                }
            }
        }
        Ok(Cow::Owned(found.iter().map(|(member, score)| (&member[..], *score)).collect()))
    }
}
