//! Test steps, each of which pairs a command with the reply that a model expects.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use aryavarth_testkit::Reply;
use fastrand::Rng;

/// Number of keys that are modeled for each data type.
pub const KEYS: usize = 3;

/// A simple in-memory reference model of several values of one data type.
pub trait Model {
    /// Generates a random command and applies its expected effect to the model.
    fn step(&mut self, random: &mut Rng) -> ModelStep;

    /// Returns commands that read and verify all of the model's values.
    fn read_all(&self) -> Vec<ModelStep>;

    /// Returns commands that delete all of the model's values.
    fn remove_all(&self) -> Vec<ModelStep>;
}

#[derive(Debug)]
pub struct ModelStep {
    /// The command as space-separated arguments, which cannot themselves contain spaces.
    line: String,
    pub expected: ExpectedReply,
}

#[derive(Debug)]
pub enum ExpectedReply {
    Reply(Reply),
    /// An array of exactly these strings, compared in groups of the given length. The groups may
    /// appear in any order.
    Groups(Vec<String>, usize),
    /// An array with the given number of distinct strings, all taken from the set.
    Different(usize, BTreeSet<String>),
    /// An array of integers, each within the corresponding range.
    Within(Vec<RangeInclusive<i64>>),
}

impl ModelStep {
    pub fn new(line: String, expected: ExpectedReply) -> ModelStep {
        ModelStep { line, expected }
    }

    pub fn expect_integer(line: String, number: usize) -> ModelStep {
        ModelStep::new(line, ExpectedReply::Reply(Reply::Integer(number as i64)))
    }

    pub fn expect_integers(line: String, numbers: impl IntoIterator<Item = i64>) -> ModelStep {
        let numbers = numbers.into_iter().map(Reply::Integer);
        ModelStep::new(line, ExpectedReply::Reply(Reply::Array(numbers.collect())))
    }

    pub fn expect_ok(line: String) -> ModelStep {
        ModelStep::new(line, ExpectedReply::Reply(Reply::Simple("OK".to_owned())))
    }

    pub fn expect_string(line: String, text: Option<impl ToString>) -> ModelStep {
        ModelStep::new(
            line,
            ExpectedReply::Reply(text.map_or(Reply::Null, |text| bulk(&text.to_string()))),
        )
    }

    pub fn expect_strings(line: String, texts: impl IntoIterator<Item = String>) -> ModelStep {
        let texts = texts.into_iter().map(|text| bulk(&text));
        ModelStep::new(line, ExpectedReply::Reply(Reply::Array(texts.collect())))
    }

    pub fn arguments(&self) -> Vec<Vec<u8>> {
        self.line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
    }

    /// Formats the command for failure messages, truncating long arguments.
    pub fn abbreviated_command(&self) -> String {
        let words = self.line.split(' ').map(|word| word.get(..60).unwrap_or(word));
        words.collect::<Vec<&str>>().join(" ")
    }
}

impl ExpectedReply {
    pub fn matches(&self, reply: &Reply) -> bool {
        match self {
            ExpectedReply::Reply(expected) => expected == reply,
            ExpectedReply::Groups(texts, length) => {
                let Some(received) = texts_of(reply) else { return false };
                sorted(texts, *length) == sorted(&received, *length)
            }
            ExpectedReply::Different(count, among) => {
                let Some(received) = texts_of(reply) else { return false };
                let different: BTreeSet<String> = received.iter().cloned().collect();
                received.len() == *count && different.len() == *count && different.is_subset(among)
            }
            ExpectedReply::Within(ranges) => {
                let Reply::Array(replies) = reply else { return false };
                let is_within = |(range, reply): (&RangeInclusive<i64>, &Reply)| match reply {
                    Reply::Integer(number) => range.contains(number),
                    _ => false,
                };
                replies.len() == ranges.len() && ranges.iter().zip(replies).all(is_within)
            }
        }
    }
}

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.as_bytes().to_vec())
}

fn texts_of(reply: &Reply) -> Option<Vec<String>> {
    let Reply::Array(replies) = reply else { return None };
    let text = |reply: &Reply| match reply {
        Reply::Bulk(text) => String::from_utf8(text.clone()).ok(),
        _ => None,
    };
    replies.iter().map(text).collect()
}

fn sorted(texts: &[String], length: usize) -> Vec<&[String]> {
    let mut groups: Vec<&[String]> = texts.chunks(length).collect();
    groups.sort_unstable();
    groups
}

/// Returns a string long enough to switch a collection to the large representation.
pub fn long_element(random: &mut Rng) -> String {
    random.lowercase().to_string().repeat(9000)
}

/// Converts the inclusive Redis indexes `start` and `stop` to a range over `count` items. Negative
/// indexes count from the end.
pub fn index_range(start: i64, stop: i64, count: usize) -> std::ops::Range<usize> {
    let count = count as i64;
    let place = |index: i64| if index < 0 { index + count } else { index };
    let start = place(start).clamp(0, count);
    let end = (place(stop) + 1).clamp(start, count);
    start as usize..end as usize
}
