//! Looks up object members and array items in a JSON tree and reconstructs their text.

use std::ops::Range;

use super::node::{
    Container, ContainerKind, Node, NodeEntry, NodeNumber, consume_next_reference,
    hash_member_name, require_well_formed,
};
use super::{JsonNodeSource, MAX_DEPTH, MalformedNode, Tree, scan};
use crate::packing::read_varint;

/// The value of an object member or array item: either inline text or a separately stored
/// container.
pub enum ChildValue {
    Short(Vec<u8>),
    Long(Container),
}

/// The key and the text of an entry.
pub(super) type OwnedEntry = (u64, Vec<u8>);

type Visit<'v, N, E> = dyn FnMut(&mut Tree<N>, &Node<'_>) -> Result<(), E> + 'v;

impl<N: JsonNodeSource> Tree<N> {
    pub fn read_container(&mut self, root_node: NodeNumber) -> Result<Container, N::Error> {
        Ok(Node::parse(root_node, &self.nodes.read(root_node)?)?.container.ok_or(MalformedNode)?)
    }

    pub fn read_member(
        &mut self,
        object: &Container,
        name: &[u8],
    ) -> Result<Option<ChildValue>, N::Error> {
        self.find(object, name)?
            .map(|(_, entry)| self.read_child_value(entry, name.len() + 1))
            .transpose()
    }

    /// Returns the array item at `index`, which must be in bounds.
    pub fn read_array_item(
        &mut self,
        array: &Container,
        index: u64,
    ) -> Result<ChildValue, N::Error> {
        let entry =
            self.read_leaf(array.top, index, |from| from.first().map(|it| it.text.to_vec()))?;
        self.read_child_value(entry.ok_or(MalformedNode)?, 0)
    }

    /// Returns the items in `range` as JSON array text. The range must be in bounds.
    pub fn items_as_json(
        &mut self,
        array: &Container,
        mut range: Range<u64>,
    ) -> Result<Vec<u8>, N::Error> {
        let mut text = vec![b'['];
        while !range.is_empty() {
            let (count, entries) = self.read_leaf(array.top, range.start, |from| {
                let entries = from.iter().take((range.end - range.start) as usize);
                (entries.len(), entries.flat_map(|it| it.text).copied().collect::<Vec<u8>>())
            })?;
            require_well_formed(count > 0)?;
            self.expand(&entries, 0, &mut text)?;
            range.start += count as u64;
        }
        ContainerKind::Array.write_closing_delimiter(&mut text);
        Ok(text)
    }

    /// Returns an object's member names as JSON object text, with 0 as a placeholder for every
    /// value.
    pub fn member_names_as_json(&mut self, object: &Container) -> Result<Vec<u8>, N::Error> {
        let mut text = vec![b'{'];
        self.for_each_entry(object.top, |entry| {
            text.extend(scan::split_member_name(entry.text)?.0.iter().chain(b":0,"));
            Ok(())
        })?;
        ContainerKind::Object.write_closing_delimiter(&mut text);
        Ok(text)
    }

    /// Appends the complete JSON text of `value` to `into`.
    pub fn write_json(&mut self, value: &ChildValue, into: &mut Vec<u8>) -> Result<(), N::Error> {
        match value {
            ChildValue::Short(text) => self.append(text, into),
            ChildValue::Long(container) => self.write_json_at(container.top, 0, into),
        }
    }

    pub(super) fn write_json_at(
        &mut self,
        top: NodeNumber,
        depth: usize,
        into: &mut Vec<u8>,
    ) -> Result<(), N::Error> {
        let bytes = self.nodes.read(top)?;
        let top = Node::parse(top, &bytes)?;
        require_well_formed(
            depth < MAX_DEPTH && top.container.is_some() && top.kind != ContainerKind::Names,
        )?;
        into.push(top.kind.delimiters()[0]);
        self.visit(&top, &mut |tree, node| match node.kind {
            ContainerKind::String => tree.append(node.text, into),
            _ => tree.expand(node.text, depth + 1, into),
        })?;
        top.kind.write_closing_delimiter(into);
        Ok(())
    }

    fn expand(
        &mut self,
        mut text: &[u8],
        depth: usize,
        into: &mut Vec<u8>,
    ) -> Result<(), N::Error> {
        while let Some((before, top)) = consume_next_reference(&mut text)? {
            self.append(before, into)?;
            self.write_json_at(top, depth, into)?;
        }
        self.append(text, into)
    }

    pub(super) fn append(&mut self, text: &[u8], into: &mut Vec<u8>) -> Result<(), N::Error> {
        // Bound the output, because malformed nodes could reference the same container many times.
        require_well_formed(into.len() + text.len() <= self.totals.length)?;
        if into.capacity() - into.len() < text.len() {
            self.nodes.count(into.capacity().max(text.len()))?;
        }
        into.extend_from_slice(text);
        Ok(())
    }

    /// Returns the value at byte offset `start` of a leaf entry, resolving a container reference.
    pub(super) fn read_child_value(
        &mut self,
        mut entry: Vec<u8>,
        start: usize,
    ) -> Result<ChildValue, N::Error> {
        require_well_formed(entry.pop() == Some(b',') && start < entry.len())?;
        entry.drain(..start);
        match consume_next_reference(&mut &entry[..])? {
            Some((_, top)) => self.read_container(top).map(ChildValue::Long),
            None => Ok(ChildValue::Short(entry)),
        }
    }

    pub(super) fn find(
        &mut self,
        object: &Container,
        name: &[u8],
    ) -> Result<Option<OwnedEntry>, N::Error> {
        let Some(index) = object.names else {
            let mut found = None;
            self.for_each_entry(object.top, |entry| {
                if entry.text.starts_with(name) {
                    found = Some((entry.key, entry.text.to_vec()));
                }
                Ok(())
            })?;
            return Ok(found);
        };
        for key in self.keys_with_hash(index, hash_member_name(object.seed, name))? {
            let entry = self.get(object.top, key)?.ok_or(MalformedNode)?;
            if entry.starts_with(name) {
                return Ok(Some((key, entry)));
            }
        }
        Ok(None)
    }

    pub(super) fn keys_with_hash(
        &mut self,
        index: NodeNumber,
        hash: u64,
    ) -> Result<Vec<u64>, N::Error> {
        let entry = self.get(index, hash)?.unwrap_or_default();
        let mut rest = &entry[..];
        Ok(std::iter::from_fn(|| read_varint(&mut rest)).collect())
    }

    /// Returns the text of the entry with this key. The container must not be an array.
    pub(super) fn get(
        &mut self,
        root_node: NodeNumber,
        key: u64,
    ) -> Result<Option<Vec<u8>>, N::Error> {
        self.read_leaf(root_node, key, |from| {
            from.first().filter(|it| it.key == key).map(|it| it.text.to_vec())
        })
    }

    /// Calls `take` with the entries from `key` to the end of its leaf.
    pub(super) fn read_leaf<R>(
        &mut self,
        mut number: NodeNumber,
        mut key: u64,
        take: impl FnOnce(&[NodeEntry<'_>]) -> R,
    ) -> Result<R, N::Error> {
        let mut above = u8::MAX;
        loop {
            let bytes = self.nodes.read(number)?;
            let node = Node::parse(number, &bytes)?;
            require_well_formed(node.height < above)?;
            let entries = node.entries()?;
            let (at, below) = node.locate_key(&entries, key);
            if node.height == 0 {
                return Ok(take(&entries[at..]));
            }
            (number, key, above) = (entries[at].child, below, node.height);
        }
    }

    pub(super) fn for_each_entry(
        &mut self,
        top: NodeNumber,
        mut show: impl FnMut(NodeEntry<'_>) -> Result<(), MalformedNode>,
    ) -> Result<(), N::Error> {
        let mut left = self.totals.length;
        self.for_each_node(top, &mut |_, node| {
            if node.height == 0 {
                // Bound the number of visits, because malformed branches could reference the same
                // leaf many times.
                left = left.checked_sub(1).ok_or(MalformedNode)?;
                node.entries()?.into_iter().try_for_each(&mut show)?;
            }
            Ok(())
        })
    }

    /// Visits the nodes of one container in order, each branch before its children.
    pub(super) fn for_each_node(
        &mut self,
        top: NodeNumber,
        visit: &mut Visit<'_, N, N::Error>,
    ) -> Result<(), N::Error> {
        let bytes = self.nodes.read(top)?;
        self.visit(&Node::parse(top, &bytes)?, visit)
    }

    fn visit(
        &mut self,
        node: &Node<'_>,
        visit: &mut Visit<'_, N, N::Error>,
    ) -> Result<(), N::Error> {
        visit(self, node)?;
        if node.height > 0 {
            for NodeEntry { child, .. } in node.entries()? {
                let bytes = self.nodes.read(child)?;
                self.visit(&node.parse_child(child, &bytes)?, visit)?;
            }
        }
        Ok(())
    }
}
