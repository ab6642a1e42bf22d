//! The operations that the model test performs on a store, and their relative frequencies.

use proptest::prelude::*;

/// The names of the keyspaces under test. The first is the default keyspace, and the last is
/// created as an ordered one.
pub const KEYSPACES: [&str; 3] = ["default", "one", "two"];

/// The prefixes used for range removals, which match all keys, the even keys or the odd keys.
pub const PREFIXES: [&str; 3] = ["", "even/", "odd/"];

/// A key, represented by a small number so that failing cases print compactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key(u8);

/// A value, represented as `length` repetitions of the byte `fill`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Value {
    fill: u8,
    length: usize,
}

impl Key {
    /// Returns the bytes of the key. Key 0 has the maximum length, and key 11 is empty.
    pub fn bytes(self) -> Vec<u8> {
        match self.0 {
            0 => vec![0xff; 64 << 10],
            1 => vec![0],
            11 => Vec::new(),
            n if n.is_multiple_of(2) => format!("even/{n}").into_bytes(),
            n => format!("odd/{n}").into_bytes(),
        }
    }
}

impl Value {
    /// Returns the bytes of the value.
    pub fn bytes(self) -> Vec<u8> {
        vec![self.fill; self.length]
    }
}

/// When a value expires.
#[derive(Clone, Copy, Debug)]
pub enum Expiry {
    Never,
    AfterMillis(u64),
    AlreadyPast,
    InTheFarFuture,
}

/// The condition under which a set takes effect.
#[derive(Clone, Copy, Debug)]
pub enum Condition {
    Always,
    IfAbsent,
    IfPresent,
}

/// The state that a compare-and-swap expects the key to have.
#[derive(Clone, Copy, Debug)]
pub enum SwapExpectation {
    Absent,
    CurrentValue,
    OtherValue,
    CurrentVersion,
    OtherVersion,
}

/// One operation of a batch.
#[derive(Clone, Debug)]
pub enum BatchOperation {
    Set(Key, Value, Expiry),
    Remove(Key),
    /// Directs the following operations of the batch to this keyspace.
    InKeyspace(usize),
}

/// One randomly generated step of the model test.
#[derive(Clone, Debug)]
pub enum Operation {
    Set(Key, Value),
    SetWith(Key, Value, Condition, Expiry),
    Remove(Key),
    Swap(Key, SwapExpectation, Option<Value>),
    Batch(Vec<BatchOperation>),
    Submit(Vec<BatchOperation>),
    PopFirst,
    PopLast,
    Get(Key),
    Iterate,
    IteratePrefix,
    Export,
    Checkpoint,
    Compact,
    Backup,
    TakeSnapshot,
    ReadSnapshots,
    Sync,
    Verify,
    Wait(u64),
    /// Selects the keyspace for the following operations.
    UseKeyspace(usize),
    /// Removes all keys from the selected keyspace.
    Clear,
    /// Removes all keys that start with the prefix at this index of `PREFIXES`.
    RemovePrefix(usize),
    /// Drops a keyspace and creates it again.
    Drop(usize),
    /// Swaps the selected keyspace with another one.
    ExchangeWith(usize),
    Reopen,
    Kill,
    /// Loses all unsynced writes. This is only possible on the simulated disk.
    PowerCut,
}

fn key() -> impl Strategy<Value = Key> {
    prop_oneof![1 => Just(Key(0)), 30 => (1..12u8).prop_map(Key)]
}

fn value() -> impl Strategy<Value = Value> {
    let length = prop_oneof![
        4 => Just(0usize),
        20 => 1..40usize,
        10 => 40..1000usize,
        3 => 4000..5000usize,
        1 => Just(70_000usize),
    ];
    (any::<u8>(), length).prop_map(|(fill, length)| Value { fill, length })
}

fn expiry() -> impl Strategy<Value = Expiry> {
    prop_oneof![
        3 => Just(Expiry::Never),
        3 => (0..200u64).prop_map(Expiry::AfterMillis),
        1 => Just(Expiry::AlreadyPast),
        2 => Just(Expiry::InTheFarFuture),
    ]
}

fn condition() -> impl Strategy<Value = Condition> {
    prop_oneof![Just(Condition::Always), Just(Condition::IfAbsent), Just(Condition::IfPresent)]
}

fn guess() -> impl Strategy<Value = SwapExpectation> {
    prop_oneof![
        Just(SwapExpectation::Absent),
        Just(SwapExpectation::CurrentValue),
        Just(SwapExpectation::OtherValue),
        Just(SwapExpectation::CurrentVersion),
        Just(SwapExpectation::OtherVersion),
    ]
}

fn parts() -> impl Strategy<Value = Vec<BatchOperation>> {
    let part = prop_oneof![
        3 => (key(), value(), expiry()).prop_map(|(key, value, expiry)| BatchOperation::Set(key, value, expiry)),
        1 => key().prop_map(BatchOperation::Remove),
        1 => (0..KEYSPACES.len()).prop_map(BatchOperation::InKeyspace),
    ];
    prop::collection::vec(part, 0..6)
}

/// Returns a strategy that generates any operation.
pub fn operation_strategy() -> impl Strategy<Value = Operation> {
    prop_oneof![
        30 => (key(), value()).prop_map(|(key, value)| Operation::Set(key, value)),
        10 => (key(), value(), condition(), expiry())
            .prop_map(|(key, value, when, until)| Operation::SetWith(key, value, when, until)),
        15 => key().prop_map(Operation::Remove),
        8 => (key(), guess(), prop::option::of(value()))
            .prop_map(|(key, guess, value)| Operation::Swap(key, guess, value)),
        8 => parts().prop_map(Operation::Batch),
        4 => parts().prop_map(Operation::Submit),
        2 => Just(Operation::PopFirst),
        2 => Just(Operation::PopLast),
        6 => key().prop_map(Operation::Get),
        2 => Just(Operation::Iterate),
        2 => Just(Operation::IteratePrefix),
        2 => Just(Operation::Export),
        4 => Just(Operation::Checkpoint),
        5 => Just(Operation::Compact),
        2 => Just(Operation::Backup),
        6 => Just(Operation::TakeSnapshot),
        4 => Just(Operation::ReadSnapshots),
        2 => Just(Operation::Sync),
        1 => Just(Operation::Verify),
        4 => (1..150u64).prop_map(Operation::Wait),
        6 => (0..KEYSPACES.len()).prop_map(Operation::UseKeyspace),
        2 => Just(Operation::Clear),
        4 => (0..PREFIXES.len()).prop_map(Operation::RemovePrefix),
        1 => (1..KEYSPACES.len()).prop_map(Operation::Drop),
        1 => (0..KEYSPACES.len()).prop_map(Operation::ExchangeWith),
        4 => Just(Operation::Reopen),
        4 => Just(Operation::Kill),
        3 => Just(Operation::PowerCut),
    ]
}

/// Returns a strategy that generates only operations whose effect on the live records the model can
/// predict exactly. Most values are long enough to be compressed.
pub fn known_size_operation_strategy() -> impl Strategy<Value = Operation> {
    let long = (any::<u8>(), 300..1000usize).prop_map(|(fill, length)| Value { fill, length });
    let value = prop_oneof![4 => long, 1 => value()];
    prop_oneof![
        30 => (key(), value).prop_map(|(key, value)| Operation::Set(key, value)),
        4 => key().prop_map(Operation::Remove),
        4 => Just(Operation::Compact),
        2 => Just(Operation::Checkpoint),
        2 => Just(Operation::Iterate),
        1 => (0..KEYSPACES.len()).prop_map(Operation::UseKeyspace),
        1 => Just(Operation::Backup),
        1 => Just(Operation::Reopen),
        2 => Just(Operation::Kill),
        1 => Just(Operation::PowerCut),
    ]
}
