//! Commands that are the same for all types.

use fastrand::Rng;

use super::step::{KEYS, Step};

/// A collection of a model.
pub trait Value: Clone + Default + PartialEq {
    /// The beginning of its keys.
    const NAME: &'static str;
}

pub fn key<V: Value>(number: usize) -> String {
    format!("{}:{number}", V::NAME)
}

/// A random command that moves, copies, or removes a collection.
pub fn step<V: Value>(values: &mut [V; KEYS], random: &mut Rng) -> Step {
    let [from, to] = [(); 2].map(|()| random.usize(..KEYS));
    let source = key::<V>(from);
    let target = key::<V>(to);
    let exists = values[from] != V::default();
    match random.u8(..5) {
        0 if exists => {
            let moved = std::mem::take(&mut values[from]);
            values[to] = moved;
            Step::ok(format!("RENAME {source} {target}"))
        }
        1 if from != to => {
            if exists {
                values[to] = values[from].clone();
            }
            Step::integer(format!("COPY {source} {target} REPLACE"), usize::from(exists))
        }
        2 => {
            values[from] = V::default();
            Step::integer(format!("DEL {source}"), usize::from(exists))
        }
        3 => Step::integer(format!("EXPIRE {source} 1000"), usize::from(exists)),
        _ => Step::integer(format!("EXISTS {source}"), usize::from(exists)),
    }
}

pub fn remove_all<V: Value>(values: &[V; KEYS]) -> Vec<Step> {
    let remove = |(number, value): (usize, &V)| {
        let exists = *value != V::default();
        Step::integer(format!("DEL {}", key::<V>(number)), usize::from(exists))
    };
    values.iter().enumerate().map(remove).collect()
}
