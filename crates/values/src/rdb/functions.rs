//! `FUNCTION DUMP` and `FUNCTION RESTORE`: libraries of functions.

use super::string::{Reader, write_length};
use super::{DumpError, seal, verify};

/// The type of a library.
const FUNCTION: u8 = 245;
/// The version of the first release of Redis with functions.
const VERSION: u16 = 10;

/// Serialises libraries.
pub fn encode_functions<'c>(codes: impl IntoIterator<Item = &'c [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for code in codes {
        out.push(FUNCTION);
        write_length(&mut out, code.len() as u64);
        out.extend_from_slice(code);
    }
    seal(out, VERSION)
}

/// Reads the libraries of a payload, each of at most `longest` bytes.
///
/// # Errors
/// If the payload is malformed, or contains anything else.
pub fn decode_functions(payload: &[u8], longest: usize) -> Result<Vec<Vec<u8>>, DumpError> {
    let ((mut rest, _), mut codes) = (verify(payload)?, Vec::new());
    while let Some((kind, body)) = rest.split_first() {
        if *kind != FUNCTION {
            return Err(DumpError::NotAFunction);
        }
        let mut reader = Reader::new(body, longest);
        codes.push(reader.string().ok_or(DumpError::Format)?.into_owned());
        rest = reader.rest();
    }
    Ok(codes)
}

/// Adds a library to the payload of others, or replaces the one with its name.
pub fn add_function_library(payload: &[u8], code: &[u8]) -> Result<Vec<u8>, DumpError> {
    let mut codes = decode_functions(payload, payload.len().saturating_mul(MAX_RATIO))?;
    codes.retain(|other| name(other) != name(code));
    codes.push(code.to_vec());
    Ok(encode_functions(codes.iter().map(|code| &**code)))
}

/// Highest ratio by which a compressed string becomes longer.
const MAX_RATIO: usize = 264;

/// The name in the first line of a library: `#!lua name=mylib`.
fn name(code: &[u8]) -> Option<&[u8]> {
    let line = code.split(|byte| *byte == b'\n').next()?;
    line.split(u8::is_ascii_whitespace).find_map(|word| word.strip_prefix(b"name="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_library_replaces_only_the_one_with_its_name() {
        let (one, two) = (&b"#!lua name=one\n--1"[..], &b"#!lua name=two\r\n--1"[..]);
        let newer = &b"#!lua  name=one \n--2"[..];
        let payload = add_function_library(&encode_functions([one, two]), newer).unwrap();
        assert_eq!(decode_functions(&payload, 100).unwrap(), [two, newer]);
        assert_eq!(add_function_library(b"x", one), Err(DumpError::VersionOrChecksum));
    }
}
