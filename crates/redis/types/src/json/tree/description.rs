//! Expresses the changes to a JSON tree as commands, for replicas and the change stream.
//!
//! Redis releases differ in the details of path syntax, so the generated paths use only member
//! names without escapes and non-negative array indexes.

use std::borrow::Cow;

use aryavarth_resp::{Command, cmd};

/// Maximum length of a path that this server accepts, in bytes.
const MAX_PATH_LENGTH: usize = 64 << 10;
/// Approximate encoded length of a command excluding its arguments, in bytes.
const OVERHEAD: usize = 48;

/// One segment of a JSON path: an object member's name or an array index.
#[derive(Clone, Debug)]
pub enum JsonPathSegment<'t> {
    Member(Cow<'t, [u8]>),
    Item(u64),
}

pub struct JsonChangeCommands<'k> {
    key: &'k [u8],
    /// The commands that reproduce the changes, or `None` if the whole document must be sent
    /// instead.
    pub commands: Option<Vec<Command>>,
    room: usize,
}

impl<'k> JsonChangeCommands<'k> {
    /// Starts recording the changes to `key`. The commands are discarded if they exceed `max_bytes`
    /// bytes in total.
    pub fn new(key: &'k [u8], max_bytes: usize) -> JsonChangeCommands<'k> {
        JsonChangeCommands { key, commands: (max_bytes > 0).then(Vec::new), room: max_bytes }
    }

    pub(super) fn record_change(
        &mut self,
        name: &str,
        places: &[JsonPathSegment<'_>],
        numbers: &[u64],
        values: &[&[u8]],
    ) {
        let Some(mut commands) = self.commands.take() else { return };
        let Some(path) = path(places) else { return };
        let length: usize = values.iter().map(|value| value.len()).sum();
        let Some(room) = self.room.checked_sub(OVERHEAD + self.key.len() + path.len() + length)
        else {
            return;
        };
        let command =
            numbers.iter().copied().fold(cmd(name).arg(self.key).arg(path), Command::number_arg);
        commands.push(values.iter().fold(command, Command::arg));
        (self.commands, self.room) = (Some(commands), room);
    }
}

fn path(places: &[JsonPathSegment<'_>]) -> Option<String> {
    let mut path = String::from("$");
    for place in places {
        path += &match place {
            JsonPathSegment::Item(index) => format!("[{index}]"),
            JsonPathSegment::Member(name) if name.len() > MAX_PATH_LENGTH => return None,
            JsonPathSegment::Member(name) => {
                let name: String = serde_json::from_slice(name).ok()?;
                // This name cannot be expressed in a path, because RedisJSON strips spaces next to
                // the quotes.
                if name.starts_with(' ') || name.ends_with(' ') {
                    return None;
                }
                let quote = ['"', '\''].into_iter().find(|it| !name.contains([*it, '\\', '\0']))?;
                format!("[{quote}{name}{quote}]")
            }
        };
    }
    (path.len() <= MAX_PATH_LENGTH).then_some(path)
}
