//! Reads `redis-server` configuration: the options of Redis 7, Redis 8 and Valkey, from a file or
//! the command line.
//!
//! ```text
//!  redis.conf, includes ─┐                       ┌─▶ a native setting or its alias
//!    standard input (-) ─┼─▶ lines ─▶ directives ┼─▶ an ignored option, stored for CONFIG GET
//!       --option value  ─┘                       └─▶ include, user, rename-command
//! ```
//!
//! Any option that Redis accepts and that is harmless here is accepted with the same bounds. A
//! value that would change replies is either honored or rejected, and never ignored.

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

pub use arguments::{RedisArguments, RedisInvocation, SENTINEL_UNSUPPORTED_MESSAGE};
pub use load::{Directive, load};
pub use options::{RedisOption, find_option, ignored_option_groups, options};
pub use restricted::{RESTRICTED, unsupported_values};
pub use rewrite::rewrite_redis_conf;
pub use search_module::{SEARCH_NAMES, search_setting};
pub use synonyms::{SYNONYMS, canonical_name};

/// The configured Redis options that have no equivalent setting here. Their values are private to
/// this crate, because any option that has an effect belongs in `table.rs`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RedisOptions {
    /// The configured values, keyed by the names in [`options()`].
    given: BTreeMap<&'static str, String>,
    /// Pairs of old and new command names from `rename-command`. An empty new name disables the
    /// command.
    pub renamed_commands: Vec<(String, String)>,
    /// Messages to log about settings that were not applied exactly as written.
    pub notes: Vec<String>,
}

impl RedisOptions {
    /// Returns the configured value of `option`, or its default.
    pub(crate) fn get(&self, option: &RedisOption) -> &str {
        self.given.get(option.name).map_or(option.default, String::as_str)
    }

    pub(crate) fn set(&mut self, option: &RedisOption, value: String) {
        self.given.insert(option.name, value);
    }

    /// Returns the names of the options that are set to a non-default value but have no effect.
    pub fn ignored_options(&self) -> impl Iterator<Item = &'static str> {
        options().filter(|option| self.get(option) != option.default).map(|option| option.name)
    }

    /// Returns the names of the options whose values differ from those in `other`.
    pub(super) fn changed_option_names(&self, other: &RedisOptions) -> Vec<&'static str> {
        let differs = |option: &&RedisOption| self.get(option) != other.get(option);
        options().filter(differs).map(|option| option.name).collect()
    }
}

impl fmt::Debug for RedisOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Show only the names, because a value can be a password.
        f.debug_set().entries(self.given.keys()).finish()
    }
}
