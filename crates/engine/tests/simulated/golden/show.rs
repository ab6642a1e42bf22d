//! Formats bytes, records and manifests for the output of golden scripts.
//!
//! The manifest is decoded here from its documented layout, as an independent check on the engine's
//! own decoder.

use std::fmt::Write;

use aryavarth::{EntryId, LogOperation, LogRecord, PositionInBatch};

/// The sizes in bytes of a record's fixed fields, in order: checksum, unsynced, sequence, value
/// length, key length, shard, kind, flags and zero padding.
const FIELDS: [usize; 9] = [4, 4, 8, 4, 2, 2, 1, 1, 2];
/// Maximum number of bytes of a key or value that are printed.
const SHOWN: usize = 40;

/// Formats `bytes` as text if they are short and printable, and otherwise shows only their length.
pub fn format_bytes(bytes: &[u8]) -> String {
    let printable = bytes.iter().all(|byte| (0x20..0x7f).contains(byte));
    if bytes.is_empty() || bytes.len() > SHOWN || !printable {
        return format!("<{} bytes>", bytes.len());
    }
    String::from_utf8_lossy(bytes).into_owned()
}

/// Formats a record as a readable description followed by its raw bytes.
pub fn format_record(record: &LogRecord) -> String {
    let place = match record.batch {
        PositionInBatch::Single => "",
        PositionInBatch::Continues => " (batch goes on)",
        PositionInBatch::Last => " (batch ends)",
    };
    let operation = match &record.operation {
        LogOperation::Set { key, value } => {
            format!("set {} = {}", format_bytes(key), format_bytes(value))
        }
        LogOperation::Remove { key } => format!("remove {}", format_bytes(key)),
        LogOperation::Deadline { key, value } => {
            format!("deadline {}, value in {}:{}", format_bytes(key), value.segment, value.offset)
        }
        LogOperation::Entry { shard, id, committed, config } => {
            let committed = committed.map_or("none".to_owned(), |index| index.0.to_string());
            let config = config
                .as_ref()
                .map_or_else(String::new, |c| format!(" config {}", format_bytes(c)));
            format!("entry {shard}/{id} committed {committed}{config}")
        }
        LogOperation::State { shard, is_here, vote, purged, committed, dead } => {
            let id = |id: &Option<EntryId>| id.map_or("none".to_owned(), |id| id.to_string());
            let gone = if *is_here { "" } else { " gone" };
            let dead: String = dead.iter().map(|(a, b)| format!(" dead #{a}-#{b}")).collect();
            let purged = id(purged);
            let committed = id(committed);
            let vote = format_bytes(vote);
            format!("state {shard}{gone} vote {vote} purged {purged} committed {committed}{dead}")
        }
        LogOperation::Dictionary => "dictionary".to_owned(),
        LogOperation::Unclear { detail } => format!("unclear: {detail}"),
    };
    let expiry = record.expires_at.map_or_else(String::new, |at| format!(" until {}", at.0));
    format!(
        "{}:{}+{} #{} {operation}{expiry}{place}\n    {}\n",
        record.position.segment,
        record.position.offset,
        record.length,
        record.sequence,
        fields(&record.raw)
    )
}

fn fields(raw: &[u8]) -> String {
    let mut out = String::new();
    let mut rest = raw;
    for length in FIELDS {
        let (field, after) = rest.split_at(length);
        write!(out, "{} ", hex(field)).expect("writing to a string");
        rest = after;
    }
    let shown = &rest[..rest.len().min(SHOWN)];
    let more = if rest.len() > SHOWN { "…" } else { "" };
    format!("{out}| {}{more}", hex(shown))
}

/// Formats bytes as hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes a manifest into a readable description.
pub fn format_manifest(bytes: &[u8]) -> String {
    let u64_at = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"));
    let u32_at = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes"));
    let magic = format_bytes(&bytes[..7]);
    let version = u32_at(8);
    let count = u32_at(12);
    let origin = ["native", "KVS1, converting", "KVS1, converted"][bytes[48] as usize];
    let mut out = format!(
        "{magic} version {version}, origin {origin}, next segment {}, next sequence {}\n",
        u64_at(32),
        u64_at(40)
    );
    for entry in (0..count as usize).map(|number| 64 + number * 32) {
        let role = ["?", "log", "survivors"][bytes[entry + 24] as usize];
        let state = ["open", "sealed"][bytes[entry + 25] as usize];
        let id = u64_at(entry);
        let synced = u64_at(entry + 8);
        let born = u64_at(entry + 16);
        writeln!(out, "segment {id}: {role}, {state}, synced to {synced}, born at #{born}")
            .expect("writing to a string");
    }
    out
}
