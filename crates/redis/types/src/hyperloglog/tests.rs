//! Tests HyperLogLogs against encodings and estimates recorded from Redis 7.0.

use super::*;

fn hexadecimal(value: &HyperLogLog) -> String {
    value.as_bytes().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Adds elements and invalidates the cached estimate, as `PFADD` does.
fn add(value: &mut HyperLogLog, elements: impl IntoIterator<Item = impl AsRef<[u8]>>) {
    for element in elements {
        if value.add(element.as_ref()).unwrap() {
            value.invalidate_estimate();
        }
    }
}

fn of_numbers(count: u32) -> HyperLogLog {
    let mut value = HyperLogLog::default();
    add(&mut value, (0..count).map(|number| number.to_string()));
    value
}

/// Computes the 64-bit FNV-1a hash of `bytes`.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum: u64, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    })
}

#[test]
fn small_values_have_the_bytes_of_redis() {
    let mut value = HyperLogLog::default();
    assert_eq!(hexadecimal(&value), "48594c4c0100000000000000000000007fff");
    assert_eq!(value.estimate_cardinality(), Ok(0));
    add(&mut value, ["a", "b", "c"]);
    assert_eq!(hexadecimal(&value), "48594c4c01000000000000000000008060f38050b1844bfb80425a");
    add(&mut value, ["hello world", "", "1234567", "12345678", "123456789", "a"]);
    assert_eq!(
        hexadecimal(&value),
        "48594c4c01000000000000000000008057318449c08043578440688c439e8840fa884852844bfb80425a"
    );
    assert_eq!(value.estimate_cardinality(), Ok(8));
}

#[test]
fn large_values_have_the_bytes_of_redis() {
    let expected = [
        (1000, 1923, 0x6331_df2d_5fdc_be26, 1001),
        (1600, 2926, 0x8f8a_cc96_8b1a_3250, 1611),
        (20_000, 12_304, 0x2db5_7983_d144_77e6, 19_891),
    ];
    for (count, length, sum, estimate) in expected {
        let value = of_numbers(count);
        assert_eq!((value.as_bytes().len(), checksum(value.as_bytes())), (length, sum), "{count}");
        assert_eq!(value.estimate_cardinality(), Ok(estimate));
        assert_eq!(value.is_dense(), length == 12_304);
    }
}

#[test]
fn both_forms_have_the_same_registers() {
    let sparse = of_numbers(1000);
    let mut dense = of_numbers(1000);
    dense.make_dense().unwrap();
    assert!(dense.is_dense() && !sparse.is_dense());
    assert_eq!(sparse.registers(), dense.registers());
    assert_eq!(sparse.estimate_cardinality(), dense.estimate_cardinality());
    assert_eq!(dense.add(b"0"), Ok(false));
    assert_eq!(dense.add(b"1000"), Ok(true));
}

#[test]
fn merging() {
    let mut one = HyperLogLog::default();
    let mut other = HyperLogLog::default();
    add(&mut one, ["x", "y"]);
    add(&mut other, ["y", "z"]);
    let mut registers = Registers::default();
    one.merge_into(&mut registers).unwrap();
    other.merge_into(&mut registers).unwrap();
    assert_eq!(registers.estimate_cardinality(), 3);
    let mut merged = HyperLogLog::default();
    merged.merge(&registers).unwrap();
    merged.invalidate_estimate();
    assert_eq!(hexadecimal(&merged), "48594c4c01000000000000000000008061848058cd8845a08408");
}

#[test]
fn a_cached_estimate_is_used_until_it_is_outdated() {
    let mut bytes = of_numbers(5).as_bytes().to_vec();
    bytes[8..16].copy_from_slice(&77u64.to_le_bytes());
    let mut value = HyperLogLog::new(bytes).unwrap();
    assert_eq!(value.estimate_cardinality(), Ok(77));
    value.invalidate_estimate();
    assert_eq!(value.estimate_cardinality(), Ok(5));
}

#[test]
fn other_strings_and_malformed_registers_are_refused() {
    let other = Err(HyperLogLogError::OtherString);
    assert_eq!(HyperLogLog::new(b"HYLL".to_vec()), other);
    assert_eq!(HyperLogLog::new(vec![b'x'; 16]), other);
    let sparse = of_numbers(5).as_bytes().to_vec();
    let mut unknown = sparse.clone();
    unknown[4] = 2;
    assert_eq!(HyperLogLog::new(unknown), other);
    let mut short = sparse.clone();
    short[4] = 0;
    assert_eq!(HyperLogLog::new(short), other);

    for malformed in [sparse[..sparse.len() - 1].to_vec(), [&sparse[..], &[0]].concat()] {
        let value = HyperLogLog::new(malformed).unwrap();
        assert_eq!(value.registers(), Err(HyperLogLogError::Corrupt));
    }
    let mut empty = HyperLogLog::new(sparse[..16].to_vec()).unwrap();
    assert_eq!(empty.add(b"a"), Err(HyperLogLogError::Corrupt));
}
