//! The table of settings that vary between runs. Each run uses one choice per setting, and the
//! first choice is the default.

use std::fmt;

pub struct Setting {
    pub name: &'static str,
    /// The name of each choice and the lines that it adds to the `redis.conf` of the servers under
    /// test.
    pub choices: &'static [(&'static str, &'static str)],
}

/// The `maxmemory` limit in bytes for runs that set one. The random commands of a run create less
/// data than this.
pub const MEMORY_LIMIT: usize = 8 << 20;
/// The prefix that `rename-command` adds to the name of each renamed command.
pub const RENAMED_COMMAND_PREFIX: &str = "RENAMED-";
/// The commands that the choice `commands=renamed` renames.
pub const RENAMED_COMMANDS: [&str; 5] = ["FLUSHALL", "FLUSHDB", "KEYS", "DEL", "HSET"];

pub const SETTINGS: &[Setting] = &[
    Setting {
        name: "model",
        choices: &[
            ("redis-8.8", "replica-format redis-8.6"),
            ("valkey-9.1", "rdb-format valkey-9"),
            ("redis-7.0", ""),
        ],
    },
    Setting {
        name: "topology",
        choices: &[
            ("single", ""),
            ("replicated", "replicated yes"),
            ("sharded", "cluster yes\nrouting forward"),
        ],
    },
    Setting {
        name: "durability",
        choices: &[("always", ""), ("interval", "durability interval:1s"), ("os", "durability os")],
    },
    Setting {
        name: "maxmemory",
        choices: &[
            ("none", ""),
            ("noeviction", "maxmemory 8mb\nmaxmemory-policy noeviction"),
            ("allkeys-lru", "maxmemory 8mb\nmaxmemory-policy allkeys-lru"),
            ("allkeys-lfu", "maxmemory 8mb\nmaxmemory-policy allkeys-lfu"),
            ("allkeys-random", "maxmemory 8mb\nmaxmemory-policy allkeys-random"),
            ("volatile-lru", "maxmemory 8mb\nmaxmemory-policy volatile-lru"),
            ("volatile-lfu", "maxmemory 8mb\nmaxmemory-policy volatile-lfu"),
            ("volatile-random", "maxmemory 8mb\nmaxmemory-policy volatile-random"),
            ("volatile-ttl", "maxmemory 8mb\nmaxmemory-policy volatile-ttl"),
        ],
    },
    Setting { name: "changes-keep", choices: &[("no", ""), ("yes", "changes-keep 1h")] },
    // The `backup-to` URL is not listed here, because each deployment adds its own.
    Setting { name: "backup-to", choices: &[("no", ""), ("yes", "backup-lag 500ms")] },
    Setting {
        name: "files",
        choices: &[("none", ""), ("save", "save 1 1"), ("appendonly", "appendonly yes")],
    },
    // The `rename-command` lines are not listed here. They are generated from `RENAMED_COMMANDS`
    // when a deployment is set up.
    Setting { name: "commands", choices: &[("standard", ""), ("renamed", "")] },
    Setting {
        name: "clients",
        choices: &[
            ("unlimited", ""),
            ("limited", "proto-max-bulk-len 1mb\nclient-query-buffer-limit 1mb\nmaxclients 64"),
        ],
    },
    Setting { name: "cluster-timeout", choices: &[("1s", ""), ("2s", "cluster-timeout 2s")] },
    // A sharded cluster either starts with three fixed shards or splits its shards automatically.
    Setting { name: "shards", choices: &[("fixed", ""), ("growing", "")] },
    // With a tiny budget, the store is also evicted from the page cache at each startup. The
    // segments are small enough to fill up during a run, so that compaction compresses and
    // defragments them.
    Setting {
        name: "memory-budget",
        choices: &[("ample", ""), ("tiny", "memory-budget 16kb\nsegment-size 1mb")],
    },
    // With a tiny buffer, nearly all indexed documents are flushed to files.
    Setting {
        name: "search-buffer",
        choices: &[("ample", ""), ("tiny", "search-buffer-size 4kb")],
    },
];

/// The settings of a run, stored as the index of the selected choice for each row of `SETTINGS`.
#[derive(Clone, Debug, PartialEq)]
pub struct Configuration(pub Vec<usize>);

impl Default for Configuration {
    fn default() -> Configuration {
        Configuration(vec![0; SETTINGS.len()])
    }
}

impl Configuration {
    pub fn random(random: &mut fastrand::Rng) -> Configuration {
        Configuration(SETTINGS.iter().map(|row| random.usize(..row.choices.len())).collect())
    }

    /// Applies an assignment of the form `setting=choice`.
    pub fn set(&mut self, assignment: &str) -> Result<(), String> {
        let (row, choice) = find(assignment).ok_or(format!("unknown setting: {assignment}"))?;
        self.0[row] = choice;
        Ok(())
    }

    pub fn choice(&self, setting: &str) -> &'static str {
        let row = SETTINGS.iter().position(|row| row.name == setting).expect("a row of the table");
        SETTINGS[row].choices[self.0[row]].0
    }

    /// Returns whether a condition of the form `setting=choice` or `setting!=choice` holds.
    pub fn satisfies(&self, condition: &str) -> bool {
        let (row, choice) = find(&condition.replace("!=", "=")).expect("a choice of the table");
        (self.0[row] == choice) != condition.contains("!=")
    }

    /// Returns every setting in the form `setting=choice`.
    pub fn assignments(&self) -> impl Iterator<Item = String> {
        let rows = SETTINGS.iter().zip(&self.0);
        rows.map(|(row, &choice)| format!("{}={}", row.name, row.choices[choice].0))
    }

    pub fn config_lines(&self) -> Vec<String> {
        let rows = SETTINGS.iter().zip(&self.0);
        let mut lines: Vec<String> = rows.map(|(row, &at)| row.choices[at].1.into()).collect();
        lines.extend(crate::modules::aryavarth_module_setting());
        if self.satisfies("topology=sharded") {
            // A sharded cluster rejects the `save` setting.
            lines.retain(|line| !line.starts_with("save "));
        }
        if self.satisfies("commands=renamed") {
            lines.extend(
                RENAMED_COMMANDS
                    .map(|it| format!("rename-command {it} {RENAMED_COMMAND_PREFIX}{it}")),
            );
        }
        lines
    }
}

impl fmt::Display for Configuration {
    /// Formats the choices that differ from the defaults.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let changed = self.assignments().zip(&self.0).filter(|(_, choice)| **choice != 0);
        formatter.write_str(&changed.map(|(text, _)| text).collect::<Vec<_>>().join(" "))
    }
}

fn find(assignment: &str) -> Option<(usize, usize)> {
    let (name, choice) = assignment.split_once('=')?;
    let row = SETTINGS.iter().position(|row| row.name == name)?;
    Some((row, SETTINGS[row].choices.iter().position(|it| it.0 == choice)?))
}

/// Returns whether some configuration satisfies all of `conditions`.
pub fn is_satisfiable(conditions: &[&str]) -> bool {
    SETTINGS.iter().enumerate().all(|(at, row)| {
        let is_about_row = |it: &&&str| it.split(['!', '=']).next() == Some(row.name);
        (0..row.choices.len()).any(|choice| {
            let mut configuration = Configuration::default();
            configuration.0[at] = choice;
            conditions.iter().filter(is_about_row).all(|it| configuration.satisfies(it))
        })
    })
}
