//! Helpers that write and read values of all core data types, shared by the sample and upgrade
//! tests.

use aryavarth_testkit::cluster::{Client, Outcome};

use crate::replicated::reply_text;

/// Number of elements in a large collection. It exceeds the threshold at which a collection is no
/// longer stored as a single value.
const LARGE: usize = 600;
/// An expiration time in the year 2100, as a Unix timestamp in milliseconds.
const DEADLINE: &str = "4102444800000";

pub fn run_command(client: &mut Client, line: &str) -> String {
    match client.send_request(&line.split(' ').collect::<Vec<_>>()) {
        Outcome::Answered(reply) => reply_text(&reply),
        other => panic!("{line}: {other:?}"),
    }
}

/// Writes small and large values of each type, to keys that begin with `prefix`.
pub fn write_all_types(client: &mut Client, prefix: &str) {
    for (size, count) in [("small", 3), ("large", LARGE)] {
        let key = format!("{prefix}:{size}");
        let each = |words: &str| -> String {
            (0..count).map(|number| words.replace('#', &number.to_string())).collect()
        };
        let mut lines = vec![
            format!("SET {key}:string {}", each("string-#.")),
            format!("PEXPIREAT {key}:string {DEADLINE}"),
            format!("HSET {key}:hash{}", each(" field-# value-#")),
            format!("HPEXPIREAT {key}:hash {DEADLINE} FIELDS 1 field-1"),
            format!("RPUSH {key}:list{}", each(" item-of-list-#")),
            format!("LPOP {key}:list"),
            format!("SADD {key}:set{}", each(" member-of-set-#")),
            format!("ZADD {key}:sorted{}", each(" #.5 member-#")),
            format!("SET {key}:removed 1"),
            format!("DEL {key}:removed"),
        ];
        lines.extend((1..=count).map(|id| format!("XADD {key}:stream {id}-1 field value")));
        lines.push(format!("XGROUP CREATE {key}:stream group 0"));
        lines.push(format!("XREADGROUP GROUP group reader COUNT 2 STREAMS {key}:stream >"));
        lines.iter().for_each(|line| _ = run_command(client, line));
    }
}

/// Returns the commands that read back the values written by [`write_all_types`].
pub fn read_commands(prefix: &str) -> Vec<String> {
    let reads = [
        "GET KEY:string",
        "EXPIRETIME KEY:string",
        "HLEN KEY:hash",
        "HMGET KEY:hash field-0 field-1 field-599",
        "HEXPIRETIME KEY:hash FIELDS 2 field-0 field-1",
        "LRANGE KEY:list 0 -1",
        "SORT KEY:set ALPHA",
        "ZRANGE KEY:sorted 0 -1 WITHSCORES",
        "EXISTS KEY:removed",
        "XRANGE KEY:stream - +",
        "XPENDING KEY:stream group",
    ];
    let of_size = |size| reads.map(|read| read.replace("KEY", &format!("{prefix}:{size}")));
    ["small", "large"].into_iter().flat_map(of_size).collect()
}

/// Reads back the values written by [`write_all_types`], and returns one line for each command and
/// its reply.
pub fn read_all_types(client: &mut Client, prefix: &str) -> String {
    let line =
        |read: String| format!("{read}: {}\n", mask_expiry_times(&run_command(client, &read)));
    read_commands(prefix).into_iter().map(line).collect()
}

/// Replaces expiration timestamps (in Unix seconds) with a placeholder, because they depend on the
/// clock of the machine that wrote the store.
pub fn mask_expiry_times(reply: &str) -> String {
    let hide = |word: &str| {
        let digits = word.trim_matches(['[', ']']);
        let is_deadline = digits.len() == 10 && digits.parse::<u64>().is_ok();
        if is_deadline { word.replace(digits, "deadline") } else { word.to_owned() }
    };
    reply.split(' ').map(hide).collect::<Vec<_>>().join(" ")
}
