//! Checks that a reply contains exactly as many elements as its headers declare. Otherwise the
//! client would either mistake the excess for the next reply or keep waiting for the missing
//! elements.
//!
//! ```text
//!  *2\r\n $1\r\na\r\n             an element is missing
//!  *1\r\n $1\r\na\r\n :7\r\n      there is an extra element
//! ```

/// Returns whether `bytes` contains exactly one reply, optionally preceded by push messages.
#[inline(always)]
pub fn is_single_reply(bytes: &[u8]) -> bool {
    match bytes {
        [] => false,
        [b'*' | b'%' | b'~' | b'>' | b'|', ..] => has_stated_elements(bytes),
        // A scalar is always well-formed here, because it has no element count to check.
        _ => true,
    }
}

/// Implements [`is_single_reply`] for input that starts with an aggregate header.
fn has_stated_elements(mut bytes: &[u8]) -> bool {
    // `replies` counts the top-level replies seen so far, and `missing` counts the elements that
    // are still needed to complete the current reply.
    let mut replies = 0_usize;
    let mut missing = 0_usize;
    while let Some(kind) = bytes.first() {
        if missing == 0 {
            replies += usize::from(*kind != b'>');
            missing = 1;
        }
        let Some(elements) = skip(&mut bytes) else { return false };
        missing = (missing - 1).saturating_add(elements);
    }
    (replies, missing) == (1, 0)
}

/// Skips one scalar or aggregate header and returns the number of elements that must follow it.
fn skip(bytes: &mut &[u8]) -> Option<usize> {
    // These lines are too short to benefit from `memchr`.
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    let (line, rest) = bytes.split_at(end + 1);
    *bytes = rest;
    let (kind, line) = line.strip_suffix(b"\r\n")?.split_first()?;
    if matches!(kind, b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(') || line == b"-1" {
        return Some(0);
    }
    let number = line.iter().try_fold(0_usize, |number, digit| {
        let digit = digit.checked_sub(b'0').filter(|digit| *digit < 10)?;
        number.checked_mul(10)?.checked_add(digit.into())
    })?;
    match kind {
        b'$' | b'=' | b'!' => {
            *bytes = bytes.get(number..)?.strip_prefix(b"\r\n")?;
            Some(0)
        }
        b'%' => number.checked_mul(2),
        // A RESP3 attribute consists of key-value pairs, followed by the reply that it annotates.
        b'|' => number.checked_mul(2)?.checked_add(1),
        _ => Some(number),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_replies() {
        for reply in [
            "+OK\r\n",
            "$-1\r\n",
            "*0\r\n",
            "*-1\r\n",
            "*2\r\n$4\r\n\r\n*1\r\n:-7\r\n",
            "*2\r\n*1\r\n-ERR no\r\n%1\r\n,1.5\r\n*-1\r\n",
            "~2\r\n_\r\n#t\r\n",
            "|1\r\n+a\r\n+b\r\n$1\r\nc\r\n",
            ">2\r\n+a\r\n+b\r\n=5\r\ntxt:a\r\n",
        ] {
            assert!(is_single_reply(reply.as_bytes()), "{reply:?}");
        }
    }

    #[test]
    fn replies_with_a_wrong_length_are_rejected() {
        for reply in [
            "",
            "*1\r\n",
            "*0\r\n:1\r\n",
            "*2\r\n:1\r\n",
            "*2\r\n:1\r\n*1\r\n",
            "*1\r\n:1\r\n:2\r\n",
            "*1\r\n$2\r\na\r\n",
            "*1\r\n$1\r\nab\r\n",
            "%1\r\n:1\r\n",
            "~1\r\n:1\r\n:2\r\n",
            "*18446744073709551615\r\n:1\r\n",
            "*99999999999999999999\r\n:1\r\n",
            "|1\r\n+a\r\n+b\r\n",
            ">1\r\n+a\r\n",
        ] {
            assert!(!is_single_reply(reply.as_bytes()), "{reply:?}");
        }
    }
}
