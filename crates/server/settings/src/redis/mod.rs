//! What `redis-server` reads: the options of Redis 7 and 8 and of Valkey, in its file and on its command line.
//!
//! ```text
//!  redis.conf, includes ─┐                       ┌─▶ a setting of this server, by its name or an alias
//!    standard input (-) ─┼─▶ lines ─▶ directives ┼─▶ an option without effect: kept for CONFIG GET
//!       --option value  ─┘                       └─▶ include, user, rename-command
//! ```
//!
//! Invariant: what Redis accepts and what does no harm here is accepted, with the same bounds. A value
//! that changes answers is obeyed or refused.

mod arguments;
mod cluster;
mod later_options;
mod load;
mod options;
mod restricted;
mod rewrite;
mod rule;
mod search_module;
mod synonyms;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

pub use arguments::{NO_SENTINEL, RedisArguments, RedisCall};
pub use load::{Directive, load};
pub use options::{RedisOption, groups, option, options};
pub use restricted::{RESTRICTED, unmet};
pub use rewrite::rewritten;
pub use search_module::{SEARCH_NAMES, search_setting};
pub use synonyms::{SYNONYMS, usual_name};

/// The options of Redis that were given, and have no setting of their own here. Other crates
/// cannot read their values: an option with an effect is a row of `table.rs`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RedisOptions {
    /// The values by the names of [`options()`].
    given: BTreeMap<&'static str, String>,
    /// Commands with their new names. An empty name removes a command.
    pub renamed_commands: Vec<(String, String)>,
    /// What was read in another way than it was written, for the log.
    pub notes: Vec<String>,
}

impl RedisOptions {
    /// The value of an option, or its default.
    pub(crate) fn get(&self, option: &RedisOption) -> &str {
        self.given.get(option.name).map_or(option.default, String::as_str)
    }

    pub(crate) fn set(&mut self, option: &RedisOption, value: String) {
        self.given.insert(option.name, value);
    }

    /// The options with another value than the default, but without effect.
    pub fn without_effect(&self) -> impl Iterator<Item = &'static str> {
        options().filter(|option| self.get(option) != option.default).map(|option| option.name)
    }

    /// The options whose values differ.
    pub(super) fn differing(&self, other: &RedisOptions) -> Vec<&'static str> {
        let differs = |option: &&RedisOption| self.get(option) != other.get(option);
        options().filter(differs).map(|option| option.name).collect()
    }
}

impl fmt::Debug for RedisOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A value can be a password.
        f.debug_set().entries(self.given.keys()).finish()
    }
}
