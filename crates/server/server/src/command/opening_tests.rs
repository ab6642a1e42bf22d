//! Runs every command with generated arguments, and checks that it only opens the keys that
//! `COMMAND GETKEYS` reports, since those are the keys whose permissions are checked.
//!
//! ```text
//!  documented syntax ─▶ shuffle and repeat options ─▶ replace some arguments ─▶ run
//!
//!  To confuse the parser, some keys and names are option keywords: STORE, STREAMS, COUNT, …
//! ```

use aryavarth_acl::KeyOpenMode;
use aryavarth_acl::spec::arg::{Argument, ArgumentKind};
use aryavarth_acl::spec::flags::KeyFlags;
use aryavarth_acl::spec::keys::key_positions;
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_resp::{Args, Protocol, Reply};
use aryavarth_testkit::quick_or_full;
use aryavarth_topology::reserved::FUNCTIONS;
use fastrand::Rng;
use xxhash_rust::xxh3::xxh3_64;

use crate::command::client_for_tests::{Client, with_client};
use crate::command::{RegisteredCommand, registry};

/// Number of requests generated for each command.
const ROUNDS: usize = 400;
/// Number of requests after which the test keys are recreated.
const REFILL_INTERVAL: usize = 20;
/// Prefix of the keys that `SORT` may open through a `BY` or `GET` pattern.
const BY_PATTERN: &str = "weight:";
/// Commands that declare keys but open none in this test. Scripts only open keys through other
/// commands, the key of `SPUBLISH` is a channel, `CLUSTER REPAIR` needs a cluster, and `FT.ADD`
/// and `FT.DEL` need an index.
const WITHOUT_KEYS: [&str; 10] = [
    "eval",
    "evalsha",
    "eval_ro",
    "evalsha_ro",
    "fcall",
    "fcall_ro",
    "spublish",
    "cluster|repair",
    "ft.add",
    "ft.del",
];
/// The value of a reserved key. No reply may contain it.
const HIDDEN: &str = "hidden-value";

/// The test keys and the commands that create them. Many are deliberately named after command
/// options.
const KEYS: &[(&str, &[&[&str]])] = &[
    ("text", &[&["SET", "text", "7"]]),
    ("STORE", &[&["RPUSH", "STORE", "1", "2"]]),
    ("list", &[&["RPUSH", "list", "1", "2", "functions"]]),
    (
        "STREAMS",
        &[&["XADD", "STREAMS", "1-1", "f", "v"], &["XGROUP", "CREATE", "STREAMS", "g", "0"]],
    ),
    ("stream", &[&["XADD", "stream", "1-1", "f", "v"], &["XGROUP", "CREATE", "stream", "g", "0"]]),
    ("COUNT", &[&["XADD", "COUNT", "1-1", "f", "v"], &["XGROUP", "CREATE", "COUNT", "g", "0"]]),
    ("places", &[&["GEOADD", "places", "1", "1", "m", "1", "1", "STORE"]]),
    ("STOREDIST", &[&["GEOADD", "STOREDIST", "1", "1", "m"]]),
    ("LIMIT", &[&["ZADD", "LIMIT", "1", "1", "2", "2"]]),
    ("GET", &[&["SADD", "GET", "1", "2"]]),
    ("hash", &[&["HSET", "hash", "f", "v", "g", "1"]]),
];

fn keys(random: &mut Rng) -> &'static str {
    KEYS[random.usize(..KEYS.len())].0
}

/// Recreates all test keys.
fn fill(client: &mut Client<'_>) {
    for (key, commands) in KEYS {
        client.run(&["DEL", key]);
        commands.iter().for_each(|command| drop(client.run(command)));
    }
}

/// Generates the arguments of a command.
struct Generator {
    random: Rng,
    words: Vec<String>,
    /// Index of a `numkeys` argument whose value has yet to be filled in.
    count: Option<usize>,
}

impl Generator {
    fn one_in(&mut self, chance: usize) -> bool {
        self.random.usize(..chance) == 0
    }

    /// Returns a random argument, which may be a value, a name, a key or an option keyword.
    fn any_word(&mut self) -> String {
        const WORDS: [&str; 21] = [
            "0",
            "1",
            "2",
            "g",
            "m",
            "f",
            ">",
            "0-0",
            "km",
            "STORE",
            "STOREDIST",
            "STREAMS",
            "GROUP",
            "COUNT",
            "BLOCK",
            "NOACK",
            "BY",
            "GET",
            "LIMIT",
            "weight:*",
            "\0aryavarth\0functions",
        ];
        match self.one_in(3) {
            true => keys(&mut self.random).to_owned(),
            false => WORDS[self.random.usize(..WORDS.len())].to_owned(),
        }
    }

    fn add(&mut self, argument: &Argument) {
        let has = |name| argument.flags.names().any(|flag| flag == name);
        let repeats = if has("multiple") { 1 + self.random.usize(..3) } else { 1 };
        if argument.name == "numkeys" {
            self.count = Some(self.words.len());
        }
        for repeat in 0..repeats {
            if (repeat == 0 || has("multiple_token"))
                && let Some(token) = argument.token
            {
                self.words.push(token.to_owned());
            }
            self.add_value(argument);
        }
        if matches!(argument.kind, ArgumentKind::Key(_))
            && let Some(count) = self.count.take()
        {
            self.words[count] = repeats.to_string();
        }
    }

    fn add_value(&mut self, argument: &Argument) {
        let word = match argument.kind {
            ArgumentKind::PureToken => return,
            ArgumentKind::OneOf(parts) => {
                let part = self.random.usize(..parts.len());
                return self.add(&parts[part]);
            }
            ArgumentKind::Block(parts) => return parts.iter().for_each(|part| self.add(part)),
            ArgumentKind::Key(_) => keys(&mut self.random).to_owned(),
            ArgumentKind::KeyPattern(_) | ArgumentKind::Pattern => {
                const PATTERNS: [&str; 5] =
                    ["weight:*", "weight:*->f", "#", "STORE", "\0aryavarth\0*"];
                PATTERNS[self.random.usize(..PATTERNS.len())].to_owned()
            }
            ArgumentKind::Double if self.one_in(4) => "0.5".to_owned(),
            ArgumentKind::Integer | ArgumentKind::Double | ArgumentKind::UnixTime => {
                self.random.usize(..3).to_string()
            }
            ArgumentKind::String => match argument.name {
                "group" => "g".to_owned(),
                "id" => if self.one_in(2) { ">" } else { "0" }.to_owned(),
                "script" => "return 1".to_owned(),
                "start" | "end" | "stop" | "min" | "max" => {
                    ["-", "+", "0", "2"][self.random.usize(..4)].to_owned()
                }
                _ => self.any_word(),
            },
        };
        self.words.push(word);
    }

    /// Appends a random sequence of `options`, in which some may be omitted or repeated.
    fn add_options(&mut self, options: &[Argument]) {
        for _ in 0..self.random.usize(..=options.len() + 1) {
            let option = self.random.usize(..options.len());
            self.add(&options[option]);
        }
    }

    fn request(&mut self, command: &RegisteredCommand) -> Vec<String> {
        self.words = command.full_name.split('|').map(str::to_owned).collect();
        self.count = None;
        let is_optional = |argument: &Argument| argument.flags.names().any(|it| it == "optional");
        let arguments = command.docs.arguments;
        for part in arguments.chunk_by(|one, other| is_optional(one) == is_optional(other)) {
            match is_optional(&part[0]) {
                true => self.add_options(part),
                false => part.iter().for_each(|argument| self.add(argument)),
            }
        }
        let first = if command.is_subcommand() { 2 } else { 1 };
        while self.one_in(4) && self.words.len() > first {
            let place = self.random.usize(first..self.words.len());
            let word = self.any_word();
            match self.random.u8(..3) {
                0 => self.words[place] = word,
                1 => self.words.insert(place, word),
                _ => drop(self.words.remove(place)),
            }
        }
        std::mem::take(&mut self.words)
    }
}

/// Returns the keys that a command opened without declaring them.
fn unnamed(
    command: &RegisteredCommand,
    args: Args<'_>,
    opened: Vec<(Vec<u8>, KeyOpenMode)>,
) -> Vec<String> {
    let named = key_positions(&command.spec, &args).unwrap_or_default();
    let only_reads = named.iter().all(|key| key.flags.contains(KeyFlags::RO));
    let is_named = |key: &[u8], opening| {
        let mut places = named.iter().filter(|place| &args[place.index] == key);
        places.any(|place| {
            opening == KeyOpenMode::Read || only_reads || !place.flags.contains(KeyFlags::RO)
        })
    };
    let is_pattern = |key: &[u8]| {
        let prefixes = [BY_PATTERN.as_bytes(), b"\0aryavarth\0"];
        command.name.starts_with("sort") && prefixes.iter().any(|prefix| key.starts_with(prefix))
    };
    let opened = opened.into_iter().filter(|(key, opening)| {
        !(is_named(key, *opening) || is_pattern(key) && *opening == KeyOpenMode::Read)
    });
    opened.map(|(key, opening)| format!("{opening:?} {}", key.escape_ascii())).collect()
}

/// Runs a request in transaction mode, so that it stays on this thread, and checks its reply and
/// the keys that it opens. Returns whether it opened any key.
fn opens_keys(client: &mut Client<'_>, command: &RegisteredCommand, words: &[&str]) -> bool {
    client.with_context(words, |cx, args| {
        cx.mode = CommandMode::Transaction;
        cx.turn.access.start_tracking_opened_keys();
        let mut bytes = Vec::new();
        // Ignore the result. Most generated requests fail, but some open keys before they do.
        let _ = cx.run(args, &mut Reply::new(&mut bytes, Protocol::Two));
        cx.lock_write_queue().flush();
        let opened = cx.turn.access.take_opened_keys();
        let has_opened = !opened.is_empty();
        let unnamed = unnamed(command, args, opened);
        assert!(unnamed.is_empty(), "{words:?} opens {unnamed:?}");
        let shown = bytes.escape_ascii().to_string();
        assert!(!shown.contains(HIDDEN), "{words:?} shows a reserved key: {shown}");
        has_opened
    })
}

#[test]
fn commands_open_only_keys_that_they_name() {
    with_client(|client, _| {
        let store =
            client.with_context(&["PING"], |cx, _| cx.server().data.store_for_tests().clone());
        store.set(FUNCTIONS, HIDDEN).unwrap();
        let commands =
            registry::all().filter(|command| !command.key_specs.is_empty() && !command.subscribes);
        for command in commands {
            // Seed each command separately, so that its requests do not depend on which other
            // commands exist.
            let random = Rng::with_seed(xxh3_64(command.full_name.as_bytes()));
            let mut generator = Generator { random, words: Vec::new(), count: None };
            let mut has_opened = false;
            for round in 0..ROUNDS {
                if has_opened && round >= quick_or_full(REFILL_INTERVAL, ROUNDS) {
                    break;
                }
                if round % REFILL_INTERVAL == 0 {
                    fill(client);
                }
                let request = generator.request(command);
                let words: Vec<&str> = request.iter().map(String::as_str).collect();
                has_opened |=
                    command.accepts_arg_count(words.len()) && opens_keys(client, command, &words);
            }
            let name = command.full_name;
            assert_eq!(has_opened, !WITHOUT_KEYS.contains(&name), "whether {name} opens keys");
        }
        let hidden = store.get(FUNCTIONS).unwrap();
        assert_eq!(hidden.as_deref(), Some(HIDDEN.as_bytes()), "a command changed a reserved key");
    });
}
