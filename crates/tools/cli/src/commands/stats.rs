//! `stats`: prints sizes and counters.

use std::fmt::Write as _;

use aryavarth::{KeyspaceInfo, Stats};
use indicatif::{HumanBytes, HumanCount};
use serde_json::{Map, Value, json};

use super::Context;
use super::keyspaces::keyspace_to_json;
use crate::failure::Result;
use crate::output::Output;
use crate::store::Store;

pub fn run(context: &Context, output: &mut Output) -> Result<()> {
    match context.open_for_read()? {
        Store::Directory(directory) => {
            directory.store.sweep_expired()?;
            print_directory_stats(&directory.store.stats(), &directory.keyspaces(), output)
        }
        Store::Server(mut server) => print_server_stats(&server.info()?, output),
    }
}

/// Prints `INFO` as the server sent it, or as JSON with an object for each section.
fn print_server_stats(info: &str, output: &mut Output) -> Result<()> {
    let mut sections = Map::new();
    let mut name = String::new();
    for line in info.lines().map(str::trim_end) {
        if let Some(title) = line.strip_prefix('#') {
            name = title.trim().to_ascii_lowercase().replace(' ', "_");
        } else if let Some((field, value)) = line.split_once(':') {
            let section = sections.entry(name.clone()).or_insert_with(|| json!({}));
            section[field] = info_value_to_json(value);
        }
    }
    let text = info.replace("\r\n", "\n");
    output.print_result(&sections, text.trim())
}

fn info_value_to_json(text: &str) -> Value {
    // Keep values such as `0123` as strings, because a JSON number would drop the leading zeros.
    let is_plain = text.parse::<f64>().is_ok_and(f64::is_finite)
        && (text == "0" || text.starts_with("0.") || !text.starts_with('0'));
    match serde_json::from_str(text) {
        Ok(number @ Value::Number(_)) if is_plain => number,
        _ => json!(text),
    }
}

fn print_directory_stats(
    stats: &Stats,
    keyspaces: &[KeyspaceInfo],
    output: &mut Output,
) -> Result<()> {
    // Sum the keyspaces instead of using the engine's key count, which also includes the elements
    // of large collections.
    let keys: u64 = keyspaces.iter().map(|keyspace| keyspace.len).sum();
    let json = json!({
        "keys": keys,
        "keyspaces": keyspaces.iter().map(keyspace_to_json).collect::<Vec<_>>(),
        "segments": stats.segments,
        "quarantined_segments": stats.quarantined_segments,
        "log_bytes": stats.log_bytes,
        "live_bytes": stats.live_bytes,
        "stale_bytes": stats.stale_bytes,
        "index_bytes": stats.index_bytes,
        "compaction_debt": stats.compaction_debt,
        "index_bytes_per_key": stats.index_bytes_per_key(),
        "space_amplification": stats.space_amplification(),
    });
    let rows = [
        ("keys", HumanCount(keys).to_string()),
        ("segments", HumanCount(stats.segments).to_string()),
        ("corrupt segments", HumanCount(stats.quarantined_segments).to_string()),
        ("log", HumanBytes(stats.log_bytes).to_string()),
        ("live records", HumanBytes(stats.live_bytes).to_string()),
        ("stale records", HumanBytes(stats.stale_bytes).to_string()),
        ("due for compaction", HumanBytes(stats.compaction_debt).to_string()),
        ("log per live byte", number(stats.space_amplification())),
        ("index in memory", HumanBytes(stats.index_bytes).to_string()),
        ("index bytes per key", number(stats.index_bytes_per_key())),
    ];
    let mut text = table(&rows);
    if keyspaces.len() > 1 {
        let rows = keyspaces.iter().map(|it| (it.name.as_str(), HumanCount(it.len).to_string()));
        let rows: Vec<_> = rows.collect();
        text += &format!("\n\nkeys by keyspace\n{}", table(&rows));
    }
    output.print_result(&json, &text)
}

fn number(figure: Option<f64>) -> String {
    figure.map_or_else(|| "-".to_owned(), |figure| format!("{figure:.2}"))
}

fn table(rows: &[(&str, String)]) -> String {
    let mut table = String::new();
    for (name, value) in rows {
        writeln!(table, "{name:<22}  {value:>12}").expect("a String takes all text");
    }
    table.truncate(table.trim_end().len());
    table
}
