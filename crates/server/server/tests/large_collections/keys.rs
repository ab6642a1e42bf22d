//! Generates the key commands that work the same way for all data types.

use fastrand::Rng;

use super::step::{KEYS, ModelStep};

/// The in-memory model of a single collection or string.
pub trait ModelValue: Clone + Default + PartialEq {
    /// The key prefix for values of this type.
    const NAME: &'static str;
}

pub fn numbered_key<V: ModelValue>(number: usize) -> String {
    format!("{}:{number}", V::NAME)
}

/// Generates a random key command, such as `RENAME`, `COPY` or `DEL`, and applies it to the model
/// values.
pub fn random_key_command<V: ModelValue>(values: &mut [V; KEYS], random: &mut Rng) -> ModelStep {
    let [from, to] = [(); 2].map(|()| random.usize(..KEYS));
    let source = numbered_key::<V>(from);
    let target = numbered_key::<V>(to);
    let exists = values[from] != V::default();
    match random.u8(..5) {
        0 if exists => {
            let moved = std::mem::take(&mut values[from]);
            values[to] = moved;
            ModelStep::expect_ok(format!("RENAME {source} {target}"))
        }
        1 if from != to => {
            if exists {
                values[to] = values[from].clone();
            }
            ModelStep::expect_integer(
                format!("COPY {source} {target} REPLACE"),
                usize::from(exists),
            )
        }
        2 => {
            values[from] = V::default();
            ModelStep::expect_integer(format!("DEL {source}"), usize::from(exists))
        }
        3 => ModelStep::expect_integer(format!("EXPIRE {source} 1000"), usize::from(exists)),
        _ => ModelStep::expect_integer(format!("EXISTS {source}"), usize::from(exists)),
    }
}

pub fn cleanup_steps<V: ModelValue>(values: &[V; KEYS]) -> Vec<ModelStep> {
    let remove = |(number, value): (usize, &V)| {
        let exists = *value != V::default();
        ModelStep::expect_integer(format!("DEL {}", numbered_key::<V>(number)), usize::from(exists))
    };
    values.iter().enumerate().map(remove).collect()
}
