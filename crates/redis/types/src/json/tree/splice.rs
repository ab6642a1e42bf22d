//! Writes the nodes of one B-tree. Full nodes are split and empty ones removed, but none are merged.

use super::node::{self, Container, Entry, Kind, Node, NodeNumber};
use super::{Malformed, Sink, Source, Tree};

/// An insertion or removal of entries within a single leaf.
#[derive(Clone, Copy)]
pub(super) struct Splice<'e> {
    /// The key at which the change starts, or the item index for an array.
    pub key: u64,
    /// Maximum number of entries to remove, starting at `key`.
    pub remove: usize,
    pub insert: &'e [Entry<'e>],
}

/// The entries that a [`Splice`] has removed.
#[derive(Default)]
pub(super) struct Removed {
    pub count: usize,
    pub text: Vec<u8>,
}

/// How entries are distributed when a full node is split.
#[derive(Clone, Copy)]
pub(super) enum Fill {
    Even,
    /// Fills every node except the last, where further entries are likely to be appended.
    Dense,
}

/// Partitions `entries` into one slice per node.
fn distribute<'e, 't>(
    mut entries: &'e [Entry<'t>],
    capacity: usize,
    fill: Fill,
) -> impl Iterator<Item = &'e [Entry<'t>]> {
    let total: usize = entries.iter().map(Entry::size).sum();
    let most = capacity + capacity / 4;
    let target = match fill {
        _ if total <= most => most,
        Fill::Even => total.div_ceil(total.div_ceil(capacity)),
        Fill::Dense => capacity,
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

impl<N: Sink> Tree<N> {
    pub(super) fn allocate(&mut self, kind: Kind) -> Result<NodeNumber, Malformed> {
        let number = NodeNumber::new(self.totals.created, kind)?;
        self.totals.created += 1;
        Ok(number)
    }

    fn write(&mut self, number: NodeNumber, bytes: &[u8]) -> Result<(), N::Error> {
        self.totals.length += Node::parse(number, bytes)?.share()?;
        self.nodes.write(number, Some(bytes))
    }

    /// Subtracts a node's text from the document length. Call this before replacing or removing the
    /// node.
    pub(super) fn subtract(&mut self, node: &Node<'_>) -> Result<(), Malformed> {
        self.totals.length = self.totals.length.checked_sub(node.share()?).ok_or(Malformed)?;
        Ok(())
    }

    /// Writes `entries` into non-top nodes that replace `old`, and returns the links to store in
    /// their parent.
    pub(super) fn write_level(
        &mut self,
        (kind, height): (Kind, u8),
        mut old: Option<NodeNumber>,
        entries: &[Entry<'_>],
        fill: Fill,
    ) -> Result<Vec<Entry<'static>>, N::Error> {
        let mut links = Vec::new();
        for entries in distribute(entries, kind.capacity(height), fill) {
            let child = old.take().map_or_else(|| self.allocate(kind), Ok)?;
            self.write(child, &node::encode((kind, height), None, entries))?;
            let key = if kind == Kind::Array { count_items(entries) } else { entries[0].key };
            links.push(Entry { key, text: &[], child });
        }
        old.map_or(Ok(()), |empty| self.nodes.write(empty, None)).map(|()| links)
    }

    /// Writes a container's top node, adding B-tree levels if the entries do not fit in it.
    pub(super) fn write_top(
        &mut self,
        container: &mut Container,
        height: u8,
        entries: &[Entry<'_>],
        fill: Fill,
    ) -> Result<(), N::Error> {
        let kind = container.kind;
        let height = if entries.is_empty() { 0 } else { height };
        if distribute(entries, kind.capacity(height), fill).nth(1).is_some() {
            let links = self.write_level((kind, height), None, entries, fill)?;
            return self.write_top(container, height + 1, &links, Fill::Even);
        }
        if kind == Kind::Array {
            container.length = count_items(entries);
        }
        self.write(container.top, &node::encode((kind, height), Some(container), entries))
    }
}

impl<N: Source + Sink> Tree<N> {
    /// Applies a splice and persists the counters in `container`. An array's length is updated
    /// automatically, but the caller must update all other counters beforehand.
    pub(super) fn splice(
        &mut self,
        container: &mut Container,
        splice: Splice<'_>,
    ) -> Result<Removed, N::Error> {
        let bytes = self.nodes.read(container.top)?;
        let mut removed = Removed::default();
        let top = Node::parse(container.top, &bytes)?;
        let (entries, fill) = self.spliced(&top, splice, &mut removed)?;
        if fill.is_some() || top.container != Some(*container) {
            self.subtract(&top)?;
            self.write_top(container, top.height, &entries, fill.unwrap_or(Fill::Even))?;
        }
        Ok(removed)
    }

    /// Applies a splice to the subtree at `node`, writing its modified descendants. Returns the
    /// node's new entries, with a [`Fill`] if they changed.
    fn spliced<'e>(
        &mut self,
        node: &Node<'e>,
        splice: Splice<'e>,
        removed: &mut Removed,
    ) -> Result<(Vec<Entry<'e>>, Option<Fill>), N::Error> {
        let mut entries = node.entries()?;
        let (at, key) = node.locate(&entries, splice.key);
        if node.height == 0 {
            let fill = if at == entries.len() { Fill::Dense } else { Fill::Even };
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
        self.subtract(&child)?;
        let mut links =
            self.write_level((node.kind, child.height), Some(link.child), &below, fill)?;
        if let Some(first) = links.first_mut().filter(|_| node.kind != Kind::Array) {
            // Keep the old lower bound, which is still valid after a removal, so that the branch
            // need not be rewritten.
            first.key = first.key.min(link.key);
        }
        let fill = (links != [link]).then_some(Fill::Even);
        entries.splice(at..=at, links);
        Ok((entries, fill))
    }
}

pub(super) fn count_items(entries: &[Entry<'_>]) -> u64 {
    entries.iter().fold(0, |count, entry| count.saturating_add(entry.key))
}
