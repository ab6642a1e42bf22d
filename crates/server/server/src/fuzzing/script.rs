//! Turns arbitrary fuzz input into the byte stream that a client sends.
//!
//! ```text
//!  first byte mod 8 │ the remaining bytes
//!  0                │ are sent unchanged
//!  1 to 3           │ select commands and their arguments, mixed with a few raw bytes
//!  4 to 7           │ select only commands that produce a predictable number of replies
//! ```
//!
//! The input also determines how the stream is split into chunks.

use xxhash_rust::xxh3::xxh3_64;

use crate::command::registry;

/// Space-separated command keywords and boundary values to use as arguments. The last entry is the
/// empty string.
const WORDS: &str = "\
    a b c a b user:1 0 1 -1 2 7 100 1000 4095 4096 4097 9223372036854775807 \
    -9223372036854775808 9223372036854775808 4294967295 1.5 -inf nan 1e400 3.0e3 EX PX EXAT \
    PXAT NX XX GT LT GET KEEPTTL PERSIST IFEQ IFNE IFDEQ AND OR XOR NOT BYTE BIT u8 i64 u63 u64 \
    #1 OVERFLOW SAT WRAP FAIL SET INCRBY LEN IDX MINMATCHLEN WITHMATCHLEN MATCH COUNT TYPE \
    string * [a- ?\\ REPLACE DB ABSTTL FREQ IDLETIME ON OFF SKIP YES NO ID ADDR SETNAME AUTH \
    default 3 on nopass ~* +@all -@write durability maxclients always ASYNC \r\n HELP x\0y ";
/// Commands that are generated more often than the rest, because they create data for other
/// commands to use.
const OFTEN: &str = "SET GET INCR APPEND MULTI EXEC WATCH SETRANGE SETBIT BITFIELD DEL EXPIRE";
/// Commands that can make the number of replies differ from the number of requests. They disable
/// replies, reply several times, cause pushes, change limits, or close or block the connection.
const UNCOUNTED: [&str; 17] = [
    "REPLY",
    "CONFIG",
    "ACL",
    "KILL",
    "QUIT",
    "SHUTDOWN",
    "DEBUG",
    "PAUSE",
    "SUBSCRIBE",
    "MONITOR",
    "TRACKING",
    "BLPOP",
    "BRPOP",
    "BLM",
    "BZ",
    "XREAD",
    "UNBLOCK",
];

fn is_uncounted(text: &[u8]) -> bool {
    let text = text.to_ascii_uppercase();
    UNCOUNTED.iter().any(|word| memchr::memmem::find(&text, word.as_bytes()).is_some())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Choice {
    /// Generate any command.
    All,
    /// Generate only commands that keep the number of replies predictable.
    Counted,
}

/// Returns a random number generator seeded from `bytes`.
pub(super) fn seeded_rng(bytes: &[u8]) -> fastrand::Rng {
    fastrand::Rng::with_seed(xxh3_64(bytes))
}

/// The bytes that a fuzzed client sends, and the offsets at which they are split into chunks.
pub(super) struct ClientTraffic {
    pub bytes: Vec<u8>,
    cuts: Vec<usize>,
}

impl ClientTraffic {
    pub(super) fn from_fuzz_input(source: &[u8]) -> ClientTraffic {
        let bytes = match source {
            [kind, rest @ ..] if kind % 8 == 0 => rest.to_vec(),
            [kind, rest @ ..] => {
                let choice = if kind % 8 < 4 { Choice::All } else { Choice::Counted };
                Source(rest).commands(choice)
            }
            [] => Vec::new(),
        };
        let mut random = seeded_rng(source);
        let longest = [3, 40, 1000, 100_000][random.usize(..4)];
        let mut cuts = Vec::new();
        let mut at = 0;
        while at < bytes.len() {
            // Scale the chunk size with the input length, to limit the number of chunks.
            at += 1 + random.usize(..longest) + bytes.len() / 200;
            cuts.push(at.min(bytes.len()));
        }
        ClientTraffic { bytes, cuts }
    }

    pub(super) fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        let starts = [0].into_iter().chain(self.cuts.iter().copied());
        starts.zip(&self.cuts).map(|(start, end)| &self.bytes[start..*end])
    }

    /// Returns whether the number of replies may differ from the number of requests.
    pub(super) fn has_unpredictable_reply_count(&self) -> bool {
        is_uncounted(&self.bytes)
    }
}

/// The remaining fuzz input, which is consumed to choose commands and arguments.
struct Source<'a>(&'a [u8]);

impl Source<'_> {
    fn next(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    fn take(&mut self, length: usize) -> Vec<u8> {
        let (taken, rest) = self.0.split_at(length.min(self.0.len()));
        self.0 = rest;
        taken.to_vec()
    }

    fn commands(mut self, choice: Choice) -> Vec<u8> {
        let mut bytes = Vec::new();
        while let Some(kind) = self.next() {
            match kind {
                // Emit a few raw bytes.
                0..4 => bytes.extend(self.take(usize::from(kind) + 1)),
                // Emit an inline command.
                4..20 => {
                    bytes.extend(self.words(kind, choice).join(&b' '));
                    bytes.extend(b"\r\n");
                }
                _ => request(&mut bytes, &self.words(kind, choice)),
            }
        }
        bytes
    }

    /// Generates a command name and its arguments.
    fn words(&mut self, kind: u8, from: Choice) -> Vec<Vec<u8>> {
        let choice = usize::from(self.next().unwrap_or(0));
        let name = if kind.is_multiple_of(2) {
            pick(OFTEN, choice)
        } else {
            let choice = choice << 8 | usize::from(self.next().unwrap_or(0));
            let count = registry::all().count();
            let name = registry::all().nth(choice % count).map_or("PING", |spec| spec.full_name);
            if from == Choice::Counted && is_uncounted(name.as_bytes()) { "EXEC" } else { name }
        };
        let mut words: Vec<Vec<u8>> = name.split('|').map(|word| word.into()).collect();
        let count = self.next().unwrap_or(0) % 7;
        words.extend((0..count).map(|_| self.word()));
        words
    }

    fn word(&mut self) -> Vec<u8> {
        match self.next().unwrap_or(0) {
            choice @ 0..192 => pick(WORDS, choice.into()).into(),
            choice @ 192..240 => self.take(usize::from(choice) - 192),
            choice => vec![choice; usize::from(self.next().unwrap_or(0)) * 20],
        }
    }
}

fn pick(words: &str, choice: usize) -> &str {
    words.split(' ').nth(choice % words.split(' ').count()).unwrap_or_default()
}

fn request(into: &mut Vec<u8>, words: &[Vec<u8>]) {
    into.extend(format!("*{}\r\n", words.len()).bytes());
    for word in words {
        into.extend(format!("${}\r\n", word.len()).bytes());
        into.extend(word);
        into.extend(b"\r\n");
    }
}
