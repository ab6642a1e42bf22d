//! `lines`: plain text. Line 1 is the value of key `1`, and so on.

use super::Operation;
use crate::store::Record;

pub fn parse(line: &[u8], line_number: u64) -> Operation {
    let key = line_number.to_string().into_bytes();
    Operation::set(key, line.to_vec())
}

/// Appends the value of `record` without its key. Fails if the value contains a newline.
pub fn write(record: &Record, line: &mut Vec<u8>) -> Result<(), String> {
    if record.value.contains(&b'\n') {
        let key = String::from_utf8_lossy(&record.key);
        return Err(format!(
            "the value of key {key:?} contains a newline, which the format \"lines\" cannot represent; \
             use jsonl or tsv"
        ));
    }
    line.extend_from_slice(&record.value);
    Ok(())
}
