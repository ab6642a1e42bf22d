//! Downgrades commands and values for replicas older than Redis 8.6, whose streams have no
//! idempotent producers.

use std::borrow::Cow;

use aryavarth_resp::Command;
use aryavarth_types::rdb::{self, Format};
use aryavarth_write_path::EncodedCommands;

use crate::psync::primary::modules::{RESTORE_PAYLOAD_INDEX, requires_producer_support};

pub(super) fn strip_idempotent_producers(commands: &mut Cow<'_, EncodedCommands>) {
    let mut others = EncodedCommands::default();
    let mut is_changed = false;
    EncodedCommands::for_each_command(&commands.packed, |words, packed| {
        let payload = words
            .get(RESTORE_PAYLOAD_INDEX)
            .filter(|it| words.matches_keyword(0, "RESTORE") && rdb::has_idempotent_producers(it));
        if let Some(object) = payload.and_then(|payload| rdb::decode(payload, usize::MAX).ok()) {
            let older = rdb::encode_with_format(&object, Format::Redis7);
            let word =
                |(place, word)| if place == RESTORE_PAYLOAD_INDEX { &older[..] } else { word };
            others.add(&words.iter().enumerate().map(word).collect::<Command>());
            is_changed = true;
        } else if requires_producer_support(&words[0]) {
            is_changed = true;
        } else {
            others.packed.extend_from_slice(packed);
            others.count += 1;
        }
    });
    if is_changed {
        *commands = Cow::Owned(others);
    }
}
