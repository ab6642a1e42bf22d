//! Generates the documentation of the settings: a page, and a file with all defaults.

use std::fmt::Write as _;

use super::aliases::ALIASES;
use super::redis::{RESTRICTED, RedisOption, SYNONYMS, groups};
use super::setting::{Reach, Section, Setting};
use super::table::SETTINGS;

/// The text before the tables.
const INTRODUCTION: &str = "\
# Settings of the server

<!-- Made from crates/server/settings/src/table.rs: `UPDATE=1 cargo test -p aryavarth-settings` -->

A setting can be given in several places. Each place overrides those above it:

| | place | example |
|---|---|---|
| 1 | the default | |
| 2 | the file that `--config` or `ARYAVARTH_CONFIG` names | `maxclients = 100` |
| 3 | an environment variable, in upper case with `_` for `-` | `ARYAVARTH_MAXCLIENTS=100` |
| 4 | an option of `aryavarth serve` | `--maxclients 100` |

The file is in [TOML](https://toml.io), without tables. [deploy/aryavarth.toml](../deploy/aryavarth.toml) lists all
settings. The server checks all of them at the start, and reports all errors at once, with line and column.

An unknown name is an error. This includes environment variables that begin with `ARYAVARTH_`, except those of the
command line (`ARYAVARTH_ADDR`, `ARYAVARTH_USER`, `ARYAVARTH_PASSWORD`, `ARYAVARTH_FROM_PASSWORD`), and those that
Kubernetes sets for a service with the name `aryavarth` (`ARYAVARTH_SERVICE_HOST` and similar ones).
A [protection that a variable asks for](security.md#requested-protections) is in force, or the start fails.
`aryavarth serve --check-config` reports wrong names, values and combinations, and starts no server.

* **Sizes** are written as in Redis: the units `kb`, `mb`, `gb` and `tb` are powers of 1024 (as are `KiB` to `TiB`, and
  `Ki` to `Ti` of Kubernetes), the units `k`, `m`, `g` and `t` are powers of 1000, and a number without a unit is in bytes.
* **Times** of settings that exist in Redis are numbers without a unit. All other times have a unit: `500ms`, `10s`, `5m`,
  `1h`, `1d`.
* **Paths** are relative to the directory in which the server was started.

*Live* settings can be changed with `CONFIG SET` while the server runs. One command changes all settings that it names,
or none if one of them is refused. `CONFIG REWRITE` saves these changes to the file, and preserves its comments and order.
It does not save settings from environment variables or options.

## Cluster-wide settings and users

In a [replicated server](replicated.md) or a [cluster](cluster.md), these commands change all nodes. Any node accepts them.

| command | effect on each node |
|---|---|
| `CONFIG CLUSTER-SET name value [name value …]` | as `CONFIG SET` |
| `CONFIG CLUSTER-UNSET name [name …]` | the setting gets the value that it had on the node before |
| `ACL CLUSTER-SETUSER user [rule …]` | as `ACL SETUSER`. The first command for a name starts from the user of the node that runs it |
| `ACL CLUSTER-DELUSER user [user …]` | as `ACL DELUSER`, also for users of the node's files |
| `ACL CLUSTER-UNSETUSER user [user …]` | ends `CLUSTER-SETUSER` or `CLUSTER-DELUSER`: the node's own user applies again, if it has one |

The reply means that the change is committed in the log of the meta group, which needs a majority, and that the reachable nodes have
applied it. Other nodes apply it when they [return or join](security.md#cluster-wide-users). On a replicated server, plain `CONFIG SET`
and `ACL` [change all nodes, too](replicated.md#users-and-settings).

* **Precedence.** A cluster-wide value overrides the four places above, also after a restart. A node warns if it hides one of its own users.
* **In a sharded cluster**, a later `CONFIG SET`, `ACL SETUSER` or `ACL DELUSER`
  overrides it on one node, until that node restarts or the cluster-wide entry is set again or unset. `ACL LOAD` and `SIGHUP` also
  return a user to its cluster-wide rules. `CONFIG REWRITE` and `ACL SAVE` do not save cluster-wide values there.
* **Refused** are invalid values, settings that are not live, and those that describe a machine: paths, the passwords of key files,
  announced addresses, `admin-hosts`, `availability-zone`, `bind-source-addr`, `dbfilename`, `oom-score-adj*` and `socket-mark-id`.
  Instead of `requirepass`, use `ACL CLUSTER-SETUSER default resetpass >PASSWORD`.
* **A node may be unable to apply a value**, such as a `maxclients` above its limit of open files. It logs `setting not applied`,
  and keeps its value. `aryavarth cluster status` shows [where nodes differ](cluster.md#differences-between-nodes).
* **Keep your connection open** after you lower `maxclients` or `maxmemory-clients`. A restart does not undo a value that locks
  out all clients; only `CONFIG CLUSTER-UNSET` does.
* **Size.** All entries together have at most 128 KiB, which is enough for about 500 users. A deleted user keeps a small entry.
  At the limit, a replicated server drops these entries, and its nodes take no users with new names from their files any more, except by `ACL LOAD`.
* **Backups** contain neither settings nor users.
";

/// `docs/configuration.md`.
pub fn documentation() -> String {
    let mut page = INTRODUCTION.to_owned();
    for section in Section::ALL {
        let title = section.title();
        write(&mut page, format_args!("\n## {title}\n\n"));
        page.push_str(
            "| setting | description | allowed | default | live |\n|---|---|---|---|---|\n",
        );
        for setting in of(section) {
            write(
                &mut page,
                format_args!(
                    "| `{}` | {} | {} | `{}` | {} |\n",
                    setting.name,
                    cell(setting.help),
                    cell(&setting.allowed()),
                    setting.default_literal(),
                    live(setting)
                ),
            );
        }
    }
    redis(&mut page);
    page
}

/// The section about the names of Redis.
fn redis(page: &mut String) {
    page.push_str(
        "\n## Names of Redis settings\n\n`redis-server` and `CONFIG` know every name that Redis 8.8 or Valkey 9.1 \
         has. Some names set another setting, and are not allowed in a file in TOML:\n\n\
         | name | setting | values |\n|---|---|---|\n",
    );
    for alias in &ALIASES {
        write(page, format_args!("| `{}` | `{}` | {} |\n", alias.name, alias.of, alias.help));
    }
    for (synonym, usual) in SYNONYMS.iter().filter(|(_, usual)| Setting::find(usual).is_some()) {
        write(page, format_args!("| `{synonym}` | `{usual}` | the same |\n"));
    }
    page.push_str(
        "\nThese would change answers in a way that the server lacks. Such a value stops the start, and \
         `CONFIG SET` refuses it. A single server ignores those for clusters, as Redis does:\n\n\
         | name and default | why | what to do |\n|---|---|---|\n",
    );
    for it in RESTRICTED {
        write(
            page,
            format_args!("| {} | {} | {} |\n", with_default(&it.option), it.what, it.advice),
        );
    }
    page.push_str(
        "\nThe others are accepted everywhere and kept, so that files, scripts and clients work \
         unchanged, but they have no effect:\n\n\
         | names and defaults | why |\n|---|---|\n",
    );
    for group in groups() {
        let options: Vec<String> = group.options.iter().map(with_default).collect();
        write(page, format_args!("| {} | {} |\n", options.join(", "), group.why));
    }
}

fn with_default(option: &RedisOption) -> String {
    match option.default {
        "" => format!("`{} \"\"`", option.name),
        value => format!("`{} {value}`", option.name),
    }
}

/// `deploy/aryavarth.toml`: all settings with their defaults, commented out.
pub fn commented_file() -> String {
    let mut file = "\
# All settings of the server with their defaults. To change one, remove the # and edit the value.
# See docs/configuration.md.
"
    .to_owned();
    for section in Section::ALL {
        write(&mut file, format_args!("\n# --- {} ---\n", section.title()));
        for setting in of(section) {
            let changes = match setting.reach {
                Reach::Live => "; live",
                Reach::Restart | Reach::FileOnly => "",
            };
            file.push('\n');
            for line in wrapped(&format!("{}.", setting.help)) {
                write(&mut file, format_args!("# {line}\n"));
            }
            for line in wrapped(&format!("Allowed: {}{changes}.", setting.allowed())) {
                write(&mut file, format_args!("# {line}\n"));
            }
            let name = setting.name;
            let default = setting.default_literal();
            write(&mut file, format_args!("#{name} = {default}\n"));
        }
    }
    file
}

fn of(section: Section) -> impl Iterator<Item = &'static Setting> {
    SETTINGS.iter().filter(move |setting| setting.section == section)
}

fn live(setting: &Setting) -> &'static str {
    match setting.reach {
        Reach::Live => "yes",
        Reach::Restart => "",
        Reach::FileOnly => "file only",
    }
}

/// Escapes text for a table.
fn cell(text: &str) -> String {
    text.replace('|', "\\|")
}

/// Wraps the text of a comment.
fn wrapped(text: &str) -> Vec<String> {
    const WIDTH: usize = 96;
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= WIDTH => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

fn write(text: &mut String, arguments: std::fmt::Arguments<'_>) {
    text.write_fmt(arguments).expect("a String takes all text");
}
