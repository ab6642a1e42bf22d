//! Loads only the part of a JSON document that a command needs.
//!
//! A large document is stored as a tree. A view follows the path down that tree, and presents the
//! relevant children as a small document with a correspondingly shortened path. The command treats
//! the view as a whole document, and its changes are then written back into the tree.
//!
//! ```text
//!  $.users[7].name ─▶ the last container on the path: users
//!                     view: [{"name":"ann"}]     path: [0].name
//! ```

use std::borrow::Cow;
use std::ops::Range;
use std::rc::Rc;

use aryavarth_jsonpath::{Cover, Path, Value, array, quoted};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::document::{Document, Nodes, Written};
use aryavarth_types::json::tree::{self, Child, Container, Excerpt, Kind, NodeNumber, Place};

type Tree<'h, 'c, 's> = tree::Tree<Nodes<'h, 'c, 's>>;

/// Specifies how much of a large JSON value a command needs, when that value is the only match of
/// its path.
#[derive(Clone, Copy)]
pub(super) enum Needs<'v> {
    All,
    /// The whole value inside its parent, because the command replaces or removes it.
    Parent,
    /// Only the value's type and length. The command may also append to it.
    End,
    /// Only the member names of an object.
    Names,
    /// The insertion point before this array index.
    Gap(i64),
    /// The array item nearest to this index.
    Item(i64),
    /// No items are loaded, and saving the view trims the array to this index range.
    Trim(i64, i64),
    /// The object members that this merge patch refers to.
    Patch(&'v Value),
}

pub(super) struct View<'p> {
    pub text: Rc<Vec<u8>>,
    pub path: Cow<'p, Path>,
    /// Number of the matched value's items, members or bytes that are omitted from `text`.
    pub omitted: usize,
    /// The view's location in the document's tree, or `None` if the document is stored as a single
    /// text.
    origin: Option<Origin>,
}

struct Origin {
    container: Container,
    places: Vec<Place<'static>>,
    excerpt: Excerpt,
}

struct Loaded {
    text: Vec<u8>,
    excerpt: Excerpt,
    omitted: usize,
}

impl<'p> View<'p> {
    pub fn load(
        cx: &mut Context<'_, '_>,
        document: &mut Document<'_>,
        path: &'p Path,
        needs: Needs<'_>,
    ) -> Result<View<'p>, CommandError> {
        let Some(mut tree) = document.tree(cx) else {
            let text = document.text(cx)?;
            return Ok(View { text, path: Cow::Borrowed(path), omitted: 0, origin: None });
        };
        let mut container = tree.container(NodeNumber::FIRST)?;
        let mut places = Vec::new();
        let loaded = loop {
            let length = container.length as usize;
            let (child, place) = match (path.cover(places.len(), length), container.kind) {
                (Some(Cover::Name(name)), Kind::Object) => {
                    let name = quoted(name);
                    (tree.member(&container, &name)?, Place::Member(name.into()))
                }
                (Some(Cover::Index(at)), Kind::Array) if at < length => {
                    (Some(tree.item(&container, at as u64)?), Place::Item(at as u64))
                }
                (Some(cover), _) => break covered(&mut tree, &container, cover)?,
                (None, _) => break needed(&mut tree, &container, needs)?,
            };
            match child {
                Some(Child::Long(inner))
                    if keeps_kind(inner.kind, path.cover(places.len() + 1, 0), needs) =>
                {
                    container = inner;
                    places.push(place);
                }
                Some(child) => break Some(only_child(&mut tree, &place, &child)?),
                None => break Some(empty(&container)),
            }
        };
        let (text, excerpt, omitted) = match loaded {
            Some(Loaded { text, excerpt, omitted }) => (Rc::new(text), excerpt, omitted),
            None if places.is_empty() => (document.text(cx)?, Excerpt::Whole, 0),
            None => {
                let mut text = Vec::new();
                tree.print(&Child::Long(container), &mut text)?;
                (Rc::new(text), Excerpt::Whole, 0)
            }
        };
        let path = Cow::Owned(path.rest(places.len()));
        Ok(View { text, path, omitted, origin: Some(Origin { container, places, excerpt }) })
    }

    /// Writes the view's modified text back into the document.
    pub fn store(
        self,
        cx: &mut Context<'_, '_>,
        document: &mut Document<'_>,
        new: Vec<u8>,
    ) -> CommandResult {
        match self.origin {
            // Only the root can change its JSON type, in which case it was loaded whole and is
            // replaced.
            Some(it) if !it.places.is_empty() || new.first() == self.text.first() => {
                document.update(cx, (it.container, it.places), &it.excerpt, (&self.text, &new))
            }
            _ => {
                document.replace(new, Written::Part);
                Ok(())
            }
        }
    }
}

/// Returns whether the command can neither remove a container nor change its JSON type. `next` is
/// the path step that follows the container.
fn keeps_kind(kind: Kind, next: Option<Cover<'_>>, needs: Needs<'_>) -> bool {
    match (next, needs) {
        (Some(Cover::All), _) => kind != Kind::String,
        (None, Needs::Parent) => false,
        (None, Needs::Patch(patch)) => kind == Kind::Object && patch.is_object(),
        _ => true,
    }
}

/// Loads the children that a path step selects, or returns `None` if the whole container is needed.
fn covered(
    tree: &mut Tree<'_, '_, '_>,
    container: &Container,
    cover: Cover<'_>,
) -> Result<Option<Loaded>, CommandError> {
    Ok(Some(match (cover, container.kind) {
        (Cover::All, _) => return Ok(None),
        (Cover::Slice(range), Kind::Array) => items(tree, container, range)?,
        (Cover::Names(mut names), Kind::Object) if (names.len() as u64) < container.length => {
            names.sort_unstable();
            names.dedup();
            let mut text = Vec::new();
            members(
                tree,
                container,
                &mut names.into_iter().map(|it| (it, &Value::Null)),
                &mut text,
            )?;
            Loaded { text, ..empty(container) }
        }
        // Load the whole object, because an excerpt with every member may replace it and must
        // preserve their order.
        (Cover::Names(_), Kind::Object) => return Ok(None),
        _ => empty(container),
    }))
}

/// Loads the part of the matched container that the command needs, or returns `None` if it needs
/// all of it.
fn needed(
    tree: &mut Tree<'_, '_, '_>,
    container: &Container,
    needs: Needs<'_>,
) -> Result<Option<Loaded>, CommandError> {
    let length = container.length as usize;
    Ok(Some(match (needs, container.kind) {
        (Needs::Patch(Value::Object(patch)), Kind::Object) => {
            let mut text = Vec::new();
            members(tree, container, &mut patch.iter().map(|(name, it)| (&**name, it)), &mut text)?;
            Loaded { text, excerpt: Excerpt::Sparse, omitted: 0 }
        }
        (Needs::All | Needs::Parent | Needs::Patch(_), _) => return Ok(None),
        (Needs::Names, Kind::Object) => Loaded { text: tree.names(container)?, ..empty(container) },
        (Needs::Gap(index), Kind::Array) => {
            let at = array::position(index, length);
            Loaded { omitted: length, ..items(tree, container, at..at)? }
        }
        (Needs::Item(index), Kind::Array) => {
            let range = array::nearest(index, length).map_or(0..0, |at| at..at + 1);
            Loaded { omitted: length - range.len(), ..items(tree, container, range)? }
        }
        (Needs::Trim(first, last), Kind::Array) => {
            let kept = array::kept(first, last, length);
            let excerpt = Excerpt::Trimmed(kept.start as u64..kept.end as u64);
            Loaded { excerpt, omitted: kept.len(), ..empty(container) }
        }
        _ => Loaded { omitted: length, ..empty(container) },
    }))
}

fn empty(container: &Container) -> Loaded {
    let text = container.kind.delimiters().to_vec();
    Loaded { text, excerpt: Excerpt::Children(container.length), omitted: 0 }
}

fn only_child(
    tree: &mut Tree<'_, '_, '_>,
    place: &Place<'_>,
    child: &Child,
) -> Result<Loaded, CommandError> {
    let (mut text, kind, start) = match place {
        Place::Member(name) => ([b"{", &**name, b":"].concat(), Kind::Object, 0),
        Place::Item(index) => (vec![b'['], Kind::Array, *index),
    };
    tree.print(child, &mut text)?;
    kind.close(&mut text);
    Ok(Loaded { text, excerpt: Excerpt::Children(start), omitted: 0 })
}

fn items(
    tree: &mut Tree<'_, '_, '_>,
    array: &Container,
    range: Range<usize>,
) -> Result<Loaded, CommandError> {
    let text = tree.items(array, range.start as u64..range.end as u64)?;
    Ok(Loaded { text, excerpt: Excerpt::Children(range.start as u64), omitted: 0 })
}

/// Appends to `text` a JSON object that contains only the members named in `patch`.
fn members(
    tree: &mut Tree<'_, '_, '_>,
    object: &Container,
    patch: &mut dyn Iterator<Item = (&str, &Value)>,
    text: &mut Vec<u8>,
) -> CommandResult {
    text.push(b'{');
    for (name, patch) in patch {
        let name = quoted(name);
        let Some(child) = tree.member(object, &name)? else { continue };
        text.extend(name.iter().chain(b":"));
        match (child, patch) {
            (Child::Long(inner), Value::Object(patch)) if inner.kind == Kind::Object => {
                members(tree, &inner, &mut patch.iter().map(|(name, it)| (&**name, it)), text)?;
            }
            (child, _) => tree.print(&child, text)?,
        }
        text.push(b',');
    }
    Kind::Object.close(text);
    Ok(())
}
