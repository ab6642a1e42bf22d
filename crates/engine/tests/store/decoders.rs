//! Runs the fuzz targets on random bytes as part of the normal tests. This is the same code that
//! `tests/fuzz/` exercises, but with fewer inputs and no coverage guidance.
//!
//! The inputs come from fixed seeds, so failures are reproducible.

use aryavarth::fuzzing::{self, run_with_random_inputs};
use aryavarth_testkit::fuzz_input_count;

#[test]
fn bytes_that_are_no_record() {
    run_with_random_inputs(fuzz_input_count(20_000), 200, |bytes| {
        assert!(!fuzzing::fuzz_record(bytes))
    });
}

#[test]
fn bytes_that_are_no_manifest() {
    run_with_random_inputs(fuzz_input_count(20_000), 300, |bytes| {
        assert!(!fuzzing::fuzz_manifest(bytes))
    });
}

#[test]
fn bytes_as_a_kvs1_line() {
    run_with_random_inputs(fuzz_input_count(20_000), 100, |bytes| {
        assert!(!fuzzing::fuzz_kvs1_line(bytes))
    });
}

#[test]
fn parts_of_kvs1_lines_in_any_order() {
    const PARTS: [&str; 16] = [
        "{",
        "}",
        "\"cmd\":",
        "\"Set\"",
        "\"Set\":",
        "\"key\":",
        "\"a\"",
        "\"\"",
        ",",
        "\n",
        "\"value\":",
        "\"Remove\"",
        "null",
        "\\u0000",
        "{\"cmd\":\"Set\",\"key\":\"a\",\"value\":\"b\"}\n",
        "{\"Remove\":{\"key\":\"\"}}\n",
    ];
    run_with_random_inputs(fuzz_input_count(3000), 40, |bytes| {
        let text: String = bytes.iter().map(|byte| PARTS[usize::from(byte % 16)]).collect();
        fuzzing::fuzz_kvs1_line(text.as_bytes());
        fuzzing::fuzz_kvs1_log(text.as_bytes());
    });
}

#[test]
fn bytes_anywhere_in_the_files_of_a_store() {
    run_with_random_inputs(fuzz_input_count(400), 16, fuzzing::fuzz_corrupt_store);
}

#[test]
fn bytes_after_the_last_record() {
    run_with_random_inputs(fuzz_input_count(400), 600, fuzzing::fuzz_segment_tail);
}

#[test]
fn an_invalid_manifest_with_a_valid_checksum() {
    run_with_random_inputs(fuzz_input_count(1000), 12, fuzzing::fuzz_manifest_file);
}

#[test]
fn a_checkpoint_with_an_entry_in_a_segment_s_header() {
    // This input was found by the fuzzer. It sets an index entry's offset to 0.
    fuzzing::fuzz_checkpoint_file(&[68, 1, 0]);
}

#[test]
fn an_invalid_checkpoint_with_valid_checksums() {
    run_with_random_inputs(fuzz_input_count(600), 60, fuzzing::fuzz_checkpoint_file);
}

#[test]
fn operations_of_any_kind() {
    run_with_random_inputs(fuzz_input_count(150), 900, fuzzing::fuzz_operations);
}
