//! Models strings as byte vectors.

use std::ops::Range;

use aryavarth_testkit::Reply;
use fastrand::Rng;

use super::keys::{self, ModelValue, numbered_key};
use super::step::{ExpectedReply, KEYS, Model, ModelStep};

type Text = Vec<u8>;

impl ModelValue for Text {
    const NAME: &'static str = "string";
}

#[derive(Default)]
pub struct StringModel([Text; KEYS]);

/// The approximate highest offset that commands write to. It is well above 64 KiB, at which strings
/// are stored in chunks.
const END: usize = 200_000;

/// Returns a string of random length that repeats one random letter. `most` is the exclusive upper
/// bound on the length.
fn letters(random: &mut Rng, most: usize) -> String {
    random.lowercase().to_string().repeat(random.usize(1..most))
}

fn overwrite(text: &mut Text, at: usize, bytes: &[u8]) {
    text.resize(text.len().max(at + bytes.len()), 0);
    text[at..at + bytes.len()].copy_from_slice(bytes);
}

fn clipped(range: Range<usize>, text: &[u8]) -> &[u8] {
    &text[range.start.min(text.len())..range.end.min(text.len())]
}

fn bulk(line: String, bytes: &[u8]) -> ModelStep {
    ModelStep::new(line, ExpectedReply::Reply(Reply::Bulk(bytes.to_vec())))
}

fn get(number: usize, text: &[u8]) -> ModelStep {
    let line = format!("GET {}", numbered_key::<Text>(number));
    if text.is_empty() { ModelStep::expect_string(line, None::<String>) } else { bulk(line, text) }
}

impl StringModel {
    fn change(&mut self, number: usize, random: &mut Rng) -> ModelStep {
        let key = numbered_key::<Text>(number);
        let text = &mut self.0[number];
        let at = random.usize(..END);
        match random.u8(..12) {
            0 => {
                let letters = letters(random, END);
                *text = letters.clone().into_bytes();
                ModelStep::expect_ok(format!("SET {key} {letters}"))
            }
            1..4 => {
                let letters = letters(random, 10_000);
                overwrite(text, at, letters.as_bytes());
                ModelStep::expect_integer(format!("SETRANGE {key} {at} {letters}"), text.len())
            }
            4..7 if text.len() < END => {
                let letters = letters(random, 10_000);
                text.extend(letters.as_bytes());
                ModelStep::expect_integer(format!("APPEND {key} {letters}"), text.len())
            }
            7..9 => {
                let other = random.usize(..END);
                text.resize(text.len().max(at + 1).max(other + 1), 0);
                let old = std::mem::replace(&mut text[at], 7);
                text[other] = text[other].wrapping_add(1);
                let replies = vec![Reply::Integer(old.into()), Reply::Integer(text[other].into())];
                let line = format!("BITFIELD {key} SET u8 #{at} 7 INCRBY u8 #{other} 1");
                ModelStep::new(line, ExpectedReply::Reply(Reply::Array(replies)))
            }
            _ => {
                let bit = random.usize(..8);
                let is_set = random.bool();
                let mask = 0x80 >> bit;
                let byte = *text.get(at).unwrap_or(&0);
                overwrite(text, at, &[if is_set { byte | mask } else { byte & !mask }]);
                let line = format!("SETBIT {key} {} {}", at * 8 + bit, u8::from(is_set));
                ModelStep::expect_integer(line, usize::from(byte & mask != 0))
            }
        }
    }

    fn read(&self, number: usize, random: &mut Rng) -> ModelStep {
        let key = numbered_key::<Text>(number);
        let text = &self.0[number];
        let from = random.usize(..END);
        let length = random.usize(1..10_000);
        match random.u8(..8) {
            0 => ModelStep::expect_integer(format!("STRLEN {key}"), text.len()),
            1 => {
                let byte = text.get(from).unwrap_or(&0);
                ModelStep::expect_integer(
                    format!("GETBIT {key} {}", from * 8 + 7),
                    usize::from(byte & 1),
                )
            }
            2 => {
                let byte = *text.get(from).unwrap_or(&0);
                let replies = vec![Reply::Integer(byte.into())];
                let line = format!("BITFIELD_RO {key} GET u8 #{from}");
                ModelStep::new(line, ExpectedReply::Reply(Reply::Array(replies)))
            }
            3 => {
                let ones: u32 = text.iter().map(|byte| byte.count_ones()).sum();
                ModelStep::expect_integer(format!("BITCOUNT {key}"), ones as usize)
            }
            4 => {
                let part = clipped(from..from + length, text);
                let ones: u32 = part.iter().map(|byte| byte.count_ones()).sum();
                let line = format!("BITCOUNT {key} {from} {}", from + length - 1);
                ModelStep::expect_integer(line, ones as usize)
            }
            5 => {
                let part = clipped(from..from + length, text);
                let first = part.iter().position(|byte| *byte != 0).map_or(-1, |place| {
                    (from + place) as i64 * 8 + i64::from(part[place].leading_zeros())
                });
                let line = format!("BITPOS {key} 1 {from} {}", from + length - 1);
                ModelStep::new(line, ExpectedReply::Reply(Reply::Integer(first)))
            }
            6 => get(number, text),
            _ => {
                let line = format!("GETRANGE {key} {from} {}", from + length - 1);
                bulk(line, clipped(from..from + length, text))
            }
        }
    }
}

impl Model for StringModel {
    fn step(&mut self, random: &mut Rng) -> ModelStep {
        let number = random.usize(..KEYS);
        match random.u8(..20) {
            0 => keys::random_key_command(&mut self.0, random),
            1..12 => self.change(number, random),
            _ => self.read(number, random),
        }
    }

    fn read_all(&self) -> Vec<ModelStep> {
        let read = |(number, text): (usize, &Text)| {
            [
                get(number, text),
                ModelStep::expect_integer(
                    format!("STRLEN {}", numbered_key::<Text>(number)),
                    text.len(),
                ),
            ]
        };
        self.0.iter().enumerate().flat_map(read).collect()
    }

    fn remove_all(&self) -> Vec<ModelStep> {
        keys::cleanup_steps(&self.0)
    }
}
