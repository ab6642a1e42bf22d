//! Checks that the nodes of a JSON document are mutually consistent.

use std::collections::BTreeSet;

use super::gathered::NodeCursor;
use super::node::{
    Container, ContainerKind, Node, NodeNumber, consume_next_reference, require_well_formed,
};
use super::splice::count_items;
use super::{DocumentAssembler, JsonNodeSource, MalformedNode, Tree, scan};
use crate::elements::{self, CollectionInconsistency};
use crate::json::compact;

impl DocumentAssembler {
    /// Checks the whole document for consistency. The caller must have added all nodes, including
    /// those that index object members by name.
    pub(crate) fn check_consistency(&mut self) -> Result<(), CollectionInconsistency> {
        let is_json = self.assemble_json().is_ok_and(|text| compact::from_text(&text).is_some());
        elements::ensure_consistent(is_json, "its nodes do not form a document")?;
        let reached =
            self.tree().check().map_err(|_| "its counts or its indexes of names are wrong")?;
        elements::ensure_consistent(
            reached == self.places.len(),
            "it has a node outside of the document",
        )
    }
}

impl Tree<NodeCursor<'_>> {
    /// Checks every reachable container and returns the number of nodes visited.
    fn check(&mut self) -> Result<usize, MalformedNode> {
        let mut tops = vec![NodeNumber::FIRST];
        let mut reached = BTreeSet::new();
        while let Some(top) = tops.pop() {
            self.for_each_node(top, &mut |tree, node| {
                require_well_formed(
                    reached.insert(node.number) && node.number.0 >> 1 < tree.totals.created,
                )?;
                let mut text = if node.kind.is_array_or_object() { node.text } else { &[] };
                while let Some((_, child)) = consume_next_reference(&mut text)? {
                    tops.push(child);
                }
                if node.kind == ContainerKind::Array && node.height > 0 {
                    for link in node.entries()? {
                        let child = Node::parse(link.child, tree.nodes.read(link.child)?)?;
                        require_well_formed(count_items(&child.entries()?) == link.key)?;
                    }
                }
                Ok(())
            })?;
            let container = self.read_container(top)?;
            self.check_entries(&container)?;
            tops.extend(container.names);
        }
        Ok(reached.len())
    }

    fn check_entries(&mut self, container: &Container) -> Result<(), MalformedNode> {
        let mut length = 0;
        let mut string = Vec::new();
        self.for_each_node(container.top, &mut |tree, node| {
            for entry in node.entries()?.iter().filter(|_| node.height == 0) {
                length += u64::from(node.kind.is_array_or_object());
                if node.kind == ContainerKind::Object {
                    let found = tree.find(container, scan::split_member_name(entry.text)?.0)?;
                    require_well_formed(
                        found.is_some_and(|(key, _)| key == entry.key && key < container.next_key),
                    )?;
                } else if node.kind == ContainerKind::String {
                    require_well_formed(entry.key < container.next_key)?;
                    string.extend_from_slice(entry.text);
                }
            }
            Ok(())
        })?;
        if let Some(index) = container.names {
            let mut keys = 0;
            self.for_each_entry(index, |entry| {
                // Count the varints by their final bytes, which are the ones with the high bit
                // clear.
                keys += entry.text.iter().filter(|byte| **byte < 0x80).count() as u64;
                Ok(())
            })?;
            require_well_formed(keys == length)?;
        }
        require_well_formed(length + scan::unescaped_length(&string) == container.length)
    }
}
