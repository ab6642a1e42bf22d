//! The allowlist of commands for the key browser, none of which can request more than one page of
//! data. Commands typed by the user are checked by `prompt` instead.

use aryavarth_types::integer::parse_i64;
use aryavarth_types::types::ValueType;

/// Maximum number of keys or elements per page.
const MAX_COUNT: i64 = 1000;
/// Maximum number of bytes that can be read from a string in one command.
const MAX_BYTES: i64 = 64 << 10;

/// Templates for the allowed read commands. `_` matches any argument, `A|B` matches either keyword,
/// and `count` matches a page size. `last` and `end` match the final element index or byte offset
/// of a range that starts at the preceding argument.
const READS: &[&str] = &[
    "SCAN _ MATCH _ COUNT count",
    "SCAN _ MATCH _ COUNT count TYPE _",
    "TYPE _",
    "PTTL _",
    "MEMORY USAGE _",
    "GETRANGE _ _ end",
    "HSCAN _ _ MATCH _ COUNT count",
    "LINDEX _ _",
    "LRANGE _ _ last",
    "SSCAN _ _ MATCH _ COUNT count",
    "ZSCAN _ _ MATCH _ COUNT count",
    "ZRANGE _ _ last WITHSCORES",
    "XRANGE _ _ + COUNT count",
    "XINFO GROUPS _",
    "XINFO CONSUMERS _ _",
    "XPENDING _ _ _ + count",
    "XPENDING _ _ _ + count _",
    "HGET _ _",
    "JSON.DEBUG MEMORY _",
    "JSON.GET _ _",
    "INFO search",
    "FT._LIST",
    "FT.INFO _",
    "FT.SEARCH _ _ WITHSCORES|NOCONTENT LIMIT _ count DIALECT _",
    "FT.SEARCH _ _ WITHSCORES|NOCONTENT LIMIT _ count DIALECT _ PARAMS 2 _ _",
    "FT.SEARCH _ _ WITHSCORES|NOCONTENT LIMIT _ count DIALECT _ SORTBY _ ASC|DESC",
    "FT.SEARCH _ _ WITHSCORES|NOCONTENT LIMIT _ count DIALECT _ SORTBY _ ASC|DESC PARAMS 2 _ _",
];

const WRITES: &[&str] = &[
    "EXPIRE _ _",
    "PERSIST _",
    "SET _ _ NX",
    "SET _ _ IFEQ _ KEEPTTL",
    "HSET _ _ _",
    "HDEL _ _",
    "RPUSH _ _",
    "LSET _ _ _",
    "LREM _ 1 _",
    "SADD _ _",
    "SREM _ _",
    "ZADD _ _ _",
    "ZREM _ _",
    "XADD _ * _ _",
    "XDEL _ _",
    "JSON.SET _ $ _ NX|XX",
    "MULTI",
    "EXEC",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CommandAccessKind {
    Reads,
    Writes,
}

/// Classifies a command as a read or a write, or returns `None` if it is not on the allowlist.
pub fn classify_command<W: AsRef<[u8]>>(words: &[W]) -> Option<CommandAccessKind> {
    let is_in = |forms: &[&str]| forms.iter().any(|form| has_form(words, form));
    if is_in(READS) || is_in_table_of_types(words) {
        Some(CommandAccessKind::Reads)
    } else {
        (is_in(WRITES) || deletes_page(words)).then_some(CommandAccessKind::Writes)
    }
}

fn deletes_page<W: AsRef<[u8]>>(words: &[W]) -> bool {
    matches!(words, [name, keys @ ..] if name.as_ref() == b"DEL" && keys.len() <= MAX_COUNT as usize)
}

/// Returns whether `words` is a command that some data type has registered for reading a value's
/// length or summary.
fn is_in_table_of_types<W: AsRef<[u8]>>(words: &[W]) -> bool {
    let types = ValueType::all().map(ValueType::info);
    let mut names =
        types.flat_map(|it| [it.length.map(|it| it.command), it.summary_command]).flatten();
    matches!(words, [name, _] if names.any(|known| known.as_bytes() == name.as_ref()))
}

fn has_form<W: AsRef<[u8]>>(words: &[W], form: &str) -> bool {
    let number = |at: usize| parse_i64(words[at].as_ref()).filter(|number| *number >= 0);
    let ends_range = |at: usize, most: i64| {
        number(at - 1).zip(number(at)).is_some_and(|(first, last)| last - first < most)
    };
    form.split(' ').count() == words.len()
        && form.split(' ').enumerate().all(|(at, part)| match part {
            "_" => true,
            "count" => number(at).is_some_and(|count| count <= MAX_COUNT),
            "last" => ends_range(at, MAX_COUNT),
            "end" => ends_range(at, MAX_BYTES),
            literals => literals.split('|').any(|it| it.as_bytes() == words[at].as_ref()),
        })
}
