//! Adds, replaces and removes the children of one container.

use std::ops::Range;

use super::build::{MAX_INLINE_VALUE_LENGTH, NameIndexEntry, STRING_PIECE_BYTES};
use super::node::{
    Container, ContainerKind, MAX_COLLIDING_NAMES, MAX_UNINDEXED_MEMBERS, Node, NodeEntry,
    NodeNumber, consume_next_reference, hash_member_name, require_well_formed,
};
use super::splice::Splice;
use super::{JsonNodeSink, JsonNodeSource, MAX_DEPTH, MalformedNode, Tree, scan};
use crate::packing::write_varint;

impl<N: JsonNodeSource + JsonNodeSink> Tree<N> {
    /// Replaces a container's contents with `text`. The container's top node keeps its number, so
    /// that references to the container stay valid.
    pub(super) fn rebuild(
        &mut self,
        container: &Container,
        mut text: &[u8],
    ) -> Result<(), N::Error> {
        self.free(container.top, 0)?;
        self.build_container_at(container.top, &mut text, 0)
    }

    /// Replaces the value of one child. For an array, `key` is the item's index and `name` is
    /// empty.
    pub(super) fn replace(
        &mut self,
        container: &mut Container,
        (key, name): (u64, &[u8]),
        value: &[u8],
    ) -> Result<(), N::Error> {
        let entry = self.build_leaf_entry(name, value)?;
        let insert = &[NodeEntry::leaf(
            if container.kind == ContainerKind::Array { 1 } else { key },
            &entry,
        )];
        let removed = self.splice(container, Splice { key, remove: 1, insert })?;
        self.free_children(&removed.text, 0)?;
        self.index_if_large(container)
    }

    pub(super) fn insert_items(
        &mut self,
        array: &mut Container,
        index: u64,
        items: &[&[u8]],
    ) -> Result<(), N::Error> {
        self.nodes.count(items.len() * 4 * size_of::<NodeEntry<'_>>())?;
        let texts = items
            .iter()
            .map(|item| self.build_leaf_entry(b"", item))
            .collect::<Result<Vec<_>, _>>()?;
        let entries: Vec<_> = texts.iter().map(|text| NodeEntry::leaf(1, text)).collect();
        self.splice(array, Splice { key: index, remove: 0, insert: &entries }).map(drop)
    }

    pub(super) fn remove_items(
        &mut self,
        array: &mut Container,
        range: Range<u64>,
    ) -> Result<(), N::Error> {
        let mut remove = range.end.saturating_sub(range.start) as usize;
        while remove > 0 {
            let removed = self.splice(array, Splice { key: range.start, remove, insert: &[] })?;
            require_well_formed(removed.count > 0)?;
            self.free_children(&removed.text, 0)?;
            remove -= removed.count;
        }
        Ok(())
    }

    /// Appends a member to an object, which must not already contain `name`.
    pub(super) fn add_member(
        &mut self,
        object: &mut Container,
        name: &[u8],
        value: &[u8],
    ) -> Result<(), N::Error> {
        let key = object.next_key;
        let entry = self.build_leaf_entry(name, value)?;
        (object.length, object.next_key) = (object.length + 1, key + 1);
        self.splice(object, Splice { key, remove: 0, insert: &[NodeEntry::leaf(key, &entry)] })?;
        self.change_index(object, name, |keys| keys.push(key))?;
        self.index_if_large(object)
    }

    pub(super) fn remove_member(
        &mut self,
        object: &mut Container,
        name: &[u8],
    ) -> Result<(), N::Error> {
        let (key, _) = self.find(object, name)?.ok_or(MalformedNode)?;
        object.length = object.length.checked_sub(1).ok_or(MalformedNode)?;
        let removed = self.splice(object, Splice { key, remove: 1, insert: &[] })?;
        self.free_children(&removed.text, 0)?;
        self.change_index(object, name, |keys| keys.retain(|other| *other != key))
    }

    /// Appends to a string container. `suffix` is JSON-escaped text without the surrounding quotes.
    pub(super) fn append_to_string(
        &mut self,
        string: &mut Container,
        suffix: &[u8],
    ) -> Result<(), N::Error> {
        self.nodes.count(suffix.len())?;
        let last_key = string.next_key.saturating_sub(1);
        let (key, remove, mut text) = match self.get(string.top, last_key)? {
            Some(last) if last.len() < MAX_INLINE_VALUE_LENGTH => (last_key, 1, last),
            _ => (string.next_key, 0, Vec::new()),
        };
        text.extend_from_slice(suffix);
        let pieces: Vec<_> = (key..)
            .zip(text.chunks(STRING_PIECE_BYTES))
            .map(|(key, it)| NodeEntry::leaf(key, it))
            .collect();
        string.next_key = key + pieces.len() as u64;
        string.length += scan::unescaped_length(suffix);
        self.splice(string, Splice { key, remove, insert: &pieces }).map(drop)
    }

    fn change_index(
        &mut self,
        object: &mut Container,
        name: &[u8],
        change: impl FnOnce(&mut Vec<u64>),
    ) -> Result<(), N::Error> {
        let Some(index) = object.names else { return Ok(()) };
        let key = hash_member_name(object.seed, name);
        let mut keys = self.keys_with_hash(index, key)?;
        let mut text = Vec::new();
        let remove = keys.len().min(1);
        change(&mut keys);
        if keys.len() > MAX_COLLIDING_NAMES && object.seed.is_none() {
            self.free(index, 0)?;
            return self.index_members(object);
        }
        keys.iter().for_each(|key| write_varint(&mut text, *key));
        let entry = (!text.is_empty()).then(|| NodeEntry::leaf(key, &text));
        let splice = Splice { key, remove, insert: entry.as_slice() };
        self.splice(&mut Container::empty(index, ContainerKind::Names), splice).map(drop)
    }

    fn index_if_large(&mut self, object: &mut Container) -> Result<(), N::Error> {
        if object.kind != ContainerKind::Object
            || object.names.is_some()
            || object.length <= MAX_UNINDEXED_MEMBERS
            || Node::parse(object.top, &self.nodes.read(object.top)?)?.height == 0
        {
            return Ok(());
        }
        self.index_members(object)
    }

    /// Builds a new name index from the object's current members.
    fn index_members(&mut self, object: &mut Container) -> Result<(), N::Error> {
        let entry_size = 2 * size_of::<NameIndexEntry<'_>>();
        self.nodes.count((object.length as usize).saturating_mul(entry_size))?;
        let mut members = Vec::new();
        self.for_each_entry(object.top, |entry| {
            scan::split_member_name(entry.text)
                .map(|(name, _)| members.push((name.to_vec(), entry.key)))
        })?;
        let mut names: Vec<_> = members
            .iter()
            .map(|(name, key)| (hash_member_name(None, name), &name[..], *key))
            .collect();
        names.sort_unstable();
        self.build_index(object, &mut names)?;
        self.splice(object, Splice { key: 0, remove: 0, insert: &[] }).map(drop)
    }

    /// Deletes all containers referenced by the entries in `text`.
    fn free_children(&mut self, mut text: &[u8], depth: usize) -> Result<(), N::Error> {
        while let Some((_, top)) = consume_next_reference(&mut text)? {
            self.free(top, depth)?;
        }
        Ok(())
    }

    fn free(&mut self, top: NodeNumber, depth: usize) -> Result<(), N::Error> {
        require_well_formed(depth < MAX_DEPTH)?;
        self.for_each_node(top, &mut |tree, node| {
            tree.subtract_node_length(node)?;
            tree.nodes.write(node.number, None)?;
            if let Some(index) = node.container.and_then(|it| it.names) {
                tree.free(index, depth + 1)?;
            }
            if node.kind.is_array_or_object() {
                tree.free_children(node.text, depth + 1)
            } else {
                Ok(())
            }
        })
    }
}
