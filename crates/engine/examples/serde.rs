//! Records the visitors of a website in a typed keyspace, using `serde` to store the values as
//! JSON.
//!
//! `cargo run -p aryavarth --example serde`

#![allow(clippy::print_stdout, reason = "it is a program")]

use aryavarth::{Error, Keyspace, KvStore, StoredValue, ToKey, TypedKeyspace};
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct User {
    name: String,
    visits: u32,
    // Values written before this field was added get the default.
    #[serde(default)]
    languages: Vec<String>,
}

impl StoredValue for User {
    fn value_type() -> String {
        "User".to_owned()
    }

    fn to_value(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("JSON has all these types")
    }

    fn from_value(value: &[u8]) -> Option<User> {
        serde_json::from_slice(value).ok()
    }
}

/// Runs the example.
pub fn main() -> Result<(), Error> {
    // Use `KvStore::open(directory)` instead to persist the data.
    let store = KvStore::in_memory()?;
    // Users are keyed by country and user number.
    let users = store.keyspace("users", Keyspace::ordered())?;
    let users: TypedKeyspace<(String, u64), User> = TypedKeyspace::new(users)?;

    let asha = ("in".to_owned(), 7);
    users.set(&asha, &User { name: "Asha".to_owned(), ..User::default() })?;
    users.set(&("in".to_owned(), 8), &User { name: "Ravi".to_owned(), ..User::default() })?;
    users.set(&("np".to_owned(), 1), &User { name: "Maya".to_owned(), ..User::default() })?;

    store.transaction(|tx| {
        let mut user = users.get_in(tx, &asha)?.unwrap_or_default();
        user.visits += 1;
        user.languages = vec!["mr".to_owned(), "en".to_owned()];
        users.set_in(tx, &asha, &user)
    })?;
    assert_eq!(users.get(&asha)?.map(|user| user.visits), Some(1));

    for entry in users.range(("in".to_owned(), 0)..("in".to_owned(), u64::MAX)) {
        let ((country, number), user) = entry?;
        println!("{country} {number}: {user:?}");
    }
    // The remaining keyspace methods operate on raw bytes, and are available through `untyped`.
    users.untyped().remove_prefix("in".to_key())?;
    assert_eq!(users.iter().count(), 1);
    Ok(())
}
