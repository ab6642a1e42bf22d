//! The keyspace event classes of `notify-keyspace-events`, in Redis notation.

use super::super::kind::SettingType;
use super::super::refusal::InvalidValue;
use super::super::setting::Bounds;

/// A set of classes of keyspace events, and whether they are published by key or by event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyEvents(u16);

/// The letter for each event class, in the order in which Redis prints them.
const LETTERS: [(char, KeyEvents); 14] = [
    ('g', KeyEvents::GENERIC),
    ('$', KeyEvents::STRING),
    ('l', KeyEvents::LIST),
    ('s', KeyEvents::SET),
    ('h', KeyEvents::HASH),
    ('z', KeyEvents::SORTED_SET),
    ('x', KeyEvents::EXPIRED),
    ('e', KeyEvents::EVICTED),
    ('t', KeyEvents::STREAM),
    ('d', KeyEvents::MODULE),
    ('n', KeyEvents::NEW),
    ('K', KeyEvents::BY_KEY),
    ('E', KeyEvents::BY_EVENT),
    ('m', KeyEvents::MISS),
];

impl KeyEvents {
    pub const NONE: KeyEvents = KeyEvents(0);
    /// Events from commands that apply to keys of any type, such as `DEL`.
    pub const GENERIC: KeyEvents = KeyEvents(1);
    /// Events from string commands.
    pub const STRING: KeyEvents = KeyEvents(1 << 1);
    /// Events from list commands.
    pub const LIST: KeyEvents = KeyEvents(1 << 2);
    /// Events from set commands.
    pub const SET: KeyEvents = KeyEvents(1 << 3);
    /// Events from hash commands.
    pub const HASH: KeyEvents = KeyEvents(1 << 4);
    /// Events from sorted set commands.
    pub const SORTED_SET: KeyEvents = KeyEvents(1 << 5);
    /// Events for keys that have expired.
    pub const EXPIRED: KeyEvents = KeyEvents(1 << 6);
    /// Events for keys that were evicted because of `maxmemory`.
    pub const EVICTED: KeyEvents = KeyEvents(1 << 7);
    /// Events from stream commands.
    pub const STREAM: KeyEvents = KeyEvents(1 << 8);
    /// Events from commands on module types.
    pub const MODULE: KeyEvents = KeyEvents(1 << 9);
    /// Events for newly created keys.
    pub const NEW: KeyEvents = KeyEvents(1 << 10);
    /// Events for reads of keys that do not exist.
    pub const MISS: KeyEvents = KeyEvents(1 << 11);
    /// Publishes events on a `__keyspace` channel for each key (`K`).
    pub const BY_KEY: KeyEvents = KeyEvents(1 << 12);
    /// Publishes events on a `__keyevent` channel for each event type (`E`).
    pub const BY_EVENT: KeyEvents = KeyEvents(1 << 13);
    /// The event classes that the letter `A` enables.
    const ALL: KeyEvents = KeyEvents(0b11_1111_1111);

    pub fn from_bits(bits: u16) -> KeyEvents {
        KeyEvents(bits)
    }

    pub fn bits(self) -> u16 {
        self.0
    }

    pub fn contains(self, other: KeyEvents) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns whether events of this class are published, which also requires `K` or `E`.
    pub fn should_publish(self, class: KeyEvents) -> bool {
        self.contains(class) && self.0 & (KeyEvents::BY_KEY.0 | KeyEvents::BY_EVENT.0) != 0
    }
}

impl SettingType for KeyEvents {
    const SHAPE: &'static str = "letters of Ag$lshzxeKEtmdn, or empty";
    const EXAMPLES: &'static [&'static str] = &["KEA", "Ex"];

    fn parse(text: &str, _: Option<Bounds>) -> Result<KeyEvents, InvalidValue> {
        let mut events = KeyEvents::NONE;
        for letter in text.chars() {
            let known = LETTERS.iter().find(|(known, _)| *known == letter);
            let class = match known {
                Some((_, class)) => *class,
                None if letter == 'A' => KeyEvents::ALL,
                None => {
                    return Err(InvalidValue::other(
                        "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.",
                    ));
                }
            };
            events.0 |= class.0;
        }
        Ok(events)
    }

    fn show(&self) -> String {
        let is_all = self.contains(KeyEvents::ALL);
        let shown = LETTERS.iter().filter(|(_, class)| {
            self.contains(*class) && !(is_all && KeyEvents::ALL.contains(*class))
        });
        is_all.then_some('A').into_iter().chain(shown.map(|(letter, _)| *letter)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_are_shown_as_redis_does() {
        for (text, shown) in [
            ("", ""),
            ("KEA", "AKE"),
            ("g$xK", "g$xK"),
            ("mKExetdg$lshz", "AKEm"),
            ("Exx", "xE"),
            ("nKE", "nKE"),
        ] {
            assert_eq!(KeyEvents::parse(text, None).unwrap().show(), shown, "{text}");
        }
        assert!(KeyEvents::parse("q", None).is_err());
    }

    #[test]
    fn events_need_a_channel() {
        let events = |text| KeyEvents::parse(text, None).unwrap();
        assert!(!events("A").should_publish(KeyEvents::GENERIC));
        assert!(events("KA").should_publish(KeyEvents::EXPIRED));
        assert!(!events("KA").should_publish(KeyEvents::NEW));
        assert!(events("Em").should_publish(KeyEvents::MISS));
    }
}
