//! Generates the key commands that work the same way for all data types.

use fastrand::Rng;

use super::step::{KEYS, Step};

/// The in-memory model of a single collection or string.
pub trait Value: Clone + Default + PartialEq {
    /// The key prefix for values of this type.
    const NAME: &'static str;
}

pub fn key<V: Value>(number: usize) -> String {
    format!("{}:{number}", V::NAME)
}

/// Generates a random key command, such as `RENAME`, `COPY` or `DEL`, and applies it to the model
/// values.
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
