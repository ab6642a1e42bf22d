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

use aryavarth_jsonpath::{CandidateChildren, Path, Value, array, to_quoted_json_string};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::document::{Document, DocumentNodes, DocumentWriteKind};
use aryavarth_types::json::tree::{
    self, ChildValue, Container, ContainerKind, JsonPathSegment, JsonProjection,
    LoadedContainerPart, NodeNumber,
};

type Tree<'h, 'c, 's> = tree::Tree<DocumentNodes<'h, 'c, 's>>;

/// Specifies how much of a large JSON value a command needs, when that value is the only match of
/// its path.
#[derive(Clone, Copy)]
pub(super) enum JsonLoadScope<'v> {
    All,
    /// The whole value is loaded as a child of its parent container, because the command replaces
    /// or removes the value.
    Parent,
    /// Loads only the value's type and length, which also allows the command to append to the
    /// value.
    End,
    /// Only the member names of an object.
    Names,
    /// The insertion point before this array index.
    Gap(i64),
    /// The array item nearest to this index.
    Item(i64),
    /// Loads no array items. When the view is saved, the array is trimmed to this index range.
    Trim(i64, i64),
    /// The object members that this merge patch refers to.
    Patch(&'v Value),
}

pub(super) struct DocumentView<'p> {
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
    places: Vec<JsonPathSegment<'static>>,
    excerpt: LoadedContainerPart,
}

struct Loaded {
    text: Vec<u8>,
    excerpt: LoadedContainerPart,
    omitted: usize,
}

impl<'p> DocumentView<'p> {
    pub fn load(
        cx: &mut Context<'_, '_>,
        document: &mut Document<'_>,
        path: &'p Path,
        needs: JsonLoadScope<'_>,
    ) -> Result<DocumentView<'p>, CommandError> {
        let Some(mut tree) = document.tree(cx) else {
            let text = document.text(cx)?;
            return Ok(DocumentView { text, path: Cow::Borrowed(path), omitted: 0, origin: None });
        };
        let mut container = tree.read_container(NodeNumber::FIRST)?;
        let mut places = Vec::new();
        let loaded = loop {
            let length = container.length as usize;
            let (child, place) =
                match (path.candidate_children(places.len(), length), container.kind) {
                    (Some(CandidateChildren::Name(name)), ContainerKind::Object) => {
                        let name = to_quoted_json_string(name);
                        (tree.read_member(&container, &name)?, JsonPathSegment::Member(name.into()))
                    }
                    (Some(CandidateChildren::Index(at)), ContainerKind::Array) if at < length => (
                        Some(tree.read_array_item(&container, at as u64)?),
                        JsonPathSegment::Item(at as u64),
                    ),
                    (Some(cover), _) => break covered(&mut tree, &container, cover)?,
                    (None, _) => break needed(&mut tree, &container, needs)?,
                };
            match child {
                Some(ChildValue::Long(inner))
                    if keeps_kind(
                        inner.kind,
                        path.candidate_children(places.len() + 1, 0),
                        needs,
                    ) =>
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
            None if places.is_empty() => (document.text(cx)?, LoadedContainerPart::Whole, 0),
            None => {
                let mut text = Vec::new();
                tree.write_json(&ChildValue::Long(container), &mut text)?;
                (Rc::new(text), LoadedContainerPart::Whole, 0)
            }
        };
        let path = Cow::Owned(path.suffix_from(places.len()));
        Ok(DocumentView {
            text,
            path,
            omitted,
            origin: Some(Origin { container, places, excerpt }),
        })
    }

    /// Writes the view's modified text back into the document.
    pub fn store(
        self,
        cx: &mut Context<'_, '_>,
        document: &mut Document<'_>,
        new: Vec<u8>,
    ) -> CommandResult {
        match self.origin {
            // Update in place unless the value's JSON type has changed. That can only happen to the
            // root, in which case the whole document has been loaded and is replaced below.
            Some(it) if !it.places.is_empty() || new.first() == self.text.first() => {
                document.update(cx, (it.container, it.places), &it.excerpt, (&self.text, &new))
            }
            _ => {
                document.replace(new, DocumentWriteKind::Part);
                Ok(())
            }
        }
    }
}

/// Returns whether the command is certain to leave a container in place with the same JSON type.
/// `next` is the path step that follows the container.
fn keeps_kind(
    kind: ContainerKind,
    next: Option<CandidateChildren<'_>>,
    needs: JsonLoadScope<'_>,
) -> bool {
    match (next, needs) {
        (Some(CandidateChildren::All), _) => kind != ContainerKind::String,
        (None, JsonLoadScope::Parent) => false,
        (None, JsonLoadScope::Patch(patch)) => kind == ContainerKind::Object && patch.is_object(),
        _ => true,
    }
}

/// Loads the children that a path step selects, or returns `None` if the whole container is needed.
fn covered(
    tree: &mut Tree<'_, '_, '_>,
    container: &Container,
    cover: CandidateChildren<'_>,
) -> Result<Option<Loaded>, CommandError> {
    Ok(Some(match (cover, container.kind) {
        (CandidateChildren::All, _) => return Ok(None),
        (CandidateChildren::Slice(range), ContainerKind::Array) => items(tree, container, range)?,
        (CandidateChildren::Names(mut names), ContainerKind::Object)
            if (names.len() as u64) < container.length =>
        {
            names.sort_unstable();
            names.dedup();
            let members =
                names.into_iter().map(|it| (to_quoted_json_string(it), JsonProjection::Whole));
            let text = project(tree, container, &JsonProjection::Members(members.collect()))?;
            Loaded { text, ..empty(container) }
        }
        // Load the whole object. If a partial load happened to include every member, it could be
        // written back as a replacement for the object. It would then have to preserve the order of
        // the members.
        (CandidateChildren::Names(_), ContainerKind::Object) => return Ok(None),
        _ => empty(container),
    }))
}

/// Loads only the part of `container` that the command needs. Returns `None` if the command needs
/// the whole container.
fn needed(
    tree: &mut Tree<'_, '_, '_>,
    container: &Container,
    needs: JsonLoadScope<'_>,
) -> Result<Option<Loaded>, CommandError> {
    let length = container.length as usize;
    Ok(Some(match (needs, container.kind) {
        (JsonLoadScope::Patch(patch @ Value::Object(_)), ContainerKind::Object) => {
            let text = project(tree, container, &patched_members(patch))?;
            Loaded { text, excerpt: LoadedContainerPart::Sparse, omitted: 0 }
        }
        (JsonLoadScope::All | JsonLoadScope::Parent | JsonLoadScope::Patch(_), _) => {
            return Ok(None);
        }
        (JsonLoadScope::Names, ContainerKind::Object) => {
            Loaded { text: tree.member_names_as_json(container)?, ..empty(container) }
        }
        (JsonLoadScope::Gap(index), ContainerKind::Array) => {
            let at = array::clamp_index(index, length);
            Loaded { omitted: length, ..items(tree, container, at..at)? }
        }
        (JsonLoadScope::Item(index), ContainerKind::Array) => {
            let range = array::clamp_to_existing_index(index, length).map_or(0..0, |at| at..at + 1);
            Loaded { omitted: length - range.len(), ..items(tree, container, range)? }
        }
        (JsonLoadScope::Trim(first, last), ContainerKind::Array) => {
            let kept = array::range_after_trim(first, last, length);
            let excerpt = LoadedContainerPart::Trimmed(kept.start as u64..kept.end as u64);
            Loaded { excerpt, omitted: kept.len(), ..empty(container) }
        }
        _ => Loaded { omitted: length, ..empty(container) },
    }))
}

fn empty(container: &Container) -> Loaded {
    let text = container.kind.delimiters().to_vec();
    Loaded { text, excerpt: LoadedContainerPart::Children(container.length), omitted: 0 }
}

fn only_child(
    tree: &mut Tree<'_, '_, '_>,
    place: &JsonPathSegment<'_>,
    child: &ChildValue,
) -> Result<Loaded, CommandError> {
    let (mut text, kind, start) = match place {
        JsonPathSegment::Member(name) => ([b"{", &**name, b":"].concat(), ContainerKind::Object, 0),
        JsonPathSegment::Item(index) => (vec![b'['], ContainerKind::Array, *index),
    };
    tree.write_json(child, &mut text)?;
    kind.write_closing_delimiter(&mut text);
    Ok(Loaded { text, excerpt: LoadedContainerPart::Children(start), omitted: 0 })
}

fn items(
    tree: &mut Tree<'_, '_, '_>,
    array: &Container,
    range: Range<usize>,
) -> Result<Loaded, CommandError> {
    let text = tree.items_as_json(array, range.start as u64..range.end as u64)?;
    Ok(Loaded { text, excerpt: LoadedContainerPart::Children(range.start as u64), omitted: 0 })
}

fn project(
    tree: &mut Tree<'_, '_, '_>,
    object: &Container,
    projection: &JsonProjection,
) -> Result<Vec<u8>, CommandError> {
    let mut text = Vec::new();
    tree.write_projection(&ChildValue::Long(*object), projection, &mut text)?;
    Ok(text)
}

/// Returns a projection that selects the members named in a merge patch.
fn patched_members(patch: &Value) -> JsonProjection {
    let Value::Object(patch) = patch else { return JsonProjection::Whole };
    let members = patch.iter().map(|(name, it)| {
        let mut name = to_quoted_json_string(name);
        // Release the serializer's spare capacity, because a patch can have very many members.
        name.shrink_to_fit();
        (name, patched_members(it))
    });
    JsonProjection::Members(members.collect())
}
