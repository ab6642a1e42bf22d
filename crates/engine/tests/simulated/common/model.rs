//! A model of what a store must contain after each step of a workload.

use std::collections::BTreeMap;
use std::time::Duration;

use aryavarth::UnixMillis;

/// A key or a value.
pub type Bytes = Vec<u8>;

/// A value and its expiry time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The contents of the value.
    pub bytes: Bytes,
    /// The value's expiry time, or `None` if it never expires.
    pub expires_at: Option<UnixMillis>,
}

/// All keys and values of a store, possibly including expired ones.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Contents(pub BTreeMap<Bytes, Value>);

impl std::fmt::Debug for Contents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let short =
            |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(12)]).into_owned();
        let entries = self.0.iter().map(|(key, value)| {
            let expiry = value.expires_at.map_or(String::new(), |at| format!(" until {}", at.0));
            (short(key), format!("{}({}){expiry}", short(&value.bytes), value.bytes.len()))
        });
        f.debug_map().entries(entries).finish()
    }
}

impl Contents {
    /// Returns the entries that have not expired at `now`.
    pub fn unexpired_entries(&self, now: UnixMillis) -> Contents {
        let lasts = |value: &Value| value.expires_at.is_none_or(|at| at > now);
        let entries = self.0.iter().filter(|(_, value)| lasts(value));
        Contents(entries.map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    /// Sets `key` to `bytes` with no expiry time, or removes it if `bytes` is `None`.
    pub fn put(&mut self, key: &[u8], bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => {
                let value = Value { bytes: bytes.to_vec(), expires_at: None };
                self.0.insert(key.to_vec(), value);
            }
            None => drop(self.0.remove(key)),
        }
    }

    /// Returns whether `key` exists and has not expired at `now`.
    pub fn contains_live_key(&self, key: &[u8], now: UnixMillis) -> bool {
        self.0.get(key).is_some_and(|value| value.expires_at.is_none_or(|at| at > now))
    }
}

/// One operation in a test workload.
#[derive(Clone, Debug)]
pub enum WorkloadStep {
    Set(Bytes, Bytes),
    SetExpiring(Bytes, Bytes, Duration),
    SetIfAbsent(Bytes, Bytes),
    SetIfPresent(Bytes, Bytes),
    /// A compare-and-swap, with the key, the expected value, and the new value or `None` to remove
    /// the key.
    Swap(Bytes, Bytes, Option<Bytes>),
    Remove(Bytes),
    /// Sets the key's time to live, or clears it if `None`.
    Expire(Bytes, Option<Duration>),
    /// An atomic batch that sets each key, or removes it if its value is `None`.
    Batch(Vec<(Bytes, Option<Bytes>)>),
    Advance(Duration),
    Sync,
    Compact,
    Checkpoint,
    Backup(&'static str),
    Reopen,
}

impl WorkloadStep {
    /// Applies the step to the model at time `now`, and returns whether it wrote anything.
    pub fn apply(&self, contents: &mut Contents, now: UnixMillis) -> bool {
        match self {
            WorkloadStep::Set(key, value) => contents.put(key, Some(value)),
            WorkloadStep::SetExpiring(key, bytes, after) => {
                let expires_at = Some(UnixMillis(now.0 + after.as_millis() as u64));
                contents.0.insert(key.clone(), Value { bytes: bytes.clone(), expires_at });
            }
            WorkloadStep::SetIfAbsent(key, _) if contents.contains_live_key(key, now) => {
                return false;
            }
            WorkloadStep::SetIfPresent(key, _) if !contents.contains_live_key(key, now) => {
                return false;
            }
            WorkloadStep::SetIfAbsent(key, value) | WorkloadStep::SetIfPresent(key, value) => {
                contents.put(key, Some(value));
            }
            WorkloadStep::Swap(key, expected, new) => {
                if !contents.contains_live_key(key, now) || contents.0[key].bytes != *expected {
                    return false;
                }
                contents.put(key, new.as_deref());
            }
            WorkloadStep::Remove(key) | WorkloadStep::Expire(key, _)
                if !contents.contains_live_key(key, now) =>
            {
                return false;
            }
            WorkloadStep::Expire(key, after) => {
                let expires_at = after.map(|after| UnixMillis(now.0 + after.as_millis() as u64));
                if let Some(value) = contents.0.get_mut(key) {
                    value.expires_at = expires_at;
                }
            }
            WorkloadStep::Remove(key) => contents.put(key, None),
            WorkloadStep::Batch(operations) => {
                for (key, value) in operations {
                    contents.put(key, value.as_deref());
                }
            }
            WorkloadStep::Advance(_)
            | WorkloadStep::Sync
            | WorkloadStep::Compact
            | WorkloadStep::Checkpoint
            | WorkloadStep::Backup(_)
            | WorkloadStep::Reopen => return false,
        }
        true
    }

    /// Returns whether this step, once it succeeds, makes all earlier writes durable regardless of
    /// the durability setting.
    pub fn is_durability_barrier(&self) -> bool {
        matches!(
            self,
            WorkloadStep::Sync
                | WorkloadStep::Compact
                | WorkloadStep::Checkpoint
                | WorkloadStep::Backup(_)
                | WorkloadStep::Reopen
        )
    }
}

/// A workload together with the expected contents after each of its steps.
#[derive(Clone, Debug)]
pub struct WorkloadHistory {
    /// The workload's operations, in order.
    pub steps: Vec<WorkloadStep>,
    /// The expected contents after each number of steps. Index 0 holds the initial contents.
    pub after: Vec<Contents>,
}

impl WorkloadHistory {
    /// Computes the expected results of running `steps`, starting at time `now`, on a store that
    /// contains `initial_contents`.
    pub fn new(
        initial_contents: Contents,
        steps: Vec<WorkloadStep>,
        mut now: UnixMillis,
    ) -> WorkloadHistory {
        let mut contents = initial_contents;
        let mut after = vec![contents.clone()];
        for step in &steps {
            step.apply(&mut contents, now);
            if let WorkloadStep::Advance(by) = step {
                now.0 += by.as_millis() as u64;
            }
            after.push(contents.clone());
        }
        WorkloadHistory { steps, after }
    }

    /// Returns every key that exists at some point in the workload, in sorted order.
    pub fn keys(&self) -> Vec<Bytes> {
        let mut keys: Vec<Bytes> = self.after.iter().flat_map(|c| c.0.keys().cloned()).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}
