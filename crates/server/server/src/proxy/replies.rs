//! Minimal parsing of another node's replies, whose bytes are passed to the client unchanged.

use aryavarth_resp::{EXEC_ABORT_PREFIX, ErrorReason};

/// Returns the reply that follows the first `skipped_reply_count` lines. If the node rejected all
/// the requests with a single error, returns that error instead. Otherwise, returns `None` if there
/// are fewer replies than requests.
pub(super) fn last_reply(replies: &[u8], skipped_reply_count: usize) -> Option<&[u8]> {
    if replies.starts_with(b"-") && skip_line(replies).is_some_and(<[u8]>::is_empty) {
        return Some(replies);
    }
    let rest = (0..skipped_reply_count).try_fold(replies, |rest, _| skip_line(rest))?;
    (!rest.is_empty()).then_some(rest)
}

/// Returns the reply to send to the client. If the leader rejected a queued command, the client has
/// not seen that error yet, so it is included in the reply to `EXEC`.
pub(super) fn with_abort_reason(
    reply: &[u8],
    replies: &[u8],
    skipped_reply_count: usize,
) -> Vec<u8> {
    let mut lines = replies.split_inclusive(|byte| *byte == b'\n').take(skipped_reply_count);
    match lines.find_map(|line| line.strip_prefix(b"-")) {
        Some(error) if ErrorReason::from_reply(reply) == Some(ErrorReason::QueueingFailed) => {
            [b"-", EXEC_ABORT_PREFIX.as_bytes(), error].concat()
        }
        _ => reply.to_vec(),
    }
}

/// Returns the bytes after the first line, or `None` if that line is unterminated.
pub(super) fn skip_line(bytes: &[u8]) -> Option<&[u8]> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    Some(&bytes[end + 1..])
}

/// Parses the integer in a RESP line that begins with `tag`.
pub(super) fn parse_tagged_integer(reply: &[u8], tag: u8) -> Option<i64> {
    let line = reply.strip_prefix(&[tag])?;
    let end = line.iter().position(|byte| *byte == b'\r')?;
    std::str::from_utf8(&line[..end]).ok()?.parse().ok()
}

/// Splits a RESP array of strings and nulls into its elements, leaving them encoded.
pub(super) fn split_array_elements(reply: &[u8]) -> Option<Vec<&[u8]>> {
    let count = parse_tagged_integer(reply, b'*')?;
    let mut rest = skip_line(reply)?;
    let mut found = Vec::new();
    for _ in 0..count {
        let length = match rest.first()? {
            b'_' => None,
            _ => usize::try_from(parse_tagged_integer(rest, b'$')?).ok(),
        };
        let line = rest.len() - skip_line(rest)?.len();
        let whole = line + length.map_or(0, |length| length + 2);
        found.push(rest.get(..whole)?);
        rest = &rest[whole..];
    }
    rest.is_empty().then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exec_reply_follows_the_replies_to_queued_commands() {
        let replies = b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n:2\r\n";
        assert_eq!(last_reply(replies, 3), Some(&b"*2\r\n:1\r\n:2\r\n"[..]));
        assert_eq!(last_reply(b"+OK\r\n", 0), Some(&b"+OK\r\n"[..]));
        assert_eq!(last_reply(b"+OK\r\n", 1), None, "it was stopped meanwhile");
        assert_eq!(last_reply(b"+OK\r\n", 2), None);
        assert_eq!(last_reply(b"-NOPERM\r\n", 3), Some(&b"-NOPERM\r\n"[..]));
        assert_eq!(last_reply(b"-NOPERM\r\n+QUEUED\r\n", 3), None);
    }

    #[test]
    fn a_discarded_transaction_names_the_error_of_its_command() {
        let aborted = b"-EXECABORT Transaction discarded because of previous errors.\r\n";
        let replies = [&b"+OK\r\n-OOM no memory\r\n"[..], aborted].concat();
        let expected = b"-EXECABORT Transaction discarded because of: OOM no memory\r\n";
        assert_eq!(with_abort_reason(aborted, &replies, 2), expected);
        assert_eq!(with_abort_reason(b"*0\r\n", b"+OK\r\n*0\r\n", 1), b"*0\r\n");
    }

    #[test]
    fn only_well_formed_arrays_are_split() {
        let reply = b"*3\r\n$1\r\na\r\n$-1\r\n$2\r\n\r\n\r\n";
        assert_eq!(
            split_array_elements(reply).unwrap(),
            [&b"$1\r\na\r\n"[..], b"$-1\r\n", b"$2\r\n\r\n\r\n"]
        );
        assert_eq!(
            split_array_elements(b"*2\r\n_\r\n$0\r\n\r\n").unwrap(),
            [&b"_\r\n"[..], b"$0\r\n\r\n"]
        );
        for wrong in [&b"*2\r\n$1\r\na\r\n"[..], b"*1\r\n$5\r\nab\r\n", b":1\r\n", b"*1\r\n"] {
            assert_eq!(split_array_elements(wrong), None);
        }
    }
}
