//! Downgrades commands and values for replicas older than Redis 8.6, whose streams have no
//! idempotent producers.

use std::borrow::Cow;

use aryavarth_resp::Command;
use aryavarth_types::rdb::{self, Format};
use aryavarth_write_path::Commands;

use crate::psync::primary::modules::{PAYLOAD, is_about_producers};

pub(super) fn remove_producers(commands: &mut Cow<'_, Commands>) {
    let mut others = Commands::default();
    let mut is_changed = false;
    Commands::each(&commands.packed, |words, packed| {
        let payload =
            words.get(PAYLOAD).filter(|it| words.is(0, "RESTORE") && rdb::has_producers(it));
        if let Some(object) = payload.and_then(|payload| rdb::decode(payload, usize::MAX).ok()) {
            let older = rdb::encode_for(&object, Format::Redis7);
            let word = |(place, word)| if place == PAYLOAD { &older[..] } else { word };
            others.add(&words.iter().enumerate().map(word).collect::<Command>());
            is_changed = true;
        } else if is_about_producers(&words[0]) {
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
