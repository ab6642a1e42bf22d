//! Tests the code examples in the library guide, `docs/library.md`, and in `examples`.

#![allow(clippy::print_stdout, reason = "the examples print")]

use std::time::Duration;

use aryavarth::{
    Error, Expected, FromKey, Keyspace, KvStore, Options, Result, SetOptions, SetOutcome,
    StoredValue, ToKey, TypedKeyspace, WriteBatch,
};

#[path = "../../../examples/serde.rs"]
mod serde_example;

#[test]
fn the_example_with_serde_runs() {
    serde_example::main().unwrap();
}

/// Checks that every example in the guide also appears in this file, ignoring whitespace.
#[test]
fn all_examples_of_the_guide_are_tested() {
    let dense = |text: &str| text.split_whitespace().collect::<String>();
    let guide = include_str!("../../../README.md");
    let tested = dense(include_str!("guide.rs"));
    let examples = guide.split("```rust\n").skip(1);
    let examples: Vec<_> = examples.map(|text| text.split("```").next().unwrap()).collect();
    assert!(examples.len() > 5);
    for example in examples {
        assert!(tested.contains(&dense(example)), "this example is not tested:\n{example}");
    }
}

#[test]
fn first_steps() -> Result<()> {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let store = KvStore::open(directory)?;
    store.set("username", "john")?; // durable on return; one sync serves all threads that wait
    let name = store.get("username")?;
    assert_eq!(name.as_deref(), Some(&b"john"[..]));
    Ok(())
}

#[test]
fn changes() -> Result<()> {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let options = Options::default().keep_changes(Duration::from_secs(3600));
    let store = KvStore::open_with(directory, options)?;
    let mut position = store.last_change();
    store.set("username", "john")?;
    for change in store.changes(position) {
        let change = change?;
        println!("{:?}: {:?}", change.key, change.kind);
        position = change.sequence;
    }
    assert_eq!(position, store.last_change());
    Ok(())
}

#[test]
fn hashed_keyspaces() -> Result<()> {
    let store = KvStore::in_memory()?;
    let events = store.keyspace("events", Keyspace::hashed())?; // created once
    events.set("17", "started")?;

    // One batch for several keyspaces. Readers see all of it or nothing.
    let mut batch = WriteBatch::new();
    batch.set("last", "17").in_keyspace(&events).remove("16");
    store.write(&batch)?;

    events.clear()?; // takes milliseconds, however many keys there are
    assert_eq!((store.len(), events.len()), (1, 0));
    Ok(())
}

#[test]
fn ordered_keyspaces() -> Result<()> {
    let store = KvStore::in_memory()?;
    let events = store.keyspace("events", Keyspace::ordered())?;
    events.set("2026-12-20/17", "started")?;

    for event in events.range("2026-12-20/".."2026-12-21/") {
        println!("{:?}", event?);
    }
    let newest = events.range(..).next_back(); // from either end
    let today = events.count("2026-12-20/".."2026-12-21/")?; // reads no entries
    let next = events.pop_first()?; // no other thread gets the same one
    events.remove_prefix("2026-12-20/")?; // takes milliseconds, also for a million keys
    assert_eq!((newest.transpose()?, today), (next, 1));
    Ok(())
}

#[test]
fn keys_from_values() -> Result<()> {
    let scores = KvStore::in_memory()?.keyspace("scores", Keyspace::ordered())?;
    scores.set(("chess", 1500_u32, "ann").to_key(), "")?;
    let best = scores.prefix("chess".to_key()).next_back().unwrap()?;
    let (game, score, player) = <(String, u32, String)>::from_key(&best.key).unwrap();
    assert_eq!((&*game, score, &*player), ("chess", 1500, "ann"));
    Ok(())
}

#[derive(Debug, PartialEq)]
struct User {
    visits: u8,
}

impl StoredValue for User {
    fn value_type() -> String {
        "User".to_owned()
    }

    fn to_value(&self) -> Vec<u8> {
        vec![self.visits]
    }

    fn from_value(value: &[u8]) -> Option<User> {
        let [visits] = *value else { return None };
        Some(User { visits })
    }
}

#[test]
fn typed_keyspaces() -> Result<()> {
    let store = KvStore::in_memory()?;
    let users = store.keyspace("users", Keyspace::ordered())?;
    let users: TypedKeyspace<String, User> = TypedKeyspace::new(users)?;
    users.set("john", &User { visits: 1 })?;
    let john = users.get("john")?;
    store.transaction(|tx| users.set_in(tx, "mary", &User { visits: 1 }))?;
    assert_eq!(john, Some(User { visits: 1 }));
    let before = store.snapshot()?;
    assert!(users.contains("mary")?);
    let removed = store.transaction(|tx| users.remove_in(tx, "mary").and(users.get_in(tx, "mary")));
    assert_eq!((removed?, users.get_at(&before, "mary")?), (None, john));
    // Entries that do not match the keyspace's types must be reported as errors.
    let keyspace = users.untyped();
    keyspace.set("ann".to_key(), "too long")?;
    assert!(matches!(users.get("ann"), Err(Error::WrongType { .. })));
    keyspace.set("a", [1])?;
    let entries: Vec<_> = users.iter().map(|entry| entry.ok()).collect();
    assert_eq!(entries, [None, None, Some(("john".to_owned(), User { visits: 1 }))]);
    assert_eq!(users.range("b".to_owned()..).rev().count(), 1);
    assert!(users.remove("john")? && !users.remove("john")?);
    Ok(())
}

/// Decodes a stored big-endian number, treating a missing value as 0.
fn number(value: Option<impl AsRef<[u8]>>) -> u64 {
    let bytes = value.map(|value| value.as_ref().try_into().unwrap());
    bytes.map_or(0, u64::from_be_bytes)
}

#[test]
fn transactions() -> Result<()> {
    #[derive(Debug)]
    enum Refused {
        OutOfStock,
        Store(Error),
    }

    impl From<Error> for Refused {
        fn from(error: Error) -> Refused {
            Refused::Store(error)
        }
    }

    let store = KvStore::in_memory()?;
    let stock = store.keyspace("stock", Keyspace::hashed())?;
    let orders = store.keyspace("orders", Keyspace::ordered())?;
    stock.set("apples", 1_u64.to_be_bytes())?;
    let order = |order: &str| -> std::result::Result<(), Refused> {
        store.transaction(|tx| {
            let left = number(tx.get(&stock, "apples")?);
            if left == 0 {
                return Err(Refused::OutOfStock); // nothing is written
            }
            tx.set(&stock, "apples", (left - 1).to_be_bytes())?;
            tx.set(&orders, order, "1 apple")?;
            Ok(left - 1)
        })?;
        Ok(())
    };
    order("1").unwrap();
    match order("2") {
        Err(Refused::Store(error)) => return Err(error),
        refused => assert!(matches!(refused, Err(Refused::OutOfStock))),
    }
    assert_eq!(orders.len(), 1);
    Ok(())
}

#[test]
fn snapshots() -> Result<()> {
    let store = KvStore::in_memory()?;
    let events = store.keyspace("events", Keyspace::ordered())?;
    store.set("last", "17")?;
    let snapshot = store.snapshot()?;
    let last = snapshot.get(&store, "last")?;
    for event in snapshot.range(&events, "2026-12-20/"..) {
        println!("{:?}", event?);
    }
    assert_eq!(last, Some(b"17".to_vec()));
    Ok(())
}

#[test]
fn conditions() -> Result<()> {
    let store = KvStore::in_memory()?;
    let event = "event 17";
    let total = "1";
    // Process each event once.
    let mut batch = WriteBatch::new();
    batch.require(event, Expected::Absent).set(event, "").set("total", total);
    match store.write(&batch) {
        Err(Error::Mismatch { .. }) => println!("seen before"),
        written => drop(written?),
    }

    // Renew a lock, if it is still mine.
    let renewal =
        SetOptions::new().only_if(Expected::Value(b"me")).expire_in(Duration::from_secs(30));
    if let SetOutcome::Declined(current) = store.set_with("lock", "me", renewal)? {
        println!("lost to {current:?}");
    }

    // Count.
    store.update("visits", |current| Some((number(current) + 1).to_be_bytes()))?;
    assert_eq!(store.len(), 3);
    Ok(())
}
