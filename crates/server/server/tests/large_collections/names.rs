//! Models hashes as `BTreeMap`s and sets as `BTreeSet`s.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use aryavarth_testkit::Reply;
use fastrand::Rng;

use super::keys::{self, ModelValue, numbered_key};
use super::step::{ExpectedReply, KEYS, Model, ModelStep, long_element};

/// A hash field's value and its most recently assigned TTL in seconds, if any.
type Field = (String, Option<i64>);
type Hash = BTreeMap<String, Field>;
type Set = BTreeSet<String>;

impl ModelValue for Hash {
    const NAME: &'static str = "hash";
}

impl ModelValue for Set {
    const NAME: &'static str = "set";
}

#[derive(Default)]
pub struct HashModel([Hash; KEYS]);

#[derive(Default)]
pub struct SetModel([Set; KEYS]);

/// Picks a random field or member name, usually one of the existing `names`.
pub fn random_name<'n>(
    names: impl ExactSizeIterator<Item = &'n String>,
    random: &mut Rng,
) -> String {
    let mut names = names;
    let count = random.usize(..8);
    match names.len() {
        length if length > 0 && count > 0 => names.nth(random.usize(..length)).unwrap().clone(),
        _ => format!("name{}", random.u8(..40)),
    }
}

impl HashModel {
    fn change(&mut self, number: usize, random: &mut Rng) -> ModelStep {
        let key = numbered_key::<Hash>(number);
        let hash = &mut self.0[number];
        let names = [(); 3].map(|()| random_name(hash.keys(), random));
        match random.u8(..4) {
            0 | 1 => {
                let before = hash.len();
                let mut line = format!("HSET {key}");
                for name in names {
                    let value = random.u8(..).to_string();
                    line += &format!(" {name} {value}");
                    hash.insert(name, (value, None));
                }
                ModelStep::expect_integer(line, hash.len() - before)
            }
            2 => {
                let removed = names.iter().filter(|name| hash.remove(*name).is_some()).count();
                ModelStep::expect_integer(format!("HDEL {key} {}", names.join(" ")), removed)
            }
            _ => {
                let is_new = !hash.contains_key(&names[0]);
                if is_new {
                    hash.insert(names[0].clone(), ("new".to_owned(), None));
                }
                ModelStep::expect_integer(
                    format!("HSETNX {key} {} new", names[0]),
                    usize::from(is_new),
                )
            }
        }
    }

    fn change_lifetime(&mut self, number: usize, random: &mut Rng) -> ModelStep {
        let key = numbered_key::<Hash>(number);
        let hash = &mut self.0[number];
        let name = random_name(hash.keys(), random);
        let seconds = if random.bool() { 2000 } else { 5000 };
        match random.u8(..7) {
            // Give every field a TTL, so that the key itself will expire with its last field.
            0 if !hash.is_empty() => {
                hash.values_mut().for_each(|(_, lifetime)| *lifetime = Some(seconds));
                let names: Vec<&str> = hash.keys().map(String::as_str).collect();
                let count = names.len();
                let names = names.join(" ");
                let line = format!("HEXPIRE {key} {seconds} FIELDS {count} {names}");
                ModelStep::expect_integers(line, vec![1; count])
            }
            1 => {
                let outcome = if hash.remove(&name).is_some() { 2 } else { -2 };
                ModelStep::expect_integers(format!("HEXPIRE {key} 0 FIELDS 1 {name}"), [outcome])
            }
            2 => {
                let before = hash.get_mut(&name).map(|(_, lifetime)| lifetime.take());
                let outcome = match before {
                    None => -2,
                    Some(None) => -1,
                    Some(Some(_)) => 1,
                };
                ModelStep::expect_integers(format!("HPERSIST {key} FIELDS 1 {name}"), [outcome])
            }
            3 => {
                hash.insert(name.clone(), ("brief".to_owned(), Some(seconds)));
                ModelStep::expect_integer(
                    format!("HSETEX {key} EX {seconds} FIELDS 1 {name} brief"),
                    1,
                )
            }
            4 => {
                let lifetime = hash.get(&name).and_then(|(_, lifetime)| *lifetime);
                hash.insert(name.clone(), ("kept".to_owned(), lifetime));
                ModelStep::expect_integer(format!("HSETEX {key} KEEPTTL FIELDS 1 {name} kept"), 1)
            }
            5 => {
                let value = hash.get_mut(&name).map(|(value, lifetime)| {
                    *lifetime = Some(seconds);
                    Reply::Bulk(value.clone().into_bytes())
                });
                let reply = Reply::Array(vec![value.unwrap_or(Reply::Null)]);
                let line = format!("HGETEX {key} EX {seconds} FIELDS 1 {name}");
                ModelStep::new(line, ExpectedReply::Reply(reply))
            }
            _ => {
                let field = hash.get_mut(&name);
                let outcome = if field.is_some() { 1 } else { -2 };
                field.into_iter().for_each(|(_, lifetime)| *lifetime = Some(seconds));
                ModelStep::expect_integers(
                    format!("HEXPIRE {key} {seconds} FIELDS 1 {name}"),
                    [outcome],
                )
            }
        }
    }

    fn read(&self, number: usize, random: &mut Rng) -> ModelStep {
        let key = numbered_key::<Hash>(number);
        let hash = &self.0[number];
        let name = random_name(hash.keys(), random);
        match random.u8(..5) {
            0 => ModelStep::expect_integer(format!("HLEN {key}"), hash.len()),
            1 => ModelStep::expect_string(
                format!("HGET {key} {name}"),
                hash.get(&name).map(|(value, _)| value),
            ),
            2 => {
                let count = random.usize(1..20);
                let among = hash.keys().cloned().collect();
                let expected = ExpectedReply::Different(count.min(hash.len()), among);
                ModelStep::new(format!("HRANDFIELD {key} {count}"), expected)
            }
            3 => lifetimes(number, hash),
            _ => get_all(number, hash),
        }
    }
}

fn get_all(number: usize, hash: &Hash) -> ModelStep {
    let fields = hash.iter().flat_map(|(name, (value, _))| [name.clone(), value.clone()]);
    let expected = ExpectedReply::Groups(fields.collect(), 2);
    ModelStep::new(format!("HGETALL {}", numbered_key::<Hash>(number)), expected)
}

/// Returns a step that checks the TTLs of all fields and of one nonexistent field.
fn lifetimes(number: usize, hash: &Hash) -> ModelStep {
    let range = |(_, lifetime): &Field| match lifetime {
        None => RangeInclusive::new(-1, -1),
        // Allow a wide margin, because the test may run for several minutes.
        Some(seconds) => RangeInclusive::new(seconds - 1500, seconds + 1),
    };
    let mut ranges: Vec<RangeInclusive<i64>> = hash.values().map(range).collect();
    ranges.push(RangeInclusive::new(-2, -2));
    let names: Vec<&str> = hash.keys().map(String::as_str).chain(["missing"]).collect();
    let key = numbered_key::<Hash>(number);
    let count = names.len();
    let names = names.join(" ");
    ModelStep::new(format!("HTTL {key} FIELDS {count} {names}"), ExpectedReply::Within(ranges))
}

impl Model for HashModel {
    fn step(&mut self, random: &mut Rng) -> ModelStep {
        let number = random.usize(..KEYS);
        if self.0[number].is_empty() && random.bool() {
            let long = long_element(random);
            self.0[number].insert("long".to_owned(), (long.clone(), None));
            return ModelStep::expect_integer(
                format!("HSET {} long {long}", numbered_key::<Hash>(number)),
                1,
            );
        }
        match random.u8(..20) {
            0 => keys::random_key_command(&mut self.0, random),
            1..7 => self.change(number, random),
            7..12 => self.change_lifetime(number, random),
            _ => self.read(number, random),
        }
    }

    fn read_all(&self) -> Vec<ModelStep> {
        let read = |(number, hash): (usize, &Hash)| {
            let length = ModelStep::expect_integer(
                format!("HLEN {}", numbered_key::<Hash>(number)),
                hash.len(),
            );
            [get_all(number, hash), length, lifetimes(number, hash)]
        };
        self.0.iter().enumerate().flat_map(read).collect()
    }

    fn remove_all(&self) -> Vec<ModelStep> {
        keys::cleanup_steps(&self.0)
    }
}

impl SetModel {
    fn change(&mut self, number: usize, random: &mut Rng) -> ModelStep {
        let key = numbered_key::<Set>(number);
        let set = &mut self.0[number];
        let names = [(); 3].map(|()| random_name(set.iter(), random));
        let line = names.join(" ");
        let before = set.len();
        match random.u8(..20) {
            0..8 => {
                set.extend(names);
                ModelStep::expect_integer(format!("SADD {key} {line}"), set.len() - before)
            }
            8..14 => {
                names.iter().for_each(|name| _ = set.remove(name));
                ModelStep::expect_integer(format!("SREM {key} {line}"), before - set.len())
            }
            14 => {
                let popped = std::mem::take(set).into_iter().collect();
                ModelStep::new(format!("SPOP {key} 10000"), ExpectedReply::Groups(popped, 1))
            }
            15 => {
                let [one, other, target] = [(); 3].map(|()| random.usize(..KEYS));
                let union: Set = self.0[one].union(&self.0[other]).cloned().collect();
                self.0[target] = union;
                let keys = [target, one, other].map(self::numbered_key::<Set>).join(" ");
                ModelStep::expect_integer(format!("SUNIONSTORE {keys}"), self.0[target].len())
            }
            _ => {
                let name = &names[0];
                let to = random.usize(..KEYS);
                let was_there = set.remove(name);
                if was_there {
                    self.0[to].insert(name.clone());
                }
                let target = self::numbered_key::<Set>(to);
                ModelStep::expect_integer(
                    format!("SMOVE {key} {target} {name}"),
                    usize::from(was_there),
                )
            }
        }
    }

    fn read(&self, number: usize, random: &mut Rng) -> ModelStep {
        let key = numbered_key::<Set>(number);
        let set = &self.0[number];
        let name = random_name(set.iter(), random);
        match random.u8(..4) {
            0 => ModelStep::expect_integer(format!("SCARD {key}"), set.len()),
            1 => ModelStep::expect_integer(
                format!("SISMEMBER {key} {name}"),
                usize::from(set.contains(&name)),
            ),
            2 => {
                let count = random.usize(1..20);
                let expected = ExpectedReply::Different(count.min(set.len()), set.clone());
                ModelStep::new(format!("SRANDMEMBER {key} {count}"), expected)
            }
            _ => members(number, set),
        }
    }
}

fn members(number: usize, set: &Set) -> ModelStep {
    let expected = ExpectedReply::Groups(set.iter().cloned().collect(), 1);
    ModelStep::new(format!("SMEMBERS {}", numbered_key::<Set>(number)), expected)
}

impl Model for SetModel {
    fn step(&mut self, random: &mut Rng) -> ModelStep {
        let number = random.usize(..KEYS);
        if self.0[number].is_empty() && random.bool() {
            let long = long_element(random);
            self.0[number].insert(long.clone());
            return ModelStep::expect_integer(
                format!("SADD {} {long}", numbered_key::<Set>(number)),
                1,
            );
        }
        match random.u8(..20) {
            0 => keys::random_key_command(&mut self.0, random),
            1..12 => self.change(number, random),
            _ => self.read(number, random),
        }
    }

    fn read_all(&self) -> Vec<ModelStep> {
        let read = |(number, set): (usize, &Set)| {
            let length = ModelStep::expect_integer(
                format!("SCARD {}", numbered_key::<Set>(number)),
                set.len(),
            );
            [members(number, set), length]
        };
        self.0.iter().enumerate().flat_map(read).collect()
    }

    fn remove_all(&self) -> Vec<ModelStep> {
        keys::cleanup_steps(&self.0)
    }
}
