//! Copies selected parts of a JSON document into a smaller document of the same shape.
//!
//! ```text
//!  {"id":7,"log":[…],"user":{"name":"ann","bio":"…"}}  ─▶  {"id":7,"user":{"name":"ann"}}
//! ```
//!
//! Projecting a tree avoids reading the nodes of unselected values, and projecting text avoids
//! parsing them. Either result contains at least the selected parts. In particular, a value whose
//! type the projection does not expect is copied in full.

use std::ops::Range;

use super::node::{Container, ContainerKind, require_well_formed};
use super::{ChildValue, JsonNodeSource, MalformedNode, Tree, scan};

/// Selects the parts of a JSON value that a reader needs.
pub enum JsonProjection {
    Whole,
    /// Selects object members by their quoted names, which must be distinct.
    Members(Vec<(Vec<u8>, JsonProjection)>),
    /// Selects the first `head` and the last `tail` items of an array, or all members of an object,
    /// and applies `each` to them.
    Children {
        head: usize,
        tail: usize,
        each: Box<JsonProjection>,
    },
}

impl JsonProjection {
    /// Returns the selected parts of `text`. The names in every list of members must be sorted.
    ///
    /// # Errors
    /// May fail if `text` is not compact JSON.
    pub fn apply_to_text(&self, text: &[u8]) -> Result<Vec<u8>, MalformedNode> {
        let mut projected = Vec::with_capacity(text.len());
        self.write_text(text, &mut projected)?;
        Ok(projected)
    }

    fn write_text(&self, text: &[u8], into: &mut Vec<u8>) -> Result<(), MalformedNode> {
        match (self, text.first()) {
            (Self::Members(_) | Self::Children { .. }, Some(b'{')) => {
                into.push(b'{');
                // Scan all members, because restored text may repeat a name.
                for member in scan::children(text) {
                    let (name, value) = scan::split_member_name(member?)?;
                    require_well_formed(name.starts_with(b"\""))?;
                    let Some(projection) = self.for_member(name) else { continue };
                    into.extend_from_slice(name);
                    into.push(b':');
                    projection.write_text(value, into)?;
                    into.push(b',');
                }
                ContainerKind::Object.write_closing_delimiter(into);
            }
            (Self::Children { head, tail, each }, Some(b'[')) => {
                into.push(b'[');
                let omitted = omitted_items(*head, *tail, scan::children(text).count());
                for (index, item) in scan::children(text).enumerate() {
                    let item = item?;
                    if !omitted.contains(&index) {
                        each.write_text(item, into)?;
                        into.push(b',');
                    }
                }
                ContainerKind::Array.write_closing_delimiter(into);
            }
            _ => into.extend_from_slice(text),
        }
        Ok(())
    }

    fn for_member(&self, name: &[u8]) -> Option<&JsonProjection> {
        match self {
            Self::Whole => Some(self),
            Self::Children { each, .. } => Some(each.as_ref()),
            Self::Members(members) => match members.binary_search_by(|it| it.0[..].cmp(name)) {
                Ok(index) => Some(&members[index].1),
                // In restored text, an escape may be another spelling of a selected name.
                Err(_) if name.contains(&b'\\') => Some(&WHOLE),
                Err(_) => None,
            },
        }
    }
}

static WHOLE: JsonProjection = JsonProjection::Whole;

/// Returns the indexes between the first `head` and the last `tail` items of an array.
fn omitted_items(head: usize, tail: usize, length: usize) -> Range<usize> {
    let start = head.min(length);
    start..length.saturating_sub(tail).max(start)
}

impl<N: JsonNodeSource> Tree<N> {
    /// Appends the selected parts of `value` to `into`. Named members appear in the order of the
    /// projection, and inline values are always copied in full.
    pub fn write_projection(
        &mut self,
        value: &ChildValue,
        projection: &JsonProjection,
        into: &mut Vec<u8>,
    ) -> Result<(), N::Error> {
        let ChildValue::Long(container) = value else { return self.write_json(value, into) };
        match (projection, container.kind) {
            (JsonProjection::Members(members), ContainerKind::Object) => {
                into.push(b'{');
                for (name, projection) in members {
                    let Some(child) = self.read_member(container, name)? else { continue };
                    self.append(name, into)?;
                    into.push(b':');
                    self.write_projection(&child, projection, into)?;
                    into.push(b',');
                }
            }
            (JsonProjection::Children { head, tail, each }, ContainerKind::Array) => {
                into.push(b'[');
                let omitted = omitted_items(*head, *tail, container.length as usize);
                self.write_items(container, 0..omitted.start as u64, each, into)?;
                self.write_items(container, omitted.end as u64..container.length, each, into)?;
            }
            _ => return self.write_json(value, into),
        }
        container.kind.write_closing_delimiter(into);
        Ok(())
    }

    fn write_items(
        &mut self,
        array: &Container,
        mut range: Range<u64>,
        each: &JsonProjection,
        into: &mut Vec<u8>,
    ) -> Result<(), N::Error> {
        while !range.is_empty() {
            let wanted = (range.end - range.start) as usize;
            let entries = self.read_leaf(array.top, range.start, |from| {
                from.iter().take(wanted).map(|it| it.text.to_vec()).collect::<Vec<_>>()
            })?;
            require_well_formed(!entries.is_empty())?;
            range.start += entries.len() as u64;
            for entry in entries {
                let item = self.read_child_value(entry, 0)?;
                self.write_projection(&item, each, into)?;
                into.push(b',');
            }
        }
        Ok(())
    }
}
