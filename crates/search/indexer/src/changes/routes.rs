//! Finds the indexes whose prefixes match a key.
//!
//! The prefixes of all indexes form one radix tree. A lookup follows a single path from the root
//! and consumes a part of the key at each node, so its cost is linear in the length of the key.

use aryavarth::KeyspaceNumber;
use aryavarth_base::clock;
use aryavarth_topology::reserved::is_reserved;

use super::IndexInbox;

#[derive(Default)]
pub(super) struct PrefixRoutes {
    all: Vec<IndexInbox>,
    root: Node,
}

/// A node of the radix tree. Every node except the root has an index or at least two children.
#[derive(Default)]
struct Node {
    /// The bytes that this node appends to its parent's prefix. Only the root's label is empty.
    label: Vec<u8>,
    /// The indexes that have exactly this node's prefix.
    inboxes: Vec<IndexInbox>,
    /// The child nodes, sorted by the first bytes of their labels, which are distinct.
    children: Vec<Node>,
}

impl Node {
    fn find_child(&self, first_byte: u8) -> Result<usize, usize> {
        self.children.binary_search_by_key(&first_byte, |child| child.label[0])
    }

    /// Returns the position of the child whose label begins `bytes`, and the bytes after the label.
    fn descend<'b>(&self, bytes: &'b [u8]) -> Option<(usize, &'b [u8])> {
        let position = self.find_child(*bytes.first()?).ok()?;
        Some((position, bytes.strip_prefix(self.children[position].label.as_slice())?))
    }

    /// Shortens the label to `length` bytes, and moves the rest of the node into a new child.
    fn split(&mut self, length: usize) {
        let mut child = std::mem::take(self);
        self.label = child.label[..length].to_vec();
        child.label = child.label[length..].to_vec();
        self.children.push(child);
    }

    /// Merges the node with its only child, unless the node is the root or has an index.
    fn merge_with_only_child(&mut self) {
        if !self.label.is_empty() && self.inboxes.is_empty() && self.children.len() == 1 {
            let child = self.children.remove(0);
            self.label.extend(child.label);
            self.inboxes = child.inboxes;
            self.children = child.children;
        }
    }
}

impl PrefixRoutes {
    pub fn add(&mut self, prefix: &[u8], inbox: &IndexInbox) {
        if !self.all.contains(inbox) {
            self.all.push(inbox.clone());
        }
        let mut node = &mut self.root;
        let mut rest = prefix;
        while let Some(&first_byte) = rest.first() {
            let position = node.find_child(first_byte).unwrap_or_else(|position| {
                node.children.insert(position, Node { label: rest.to_vec(), ..Node::default() });
                position
            });
            node = &mut node.children[position];
            let shared =
                node.label.iter().zip(rest).take_while(|(one, other)| one == other).count();
            if shared < node.label.len() {
                node.split(shared);
            }
            rest = &rest[shared..];
        }
        node.inboxes.push(inbox.clone());
    }

    pub fn remove(&mut self, prefix: &[u8], inbox: &IndexInbox) {
        self.all.retain(|other| other != inbox);
        if prefix.is_empty() {
            self.root.inboxes.retain(|other| other != inbox);
        }
        let mut parent = &mut self.root;
        let mut rest = prefix;
        while let Some((position, after_label)) = parent.descend(rest) {
            if after_label.is_empty() {
                let node = &mut parent.children[position];
                node.inboxes.retain(|other| other != inbox);
                node.merge_with_only_child();
                if node.inboxes.is_empty() && node.children.is_empty() {
                    parent.children.remove(position);
                    parent.merge_with_only_child();
                }
                return;
            }
            parent = &mut parent.children[position];
            rest = after_label;
        }
    }

    pub fn all_inboxes(&self) -> impl Iterator<Item = &IndexInbox> {
        self.all.iter()
    }

    /// Marks every index as having missed changes, which forces it to be rebuilt.
    pub fn invalidate_all(&self) {
        self.all_inboxes().for_each(|inbox| inbox.lock().has_gap = true);
    }

    /// Returns the nodes whose prefixes match `key`, each with the length of its prefix.
    fn path(&self, key: &[u8]) -> impl Iterator<Item = (&Node, usize)> {
        let root = (!is_reserved(key)).then_some((&self.root, 0_usize));
        std::iter::successors(root, move |&(node, length)| {
            let (position, rest) = node.descend(&key[length..])?;
            Some((&node.children[position], key.len() - rest.len()))
        })
    }

    /// Returns the indexes that cover `key`, each of them once.
    pub fn inboxes_for_key(&self, key: &[u8]) -> impl Iterator<Item = &IndexInbox> {
        self.path(key).flat_map(|(node, _)| &node.inboxes)
    }

    /// Returns the longest prefix of `key` that is in the tree. The same indexes cover both.
    pub fn longest_prefix<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        &key[..self.path(key).last().map_or(0, |(_, length)| length)]
    }

    /// Marks the indexes that cover `prefix` as having missed changes.
    pub fn invalidate_prefix(&self, keyspace: KeyspaceNumber, prefix: &[u8]) {
        for mut pending in self.inboxes_for_key(prefix).map(IndexInbox::lock) {
            pending.has_gap |= keyspace == pending.keyspace;
        }
    }

    pub fn route_change(&self, (keyspace, key): (KeyspaceNumber, &[u8])) {
        for inbox in self.inboxes_for_key(key) {
            let mut pending = inbox.lock();
            let before = pending.len();
            if pending.keyspace == keyspace {
                pending.add(key.into());
            }
            if pending.len() > before {
                inbox.pacer().charge_change(clock::monotonic_now());
            }
        }
    }
}
