//! Generates the settings reference and a sample configuration file with all defaults.

use std::fmt::Write as _;

use super::aliases::ALIASES;
use super::redis::{RESTRICTED, RedisOption, SYNONYMS, ignored_option_groups};
use super::setting::{Mutability, Section, Setting};
use super::table::SETTINGS;

/// The introduction that precedes the tables in the settings reference.
const INTRODUCTION: &str = "\
# Settings of the server

<!-- Made from crates/server/settings/src/table.rs: `UPDATE=1 cargo test -p aryavarth-settings` -->

Settings come from four sources. Each source in this table overrides the ones above it:

| | source | example |
|---|---|---|
| 1 | the default | |
| 2 | the file specified by `--config` or `ARYAVARTH_CONFIG` | `maxclients = 100` |
| 3 | an environment variable, in upper case with `_` for `-` | `ARYAVARTH_MAXCLIENTS=100` |
| 4 | an option of `aryavarth serve` | `--maxclients 100` |

The configuration file uses [TOML](https://toml.io), without tables. [deploy/aryavarth.toml](../deploy/aryavarth.toml) lists all
settings. The server validates every setting at startup and reports all errors together, with their line and column.

An unknown setting name is an error. This includes environment variables that begin with `ARYAVARTH_`, except those of the
command line (`ARYAVARTH_ADDR`, `ARYAVARTH_USER`, `ARYAVARTH_PASSWORD`, `ARYAVARTH_FROM_PASSWORD`), and those that
Kubernetes sets for a service with the name `aryavarth` (`ARYAVARTH_SERVICE_HOST` and similar ones).
If an environment variable [requests a protection](security.md#requested-protections) that cannot be enforced, the server refuses to start.
Run `aryavarth serve --check-config` to find invalid names, values and combinations without starting a server.

* **Sizes** are written as in Redis: the units `kb`, `mb`, `gb` and `tb` are powers of 1024 (as are `KiB` to `TiB`, and
  `Ki` to `Ti` of Kubernetes), the units `k`, `m`, `g` and `t` are powers of 1000, and a number without a unit is in bytes.
* **Durations** are plain numbers for settings that also exist in Redis. All other durations need a unit: `500ms`, `10s`, `5m`,
  `1h`, `1d`.
* **Paths** are relative to the directory in which the server was started.

*Live* settings can be changed with `CONFIG SET` while the server runs. The command is atomic: if one value is rejected,
no setting changes. `CONFIG REWRITE` saves these changes to the file, and preserves its comments and order.
It does not save settings from environment variables or options.

## Cluster-wide settings and users

In a [replicated server](replicated.md) or a [cluster](cluster.md), you can send the following commands to any node, and they
take effect on all nodes.

| command | effect on each node |
|---|---|
| `CONFIG CLUSTER-SET name value [name value …]` | like `CONFIG SET` |
| `CONFIG CLUSTER-UNSET name [name …]` | restores the value that the setting previously had on that node |
| `ACL CLUSTER-SETUSER user [rule …]` | like `ACL SETUSER`. The first command for a name starts from that user's rules on the node that executes it |
| `ACL CLUSTER-DELUSER user [user …]` | like `ACL DELUSER`, including users defined in the node's own files |
| `ACL CLUSTER-UNSETUSER user [user …]` | undoes `CLUSTER-SETUSER` or `CLUSTER-DELUSER`: the node's own user applies again, if it has one |

A successful reply means that a majority has committed the change to the meta group's log, and that all reachable nodes have
applied it. The remaining nodes apply it when they [return or join](security.md#cluster-wide-users). On a replicated server, plain `CONFIG SET`
and `ACL` [change all nodes, too](replicated.md#users-and-settings).

* **Precedence.** A cluster-wide value overrides all four sources above, even after a restart. A node logs a warning if
  the cluster overrides one of its locally defined users.
* **In a sharded cluster**, a later `CONFIG SET`, `ACL SETUSER` or `ACL DELUSER`
  overrides the cluster-wide value on one node, until that node restarts or the cluster-wide entry is set again or unset. `ACL LOAD` and `SIGHUP` also
  return a user to its cluster-wide rules. `CONFIG REWRITE` and `ACL SAVE` do not save cluster-wide values there.
* **Restrictions.** Invalid values, settings that are not live, and machine-specific settings are rejected. The last group
  consists of paths, the passwords of key files,
  announced addresses, `admin-hosts`, `availability-zone`, `bind-source-addr`, `dbfilename`, `oom-score-adj*` and `socket-mark-id`.
  Instead of `requirepass`, use `ACL CLUSTER-SETUSER default resetpass >PASSWORD`.
* **A node may be unable to apply a value**, such as a `maxclients` above its limit of open files. It logs `setting not applied`,
  and keeps its previous value. `aryavarth cluster status` shows [where nodes differ](cluster.md#differences-between-nodes).
* **Keep your connection open** after you lower `maxclients` or `maxmemory-clients`. A restart does not undo a value that locks
  out all clients; only `CONFIG CLUSTER-UNSET` does.
* **Size.** Cluster-wide settings and users are limited to a total of 128 KiB, which is enough for about 500 users. A deleted user keeps a small entry.
  At the limit, a replicated server drops these entries, and its nodes stop importing new users from their files, except through `ACL LOAD`.
* **Backups** contain neither settings nor users.
";

/// Generates the contents of `docs/configuration.md`.
pub fn render_settings_reference() -> String {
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
                    cell(&setting.allowed_values()),
                    setting.default_literal(),
                    live(setting)
                ),
            );
        }
    }
    redis(&mut page);
    page
}

/// Appends the section about Redis setting names.
fn redis(page: &mut String) {
    page.push_str(
        "\n## Names of Redis settings\n\n`redis-server` and `CONFIG` recognize every setting of Redis 8.8 and \
         Valkey 9.1. The following names are aliases for other settings, and are not allowed in a \
         TOML file:\n\n\
         | name | setting | values |\n|---|---|---|\n",
    );
    for alias in &ALIASES {
        write(page, format_args!("| `{}` | `{}` | {} |\n", alias.name, alias.of, alias.help));
    }
    for (synonym, usual) in SYNONYMS.iter().filter(|(_, usual)| Setting::find(usual).is_some()) {
        write(page, format_args!("| `{synonym}` | `{usual}` | identical |\n"));
    }
    page.push_str(
        "\nSome values of the following options ask for behavior that this server does not \
         implement. Such values are rejected at startup and by `CONFIG SET`. Like Redis, a \
         standalone server ignores the cluster options:\n\n\
         | name and default | why | what to do |\n|---|---|---|\n",
    );
    for it in RESTRICTED {
        write(
            page,
            format_args!("| {} | {} | {} |\n", with_default(&it.option), it.what, it.advice),
        );
    }
    page.push_str(
        "\nAll remaining Redis options have no effect. They are accepted and stored so that \
         existing configuration files, scripts and clients work unchanged:\n\n\
         | names and defaults | why |\n|---|---|\n",
    );
    for group in ignored_option_groups() {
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

/// Generates `deploy/aryavarth.toml`, which lists every setting with its default, commented out.
pub fn sample_config_file() -> String {
    let mut file = "\
# All settings of the server with their defaults. To change one, remove the # and edit the value.
# See docs/configuration.md.
"
    .to_owned();
    for section in Section::ALL {
        write(&mut file, format_args!("\n# --- {} ---\n", section.title()));
        for setting in of(section) {
            let changes = match setting.reach {
                Mutability::Live => "; live",
                Mutability::Restart | Mutability::FileOnly => "",
            };
            file.push('\n');
            for line in wrapped(&format!("{}.", setting.help)) {
                write(&mut file, format_args!("# {line}\n"));
            }
            for line in wrapped(&format!("Allowed: {}{changes}.", setting.allowed_values())) {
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
        Mutability::Live => "yes",
        Mutability::Restart => "",
        Mutability::FileOnly => "file only",
    }
}

/// Escapes text for a Markdown table cell.
fn cell(text: &str) -> String {
    text.replace('|', "\\|")
}

/// Wraps `text` into lines for a comment in the sample file.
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
