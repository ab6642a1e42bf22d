//! `INFO`, which reports server statistics for people and monitoring tools, and `LOLWUT`, which
//! prints the version with some generated art.
//!
//! ```text
//!  # Server
//!  redis_version:8.0.0        a field with the same meaning as in Redis keeps its Redis name
//!  aryavarth_version:0.1.0    other fields have the prefix `aryavarth_`
//! ```

mod commands;
pub(super) mod constants;
mod process;
mod store;

use std::collections::BTreeSet;
use std::fmt::{Display, Write as _};
use std::sync::Arc;

use aryavarth_acl::spec::{CommandProperties, ExecutingNode, SpecialCommand, arg};
use aryavarth_indexer::SearchIndexStatus;
use aryavarth_keyspace::error::{CommandResult, parse_integer};
use aryavarth_keyspace::handles::all_keys::{self, CountAccuracy};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_resp::{Args, Reply};
use aryavarth_settings::Switch;
use aryavarth_write_path::BatchError;

use crate::command::Command;
use crate::proxy::replicated::FollowerStatus;
use crate::run::ServerContext;
use crate::server::Server;
use crate::version::VERSION;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("info", info)
        .special_case(SpecialCommand::Info)
        .runs_on(ExecutingNode::Node)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(-1)
        .flags("loading stale")
        .categories("dangerous")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs(
            "Reports the server's state and counters, in sections of text",
            "1.0.0",
            "O(N) for N connections, databases and shards",
        )
        .arguments(&[arg::string("section").optional().multiple()]),
    Command::new("lolwut", lolwut)
        .arity(-1)
        .flags("readonly fast")
        .docs("Draws a picture, and names this release", "5.0.0", "O(1)")
        .arguments(&[arg::integer("version").token("VERSION").optional()]),
];

#[derive(Default)]
struct Page {
    text: String,
    /// Why writes are currently rejected, if they are. This is computed in advance because the
    /// caller may hold a write queue's lock, which is not reentrant.
    refused: Option<BatchError>,
    /// Number of keys on which clients are blocked. This is computed in advance because the caller
    /// may hold a write queue's lock.
    awaited_keys: usize,
    /// Number of keys on which consumer group readers are blocked.
    keys_awaited_by_groups: usize,
    /// The leader to report if the client is connected to a follower of a replicated server.
    followed: Option<FollowerStatus>,
    /// Whether the key counts are exact or estimated.
    accuracy: CountAccuracy,
}

impl Page {
    /// Begins a section.
    fn heading(&mut self, title: &str) {
        if !self.text.is_empty() {
            self.text.push_str("\r\n");
        }
        self.put(format_args!("# {title}\r\n"));
    }

    fn line(&mut self, name: &str, value: impl Display) {
        self.put(format_args!("{name}:{value}\r\n"));
    }

    /// Writes a byte count, followed by its human-readable `_human` field.
    fn bytes(&mut self, name: &str, bytes: u64) {
        self.line(name, bytes);
        self.line(&format!("{name}_human"), human(bytes));
    }

    fn put(&mut self, text: std::fmt::Arguments<'_>) {
        self.text.write_fmt(text).expect("a string takes everything");
    }
}

/// Formats a byte count in Redis's human-readable style, such as `512B`, `1.50K` or `2.00G`.
fn human(bytes: u64) -> String {
    let units = ["K", "M", "G", "T", "P"];
    let mut amount = bytes as f64;
    let mut shown = format!("{bytes}B");
    for unit in units {
        if amount < 1024.0 {
            break;
        }
        amount /= 1024.0;
        shown = format!("{amount:.2}{unit}");
    }
    shown
}

/// When an `INFO` section is included without being requested by name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shown {
    /// Included when `INFO` is called without arguments or with `default`.
    ByDefault,
    /// Included only for `INFO all` and `INFO everything`.
    WithAll,
}

struct Section {
    name: &'static str,
    shown: Shown,
    write: fn(&mut Page, &Server),
}

impl Section {
    /// Returns whether the `INFO` arguments in `names` select this section.
    fn is_shown(&self, names: &BTreeSet<String>) -> bool {
        let has = |name: &str| names.contains(name);
        let is_default = names.is_empty() || has("default");
        has("all")
            || has("everything")
            || (is_default && self.shown == Shown::ByDefault)
            || has(self.name)
    }
}

const fn section(name: &'static str, shown: Shown, write: fn(&mut Page, &Server)) -> Section {
    Section { name, shown, write }
}

fn modules(page: &mut Page, _: &Server) {
    page.heading("Modules");
    for name in crate::version::MODULES {
        let version = crate::version::MODULE_VERSION;
        page.line("module", format_args!("name={name},ver={version},api=1,filters=0"));
    }
}

fn search(page: &mut Page, server: &Server) {
    let indexes = crate::search::status::index_statuses(server);
    page.heading("Search");
    page.line("search_number_of_indexes", indexes.len());
    page.line("search_used_memory_indexes", server.search.memory_usage());
    page.line("search_file_bytes", server.search.file_bytes());
    page.line("search_max_file_bytes", server.search.file_limit());
    let is_enabled = server.data.config().snapshot().search_indexing == Switch::Yes;
    page.line("search_indexing_enabled", u8::from(is_enabled));
    page.line("search_cursors", server.search.cursors.count());
    for (number, (name, status)) in indexes.into_iter().enumerate() {
        let SearchIndexStatus { memory, files, percent, pending, is_too_large, has_failed, .. } =
            status;
        let name = name.escape_ascii().to_string().replace([',', '='], "_");
        let facts = format_args!("name={name},memory={memory},percent={percent},pending={pending}");
        let facts = format_args!("{facts},too_large={}", u8::from(is_too_large));
        let facts = format_args!("{facts},failed={},files={files}", u8::from(has_failed));
        page.line(&format!("search_index{number}"), facts);
    }
}

/// Name of the `INFO` section that lists the key counts of each database.
const KEYSPACE: &str = "keyspace";

const SECTIONS: [Section; 14] = [
    section("server", Shown::ByDefault, process::write_server_section),
    section("clients", Shown::ByDefault, process::write_clients_section),
    section("memory", Shown::ByDefault, process::write_memory_section),
    section("persistence", Shown::ByDefault, store::write_persistence_section),
    section("stats", Shown::ByDefault, commands::write_stats_section),
    section("replication", Shown::ByDefault, store::write_replication_section),
    section("cpu", Shown::ByDefault, process::write_cpu_section),
    section("modules", Shown::ByDefault, modules),
    section("search", Shown::ByDefault, search),
    section("commandstats", Shown::WithAll, commands::write_command_stats),
    section("errorstats", Shown::ByDefault, commands::write_error_stats),
    section("latencystats", Shown::WithAll, commands::write_latency_stats),
    section("cluster", Shown::ByDefault, store::write_cluster_section),
    section(KEYSPACE, Shown::ByDefault, store::write_keyspace_section),
];

/// `INFO [section …]`
fn info(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let is_keyspace = args.len() == 2 && args.matches_keyword(1, "KEYSPACE");
    if is_keyspace && cx.session.client().flags().expects_single_server_view(&cx.server().data) {
        // This client expects key counts for the whole cluster, so a coordinating node adds up the
        // counts of all shard leaders. The command is rejected if it is called from a script.
        return all_keys::reply_with_keyspace_stats(
            &mut cx.data_context(),
            reply,
            |counts, reply| {
                let mut page = Page::default();
                store::write_key_counts(&mut page, counts);
                reply.verbatim(&page.text);
            },
        );
    }
    let names: BTreeSet<String> = args
        .iter()
        .skip(1)
        .map(|name| String::from_utf8_lossy(name).to_ascii_lowercase())
        .collect();
    let server = cx.server();
    let refused = cx.data_context().write_rejection_reason();
    let awaited_keys = cx.data_context().blocking_key_count();
    let keys_awaited_by_groups = cx.data_context().count_streams_with_blocked_groups();
    let reads_records = SECTIONS.iter().any(|it| it.name == KEYSPACE && it.is_shown(&names))
        && (all_keys::needs_expiry_sampling(&server.data) || server.data.is_larger_than_memory());
    // Count the keys exactly only if the `keyspace` section is requested by name. An exact count
    // reads the log, which must not happen each time a monitoring tool polls all sections.
    let verifies_writes = names.contains(KEYSPACE)
        && cx.mode == CommandMode::Single
        && all_keys::has_unverified_writes(&server.data);
    let accuracy = if verifies_writes { CountAccuracy::Exact } else { CountAccuracy::Estimated };
    let followed = server.reported_follower_status(cx.session);
    let write = move |server: &Arc<Server>, reply: &mut Reply<'_>| -> CommandResult {
        let page = Page {
            text: String::new(),
            refused,
            awaited_keys,
            keys_awaited_by_groups,
            followed,
            accuracy,
        };
        reply.verbatim(&render_sections(page, server, &names));
        Ok(())
    };
    // Use a background thread when counting keys or sampling their expiration times could block on
    // the disk.
    if reads_records || verifies_writes { cx.offload(reply, write) } else { write(server, reply) }
}

/// `LOLWUT [VERSION version …]`: the version selects the picture, and any further arguments are
/// ignored.
fn lolwut(_: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let version = if args.matches_keyword(1, "VERSION") {
        args.get(2).map(parse_integer).transpose()?
    } else {
        None
    };
    let picture = match version {
        Some(5) => automaton(30),
        Some(6) => automaton(110),
        Some(7) => automaton(150),
        _ => automaton(90),
    };
    reply.verbatim(&format!("{picture}\nAryavarth ver. {VERSION}\n"));
    Ok(())
}

/// Draws the first generations of an elementary cellular automaton, one per line, starting from a
/// single live cell. Each group of three neighboring cells selects the bit of `rule` that
/// determines the cell below them.
fn automaton(rule: u64) -> String {
    const STEPS: usize = 16;
    const WIDTH: usize = 2 * STEPS - 1;
    let mut text = String::new();
    let mut cells = 1_u64 << (WIDTH / 2);
    for _ in 0..STEPS {
        let shown = |cell: usize| if (cells >> cell) & 1 == 1 { '*' } else { ' ' };
        let line: String = (0..WIDTH).rev().map(shown).collect();
        text.push_str(line.trim_end());
        text.push('\n');
        let lives = |cell: &usize| (rule >> (((cells << 1) >> cell) & 7)) & 1 == 1;
        cells = (0..WIDTH).filter(lives).map(|cell| 1_u64 << cell).sum();
    }
    text
}

/// Renders `INFO ALL` for the metrics endpoint. The output omits the counts of keys that clients
/// are blocked on, and the reason why writes are being rejected.
pub(crate) fn render_all_sections(server: &Server) -> String {
    let followed = server.replicated.as_ref().and_then(|it| it.local_follower_status());
    render_sections(
        Page { followed, ..Page::default() },
        server,
        &BTreeSet::from(["all".to_owned()]),
    )
}

fn render_sections(mut page: Page, server: &Server, names: &BTreeSet<String>) -> String {
    for section in SECTIONS.iter().filter(|section| section.is_shown(names)) {
        (section.write)(&mut page, server);
        for (_, name, value) in constants::INFO.iter().filter(|(of, ..)| *of == section.name) {
            page.line(name, value);
        }
    }
    page.text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_counts_are_human_readable() {
        let shown = [0, 1023, 1024, 1536, 5 << 20, 3 << 30].map(human);
        assert_eq!(shown, ["0B", "1023B", "1.00K", "1.50K", "5.00M", "3.00G"]);
    }

    #[test]
    fn sections_are_a_blank_line_apart() {
        let mut page = Page::default();
        page.heading("One");
        page.bytes("used", 2048);
        page.heading("Two");
        assert_eq!(page.text, "# One\r\nused:2048\r\nused_human:2.00K\r\n\r\n# Two\r\n");
    }
}
