//! Writes the nodes of one B-tree. Full nodes are split and empty ones removed, but none are
//! merged.

use super::node::{self, Container, ContainerKind, Node, NodeEntry, NodeNumber};
use super::{JsonNodeSink, JsonNodeSource, MalformedNode, Tree};

/// An insertion or removal of entries within a single leaf.
#[derive(Clone, Copy)]
pub(super) struct Splice<'e> {
    /// The key at which the change starts, or the item index for an array.
    pub key: u64,
    /// Maximum number of entries to remove, starting at `key`.
    pub remove: usize,
    pub insert: &'e [NodeEntry<'e>],
}

/// The entries that a [`Splice`] has removed.
#[derive(Default)]
pub(super) struct RemovedEntries {
    pub count: usize,
    pub text: Vec<u8>,
}

/// How entries are distributed when a full node is split.
#[derive(Clone, Copy)]
pub(super) enum SplitStrategy {
    Even,
    /// Fills every node except the last, where further entries are likely to be appended.
    Dense,
}

/// Partitions `entries` into one slice per node.
fn distribute<'e, 't>(
    mut entries: &'e [NodeEntry<'t>],
    capacity: usize,
    fill: SplitStrategy,
) -> impl Iterator<Item = &'e [NodeEntry<'t>]> {
    let total: usize = entries.iter().map(NodeEntry::size).sum();
    let most = capacity + capacity / 4;
    let target = match fill {
        _ if total <= most => most,
        SplitStrategy::Even => total.div_ceil(total.div_ceil(capacity)),
        SplitStrategy::Dense => capacity,
    };
    std::iter::from_fn(move || {
        let mut size = entries.first()?.size();
        let further = entries[1..].iter().take_while(|entry| {
            let has_room = size < target;
            size += entry.size();
            has_room && size <= most
        });
        entries.split_off(..1 + further.count())
    })
}

impl<N: JsonNodeSink> Tree<N> {
    pub(super) fn allocate_node(
        &mut self,
        kind: ContainerKind,
    ) -> Result<NodeNumber, MalformedNode> {
        let number = NodeNumber::new(self.totals.created, kind)?;
        self.totals.created += 1;
        Ok(number)
    }

    fn write(&mut self, number: NodeNumber, bytes: &[u8]) -> Result<(), N::Error> {
        self.totals.length += Node::parse(number, bytes)?.document_text_length()?;
        self.nodes.write(number, Some(bytes))
    }

    /// Subtracts a node's text from the document length. Call this before replacing or removing the
    /// node.
    pub(super) fn subtract_node_length(&mut self, node: &Node<'_>) -> Result<(), MalformedNode> {
        self.totals.length =
            self.totals.length.checked_sub(node.document_text_length()?).ok_or(MalformedNode)?;
        Ok(())
    }

    /// Writes `entries` to one or more nodes below the container's top node, replacing the node
    /// `old`. Returns the links to the written nodes, which belong in their parent.
    pub(super) fn write_tree_level(
        &mut self,
        (kind, height): (ContainerKind, u8),
        mut old: Option<NodeNumber>,
        entries: &[NodeEntry<'_>],
        fill: SplitStrategy,
    ) -> Result<Vec<NodeEntry<'static>>, N::Error> {
        let mut links = Vec::new();
        for entries in distribute(entries, kind.capacity(height), fill) {
            let child = old.take().map_or_else(|| self.allocate_node(kind), Ok)?;
            self.write(child, &node::encode((kind, height), None, entries))?;
            let key =
                if kind == ContainerKind::Array { count_items(entries) } else { entries[0].key };
            links.push(NodeEntry { key, text: &[], child });
        }
        old.map_or(Ok(()), |empty| self.nodes.write(empty, None)).map(|()| links)
    }

    /// Writes a container's top node, adding B-tree levels if the entries do not fit in it.
    pub(super) fn write_top_node(
        &mut self,
        container: &mut Container,
        height: u8,
        entries: &[NodeEntry<'_>],
        fill: SplitStrategy,
    ) -> Result<(), N::Error> {
        let kind = container.kind;
        let height = if entries.is_empty() { 0 } else { height };
        if distribute(entries, kind.capacity(height), fill).nth(1).is_some() {
            let links = self.write_tree_level((kind, height), None, entries, fill)?;
            return self.write_top_node(container, height + 1, &links, SplitStrategy::Even);
        }
        if kind == ContainerKind::Array {
            container.length = count_items(entries);
        }
        self.write(container.top, &node::encode((kind, height), Some(container), entries))
    }
}

impl<N: JsonNodeSource + JsonNodeSink> Tree<N> {
    /// Applies a splice and persists the counters in `container`. An array's length is updated
    /// automatically, but the caller must update all other counters beforehand.
    pub(super) fn splice(
        &mut self,
        container: &mut Container,
        splice: Splice<'_>,
    ) -> Result<RemovedEntries, N::Error> {
        let bytes = self.nodes.read(container.top)?;
        let mut removed = RemovedEntries::default();
        let top = Node::parse(container.top, &bytes)?;
        let (entries, fill) = self.spliced(&top, splice, &mut removed)?;
        if fill.is_some() || top.container != Some(*container) {
            self.subtract_node_length(&top)?;
            self.write_top_node(
                container,
                top.height,
                &entries,
                fill.unwrap_or(SplitStrategy::Even),
            )?;
        }
        Ok(removed)
    }

    /// Applies a splice to the subtree at `node`, writing its modified descendants. Returns the
    /// node's new entries, with a [`SplitStrategy`] if they changed.
    fn spliced<'e>(
        &mut self,
        node: &Node<'e>,
        splice: Splice<'e>,
        removed: &mut RemovedEntries,
    ) -> Result<(Vec<NodeEntry<'e>>, Option<SplitStrategy>), N::Error> {
        let mut entries = node.entries()?;
        let (at, key) = node.locate_key(&entries, splice.key);
        if node.height == 0 {
            let fill = if at == entries.len() { SplitStrategy::Dense } else { SplitStrategy::Even };
            removed.count = splice.remove.min(entries.len() - at);
            for entry in entries.splice(at..at + removed.count, splice.insert.iter().copied()) {
                removed.text.extend_from_slice(entry.text);
            }
            return Ok((entries, Some(fill)));
        }
        let link = entries[at];
        let bytes = self.nodes.read(link.child)?;
        let child = node.parse_child(link.child, &bytes)?;
        let (below, Some(fill)) = self.spliced(&child, Splice { key, ..splice }, removed)? else {
            return Ok((entries, None));
        };
        self.subtract_node_length(&child)?;
        let mut links =
            self.write_tree_level((node.kind, child.height), Some(link.child), &below, fill)?;
        if let Some(first) = links.first_mut().filter(|_| node.kind != ContainerKind::Array) {
            // Keep the old lower bound, which is still valid after a removal, so that the branch
            // need not be rewritten.
            first.key = first.key.min(link.key);
        }
        let fill = (links != [link]).then_some(SplitStrategy::Even);
        entries.splice(at..=at, links);
        Ok((entries, fill))
    }
}

pub(super) fn count_items(entries: &[NodeEntry<'_>]) -> u64 {
    entries.iter().fold(0, |count, entry| count.saturating_add(entry.key))
}
