//! The test cases whose memory is measured: those in `cases.txt`, plus a generated one for every
//! other command in the command table.

use aryavarth_acl::spec::arg::{Argument, ArgumentKind};
use aryavarth_resp::Command;
use aryavarth_server::command::registry;

/// Length of a long argument in bytes, slightly below the maximum key length.
pub const LONG_ARGUMENT_BYTES: usize = 60_000;

/// Commands that are not measured, because they would stop the server, suspend its replies or
/// writes, change users, or need a cluster or a search index.
const UNMEASURED: [&str; 10] = [
    "shutdown",
    "replicaof",
    "slaveof",
    "sync",
    "psync",
    "client|pause",
    "acl|setuser",
    "cluster|repair",
    "ft.add",
    "ft.del",
];

/// Fixture keys, each with the requests that build its value under the temporary key `new`. Tests
/// with long arguments never pad a key name that contains a digit.
const FIXTURES: [(&str, &str); 19] = [
    ("b", "BF.INSERT new CAPACITY 20000000 ITEMS 1"),
    ("j", "JSON.SET new $ [] ; JSON.ARRAPPEND new $ { object }"),
    ("j1", "JSON.SET new $ object"),
    ("s", "SET new text"),
    ("l", "RPUSH new { value }"),
    ("r", "RPUSH new { 1 }"),
    ("e", "SADD new { name }"),
    ("h", "HSET new { name value }"),
    ("t", "{ HSETEX new EX offset FIELDS 1 name value ; } PING"),
    ("z", "ZADD new { i name }"),
    ("g", "GEOADD new { 13 38 name }"),
    ("p", "PFADD new 1"),
    ("x", "{ XADD new i name value ; } XGROUP CREATE new label 0"),
    (
        "y",
        "{ XADD new i name value ; } XGROUP CREATE new label 0 ; \
         XREADGROUP GROUP label label STREAMS new >",
    ),
    ("v1", "SET new value"),
    ("e1", "SADD new name"),
    ("h1", "HSET new 1 value"),
    ("p1", "PFADD new 1"),
    ("x1", "XADD new 1 name value ; XGROUP CREATE new G 0 ; XREADGROUP GROUP G C STREAMS new >"),
];

pub struct MemoryTestCase {
    pub text: String,
    /// Whether the arguments were guessed from the command table, in which case an error reply is
    /// acceptable.
    pub is_guessed: bool,
}

/// Returns all test cases.
///
/// # Panics
/// Panics if a command that takes keys has no line in `cases.txt`.
pub fn all_cases() -> Vec<MemoryTestCase> {
    let lines = include_str!("cases.txt").lines();
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut cases: Vec<MemoryTestCase> =
        lines.flat_map(choices).map(|text| MemoryTestCase { text, is_guessed: false }).collect();
    let measured = cases.iter().flat_map(|case| case.setup_and_measured_requests().1.split(';'));
    let measured: Vec<String> =
        measured.map(|it| format!("{} ", it.trim_matches([' ', '{', '}']))).collect();
    for command in registry::all().filter(|command| command.subcommands().is_empty()) {
        let name = command.full_name.to_uppercase().replace('|', " ") + " ";
        if UNMEASURED.contains(&command.full_name)
            || measured.iter().any(|it| it.starts_with(&name))
        {
            continue;
        }
        assert!(command.key_specs.is_empty(), "add a line for {name}to tests/memory/cases.txt");
        let arguments: String = command.docs.arguments.iter().map(guess).collect();
        cases.push(MemoryTestCase { text: name + &arguments, is_guessed: true });
    }
    cases
}

fn choices(line: &str) -> Vec<String> {
    line.split(' ').fold(vec![String::new()], |starts, word| {
        let words = word.split('|').map(|it| if it == "_" { "" } else { it }.replace('+', " "));
        words.flat_map(|word| starts.iter().map(move |start| format!("{start}{word} "))).collect()
    })
}

fn guess(argument: &Argument) -> String {
    let value = match argument.kind {
        ArgumentKind::PureToken => String::new(),
        ArgumentKind::OneOf(parts) => guess(&parts[0]),
        ArgumentKind::Block(parts) => parts.iter().map(guess).collect(),
        ArgumentKind::Integer | ArgumentKind::Double | ArgumentKind::UnixTime => "3".to_owned(),
        ArgumentKind::Pattern | ArgumentKind::KeyPattern(_) => "glob".to_owned(),
        ArgumentKind::String | ArgumentKind::Key(_) => "name".to_owned(),
    };
    let token = argument.token.unwrap_or_default();
    match argument.flags.names().any(|it| it == "multiple") && !value.contains('{') {
        true => format!("{token} {{ {value} }} "),
        false => format!("{token} {value} "),
    }
}

impl MemoryTestCase {
    /// Splits the case into its setup requests and the requests that are measured.
    pub fn setup_and_measured_requests(&self) -> (&str, &str) {
        self.text.split_once('/').unwrap_or(("", &self.text))
    }

    /// Returns the requests that create the fixture keys used by this case.
    pub fn fixture_requests(&self) -> String {
        let used = FIXTURES.iter().filter(|(key, _)| self.text.split(' ').any(|it| it == *key));
        used.map(|(key, fill)| format!("{fill} ; RENAME new {key} ; ")).collect()
    }
}

/// The argument lengths and element counts to use when generating the requests of a test case.
#[derive(Clone, Copy, Debug)]
pub struct RequestSizeParameters {
    /// The kinds of arguments to make long. The first argument of each such kind is padded with
    /// [`LONG_ARGUMENT_BYTES`] bytes.
    pub long: &'static [&'static str],
    /// Minimum length in bytes of the arguments that `long` does not cover.
    pub width: usize,
    /// Number of elements in each collection, and of repetitions of each `{ … }` group.
    pub many: usize,
}

impl RequestSizeParameters {
    /// Returns whether applying these sizes makes the requests of `case` larger. Sizes that specify
    /// long arguments affect only cases that have such an argument. Other sizes affect only cases
    /// that contain a repeated group.
    pub fn affects_case(&self, case: &MemoryTestCase) -> bool {
        let text = case.fixture_requests() + &case.text;
        let few = RequestSizeParameters { many: 2, ..*self };
        let plain = match (self.long, self.width) {
            ([], 0) => RequestSizeParameters { many: 4, ..few },
            _ => RequestSizeParameters { long: &[], width: 0, ..few },
        };
        let packed = |it: RequestSizeParameters| {
            it.expand_requests(&text, &[]).into_iter().map(|it| it.to_resp_bytes())
        };
        packed(few).ne(packed(plain))
    }

    /// Expands the template `text` into requests. The placeholder `dump` is replaced by the `dump`
    /// argument, which is the reply to an earlier request.
    pub fn expand_requests(&self, text: &str, dump: &[u8]) -> Vec<Command> {
        let mut words = Vec::new();
        for (place, part) in text.split(['{', '}']).enumerate() {
            let part: Vec<&str> = part.split_whitespace().collect();
            for number in 1..=if place % 2 == 0 { 1 } else { self.many } {
                words.extend(part.iter().map(|word| match *word {
                    "dump" => dump.to_vec(),
                    word => self.word(word, number).into_bytes(),
                }));
            }
        }
        let requests = words.split(|word| word == b";").filter(|words| !words.is_empty());
        requests.map(|words| words.iter().map(Vec::as_slice).collect()).collect()
    }

    fn word(&self, word: &str, number: usize) -> String {
        let sized = |kind, start: String, filler: &str, width: usize| {
            let length =
                if number == 1 && self.long.contains(&kind) { LONG_ARGUMENT_BYTES } else { width };
            start + &filler.repeat(length / filler.len())
        };
        match word {
            "n" => self.many.to_string(),
            "-n" => format!("-{}", self.many),
            "half" => (self.many / 2).to_string(),
            "i" => number.to_string(),
            "offset" => (number * 70_000).to_string(),
            "name" | "value" => sized(word, number.to_string(), ".", self.width),
            "quoted" => format!("\"{}\"", self.word("value", number)),
            "object" => format!("{{\"s\":{},\"l\":[1,true]}}", self.word("quoted", number)),
            "middle" => self.word("value", self.many / 2),
            "text" => sized("value", "1".to_owned(), ".", self.width * self.many / 2),
            "key" => sized(word, format!("k:{number}"), ".", self.width),
            "prefix" => sized("key", format!("{number}:"), ".", self.width),
            "label" => sized(word, "L".to_owned(), ".", 0),
            "glob" => sized(word, format!("{number}*?*"), "?*", 0),
            "long" => ".".repeat(30_000_000 / self.many),
            "loop" => "for i = 1, ARGV[1] do redis.call(unpack(ARGV, 2)) end".to_owned(),
            "library" => "#!lua name=L\nredis.register_function{function_name = 'F', \
                          flags = {'no-writes'}, callback = function(_, it) return it end}"
                .to_owned(),
            _ if matches!(word.as_bytes(), [b'a'..=b'z']) => sized("key", word.to_owned(), ".", 0),
            _ => word.to_owned(),
        }
    }
}
