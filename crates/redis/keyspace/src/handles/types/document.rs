//! A handle to a JSON document, which is stored either as one record of text or as a [tree].
//!
//! Changes are buffered in the handle until [`save`](Document::save), so a command can modify
//! several documents and simply drop them on error.

mod nodes;

use std::rc::Rc;

use aryavarth::UnixMillis;
use aryavarth_resp::cmd;
use aryavarth_settings::KeyEvents;
use aryavarth_topology::Slot;
use aryavarth_types::elements::{CollectionId, MAX_UNSPLIT_LENGTH, MIN_SPLIT_LENGTH};
use aryavarth_types::json::tree::{
    self, Container, DocumentCounters, JsonChangeCommands, JsonPathSegment, LoadedContainerPart,
    Tree,
};
use aryavarth_types::json::{self, Json};
use aryavarth_types::module::MAX_BODY;
use aryavarth_types::types::{ModuleType, ValueType};

pub use self::nodes::DocumentNodes;
use self::nodes::LoadedJsonNodes;
pub(in crate::handles) use self::nodes::assemble_text;
use super::value::find_record;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::changes::{self, ChangeCommands};
use crate::handles::collections::MALFORMED;
use crate::handles::context::Value;
use crate::handles::storage::split::WriteReason;
use crate::handles::write::Event;
use crate::random::random;

const TYPE: ValueType = ValueType::Module(ModuleType::of::<Json>());
const NOT_LOADABLE: CommandError = CommandError::limit(
    "ERR the document would be too large to load from a backup with this server's memory: split it, \
     or give the server more memory",
);

/// Rejects a client's JSON document of `length` bytes if it would be too large to load again. A
/// document can grow through many small changes, but RDB files and backups store it as a single
/// value.
pub(in crate::handles) fn check_loadable(cx: &Context<'_, '_>, length: usize) -> CommandResult {
    let fits = length as u64 <= Json::max_loadable_text_length(cx.data().memory.input_limit());
    if fits || cx.caller.sender.is_trusted() { Ok(()) } else { Err(NOT_LOADABLE) }
}

pub struct Document<'k> {
    key: &'k [u8],
    expires_at: Option<UnixMillis>,
    content: Content<'k>,
    written: Option<DocumentWriteKind>,
    /// The length of the text when the document was opened, in bytes.
    stored_length: usize,
}

enum Content<'k> {
    Missing,
    Text(Rc<Vec<u8>>),
    Tree(OpenTree<'k>),
}

struct OpenTree<'k> {
    nodes: LoadedJsonNodes,
    totals: DocumentCounters,
    description: JsonChangeCommands<'k>,
}

/// Whether a client wrote a whole document or only part of it. A partial update suggests that more
/// will follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DocumentWriteKind {
    Whole,
    Part,
}

impl<'k> Document<'k> {
    pub fn open(cx: &mut Context<'_, '_>, key: &'k [u8]) -> Result<Document<'k>, CommandError> {
        let Some(Value { mut bytes, tag, expires_at }) = find_record(cx, key, TYPE)? else {
            return Ok(Document {
                key,
                expires_at: None,
                content: Content::Missing,
                written: None,
                stored_length: 0,
            });
        };
        cx.work_budget().declare_bytes_to_copy(bytes.len())?;
        let content = if let Some((id, totals)) = DocumentCounters::from_record(tag, &bytes) {
            let room =
                if changes::is_change_capture_enabled(cx) { key.len() + totals.length } else { 0 };
            let nodes = LoadedJsonNodes::new(id);
            let description = JsonChangeCommands::new(key, room);
            Content::Tree(OpenTree { nodes, totals, description })
        } else {
            let length = json::document_text(tag, &bytes).ok_or(MALFORMED)?.len();
            bytes.drain(..bytes.len() - length);
            Content::Text(Rc::new(bytes))
        };
        let document = Document { key, expires_at, content, written: None, stored_length: 0 };
        Ok(Document { stored_length: document.length(), ..document })
    }

    pub fn exists(&self) -> bool {
        !matches!(self.content, Content::Missing)
    }

    /// Returns the length of the document's JSON text, in bytes.
    pub fn length(&self) -> usize {
        match &self.content {
            Content::Missing => 0,
            Content::Text(text) => text.len(),
            Content::Tree(open) => open.totals.length,
        }
    }

    /// Returns the bytes of JSON text that this handle holds in memory, which is 0 for a document
    /// stored as a tree.
    pub fn buffered_bytes(&self) -> usize {
        if let Content::Text(text) = &self.content { text.len() } else { 0 }
    }

    pub fn text(&mut self, cx: &mut Context<'_, '_>) -> Result<Rc<Vec<u8>>, CommandError> {
        match &mut self.content {
            Content::Missing => Err(CommandError::NoSuchKey),
            Content::Text(text) => Ok(Rc::clone(text)),
            Content::Tree(open) if self.written.is_some() => {
                open.tree(cx).read_json_text().map(Rc::new)
            }
            Content::Tree(open) => assemble_text(cx, open.nodes.id, open.totals).map(Rc::new),
        }
    }

    /// Returns the document's tree for partial reads, or `None` if it is not stored as a tree.
    pub fn tree<'h, 'c, 's>(
        &'h mut self,
        cx: &'h mut Context<'c, 's>,
    ) -> Option<Tree<DocumentNodes<'h, 'c, 's>>> {
        if let Content::Tree(open) = &mut self.content { Some(open.tree(cx)) } else { None }
    }

    /// Applies a partial update to a document that is stored as a tree. See [`Tree::apply_diff`].
    pub fn update<'t>(
        &mut self,
        cx: &mut Context<'_, '_>,
        target: (Container, Vec<JsonPathSegment<'t>>),
        excerpt: &LoadedContainerPart,
        texts: (&'t [u8], &'t [u8]),
    ) -> CommandResult {
        let Content::Tree(open) = &mut self.content else { return Err(MALFORMED) };
        let mut tree = Tree { nodes: open.nodes.bind_context(cx), totals: open.totals };
        tree.apply_diff(target, excerpt, texts, &mut open.description)?;
        (open.totals, self.written) = (tree.totals, Some(DocumentWriteKind::Part));
        Ok(())
    }

    /// Replaces the whole document with `text`, which must be compact JSON without duplicate member
    /// names.
    pub fn replace(&mut self, text: Vec<u8>, write_kind: DocumentWriteKind) {
        (self.content, self.written) = (Content::Text(Rc::new(text)), Some(write_kind));
    }

    /// Removes the key, and publishes `event` if it existed.
    pub fn remove(self, cx: &mut Context<'_, '_>, event: &'static str) {
        cx.remove_with_events(self.key, &[(KeyEvents::MODULE, event)]);
    }

    /// Saves all modified documents atomically.
    pub fn save_all(
        cx: &mut Context<'_, '_>,
        mut all: Vec<Self>,
        event: &'static str,
    ) -> CommandResult {
        all.retain(|it| it.written.is_some());
        // Check the total size up front. Once a command has made its first write, it is too late to
        // move it to another thread or reject it for lack of memory.
        let mut bytes = 0;
        for document in &all {
            document.check_growth(cx)?;
            bytes += match &document.content {
                Content::Tree(open) if !open.lacks_description(cx) => {
                    open.nodes.changed_node_count_and_size().1
                }
                _ => document.length(),
            };
        }
        cx.work_budget().declare_bytes_to_copy(bytes)?;
        cx.batch_limits().check_writes_fit(
            all.iter().map(|it| (it.key, Json::record_length(it.buffered_bytes()))),
        )?;
        cx.write_atomically(|cx| all.into_iter().try_for_each(|it| it.save(cx, event)))
    }

    /// Stores the document and publishes `event`, if it was modified. The key keeps its expiration
    /// time.
    pub fn save(self, cx: &mut Context<'_, '_>, event: &'static str) -> CommandResult {
        self.check_growth(cx)?;
        let Document { key, expires_at, content, written, stored_length } = self;
        let mut writer = Writer { cx, key, expires_at, event: (KeyEvents::MODULE, event) };
        match (content, written) {
            (Content::Missing, _) | (_, None) => Ok(()),
            (Content::Text(text), Some(written)) => writer.text(&text, written),
            (Content::Tree(open), Some(_)) => writer.tree(open, stored_length),
        }
    }

    /// Calls [`check_loadable`] only if the document has grown, so that an oversized document can
    /// still be made smaller.
    fn check_growth(&self, cx: &Context<'_, '_>) -> CommandResult {
        if self.length() > self.stored_length { check_loadable(cx, self.length()) } else { Ok(()) }
    }
}

impl OpenTree<'_> {
    fn tree<'h, 'c, 's>(
        &'h mut self,
        cx: &'h mut Context<'c, 's>,
    ) -> Tree<DocumentNodes<'h, 'c, 's>> {
        Tree { nodes: self.nodes.bind_context(cx), totals: self.totals }
    }

    fn lacks_description(&self, cx: &Context<'_, '_>) -> bool {
        self.description.commands.is_none() && changes::is_change_capture_enabled(cx)
    }
}

struct Writer<'h, 'c, 's> {
    cx: &'h mut Context<'c, 's>,
    key: &'h [u8],
    expires_at: Option<UnixMillis>,
    event: Event,
}

impl Writer<'_, '_, '_> {
    fn text(&mut self, text: &[u8], written: DocumentWriteKind) -> CommandResult {
        let key = self.key;
        let length = Json::record_length(text.len());
        self.cx.batch_limits().check_write(key, length)?;
        let change = self.whole_change(text);
        let mut root = None;
        if length >= MIN_SPLIT_LENGTH {
            root = self.cx.collections().split_value(
                key,
                TYPE,
                (length, WriteReason::Whole),
                &mut |put| tree::split_into_nodes(text, put),
            )?;
        } else if written == DocumentWriteKind::Part && length > MAX_UNSPLIT_LENGTH {
            let mut nodes = LoadedJsonNodes::new(CollectionId::new(Slot::for_key(key), random()));
            let totals = Tree::build(nodes.bind_context(self.cx), text)?;
            if self.has_room(&nodes)? {
                return self.put_nodes((&nodes, totals), change, |cx, key, root, event| {
                    cx.put(key, &root, &[event])
                });
            }
        }
        let (bytes, tag) =
            root.map_or_else(|| (Json::encode_record(text), TYPE.tag()), |it| (it.bytes, it.tag));
        let value = Value { bytes, tag, expires_at: self.expires_at };
        change.record_writes(self.cx, |cx| cx.put(key, &value, &[self.event]))
    }

    fn tree(&mut self, mut open: OpenTree<'_>, stored_length: usize) -> CommandResult {
        let length = Json::record_length(open.totals.length);
        // A document written before the store joined a cluster may exceed the length limit, as long
        // as it does not grow.
        let is_exempt = self.cx.data().cluster.is_some() && open.totals.length <= stored_length;
        if length > self.cx.config().hot_settings().max_value_length() && !is_exempt {
            self.cx.batch_limits().check_write(self.key, length)?;
        }
        if open.totals.length > MAX_BODY || !self.has_room(&open.nodes)? {
            let text = open.tree(self.cx).read_json_text()?;
            return self.text(&text, DocumentWriteKind::Whole);
        }
        let change = match open.description.commands.take() {
            Some(commands) => ChangeCommands::partial_update(self.cx, self.key, |it| {
                // The document's metadata is rewritten even if no value changed. Every write needs
                // a replication command, so emit a harmless one.
                if commands.is_empty() {
                    it.set_deadline(self.expires_at);
                }
                commands.into_iter().for_each(|command| it.add(command));
            }),
            None if changes::is_change_capture_enabled(self.cx) => {
                let text = open.tree(self.cx).read_json_text()?;
                self.whole_change(&text)
            }
            None => ChangeCommands::UNDESCRIBED,
        };
        self.put_nodes((&open.nodes, open.totals), change, |cx, key, root, event| {
            cx.rewrite_root_record(key, root, event)
        })
    }

    fn whole_change(&mut self, text: &[u8]) -> ChangeCommands {
        ChangeCommands::partial_update(self.cx, self.key, |it| {
            it.add(cmd("JSON.SET").arg(self.key).arg("$").arg(text))
        })
    }

    /// Returns whether the changed nodes and the document's two metadata records fit into one
    /// batch.
    fn has_room(&mut self, nodes: &LoadedJsonNodes) -> Result<bool, CommandError> {
        let (count, bytes) = nodes.changed_node_count_and_size();
        self.cx.work_budget().declare_bytes_to_copy(bytes)?;
        self.cx.batch_limits().has_room_for_elements(count + 3, bytes + 2 * self.key.len())
    }

    fn put_nodes(
        &mut self,
        (nodes, totals): (&LoadedJsonNodes, DocumentCounters),
        change: ChangeCommands,
        put_root: fn(&mut Context<'_, '_>, &[u8], Value, Event) -> CommandResult,
    ) -> CommandResult {
        let root = Value {
            bytes: totals.encode_root(nodes.id),
            tag: TYPE.root_tag(),
            expires_at: self.expires_at,
        };
        self.cx.batch_limits().check_write(self.key, root.bytes.len())?;
        change.record_writes(self.cx, |cx| {
            nodes.stage_changes(cx)?;
            put_root(cx, self.key, root, self.event)
        })
    }
}
