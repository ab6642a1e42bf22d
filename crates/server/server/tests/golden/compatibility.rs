//! Checks that `docs/compatibility.md`, which compares this server's commands with those of Redis
//! and Valkey, is up to date. `UPDATE=1` regenerates the page.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use aryavarth_acl::spec::absent::missing_feature_for_command;
use aryavarth_testkit::{Connection, Reply};

use crate::host::GoldenServer;

const INTRODUCTION: &str = "\
# Commands of Redis and Valkey

<!-- Made from the lists in crates/server/server/tests/redis: `UPDATE=1 cargo test --workspace --test golden compatibility` -->

This page lists every command and subcommand of Redis 8.8, its bundled modules, and Valkey 9.1, and shows whether Aryavarth supports it.
[The server](server.md#commands) describes the differences that apply to all commands, such as limits.

| status | meaning |
|---|---|
| same | There is no known difference: the command has the same arity, and every keyword in that server's `COMMAND DOCS`. For module commands, only the name is checked |
| different | Aryavarth supports the command, with the differences described in the note |
| absent | Aryavarth does not support the command |
| – | The command does not exist in that release of Redis or Valkey |

The *tests* column shows how a command's replies are verified. *Compared* means that [tests](tests.md) send random variants of the command
to both Aryavarth and a real server, though not to every release. *Script* means that a golden script checks the expected replies.
Except for module commands and a few such as `SHUTDOWN`, each command is also compared with Redis 8.8 in `MULTI`, in scripts, in a cluster,
on a replica, and under settings that change replies.
";

#[derive(Default)]
struct Syntax {
    /// The command's arity, or `None` for a command of a Redis module.
    arity: Option<i64>,
    keywords: BTreeSet<String>,
}

/// The syntax of each command, keyed by a name such as `get` or `config|get`.
type Commands = BTreeMap<String, Syntax>;

fn path(below_tests: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(below_tests)
}

/// Returns the lines of a file, skipping blank lines and comments.
fn lines(file: &Path) -> Vec<String> {
    let text = fs::read_to_string(file).unwrap();
    text.lines().filter(|it| !it.is_empty() && !it.starts_with('#')).map(str::to_owned).collect()
}

fn peers() -> Vec<(String, Commands)> {
    let mut peers: Vec<(String, Commands)> = Vec::new();
    for line in lines(&path("redis/peer_commands.txt")) {
        if line.starts_with('[') {
            peers.push((line.trim_matches(['[', ']']).to_owned(), Commands::new()));
            continue;
        }
        let mut words = line.split(' ').map(str::to_owned);
        let name = words.next().unwrap();
        let arity = words.next().unwrap().parse().ok();
        peers.last_mut().unwrap().1.insert(name, Syntax { arity, keywords: words.collect() });
    }
    for line in lines(&path("redis/module_commands.txt")) {
        peers[0].1.extend(line.split(' ').map(|name| (name.to_owned(), Syntax::default())));
    }
    peers
}

fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply { items } else { panic!("no array: {reply:?}") }
}

fn text(reply: &Reply) -> String {
    let Reply::Bulk(bytes) = reply else { panic!("no string: {reply:?}") };
    String::from_utf8_lossy(bytes).into_owned()
}

fn field<'r>(map: &'r Reply, name: &str) -> Option<&'r Reply> {
    items(map).chunks(2).find(|pair| text(&pair[0]) == name).map(|pair| &pair[1])
}

fn add_keywords(docs: &Reply, keywords: &mut BTreeSet<String>) {
    let token = field(docs, "token").map(text).unwrap_or_default().to_uppercase();
    keywords.extend(token.split_whitespace().map(str::to_owned));
    for argument in field(docs, "arguments").map(items).unwrap_or_default() {
        add_keywords(argument, keywords);
    }
}

fn add_commands(client: &mut Connection, all_docs: &Reply, commands: &mut Commands) {
    for pair in items(all_docs).chunks(2) {
        let name = text(&pair[0]).to_lowercase();
        let info = client.query(&["COMMAND", "INFO", &name]).unwrap();
        let Reply::Integer(arity) = items(&items(&info)[0])[1] else { panic!("{info:?}") };
        let mut syntax = Syntax { arity: Some(arity), ..Syntax::default() };
        add_keywords(&pair[1], &mut syntax.keywords);
        commands.insert(name, syntax);
        if let Some(subcommands) = field(&pair[1], "subcommands") {
            add_commands(client, subcommands, commands);
        }
    }
}

fn own_commands() -> Commands {
    let mut host = GoldenServer::new();
    let mut commands = Commands::new();
    let mut client = Connection::open_unix(&host.socket()).unwrap();
    let docs = client.query(&["COMMAND", "DOCS"]).unwrap();
    add_commands(&mut client, &docs, &mut commands);
    commands
}

/// Returns the notes on known differences, keyed by command. Each line of the source file has the
/// form `name name …: note`.
fn differences(own: &Commands) -> BTreeMap<String, String> {
    let mut notes = BTreeMap::new();
    for line in lines(&path("redis/differences.txt")) {
        let (names, note) = line.split_once(": ").unwrap();
        for name in names.split(' ') {
            assert!(own.contains_key(name), "differences.txt: {name} is no command here");
            assert!(
                notes.insert(name.to_owned(), note.to_owned()).is_none(),
                "{name} has two rows"
            );
        }
    }
    notes
}

/// Returns the names of the commands and subcommands used by the requests. An argument may list
/// alternatives, as in `A|B`.
fn named<'l>(requests: impl Iterator<Item = &'l str>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for request in requests.map(str::to_lowercase) {
        let mut words = request.split_whitespace();
        let first = words.next().unwrap_or_default();
        let second = words.next().unwrap_or_default();
        for name in first.split('|') {
            names.insert(name.to_owned());
            names.extend(second.split('|').map(|subcommand| format!("{name}|{subcommand}")));
        }
    }
    names
}

/// Returns the commands that `compare.py` and the lifecycle test also send to real Redis or Valkey
/// servers.
fn compared() -> BTreeSet<String> {
    let random = lines(&path("redis/commands.txt"));
    let lifecycle = lines(&path("../../../../tests/lifecycle/src/commands.txt"));
    let rows = lifecycle.iter().filter(|row| !row.starts_with('!'));
    let rows = rows.filter_map(|row| row.split_once("] ").or_else(|| row.split_once(' ')));
    let random = random.iter().filter_map(|line| line.strip_prefix(' '));
    named(random.chain(rows.flat_map(|(_, row)| row.split(" ; "))))
}

fn scripted() -> BTreeSet<String> {
    let scripts = fs::read_dir(path("scripts")).unwrap();
    let lines: Vec<String> = scripts.flat_map(|script| lines(&script.unwrap().path())).collect();
    named(lines.iter().filter_map(|line| line.strip_prefix("> ")))
}

/// Describes how this server's syntax for a command falls short of the peer's: missing keywords or
/// a different arity.
fn shortcomings(own: &Syntax, peer: &Syntax) -> Vec<String> {
    let missing: Vec<_> =
        peer.keywords.difference(&own.keywords).map(|it| format!("`{it}`")).collect();
    let missing = (!missing.is_empty()).then(|| format!("lacks {}", missing.join(", ")));
    let arities = own.arity.zip(peer.arity).filter(|(own, peer)| own != peer);
    let arities = arities.map(|(own, peer)| format!("has arity {own} instead of {peer}"));
    missing.into_iter().chain(arities).collect()
}

fn page() -> String {
    let peers = peers();
    let own = own_commands();
    let differences = differences(&own);
    let compared = compared();
    let scripted = scripted();
    let names: BTreeSet<&String> = peers.iter().flat_map(|(_, it)| it.keys()).collect();
    let mut rows = String::new();
    let mut counts = BTreeMap::<_, usize>::new();
    for name in names {
        let mut cells = Vec::new();
        let mut notes = Vec::new();
        for (peer, commands) in &peers {
            let verdict = match (own.get(name), commands.get(name)) {
                (_, None) => "–",
                (None, Some(_)) => "absent",
                (Some(own), Some(theirs)) => {
                    let found = shortcomings(own, theirs);
                    let is_same = found.is_empty() && !differences.contains_key(name);
                    notes.extend(
                        found.into_iter().filter(|it| !notes.contains(it)).collect::<Vec<_>>(),
                    );
                    if is_same { "same" } else { "different" }
                }
            };
            *counts.entry((peer, verdict)).or_default() += 1;
            cells.push(verdict);
        }
        notes.extend(differences.get(name).cloned());
        notes.extend(
            missing_feature_for_command(name.as_bytes()).map(|feature| format!("no {feature}")),
        );
        let tests = [(&compared, "compared"), (&scripted, "script")];
        let tests = tests.iter().find(|(names, _)| own.contains_key(name) && names.contains(name));
        cells.push(tests.map_or("", |(_, word)| word));
        let shown = name.replace('|', " ").to_uppercase();
        rows += &format!("| `{shown}` | {} | {} |\n", cells.join(" | "), notes.join("; "));
    }
    let mut page = format!("{INTRODUCTION}\n| | same | different | absent |\n|---|--:|--:|--:|\n");
    for (peer, _) in &peers {
        let count = |verdict| counts.get(&(peer, verdict)).copied().unwrap_or(0).to_string();
        page +=
            &format!("| {peer} | {} |\n", ["same", "different", "absent"].map(count).join(" | "));
    }
    let redis = &peers[0].0;
    let valkey = &peers[1].0;
    page + &format!(
        "\n| command | {redis} | {valkey} | tests | note |\n|---|---|---|---|---|\n{rows}"
    )
}

#[test]
fn the_page_is_fresh() {
    let file = path("../../../../docs/compatibility.md");
    let page = page();
    if std::env::var_os("UPDATE").is_some_and(|update| update == "1") {
        fs::write(&file, &page).unwrap();
    }
    let is_fresh = fs::read_to_string(&file).is_ok_and(|text| text == page);
    assert!(is_fresh, "docs/compatibility.md is stale: review with UPDATE=1 and git diff");
}
