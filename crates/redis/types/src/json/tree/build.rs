//! Builds new tree containers from JSON text in a single pass.

use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU64;

use super::node::{
    CONTAINER_REFERENCE_MARKER, Container, ContainerKind, MAX_COLLIDING_NAMES,
    MAX_UNINDEXED_MEMBERS, NodeEntry, NodeNumber, hash_member_name, require_well_formed,
};
use super::splice::SplitStrategy;
use super::{DocumentCounters, JsonNodeSink, JsonWorkMeter, MAX_DEPTH, MalformedNode, Tree, scan};
use crate::elements::{CollectionPart, ElementSink, ElementSplitStatus};
use crate::json::compact;
use crate::module::MAX_BODY;
use crate::packing::write_varint;
use crate::types::ValueSplitOutcome;

/// Maximum length in bytes of a value that is stored inline in its parent's leaf.
pub(super) const MAX_INLINE_VALUE_LENGTH: usize = 384;
/// A long string is stored in pieces of this many bytes. The pieces can be large because no command
/// modifies the middle of a string.
pub(super) const STRING_PIECE_BYTES: usize = 8 << 10;

/// An entry for an object's name index: the name's hash, the name, and the member's key in the
/// object's B-tree.
pub(super) type NameIndexEntry<'t> = (u64, &'t [u8], u64);

/// Accumulates the leaf nodes of a container under construction.
#[derive(Default)]
struct Leaves {
    written: Vec<NodeEntry<'static>>,
    /// The key and text length of each entry in the leaf that is being filled.
    table: Vec<(u64, usize)>,
    text: Vec<u8>,
}

impl Leaves {
    fn entries(&self) -> Vec<NodeEntry<'_>> {
        let mut end = 0;
        let entries = self.table.iter().map(|&(key, length)| {
            end += length;
            NodeEntry::leaf(key, &self.text[end - length..end])
        });
        entries.collect()
    }
}

impl<N: JsonNodeSink> Tree<N> {
    /// Builds a new document tree from `text`, which must be an array, an object or a string.
    pub fn build(nodes: N, mut text: &[u8]) -> Result<DocumentCounters, N::Error> {
        let mut tree = Tree { nodes, totals: DocumentCounters { length: 0, created: 1 } };
        tree.build_container_at(NodeNumber::FIRST, &mut text, 0).map(|()| tree.totals)
    }

    /// Builds the leaf entry for a value, moving a long value into its own container. `name` is
    /// empty for an array item.
    pub(super) fn build_leaf_entry(
        &mut self,
        name: &[u8],
        mut value: &[u8],
    ) -> Result<Vec<u8>, N::Error> {
        let mut entry =
            Vec::with_capacity(name.len() + value.len().min(MAX_INLINE_VALUE_LENGTH) + 2);
        if !name.is_empty() {
            entry.extend_from_slice(name);
            entry.push(b':');
        }
        match value.len() {
            ..=MAX_INLINE_VALUE_LENGTH => entry.extend_from_slice(value),
            _ => self.build_child(&mut value, 0, &mut entry)?,
        }
        entry.push(b',');
        Ok(entry)
    }

    /// Consumes a long value from `text`, stores it as a new container, and appends a reference to
    /// `entry`.
    fn build_child(
        &mut self,
        text: &mut &[u8],
        depth: usize,
        entry: &mut Vec<u8>,
    ) -> Result<(), N::Error> {
        let top = self.allocate_node(ContainerKind::from_json_text(text).ok_or(MalformedNode)?)?;
        entry.push(CONTAINER_REFERENCE_MARKER);
        entry.extend_from_slice(top.0.to_string().as_bytes());
        self.build_container_at(top, text, depth)
    }

    /// Consumes a value from `text` and stores it as a container whose top node is `top`.
    pub(super) fn build_container_at(
        &mut self,
        top: NodeNumber,
        text: &mut &[u8],
        depth: usize,
    ) -> Result<(), N::Error> {
        require_well_formed(depth < MAX_DEPTH)?;
        let mut container =
            Container::empty(top, ContainerKind::from_json_text(text).ok_or(MalformedNode)?);
        let leaves = match container.kind {
            ContainerKind::String => self.take_pieces(&mut container, text)?,
            _ => self.take_children(&mut container, text, depth)?,
        };
        self.finish(container, leaves)
    }

    fn take_pieces(
        &mut self,
        string: &mut Container,
        text: &mut &[u8],
    ) -> Result<Leaves, N::Error> {
        let quoted = scan::string_length(text).and_then(|length| text.split_off(..length));
        let inner = scan::strip_quotes(quoted.ok_or(MalformedNode)?)?;
        let mut leaves = Leaves::default();
        for piece in inner.chunks(STRING_PIECE_BYTES) {
            self.push(ContainerKind::String, &mut leaves, NodeEntry::leaf(string.next_key, piece))?;
            string.next_key += 1;
        }
        string.length = scan::unescaped_length(inner);
        Ok(leaves)
    }

    fn take_children(
        &mut self,
        container: &mut Container,
        text: &mut &[u8],
        depth: usize,
    ) -> Result<Leaves, N::Error> {
        let mut leaves = Leaves::default();
        let mut names = Vec::new();
        let mut entry = Vec::new();
        let kind = container.kind;
        let mut rest = &text[1..];
        while *rest.first().ok_or(MalformedNode)? != kind.delimiters()[1] {
            let mut key = 1;
            entry.clear();
            if kind == ContainerKind::Object {
                let (name, value) = scan::split_member_name(rest)?;
                entry.extend_from_slice(&rest[..=name.len()]);
                (key, rest) = (names.len() as u64, value);
                names.push((hash_member_name(None, name), name, key));
            }
            match scan::child_length(&rest[..rest.len().min(MAX_INLINE_VALUE_LENGTH + 1)]) {
                Some(length @ 1..) => {
                    entry.extend_from_slice(&rest[..length]);
                    rest = &rest[length..];
                }
                _ => self.build_child(&mut rest, depth + 1, &mut entry)?,
            }
            entry.push(b',');
            self.push(kind, &mut leaves, NodeEntry::leaf(key, &entry))?;
            rest = rest.strip_prefix(b",").unwrap_or(rest);
        }
        *text = &rest[1..];
        names.sort_unstable();
        require_well_formed(
            names.windows(2).all(|pair| pair[0].0 != pair[1].0 || pair[0].1 != pair[1].1),
        )?;
        (container.length, container.next_key) = (names.len() as u64, names.len() as u64);
        if container.length > MAX_UNINDEXED_MEMBERS && !leaves.written.is_empty() {
            self.build_index(container, &mut names)?;
        }
        Ok(leaves)
    }

    /// Builds an object's name index from `names`, which are sorted by their unkeyed hashes.
    pub(super) fn build_index(
        &mut self,
        object: &mut Container,
        names: &mut [NameIndexEntry<'_>],
    ) -> Result<(), N::Error> {
        let is_crowded =
            names.windows(MAX_COLLIDING_NAMES + 1).any(|it| it[0].0 == it[MAX_COLLIDING_NAMES].0);
        object.seed = is_crowded.then(|| NonZeroU64::MIN | RandomState::new().hash_one(0));
        if is_crowded {
            for (hash, name, _) in names.iter_mut() {
                *hash = hash_member_name(object.seed, name);
            }
            names.sort_unstable();
        }
        let top = self.allocate_node(ContainerKind::Names)?;
        let mut leaves = Leaves::default();
        let mut keys = Vec::new();
        for group in names.chunk_by(|one, other| one.0 == other.0) {
            keys.clear();
            group.iter().for_each(|(.., key)| write_varint(&mut keys, *key));
            self.push(ContainerKind::Names, &mut leaves, NodeEntry::leaf(group[0].0, &keys))?;
        }
        object.names = Some(top);
        self.finish(Container::empty(top, ContainerKind::Names), leaves)
    }

    fn push(
        &mut self,
        kind: ContainerKind,
        leaves: &mut Leaves,
        entry: NodeEntry<'_>,
    ) -> Result<(), N::Error> {
        if leaves.text.len() + leaves.table.len() + entry.size() > kind.capacity(0) {
            self.flush(kind, leaves)?;
        }
        leaves.table.push((entry.key, entry.text.len()));
        leaves.text.extend_from_slice(entry.text);
        Ok(())
    }

    fn flush(&mut self, kind: ContainerKind, leaves: &mut Leaves) -> Result<(), N::Error> {
        let links =
            self.write_tree_level((kind, 0), None, &leaves.entries(), SplitStrategy::Dense)?;
        leaves.written.extend(links);
        leaves.table.clear();
        leaves.text.clear();
        Ok(())
    }

    fn finish(&mut self, mut container: Container, mut leaves: Leaves) -> Result<(), N::Error> {
        if leaves.written.is_empty() {
            return self.write_top_node(&mut container, 0, &leaves.entries(), SplitStrategy::Dense);
        }
        self.flush(container.kind, &mut leaves)?;
        self.write_top_node(&mut container, 1, &leaves.written, SplitStrategy::Even)
    }
}

struct Scatter<'s, 'p>(&'s mut ElementSink<'p>);

impl JsonWorkMeter for Scatter<'_, '_> {
    type Error = MalformedNode;
}

impl JsonNodeSink for Scatter<'_, '_> {
    fn write(&mut self, number: NodeNumber, node: Option<&[u8]>) -> Result<(), MalformedNode> {
        node.map(|node| (self.0)(CollectionPart::Nodes, &number.key_suffix(), node))
            .ok_or(MalformedNode)
    }
}

/// Splits a document into tree nodes and passes each to `put`. `text` must be canonical JSON as
/// printed by a command.
pub fn split_into_nodes(text: &[u8], put: &mut ElementSink<'_>) -> ValueSplitOutcome {
    let fits = (MAX_INLINE_VALUE_LENGTH..=MAX_BODY).contains(&text.len());
    match fits.then(|| Tree::build(Scatter(put), text)) {
        Some(Ok(totals)) => ValueSplitOutcome::with_header(totals.header()),
        _ => ValueSplitOutcome::new(ElementSplitStatus::No, None),
    }
}

/// Splits externally supplied JSON into nodes if it is canonical. Text with whitespace or duplicate
/// names stays in one record until a command rewrites it.
pub(crate) fn split_if_canonical(text: &[u8], put: &mut ElementSink<'_>) -> ValueSplitOutcome {
    let is_canonical = compact::from_text(text).is_some_and(|compact| compact == text)
        && split_into_nodes(text, &mut |_, _, _| ()).scattered == ElementSplitStatus::Yes;
    if is_canonical {
        split_into_nodes(text, put)
    } else {
        ValueSplitOutcome::new(ElementSplitStatus::No, None)
    }
}
