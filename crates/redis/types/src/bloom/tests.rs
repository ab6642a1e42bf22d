//! Tests Bloom filters with in-memory bit arrays. Command replies are covered by the golden script
//! `bloom.txt`.

use super::*;
use crate::module::DataType;
use crate::rdb::{self, Object};

/// The `DUMP` payload produced by RedisBloom 2.8 after `BF.RESERVE a 0.01 10` and `BF.ADD a x`.
const OF_REDIS: &[u8] =
    b"\x07\x810\x16\xe5\xa2\x89\xbe\xf8\x04\x02\x01\x02\x01\x02\x05\x02\x02\x02\n\
    \x04{\x14\xaeG\xe1zt?\x02\x08\x04\xe9\x86/\xb25\x0e&@\x02@\x80\x02\0\x05\x10\
    @@@\0\0@@@\0\0\0@@\0\0\0\x02\x01\0\x0e\0DI\x84\xf94LR+";

fn filter(error_rate: f64, capacity: u64, expansion: u32) -> Option<Bloom> {
    Bloom::new(Parameters { error_rate, capacity, expansion, may_grow: true })
}

#[test]
fn encoding_matches_redis() {
    let mut filter = filter(0.01, 10, 2).unwrap();
    let mut body = vec![0; 16];
    assert_eq!(filter.insert(&mut body, b"x"), Ok(InsertOutcome::Added));
    let object = rdb::decode(OF_REDIS, usize::MAX).unwrap();
    let Object::Module(value) = &object else { panic!("{object:?}") };
    assert_eq!((value.header().state, value.body()), (&filter.encode()[..], &body[..]));
    assert!(rdb::encode(&object).starts_with(&OF_REDIS[..OF_REDIS.len() - 10]));
}

#[test]
fn a_growing_filter_keeps_all_items_and_about_its_error_rate() {
    let mut filter = filter(0.01, 1000, 2).unwrap();
    let mut body = Vec::new();
    let item = |number: u32| number.to_string().into_bytes();
    (0..10_000).for_each(|number| _ = filter.insert(&mut body, &item(number)));
    let mut has = |number: &u32| filter.contains(&mut body, &item(*number)) == Ok(true);
    assert_eq!((0..10_000).filter(&mut has).count(), 10_000);
    assert!((40..130).contains(&(10_000..20_000).filter(has).count()));
    assert_eq!((filter.layer_count(), filter.capacity()), (4, 15_000));
}

#[test]
fn sizes_are_bounded() {
    assert_eq!(filter(0.01, 1 << 30, 2), None);
    assert_eq!(filter(5e-324, 1, 2), None);
    assert_eq!(filter(1e-300, u64::MAX, 2), None);
    for mut filter in [filter(0.01, 1, u32::MAX), filter(1e-323, 1, 1)].map(Option::unwrap) {
        let mut body = Vec::new();
        assert_eq!(filter.insert(&mut body, b"a"), Ok(InsertOutcome::Added));
        let before = filter.clone();
        assert_eq!((filter.insert(&mut body, b"b"), filter), (Ok(InsertOutcome::TooLarge), before));
    }
}

#[test]
fn each_state_that_is_accepted_stays_valid() {
    let state = filter(0.01, 1, 2).unwrap().encode();
    assert!((0..state.len()).all(|length| Bloom::decode(&state[..length]).is_none()));
    for bit in 0..8 * state.len() {
        let mut changed = state.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        let Some(mut filter) = Bloom::decode(&changed) else { continue };
        let mut body = Vec::new();
        assert_eq!(filter.insert(&mut body, b"a"), Ok(InsertOutcome::Added));
        assert!(body.len() <= filter.body_length());
        assert_eq!(Bloom::decode(&filter.encode()), Some(filter), "bit {bit}");
    }
}
