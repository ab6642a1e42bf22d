//! Tests the bit commands against known results and a bit-by-bit reference model.

use super::*;
use proptest::prelude::*;

const LONGEST: usize = 512 << 20;

fn span(start: i64, end: i64, unit: RangeUnit) -> Span {
    Span { start, end: Some(end), unit }
}

#[test]
fn offsets() {
    assert_eq!(parse_offset(b"0", LONGEST), Ok(0));
    assert_eq!(parse_offset(b"4294967295", LONGEST), Ok(u64::from(u32::MAX)));
    for text in [&b"4294967296"[..], b"-1", b"x", b"", b"#1", b"9223372036854775807"] {
        assert_eq!(parse_offset(text, LONGEST), Err(BitError::Offset));
    }
}

#[test]
fn arguments() {
    assert_eq!(parse_bit(b"1"), Ok(Bit::Set));
    assert_eq!(parse_bit(b"2"), Err(BitError::Value));
    assert_eq!(parse_bitpos_bit(b"0"), Ok(Bit::Clear));
    assert_eq!(parse_bitpos_bit(b"2"), Err(BitError::Sought));
    assert_eq!(parse_bitpos_bit(b"x"), Err(BitError::NotAnInteger));
    assert_eq!(BitOperation::parse(b"AndOr", 2), Ok(BitOperation::AndOr));
    assert_eq!(BitOperation::parse(b"NOT", 2), Err(BitOperationError::NotTakesOne));
    assert_eq!(BitOperation::parse(b"diff", 1), Err(BitOperationError::TakesTwo("DIFF")));
    assert_eq!(BitOperation::parse(b"one", 1), Ok(BitOperation::One));
    assert_eq!(BitOperation::parse(b"nand", 1), Err(BitOperationError::Unknown));
}

#[test]
fn single_bits() {
    let mut value = Vec::new();
    assert_eq!(set_bit(&mut value, 7, Bit::Set), Bit::Clear);
    assert_eq!(set_bit(&mut value, 7, Bit::Set), Bit::Set);
    assert_eq!(set_bit(&mut value, 17, Bit::Clear), Bit::Clear);
    assert_eq!(value, [1, 0, 0]);
    assert_eq!(set_bit(&mut value, 7, Bit::Clear), Bit::Set);
    assert_eq!(get_bit(b"\x80", 0), Bit::Set);
    assert_eq!(get_bit(b"\x80", 1), Bit::Clear);
    assert_eq!(get_bit(b"\x80", 8), Bit::Clear);
    assert_eq!(get_bit(b"", u64::MAX), Bit::Clear);
    assert_eq!(Bit::Set.to_i64(), 1);
}

#[test]
fn counts() {
    assert_eq!(count_set_bits(b"foobar", Span::ALL), 26);
    assert_eq!(count_set_bits(b"foobar", span(0, 0, RangeUnit::Byte)), 4);
    assert_eq!(count_set_bits(b"foobar", span(1, 1, RangeUnit::Byte)), 6);
    assert_eq!(count_set_bits(b"foobar", span(5, 30, RangeUnit::Bit)), 17);
    assert_eq!(count_set_bits(b"foobar", span(-1, -2, RangeUnit::Byte)), 0);
    assert_eq!(count_set_bits(b"foobar", span(-90, -99, RangeUnit::Byte)), 0);
    assert_eq!(count_set_bits(b"foobar", span(-99, -90, RangeUnit::Byte)), 4);
    assert_eq!(count_set_bits(b"foobar", span(6, 9, RangeUnit::Byte)), 0);
    assert_eq!(count_set_bits(b"", span(0, -1, RangeUnit::Bit)), 0);
    assert_eq!(count_set_bits(b"foobar", span(i64::MIN, i64::MAX, RangeUnit::Bit)), 26);
}

#[test]
fn positions() {
    let byte = |start, end| Span { start, end, unit: RangeUnit::Byte };
    assert_eq!(find_first_bit(Some(b"\xff\xf0\x00"), Bit::Clear, Span::ALL), Some(12));
    assert_eq!(find_first_bit(Some(b"\x00\xff\xf0"), Bit::Set, byte(0, None)), Some(8));
    assert_eq!(find_first_bit(Some(b"\x00\xff\xf0"), Bit::Set, byte(2, None)), Some(16));
    assert_eq!(
        find_first_bit(Some(b"\x00\xff\xf0"), Bit::Set, span(7, 15, RangeUnit::Bit)),
        Some(8)
    );
    assert_eq!(find_first_bit(Some(b"\x00\x00\x00"), Bit::Set, Span::ALL), None);
    // If all bits are set, the search finds the clear bit just past the value, unless the range has
    // an explicit end.
    assert_eq!(find_first_bit(Some(b"\xff\xff"), Bit::Clear, Span::ALL), Some(16));
    assert_eq!(find_first_bit(Some(b"\xff\xff"), Bit::Clear, byte(1, None)), Some(16));
    assert_eq!(find_first_bit(Some(b"\xff\xff"), Bit::Clear, byte(0, Some(-1))), None);
    assert_eq!(find_first_bit(Some(b"\xff\xff"), Bit::Clear, byte(2, None)), None);
    assert_eq!(find_first_bit(Some(b"\xff\xff"), Bit::Clear, span(3, 99, RangeUnit::Bit)), None);
    // A missing key behaves differently from an empty value.
    assert_eq!(find_first_bit(None, Bit::Clear, byte(5, Some(6))), Some(0));
    assert_eq!(find_first_bit(None, Bit::Set, Span::ALL), None);
    assert_eq!(find_first_bit(Some(b""), Bit::Clear, Span::ALL), None);
    assert_eq!(find_first_bit(Some(b""), Bit::Set, Span::ALL), None);
}

#[test]
fn repeated_operands_change_nothing() {
    let strings: [&[u8]; 3] = [b"\x0f\xff", b"\x3c", b"\x55\x01\x80"];
    let operations = ["and", "or", "xor", "diff", "diff1", "andor", "one"];
    for operation in operations.map(|name| BitOperation::parse(name.as_bytes(), 2).unwrap()) {
        for number in 0..3_usize.pow(5) {
            let operands = [0, 1, 2, 3, 4].map(|digit| number / 3_usize.pow(digit) % 3);
            let result = |operands: &[usize]| {
                let sources: Vec<&[u8]> = operands.iter().map(|place| strings[*place]).collect();
                apply_bit_operation(operation, &sources)
            };
            let left = operation.deduplicate_operands(&operands);
            assert_eq!(result(&left), result(&operands), "{operation:?} {operands:?}");
        }
    }
    assert_eq!(BitOperation::And.deduplicate_operands(&[7; 1_000_000]), [7, 7]);
}

#[test]
fn combinations() {
    let bits = |operation, sources: &[&[u8]]| apply_bit_operation(operation, sources);
    assert_eq!(bits(BitOperation::And, &[b"\xff\x0f\xff", b"\x3c\xff"]), b"\x3c\x0f\x00");
    assert_eq!(bits(BitOperation::Or, &[b"\x01", b"\x02\x03"]), b"\x03\x03");
    assert_eq!(bits(BitOperation::Xor, &[b"\x01", b"\x03\x03", b"\x01"]), b"\x03\x03");
    assert_eq!(bits(BitOperation::Not, &[b"\x00\xf0"]), b"\xff\x0f");
    assert_eq!(bits(BitOperation::Diff, &[b"\xff", b"\x0f", b"\x10\xff"]), b"\xe0\x00");
    assert_eq!(bits(BitOperation::Diff1, &[b"\xf0", b"\x1f", b"\x00\xff"]), b"\x0f\xff");
    assert_eq!(bits(BitOperation::AndOr, &[b"\xf0", b"\x1f", b"\x80\xff"]), b"\x90\x00");
    assert_eq!(bits(BitOperation::One, &[b"\x17", b"\x26", b"\x4d"]), b"\x78");
    assert_eq!(bits(BitOperation::Or, &[b"", b""]), b"");
}

/// Computes `BITOP` one bit at a time, as a reference implementation.
fn combine_slowly(operation: BitOperation, sources: &[&[u8]]) -> Vec<u8> {
    let length = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    let mut result = vec![0; length];
    for offset in 0..length as u64 * 8 {
        let set_in = |source: &&&[u8]| get_bit(source, offset) == Bit::Set;
        let first = set_in(&&sources[0]);
        let others = sources[1..].iter().any(|source| set_in(&source));
        let many = sources.iter().filter(set_in).count();
        let bit = match operation {
            BitOperation::And => many == sources.len(),
            BitOperation::Or => many > 0,
            BitOperation::Xor => many % 2 == 1,
            BitOperation::Not => !first,
            BitOperation::Diff => first && !others,
            BitOperation::Diff1 => !first && others,
            BitOperation::AndOr => first && others,
            BitOperation::One => many == 1,
        };
        set_bit(&mut result, offset, if bit { Bit::Set } else { Bit::Clear });
    }
    result
}

fn any_span() -> impl Strategy<Value = Span> {
    let unit = prop_oneof![Just(RangeUnit::Byte), Just(RangeUnit::Bit)];
    (-200i64..200, proptest::option::of(-200i64..200), unit).prop_map(|(start, end, unit)| Span {
        start,
        end,
        unit,
    })
}

/// Generates values that consist mostly of long runs, to exercise the skipping of whole words.
fn any_value() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![5 => Just(0u8), 5 => Just(0xff), 1 => any::<u8>()];
    let run = (byte, 1usize..12).prop_map(|(byte, times)| vec![byte; times]);
    proptest::collection::vec(run, 0..4).prop_map(|runs| runs.concat())
}

proptest! {
    #[test]
    fn counts_and_positions_bit_by_bit(value in any_value(), span in any_span()) {
        let inside = span.bit_range(value.len());
        let set = inside.clone().filter(|offset| get_bit(&value, *offset) == Bit::Set).count();
        let reversed = span.end.is_some_and(|end| end < 0 && span.start > end) && span.start < 0;
        prop_assert_eq!(count_set_bits(&value, span), if reversed { 0 } else { set as u64 });
        for sought in [Bit::Set, Bit::Clear] {
            let found = inside.clone().find(|offset| get_bit(&value, *offset) == sought);
            let past = sought == Bit::Clear && span.end.is_none() && !inside.is_empty();
            let expected = found.or(past.then_some(value.len() as u64 * 8));
            prop_assert_eq!(find_first_bit(Some(&value), sought, span), expected);
        }
    }

    #[test]
    fn parts_give_the_same_results_as_the_whole_value(
        value in any_value(), span in any_span(), length in 1usize..12,
    ) {
        // Strip the trailing zeros from each part, and omit parts that are all zeros.
        let parts = value.chunks(length).enumerate().filter_map(|(number, part)| {
            let last = part.iter().rposition(|byte| *byte != 0)?;
            Some((&part[..=last], number * length))
        });
        let parts: Vec<(&[u8], usize)> = parts.collect();
        let needed = |bytes: std::ops::Range<usize>| {
            parts.iter().filter(move |(_, at)| *at < bytes.end && bytes.start < at + length)
        };
        let bits = span.bitcount_range(value.len());
        let counted = needed(covering_byte_range(&bits)).map(|(part, at)| count_set_bits_in_chunk(part, *at, &bits));
        prop_assert_eq!(counted.sum::<u64>(), count_set_bits(&value, span));
        for sought in [Bit::Set, Bit::Clear] {
            let mut search = BitSearch::new(value.len(), sought, span);
            let found = needed(search.remaining_byte_range()).find_map(|(part, at)| search.search_chunk(part, *at));
            let found = found.or_else(|| search.result_if_not_found());
            prop_assert_eq!(found, find_first_bit(Some(&value), sought, span));
        }
    }

    #[test]
    fn combines_bit_by_bit(values in proptest::collection::vec(any_value(), 2..5)) {
        let sources: Vec<&[u8]> = values.iter().map(Vec::as_slice).collect();
        for operation in [BitOperation::And, BitOperation::Or, BitOperation::Xor, BitOperation::Diff,
            BitOperation::Diff1, BitOperation::AndOr, BitOperation::One] {
            prop_assert_eq!(apply_bit_operation(operation, &sources), combine_slowly(operation, &sources));
        }
        prop_assert_eq!(
            apply_bit_operation(BitOperation::Not, &sources[..1]), combine_slowly(BitOperation::Not, &sources[..1])
        );
    }
}

#[test]
fn combines_across_blocks() {
    let long: Vec<u8> = (0..BLOCK * 2 + 100).map(|place| ((place * 7) >> 3) as u8).collect();
    let short = vec![0x5a; BLOCK + 5];
    for operation in [BitOperation::And, BitOperation::Diff, BitOperation::Diff1, BitOperation::One]
    {
        for sources in [[&long[..], &short[..]], [&short[..], &long[..]]] {
            assert_eq!(
                apply_bit_operation(operation, &sources),
                combine_slowly(operation, &sources)
            );
        }
    }
}
