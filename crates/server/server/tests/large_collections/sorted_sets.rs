//! Models sorted sets as maps from members to scores, which are sorted anew for each command.

use std::collections::BTreeMap;

use aryavarth_testkit::Reply;
use fastrand::Rng;

use super::keys::{self, ModelValue, numbered_key};
use super::names::random_name;
use super::step::{ExpectedReply, KEYS, Model, ModelStep, index_range, long_element};

type SortedSet = BTreeMap<String, i64>;

impl ModelValue for SortedSet {
    const NAME: &'static str = "zset";
}

#[derive(Default)]
pub struct SortedSetModel([SortedSet; KEYS]);

/// Returns the `(score, member)` pairs in sorted order.
fn in_order(set: &SortedSet) -> Vec<(i64, String)> {
    let mut members: Vec<(i64, String)> =
        set.iter().map(|(member, score)| (*score, member.clone())).collect();
    members.sort_unstable();
    members
}

/// Flattens the pairs into alternating members and scores, as in a `WITHSCORES` reply.
fn flat(members: &[(i64, String)]) -> Vec<String> {
    members.iter().flat_map(|(score, member)| [member.clone(), score.to_string()]).collect()
}

fn remove(set: &mut SortedSet, members: &[(i64, String)]) {
    members.iter().for_each(|(_, member)| _ = set.remove(member));
}

impl SortedSetModel {
    fn change(&mut self, number: usize, random: &mut Rng) -> ModelStep {
        let key = numbered_key::<SortedSet>(number);
        let set = &mut self.0[number];
        let names = [(); 3].map(|()| random_name(set.keys(), random));
        let before = set.len();
        let mut members = in_order(set);
        let start = random.i64(-5..5);
        let stop = random.i64(-5..5);
        match random.u8(..12) {
            0..4 => {
                let mut line = format!("ZADD {key}");
                for name in names {
                    let score = random.i64(-5..5);
                    line += &format!(" {score} {name}");
                    set.insert(name, score);
                }
                ModelStep::expect_integer(line, set.len() - before)
            }
            4 | 5 => {
                names.iter().for_each(|name| _ = set.remove(name));
                ModelStep::expect_integer(
                    format!("ZREM {key} {}", names.join(" ")),
                    before - set.len(),
                )
            }
            6 => {
                let score = set.entry(names[0].clone()).or_default();
                *score += start;
                ModelStep::expect_string(
                    format!("ZINCRBY {key} {start} {}", names[0]),
                    Some(*score),
                )
            }
            7 | 8 => {
                members.truncate(random.usize(1..4));
                remove(set, &members);
                let count = members.len().max(1);
                ModelStep::expect_strings(format!("ZPOPMIN {key} {count}"), flat(&members))
            }
            9 => {
                members.reverse();
                members.truncate(random.usize(1..4));
                remove(set, &members);
                let count = members.len().max(1);
                ModelStep::expect_strings(format!("ZPOPMAX {key} {count}"), flat(&members))
            }
            10 => {
                remove(set, &members[index_range(start, stop, before)]);
                let line = format!("ZREMRANGEBYRANK {key} {start} {stop}");
                ModelStep::expect_integer(line, before - set.len())
            }
            _ => {
                set.retain(|_, score| !(start..=stop).contains(score));
                let line = format!("ZREMRANGEBYSCORE {key} {start} {stop}");
                ModelStep::expect_integer(line, before - set.len())
            }
        }
    }

    /// Generates a command that moves members to a random sorted set. Nothing moves if the
    /// destination is the source.
    fn transfer(&mut self, number: usize, random: &mut Rng) -> ModelStep {
        let to = random.usize(..KEYS);
        let count = random.usize(1..4);
        let start = random.i64(-5..5);
        let stop = random.i64(-5..5);
        let keys = [number, to].map(numbered_key::<SortedSet>).join(" ");
        let set = &self.0[number];
        let mut members = in_order(&self.0[number]);
        let line = match random.u8(..4) {
            0 => format!("ZMOVE {keys} MIN COUNT {count}"),
            1 => {
                members.reverse();
                format!("ZMOVE {keys} MAX COUNT {count}")
            }
            2 => {
                members.retain(|(score, _)| (start..=stop).contains(score));
                format!("ZMOVE {keys} BYSCORE {start} {stop} COUNT {count}")
            }
            _ => {
                let name = random_name(set.keys(), random);
                members.retain(|(_, member)| *member == name);
                format!("ZMOVEMEMBER {keys} MEMBERS 2 {name} {name}")
            }
        };
        members.truncate(if to == number { 0 } else { count });
        for (score, member) in &members {
            self.0[number].remove(member);
            self.0[to].insert(member.clone(), *score);
        }
        let pair = |(score, member): &(i64, String)| {
            let texts = [member.clone(), score.to_string()];
            Reply::Array(texts.map(|text| Reply::Bulk(text.into_bytes())).to_vec())
        };
        let reply = match members.is_empty() {
            true => Reply::Null,
            false => Reply::Array(members.iter().map(pair).collect()),
        };
        ModelStep::new(line, ExpectedReply::Reply(reply))
    }

    fn read(&self, number: usize, random: &mut Rng) -> ModelStep {
        let key = numbered_key::<SortedSet>(number);
        let set = &self.0[number];
        let name = random_name(set.keys(), random);
        let mut members = in_order(set);
        let start = random.i64(-12..12);
        let stop = random.i64(-12..12);
        let inside = |(score, _): &&(i64, String)| (start..=stop).contains(score);
        match random.u8(..8) {
            0 => ModelStep::expect_integer(format!("ZCARD {key}"), set.len()),
            1 => ModelStep::expect_string(format!("ZSCORE {key} {name}"), set.get(&name)),
            2 | 3 => {
                let line = format!("ZRANK {key} {name}");
                match members.iter().position(|(_, member)| *member == name) {
                    Some(rank) => ModelStep::expect_integer(line, rank),
                    None => ModelStep::expect_string(line, None::<String>),
                }
            }
            4 => {
                let count = members.iter().filter(inside).count();
                ModelStep::expect_integer(format!("ZCOUNT {key} {start} {stop}"), count)
            }
            5 => {
                let found: Vec<(i64, String)> = members.iter().filter(inside).cloned().collect();
                let line = format!("ZRANGEBYSCORE {key} {start} {stop} WITHSCORES");
                ModelStep::expect_strings(line, flat(&found))
            }
            6 => {
                members.reverse();
                let found = flat(&members[index_range(start, stop, members.len())]);
                ModelStep::expect_strings(
                    format!("ZREVRANGE {key} {start} {stop} WITHSCORES"),
                    found,
                )
            }
            _ => {
                let found = flat(&members[index_range(start, stop, members.len())]);
                ModelStep::expect_strings(format!("ZRANGE {key} {start} {stop} WITHSCORES"), found)
            }
        }
    }
}

impl Model for SortedSetModel {
    fn step(&mut self, random: &mut Rng) -> ModelStep {
        let number = random.usize(..KEYS);
        if self.0[number].is_empty() && random.bool() {
            let long = long_element(random);
            self.0[number].insert(long.clone(), 1);
            return ModelStep::expect_integer(
                format!("ZADD {} 1 {long}", numbered_key::<SortedSet>(number)),
                1,
            );
        }
        match random.u8(..20) {
            0 => keys::random_key_command(&mut self.0, random),
            1..3 => self.transfer(number, random),
            3..12 => self.change(number, random),
            _ => self.read(number, random),
        }
    }

    fn read_all(&self) -> Vec<ModelStep> {
        let read = |(number, set): (usize, &SortedSet)| {
            let key = numbered_key::<SortedSet>(number);
            let members = flat(&in_order(set));
            [
                ModelStep::expect_strings(format!("ZRANGE {key} 0 -1 WITHSCORES"), members),
                ModelStep::expect_integer(format!("ZCARD {key}"), set.len()),
            ]
        };
        self.0.iter().enumerate().flat_map(read).collect()
    }

    fn remove_all(&self) -> Vec<ModelStep> {
        keys::cleanup_steps(&self.0)
    }
}
