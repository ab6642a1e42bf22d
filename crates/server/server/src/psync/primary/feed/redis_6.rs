//! Commands and values for replicas of Redis 6.2. It has no functions, and fewer counters in a stream.

use std::borrow::Cow;

use aryavarth_resp::Command;
use aryavarth_types::rdb;
use aryavarth_write_path::Commands;

/// The commands without what Redis 6.2 would refuse.
pub(super) fn commands(packed: &[u8]) -> Commands {
    let mut older = Commands::default();
    Commands::each(packed, |words, _| {
        let kept = match &words[0] {
            b"FUNCTION" => return,
            _ if words.is(0, "SPUBLISH") => return,
            // `XGROUP CREATE key group id ENTRIESREAD n`, and `SETID` likewise.
            b"XGROUP" => 5,
            // `XSETID key id ENTRIESADDED n MAXDELETEDID id`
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

/// A payload of `DUMP` that Redis 6.2 reads.
fn payload(dumped: &[u8]) -> Cow<'_, [u8]> {
    rdb::stream_for_redis_6(dumped).map_or(Cow::Borrowed(dumped), Cow::Owned)
}
