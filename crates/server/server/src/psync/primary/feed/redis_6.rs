//! Downgrades commands and values for Redis 6.2 replicas, which have no functions and fewer stream
//! counters.

use std::borrow::Cow;

use aryavarth_resp::Command;
use aryavarth_types::rdb;
use aryavarth_write_path::EncodedCommands;

/// Removes the commands and arguments that Redis 6.2 would reject.
pub(super) fn downgrade_commands(packed: &[u8]) -> EncodedCommands {
    let mut older = EncodedCommands::default();
    EncodedCommands::for_each_command(packed, |words, _| {
        let kept = match &words[0] {
            b"FUNCTION" => return,
            _ if words.matches_keyword(0, "SPUBLISH") => return,
            // Strip `ENTRIESREAD n` from `XGROUP CREATE key group id` and from `XGROUP SETID`.
            b"XGROUP" => 5,
            // Strip `ENTRIESADDED n MAXDELETEDID id` from `XSETID key id`.
            b"XSETID" => 3,
            _ => words.len(),
        };
        let is_payload = |place| place == 3 && &words[0] == b"RESTORE";
        let word =
            |(place, word)| if is_payload(place) { payload(word) } else { Cow::Borrowed(word) };
        older.add(&words.iter().take(kept).enumerate().map(word).collect::<Command>());
    });
    older
}

/// Converts a `DUMP` payload to a form that Redis 6.2 can read.
fn payload(dumped: &[u8]) -> Cow<'_, [u8]> {
    rdb::convert_stream_to_redis_6(dumped).map_or(Cow::Borrowed(dumped), Cow::Owned)
}
