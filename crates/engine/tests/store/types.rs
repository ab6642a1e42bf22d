//! Tests typed keyspaces: their recorded types, the encoding of numeric values, and typed ranges.

use std::fmt::Debug;
use std::sync::Arc;

use aryavarth::disk::sim::SimDisk;
use aryavarth::{
    Compressed, Error, FromKey, Keyspace, KeyspaceTypes, KvStore, Options, Result, StoreAccess,
    StoredValue, ToKey, TypedKeyspace,
};

fn open<K: ToKey + FromKey, V: StoredValue>(store: &KvStore) -> Result<TypedKeyspace<K, V>> {
    TypedKeyspace::new(store.keyspace("typed", Keyspace::ordered())?)
}

#[test]
fn other_types_are_refused_also_in_copies_of_the_store() -> Result<()> {
    let options = Options::tiny_for_tests().disk(Arc::new(SimDisk::new()));
    let store = KvStore::open_with("/store", options.clone())?;
    open::<u64, u64>(&store)?.set(&1, &2)?;
    store.compact()?;
    store.backup("/backup")?;
    store.close()?;
    aryavarth::restore("/backup", "/restored", &options, |_| {})?;
    let mut stores = vec![KvStore::salvage("/store", options.clone())?];
    for directory in ["/backup", "/restored"] {
        stores.push(KvStore::open_with(directory, options.clone())?);
    }
    for store in &stores {
        let error = open::<i64, u64>(store).unwrap_err().to_string();
        assert!(error.contains("has the types <u64, u64>, not <i64, u64>"), "{error}");
        assert!(matches!(open::<u64, f64>(store), Err(Error::KeyspaceTypes { .. })));
        assert!(matches!(open::<(u32, u32), u64>(store), Err(Error::KeyspaceTypes { .. })));
        assert_eq!(open::<u64, u64>(store)?.get(&1)?, Some(2));
    }
    Ok(())
}

#[test]
fn a_read_only_store_and_a_dropped_keyspace_record_no_types() -> Result<()> {
    let options = Options::tiny_for_tests().disk(Arc::new(SimDisk::new()));
    let store = KvStore::open_with("/store", options.clone())?;
    let dropped = open::<u8, u8>(&store)?.untyped().clone();
    store.drop_keyspace("typed")?;
    assert!(matches!(TypedKeyspace::<u8, u8>::new(dropped), Err(Error::NoKeyspace { .. })));
    open::<i8, u8>(&store)?.untyped().forget_types()?;
    store.close()?;
    let store = KvStore::open_with("/store", options.access(StoreAccess::ReadOnly))?;
    assert_eq!(open::<u64, u64>(&store)?.untyped().types(), None);
    Ok(())
}

#[test]
fn names_and_bytes_of_types_never_change() {
    fn check<V: StoredValue + PartialEq + Debug>(value: V, name: &str, bytes: &[u8]) {
        assert_eq!((&*V::value_type(), &*value.to_value()), (name, bytes));
        assert_eq!((V::from_value(bytes), V::from_value(&[7; 3])), (Some(value), None));
    }
    check(258_u32, "u32", &[0, 0, 1, 2]);
    check(-2_i16, "i16", &[0xff, 0xfe]);
    check(1.5_f32, "f32", &[0x3f, 0xc0, 0, 0]);
    check(true, "bool", &[1]);
    check((), "()", &[]);
    check(Compressed("a".to_owned()), "Compressed<String>", b"\0a");
    assert_eq!(<(String, (i8, Vec<u8>))>::key_type(), "(String, (i8, Vec<u8>))");
    assert!(matches!(KeyspaceTypes::new("u8", &"x".repeat(256)), Err(Error::TooLarge { .. })));
}

#[test]
fn transactions_and_snapshots_have_typed_ranges() -> Result<()> {
    let store = KvStore::in_memory()?;
    let squares = open::<i32, i32>(&store)?;
    (-3..=3).try_for_each(|key| squares.set(&key, &(key * key)))?;
    let before = store.snapshot()?;
    let seen = store.transaction(|tx| {
        assert_eq!(squares.remove_range_in(tx, -1..=1)?, 3);
        for entry in squares.iter_in(tx)? {
            let (key, value) = entry?;
            squares.set_in(tx, &key, &-value)?;
        }
        squares.range_in(tx, -2..)?.rev().collect::<Result<Vec<_>>>()
    })?;
    assert_eq!(seen, [(3, -9), (2, -4), (-2, -4)]);
    assert_eq!(squares.range_at(&before, ..0).next_back().transpose()?, Some((-1, 1)));
    assert_eq!(squares.iter_at(&before).count(), 7);
    Ok(())
}
