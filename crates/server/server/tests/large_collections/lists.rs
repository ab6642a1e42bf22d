//! Models lists as vectors of strings.

use fastrand::Rng;

use super::keys::{self, ModelValue, numbered_key};
use super::step::{KEYS, Model, ModelStep, index_range, long_element};

type List = Vec<String>;

impl ModelValue for List {
    const NAME: &'static str = "list";
}

#[derive(Default)]
pub struct ListModel([List; KEYS]);

fn item(random: &mut Rng) -> String {
    format!("item{}", random.u8(..20))
}

/// A script that pushes the numbers from 1 to `ARGV[1]` and returns the list's length.
const SCRIPT: &str = "for\tn=1,tonumber(ARGV[1])\tdo\tredis.call('RPUSH',KEYS[1],n)\tend\t\
                      return\tredis.call('LLEN',KEYS[1])";

impl ListModel {
    fn change(&mut self, number: usize, random: &mut Rng) -> ModelStep {
        let key = numbered_key::<List>(number);
        let list = &mut self.0[number];
        let items: Vec<String> = (0..random.usize(1..4)).map(|_| item(random)).collect();
        let line = items.join(" ");
        let count = random.usize(1..4).min(list.len());
        match random.u8(..9) {
            0 => {
                list.extend(items);
                ModelStep::expect_integer(format!("RPUSH {key} {line}"), list.len())
            }
            1 => {
                items.into_iter().for_each(|item| list.insert(0, item));
                ModelStep::expect_integer(format!("LPUSH {key} {line}"), list.len())
            }
            2 if count > 0 => ModelStep::expect_strings(
                format!("LPOP {key} {count}"),
                list.drain(..count).collect::<List>(),
            ),
            3 if count > 0 => {
                let popped: List = list.drain(list.len() - count..).rev().collect();
                ModelStep::expect_strings(format!("RPOP {key} {count}"), popped)
            }
            4 if count > 0 => {
                let at = random.usize(..list.len());
                list[at].clone_from(&items[0]);
                ModelStep::expect_ok(format!("LSET {key} {at} {}", items[0]))
            }
            5 => {
                let most = random.i64(-2..3);
                let removed = remove(list, &items[0], most);
                ModelStep::expect_integer(format!("LREM {key} {most} {}", items[0]), removed)
            }
            6 => {
                let start = random.i64(-20..3);
                let stop = random.i64(-4..20);
                *list = list[index_range(start, stop, list.len())].to_vec();
                ModelStep::expect_ok(format!("LTRIM {key} {start} {stop}"))
            }
            7 => {
                let count = random.usize(1..30);
                list.extend((1..=count).map(|number| number.to_string()));
                ModelStep::expect_integer(format!("EVAL {SCRIPT} 1 {key} {count}"), list.len())
            }
            _ => insert(&key, list, &items[0], random),
        }
    }

    fn rotate(&mut self, random: &mut Rng) -> ModelStep {
        let [from, to] = [(); 2].map(|()| random.usize(..KEYS));
        let [is_left, to_left] = [(); 2].map(|()| random.bool());
        let [end, other] = [is_left, to_left].map(|left| if left { "LEFT" } else { "RIGHT" });
        let line = format!(
            "LMOVE {} {} {end} {other}",
            numbered_key::<List>(from),
            numbered_key::<List>(to)
        );
        let source = &mut self.0[from];
        let item = match is_left {
            _ if source.is_empty() => None,
            true => Some(source.remove(0)),
            false => source.pop(),
        };
        if let Some(item) = item.clone() {
            let target = &mut self.0[to];
            target.insert(if to_left { 0 } else { target.len() }, item);
        }
        ModelStep::expect_string(line, item)
    }

    /// Generates an `LMOVEM` that moves several items, either preserving or reversing their order.
    fn move_many(&mut self, random: &mut Rng) -> ModelStep {
        let [from, to] = [(); 2].map(|()| random.usize(..KEYS));
        let [is_left, to_left, is_exact, keeps_order] = [(); 4].map(|()| random.bool());
        let [end, other] = [is_left, to_left].map(|left| if left { "LEFT" } else { "RIGHT" });
        let selector = if is_exact { "EXACTLY" } else { "COUNT" };
        let most = random.usize(1..10);
        let order = if keeps_order { "BULK" } else { "OBO" };
        let keys = [from, to].map(numbered_key::<List>).join(" ");
        let line = format!("LMOVEM {keys} {end} {other} {selector} {most} {order}");
        let source = &mut self.0[from];
        let count = most.min(source.len());
        if count == 0 || (is_exact && count < most) {
            return ModelStep::expect_string(line, None::<String>);
        }
        let start = if is_left { 0 } else { source.len() - count };
        let mut items: List = source.drain(start..start + count).collect();
        if !keeps_order && is_left == to_left {
            items.reverse();
        }
        let target = &mut self.0[to];
        let place = if to_left { 0 } else { target.len() };
        target.splice(place..place, items.iter().cloned());
        ModelStep::expect_strings(line, items)
    }

    fn read(&self, number: usize, random: &mut Rng) -> ModelStep {
        let key = numbered_key::<List>(number);
        let list = &self.0[number];
        let start = random.i64(-10..10);
        let stop = random.i64(-10..10);
        match random.u8(..4) {
            0 => ModelStep::expect_integer(format!("LLEN {key}"), list.len()),
            1 => {
                let found =
                    list.get(index_range(start, start, list.len())).and_then(<[String]>::first);
                ModelStep::expect_string(format!("LINDEX {key} {start}"), found)
            }
            2 => {
                let item = item(random);
                let place = list.iter().position(|other| *other == item);
                let line = format!("LPOS {key} {item}");
                match place {
                    Some(place) => ModelStep::expect_integer(line, place),
                    None => ModelStep::expect_string(line, None::<String>),
                }
            }
            _ => {
                let items = list[index_range(start, stop, list.len())].to_vec();
                ModelStep::expect_strings(format!("LRANGE {key} {start} {stop}"), items)
            }
        }
    }
}

fn remove(list: &mut List, item: &str, most: i64) -> usize {
    let equal = (0..list.len()).filter(|at| list[*at] == item);
    let mut places: Vec<usize> = equal.collect();
    if most < 0 {
        places.reverse();
    }
    if most != 0 {
        places.truncate(most.unsigned_abs() as usize);
    }
    places.sort_unstable();
    places.iter().rev().for_each(|at| _ = list.remove(*at));
    places.len()
}

fn insert(key: &str, list: &mut List, item: &str, random: &mut Rng) -> ModelStep {
    let pivot = match list.len() {
        0 => "item1".to_owned(),
        length => list[random.usize(..length)].clone(),
    };
    let (side, behind) = if random.bool() { ("BEFORE", 0) } else { ("AFTER", 1) };
    let line = format!("LINSERT {key} {side} {pivot} {item}");
    if let Some(at) = list.iter().position(|other| *other == pivot) {
        list.insert(at + behind, item.to_owned());
    }
    ModelStep::expect_integer(line, list.len())
}

impl Model for ListModel {
    fn step(&mut self, random: &mut Rng) -> ModelStep {
        let number = random.usize(..KEYS);
        if self.0[number].is_empty() && random.bool() {
            let long = long_element(random);
            self.0[number].push(long.clone());
            return ModelStep::expect_integer(
                format!("RPUSH {} {long}", numbered_key::<List>(number)),
                1,
            );
        }
        match random.u8(..20) {
            0 => keys::random_key_command(&mut self.0, random),
            1 => self.rotate(random),
            2 => self.move_many(random),
            3..12 => self.change(number, random),
            _ => self.read(number, random),
        }
    }

    fn read_all(&self) -> Vec<ModelStep> {
        let read = |(number, list): (usize, &List)| {
            [
                ModelStep::expect_strings(
                    format!("LRANGE {} 0 -1", numbered_key::<List>(number)),
                    list.clone(),
                ),
                ModelStep::expect_integer(
                    format!("LLEN {}", numbered_key::<List>(number)),
                    list.len(),
                ),
            ]
        };
        self.0.iter().enumerate().flat_map(read).collect()
    }

    fn remove_all(&self) -> Vec<ModelStep> {
        keys::cleanup_steps(&self.0)
    }
}
