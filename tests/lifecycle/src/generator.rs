//! Generates the random commands for each event from the patterns in `commands.txt`.

use fastrand::Rng;

use crate::modules;
use crate::settings::Configuration;

const TABLE: &str = include_str!("commands.txt");
/// The command families from which most pipelines are generated.
const TYPES: [&str; 12] = [
    "string", "list", "set", "hash", "hash", "zset", "zset", "stream", "stream", "counter",
    "lexical", "geo",
];
/// Hash tags that map to different shards. All keys on one script line use the same tag.
const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];
const DATABASES: [&str; 4] = ["0", "0", "1", "3"];

struct Row {
    family: &'static str,
    condition: Option<&'static str>,
    pattern: &'static str,
}

fn rows() -> impl Iterator<Item = Row> {
    TABLE.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
        let (family, rest) = line.split_once(' ')?;
        Some(match rest.strip_prefix('[').and_then(|rest| rest.split_once("] ")) {
            Some((condition, pattern)) => Row { family, condition: Some(condition), pattern },
            None => Row { family, condition: None, pattern: rest },
        })
    })
}

/// Returns whether the pattern table has a row for a command such as `set` or `xgroup|create`.
pub fn has_command_pattern(command: &str) -> bool {
    rows().any(|row| {
        let mut words = row.pattern.split(' ');
        if row.family == "!" {
            return words.next() == Some(command);
        }
        let mut is_next = |name: &str| {
            words.next().is_some_and(|word| word.split('|').any(|it| it.eq_ignore_ascii_case(name)))
        };
        command.split('|').all(&mut is_next)
    })
}

pub struct Generator<'a> {
    random: &'a mut Rng,
    rows: Vec<Row>,
    families: Vec<&'static str>,
    family: &'static str,
    tag: &'static str,
    last_key: String,
    /// The number of elements that a large argument has in this pipeline.
    large: usize,
}

impl<'a> Generator<'a> {
    pub fn new(random: &'a mut Rng, configuration: &Configuration) -> Generator<'a> {
        let holds = |it| {
            if modules::is_module_condition(it) {
                modules::is_loaded(it)
            } else {
                configuration.satisfies(it)
            }
        };
        let rows: Vec<Row> = rows().filter(|row| row.condition.is_none_or(holds)).collect();
        let of_modules =
            rows.iter().filter(|row| row.condition.is_some_and(modules::is_module_condition));
        // List each module's data type once per command that it has, so that it is picked more
        // often. The main purpose of a run with modules is to test their data types.
        let mut families: Vec<_> =
            TYPES.into_iter().chain(of_modules.map(|row| row.family)).collect();
        families.extend(rows.iter().map(|row| row.family).find(|family| *family == "producer"));
        Generator { random, rows, families, family: "", tag: "", last_key: String::new(), large: 0 }
    }

    /// Generates the initial data for a run, with a burst of commands for each type, spread across
    /// the databases.
    pub fn initial_pipeline(&mut self) -> Vec<String> {
        let mut lines = vec![self.fill("FUNCTION LOAD library")];
        for family in self.families.clone() {
            self.burst(family, 10, &mut lines);
        }
        lines
    }

    pub fn pipeline(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        if self.random.u8(..4) == 0 {
            self.copies(&mut lines);
        }
        for _ in 0..self.random.usize(1..5) {
            let family = self.pick(&self.families.clone());
            let count = self.pick(&[3, 10, 10, 60]);
            self.burst(family, count, &mut lines);
            for (family, rarity) in [("soon", 4), ("server", 10), ("huge", 40)] {
                if self.random.u8(..rarity) == 0 {
                    self.family = family;
                    // Always put the huge key in database 0, so that only one exists and the data
                    // stays below `maxmemory`.
                    lines.extend((family == "huge").then(|| "SELECT 0".to_owned()));
                    lines.push(self.line_of(family));
                }
            }
        }
        lines
    }

    /// Generates a few commands on a single data type, none of which sets a short TTL.
    pub fn short_pipeline(&mut self) -> Vec<String> {
        let family = self.pick(&TYPES);
        let mut lines = Vec::new();
        self.burst(family, 6, &mut lines);
        lines
    }

    /// Appends `count` random commands that operate on a few keys of one family.
    fn burst(&mut self, family: &'static str, count: usize, lines: &mut Vec<String>) {
        (self.family, self.tag) = (family, self.pick(&TAGS));
        self.large = self.pick(&[5, 20, 100, 140, 600]);
        lines.push(self.fill("SELECT database"));
        for _ in 0..count {
            let line = self.line();
            // `SPOP` cannot go inside a transaction or script. Its result is random, so its reply
            // is needed to send an equivalent `SREM` to the reference server.
            let can_nest = !line.contains(" ; ") && !line.starts_with("SPOP");
            lines.push(match self.random.u8(..20) {
                0 if can_nest => format!("MULTI ; {line} ; {} ; EXEC", self.line_of("any")),
                1 if can_nest && !line.starts_with(['B', 'X']) && !line.contains("DB") => {
                    format!("EVAL @script 1 {} {line}", self.last_key)
                }
                _ => line,
            });
        }
    }

    /// Appends commands that copy a whole large collection while earlier writes to it are still
    /// uncommitted.
    fn copies(&mut self, lines: &mut Vec<String>) {
        (self.family, self.tag) =
            (self.pick(&["zset", "zset", "hash", "set", "list"]), self.pick(&TAGS));
        self.large = self.pick(&[1500, 5000]);
        let family = self.family;
        let tag = self.tag;
        lines.push("SELECT 0".into());
        lines.push(self.fill(&format!("RESTORE large 0 {family}-dump REPLACE")));
        // Write a filler set of random size first, so that the write batch fills up at a different
        // point of the `COPY` each time.
        let count = self.random.usize(1000..8000);
        lines.push(format!("DEL {tag}filler ; SADD {tag}filler @members:0:{count}"));
        let change = match family {
            "zset" => "ZINCRBY large score element ; ZPOPMIN large",
            "hash" => "HSET large element number ; HDEL large element",
            "set" => "SADD large number ; SREM large element",
            _ => "LSET large offset name ; LPOP large",
        };
        for _ in 0..self.random.usize(1..50) {
            lines.push(self.fill(change));
        }
        lines.push(self.fill(&format!("COPY large {tag}copy REPLACE|REPLACE|DB+1+REPLACE")));
    }

    fn line(&mut self) -> String {
        let family = if self.random.u8(..5) == 0 { "any" } else { self.family };
        self.line_of(family)
    }

    fn line_of(&mut self, family: &str) -> String {
        let rows = self.rows.iter().filter(|row| row.family == family);
        // Redis refuses `COPY` for most module types.
        let rows = rows.filter(|row| {
            TYPES.contains(&self.family)
                || self.family == "producer"
                || !row.pattern.starts_with("COPY")
        });
        let patterns: Vec<&str> = rows.map(|row| row.pattern).collect();
        // Favor the first command pattern of each data type, because that pattern creates the keys
        // that the others use.
        let is_first = family != "any" && family != "soon" && self.random.u8(..5) == 0;
        let pattern = if is_first { patterns[0] } else { self.pick(&patterns) };
        self.fill(pattern)
    }

    fn fill(&mut self, pattern: &str) -> String {
        let mut words = Vec::new();
        for choices in pattern.split(' ') {
            let choice = self.pick(&choices.split('|').collect::<Vec<_>>());
            words.extend(choice.split('+').filter(|it| *it != "_").map(|it| self.argument(it)));
        }
        words.join(" ").replace("; ;", ";")
    }

    fn argument(&mut self, word: &str) -> String {
        let tag = self.tag;
        let large = self.large;
        let from = self.pick(&[0, 0, 3, 100]);
        let mut number = |end: usize| self.random.usize(..end);
        match word {
            "key" => {
                self.last_key = format!("{tag}{}{}", self.family, number(3) / 2);
                self.last_key.clone()
            }
            "same" => self.last_key.clone(),
            "set-key" => format!("{tag}set0"),
            "other" | "large" => format!("{tag}{word}"),
            "name" => format!("m{}", number(6)),
            "element" => format!("m{}", number(large)),
            "number" => (number(12) as i64 - 3).to_string(),
            "offset" => number(200).to_string(),
            "id" => format!("1-{}", number(8)),
            "seconds" => (10_000 * (1 + number(9))).to_string(),
            "milliseconds" => (10_000_000 * (1 + number(9))).to_string(),
            "time" => (4_000_000_000 + number(9)).to_string(),
            "time-ms" => (4_000_000_000_000 + number(9000)).to_string(),
            "members" | "numbers" | "scored" => format!("@{word}:{from}:{large}"),
            "pairs" => format!("@pairs:{from}:{large}:{}", [3, 3, 70][number(3)]),
            "list-dump" => format!("@dump:RPUSH:{large}"),
            "set-dump" => format!("@dump:SADD:{large}"),
            "hash-dump" => format!("@dump:HSET:{large}"),
            "zset-dump" => format!("@dump:ZADD:{large}"),
            "library" => format!("@library:{}:{}", ["first", "second"][number(2)], number(100)),
            "value" => self
                .pick(&["a", "ann", "12", "@empty", "@bytes:9", "@bytes:65", "@bytes:9000"])
                .into(),
            "score" => self.pick(&["0", "1", "2", "-3", "1.5", "0.1", "1e15", "50"]).into(),
            "database" => self.pick(&DATABASES).into(),
            "group" => self.pick(&["g1", "g1", "g2"]).into(),
            "consumer" => self.pick(&["c1", "c2"]).into(),
            literal => literal.into(),
        }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.usize(..choices.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::has_command_pattern;

    #[test]
    fn commands_without_a_row_are_noticed() {
        assert!(["setnx", "xgroup|create", "pfdebug"].into_iter().all(has_command_pattern));
        assert!(!["no.such", "xgroup|rename", "key"].into_iter().any(has_command_pattern));
    }
}
