//! Caches the tree nodes of a JSON document while a command reads and modifies them.

use std::collections::BTreeMap;
use std::rc::Rc;

use aryavarth_types::elements::{CollectionId, CollectionPart, PrimaryPartRange};
use aryavarth_types::json::tree::{
    DocumentAssembler, DocumentCounters, JsonNodeSink, JsonNodeSource, JsonWorkMeter,
    MalformedNode, NodeNumber,
};
use aryavarth_types::list::ListEnd;

use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::MALFORMED;
use crate::handles::elements::Elements;

const NODES: PrimaryPartRange = PrimaryPartRange::only(CollectionPart::Nodes);
/// Total size in bytes of the JSON tree nodes that can be processed in under a millisecond.
const SHORT_WORK: usize = 512 << 10;
/// The cost of looking up a node, expressed as an equivalent number of bytes processed.
const WORK_OF_LOOKUP: usize = 256;
/// The typical length of the JSON text stored in one tree node, in bytes.
const TEXT_OF_NODE: usize = 300;

impl From<MalformedNode> for CommandError {
    fn from(_: MalformedNode) -> CommandError {
        MALFORMED
    }
}

/// The nodes of a JSON tree that the current command has read or written.
pub(super) struct LoadedJsonNodes {
    pub id: CollectionId,
    versions: BTreeMap<NodeNumber, Versions>,
    /// Bytes processed since the last check of whether the command must leave its worker thread.
    work: usize,
}

#[derive(Default)]
struct Versions {
    stored: Option<Rc<[u8]>>,
    current: Option<Rc<[u8]>>,
}

impl LoadedJsonNodes {
    pub fn new(id: CollectionId) -> LoadedJsonNodes {
        LoadedJsonNodes { id, versions: BTreeMap::new(), work: 0 }
    }

    pub fn bind_context<'h, 'c, 's>(
        &'h mut self,
        cx: &'h mut Context<'c, 's>,
    ) -> DocumentNodes<'h, 'c, 's> {
        DocumentNodes { cx, open: self }
    }

    fn changed(&self) -> impl Iterator<Item = (&NodeNumber, &Versions)> {
        self.versions.iter().filter(|(_, it)| it.stored != it.current)
    }

    /// Returns the number of changed nodes and their total size in bytes.
    pub fn changed_node_count_and_size(&self) -> (usize, usize) {
        let lengths =
            self.changed().map(|(_, it)| it.current.as_ref().map_or(0, |node| node.len()));
        lengths.fold((0, 0), |(count, bytes), length| (count + 1, bytes + length))
    }

    pub fn stage_changes(&self, cx: &mut Context<'_, '_>) -> CommandResult {
        let mut elements = Elements::open_parts(cx, self.id, NODES);
        self.changed().try_for_each(|(number, it)| match (&it.stored, &it.current) {
            (None, Some(node)) => elements.add(CollectionPart::Nodes, &number.key_suffix(), node),
            (Some(_), Some(node)) => {
                elements.replace(CollectionPart::Nodes, &number.key_suffix(), node)
            }
            (_, None) => elements.remove(CollectionPart::Nodes, &number.key_suffix()),
        })
    }
}

pub struct DocumentNodes<'h, 'c, 's> {
    cx: &'h mut Context<'c, 's>,
    open: &'h mut LoadedJsonNodes,
}

impl JsonWorkMeter for DocumentNodes<'_, '_, '_> {
    type Error = CommandError;

    fn count(&mut self, bytes: usize) -> CommandResult {
        self.open.work += WORK_OF_LOOKUP + bytes;
        if self.open.work > SHORT_WORK {
            self.open.work = 0;
            self.cx.work_budget().declare_slow_operation()?;
        }
        self.cx.reserve_memory(bytes)
    }
}

impl JsonNodeSource for DocumentNodes<'_, '_, '_> {
    type Bytes = Rc<[u8]>;

    fn read(&mut self, number: NodeNumber) -> Result<Rc<[u8]>, CommandError> {
        let node = match self.open.versions.get(&number) {
            Some(versions) => versions.current.clone(),
            None => {
                self.cx.work_budget().record_element_read()?;
                let mut elements = Elements::open_parts(self.cx, self.open.id, NODES);
                let key = elements.key(CollectionPart::Nodes, &number.key_suffix());
                let node = elements.read(&key, |node| Rc::<[u8]>::from(node))?;
                self.open
                    .versions
                    .insert(number, Versions { stored: node.clone(), current: node.clone() });
                node
            }
        };
        let node = node.ok_or(MALFORMED)?;
        self.count(node.len()).map(|()| node)
    }
}

impl JsonNodeSink for DocumentNodes<'_, '_, '_> {
    fn write(&mut self, number: NodeNumber, node: Option<&[u8]>) -> CommandResult {
        self.count(node.map_or(0, <[u8]>::len))?;
        self.open.versions.entry(number).or_default().current = node.map(Rc::from);
        Ok(())
    }
}

/// Assembles the complete JSON text of a stored tree. The document must be locked.
pub(in crate::handles) fn assemble_text(
    cx: &mut Context<'_, '_>,
    id: CollectionId,
    totals: DocumentCounters,
) -> Result<Vec<u8>, CommandError> {
    cx.work_budget().declare_bytes_to_copy(totals.length)?;
    cx.reserve_memory(DocumentAssembler::required_memory(totals))?;
    let mut gathered = DocumentAssembler::new(totals);
    let mut elements = Elements::open_parts(cx, id, NODES);
    let walk = elements.range_cursor(
        CollectionPart::Nodes,
        &[],
        Some(NodeNumber::END_OF_TEXT),
        ListEnd::Left,
    );
    let mut walk = walk.with_size_hint(2 + totals.length / TEXT_OF_NODE);
    while let Some(node) = walk.next(&mut elements)? {
        gathered.add(node);
    }
    cx.reserve_memory(totals.length)?;
    Ok(gathered.assemble_json()?)
}
