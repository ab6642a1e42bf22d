//! Keyspace events: `notify-keyspace-events`.
//!
//! ```text
//!  SET a 1 ─▶ notes of its batch ─ committed ─▶ __keyspace@0__:a    set
//!                                               __keyevent@0__:set  a
//! ```
//!
//! In a cluster, a node notifies its own clients of the keys that it leads.

use aryavarth_topology::Database;

use super::Notifier;
use crate::clients::{Kind, Publication};
use crate::config::KeyEvents;
use crate::write_path::Note;

impl Notifier {
    /// Adds an event to `notes`, if clients can subscribe to its class.
    pub(crate) fn note_event(
        &self,
        notes: &mut Vec<Note>,
        class: KeyEvents,
        event: &'static str,
        database: Database,
        key: &[u8],
    ) {
        if self.events().wants(class) && !database.is_staged() {
            notes.push(Note::Event { class, event, database, key: key.into() });
        }
    }

    /// Publishes an event to the clients of this node.
    pub(crate) fn notify(&self, class: KeyEvents, event: &str, database: Database, key: &[u8]) {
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
