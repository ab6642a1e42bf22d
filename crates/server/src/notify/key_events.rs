//! Keyspace events: `notify-keyspace-events`.
//!
//! ```text
//!  SET a 1 ─▶ notes of its batch ─ committed ─▶ __keyspace@0__:a    set
//!                                               __keyevent@0__:set  a
//! ```
//!
//! In a cluster, a node notifies its own clients of the keys that it leads.

use aryavarth::Effect;
use aryavarth_topology::Database;

use super::Notifier;
use crate::clients::{Kind, Publication};
use crate::config::KeyEvents;
use crate::write_path::Note;

/// The event of an effect on a key of any type, with its class. `None` for commands without an event.
fn event_of(command: &str, effect: Effect<'_>) -> Option<(KeyEvents, &'static str)> {
    let (is_removed, expires) = match effect {
        Effect::Remove => (true, false),
        Effect::Set { expires_at, .. } => (false, expires_at.is_some()),
    };
    let generic = match command {
        "flushall" | "flushdb" => return None,
        // Nodes repair records by it.
        command if command.starts_with("cluster") => return None,
        "rename" | "renamenx" if is_removed => "rename_from",
        "rename" | "renamenx" => "rename_to",
        "move" if is_removed => "move_from",
        "move" => "move_to",
        _ if is_removed => "del",
        // They give the others of their events along with the write.
        "xack" | "xackdel" | "xautoclaim" | "xclaim" | "xdelex" | "xreadgroup" => return None,
        "copy" => "copy_to",
        "restore" => "restore",
        "persist" => "persist",
        "getex" if !expires => "persist",
        "getex" | "expire" | "pexpire" | "expireat" | "pexpireat" => "expire",
        // `BITOP`. The handles of all types name their events themselves.
        _ => return Some((KeyEvents::STRING, "set")),
    };
    Some((KeyEvents::GENERIC, generic))
}

impl Notifier {
    /// Adds the events of an effect to `notes`. `is_new` is whether the key did not exist.
    pub(crate) fn note_effect(
        &self,
        notes: &mut Vec<Note>,
        command: &str,
        database: Database,
        (key, effect): (&[u8], Effect<'_>),
        is_new: bool,
    ) {
        let new = (is_new && effect != Effect::Remove).then_some((KeyEvents::NEW, "new"));
        for (class, event) in new.into_iter().chain(event_of(command, effect)) {
            self.note_event(notes, class, event, database, key);
        }
    }

    /// Adds an event to `notes`, if clients can subscribe to its class.
    pub(crate) fn note_event(
        &self,
        notes: &mut Vec<Note>,
        class: KeyEvents,
        event: &'static str,
        database: Database,
        key: &[u8],
    ) {
        if self.events().wants(class) {
            notes.push(Note::Event { class, event, database, key: key.into() });
        }
    }

    /// Publishes an event to the clients of this node.
    pub(crate) fn tell(&self, class: KeyEvents, event: &str, database: Database, key: &[u8]) {
        let mut publication = Publication::default();
        self.add_event(&mut publication, (class, event), database, key);
        self.send(publication);
    }

    /// Adds an event to a publication, if clients can subscribe to its class.
    pub(super) fn add_event(
        &self,
        publication: &mut Publication,
        (class, event): (KeyEvents, &str),
        database: Database,
        key: &[u8],
    ) {
        let events = self.events();
        if !events.wants(class) {
            return;
        }
        if events.contains(KeyEvents::BY_KEY) {
            let channel = [format!("__keyspace@{database}__:").as_bytes(), key].concat();
            self.registry.add_message(publication, Kind::Channel, &channel, event.as_bytes());
        }
        if events.contains(KeyEvents::BY_EVENT) {
            let channel = format!("__keyevent@{database}__:{event}");
            self.registry.add_message(publication, Kind::Channel, channel.as_bytes(), key);
        }
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::{UnixMillis, ValueTag};

    use super::*;

    #[test]
    fn effects_have_the_events_of_redis() {
        let tag = ValueTag::PLAIN;
        let set = Effect::Set { value: b"", tag, expires_at: None };
        let expiring = Effect::Set { value: b"", tag, expires_at: Some(UnixMillis(1)) };
        for (command, effect, event) in [
            ("bitop", set, Some("set")),
            ("getdel", Effect::Remove, Some("del")),
            ("getex", set, Some("persist")),
            ("getex", expiring, Some("expire")),
            ("expire", Effect::Remove, Some("del")),
            ("rename", Effect::Remove, Some("rename_from")),
            ("rename", set, Some("rename_to")),
            ("move", Effect::Remove, Some("move_from")),
            ("move", expiring, Some("move_to")),
            ("flushall", Effect::Remove, None),
            ("xack", set, None),
            ("xackdel", set, None),
            ("xdelex", set, None),
            ("xack", Effect::Remove, Some("del")),
        ] {
            assert_eq!(event_of(command, effect).map(|(_, event)| event), event, "{command}");
        }
    }
}
