//! The configurable size thresholds at which Redis switches a collection to another encoding.
//!
//! `OBJECT ENCODING` reports encodings according to these limits, and raising them delays splitting
//! a value into elements.

use std::sync::LazyLock;

use aryavarth_settings::{Bytes, Config};
use aryavarth_types::rdb::Object;
use aryavarth_types::types::ValueType;

static DEFAULTS: LazyLock<Limits> = LazyLock::new(|| Limits::of(&Config::default()));

#[derive(PartialEq)]
struct Limits {
    hash: Listpack,
    set: Listpack,
    sorted_set: Listpack,
    integers: usize,
    list: i32,
}

/// The maximum number of entries in a listpack, and the maximum length of each entry.
#[derive(PartialEq)]
struct Listpack(usize, Bytes);

impl Limits {
    fn of(config: &Config) -> Limits {
        Limits {
            hash: Listpack(config.hash_max_listpack_entries, config.hash_max_listpack_value),
            set: Listpack(config.set_max_listpack_entries, config.set_max_listpack_value),
            sorted_set: Listpack(config.zset_max_listpack_entries, config.zset_max_listpack_value),
            integers: config.set_max_intset_entries,
            list: config.list_max_listpack_size,
        }
    }
}

impl Listpack {
    fn holds(&self, count: usize, longest: Option<usize>) -> bool {
        count <= self.0 && longest.unwrap_or_default() <= self.1.to_usize()
    }
}

/// Returns whether all encoding limits have their default values. The encoding stored with each
/// value was computed from these defaults.
pub(in crate::handles) fn has_default_encoding_limits(config: &Config) -> bool {
    Limits::of(config) == *DEFAULTS
}

/// Returns whether the configured limits make Redis preserve insertion order in larger collections
/// than it does by default. Such collections keep their order here only while they are stored as a
/// single record.
pub(in crate::handles) fn exceeds_default_listpack_limits(
    config: &Config,
    value_type: ValueType,
) -> bool {
    let limits = Limits::of(config);
    let default = &*DEFAULTS;
    let is_raised =
        |own: &Listpack, default: &Listpack| !default.holds(own.0, Some(own.1.to_usize()));
    match value_type {
        ValueType::Hash => is_raised(&limits.hash, &default.hash),
        ValueType::Set => is_raised(&limits.set, &default.set),
        _ => false,
    }
}

/// Returns a collection's encoding under the current limits. `stored` is its encoding under the
/// default limits.
pub(in crate::handles) fn effective_encoding(
    config: &Config,
    stored: &'static str,
    object: &Object,
) -> &'static str {
    let limits = Limits::of(config);
    match object {
        Object::Hash(fields) if stored.starts_with("listpack") => {
            let longest = fields.iter().map(|field| field.name.len().max(field.value.len()));
            if limits.hash.holds(fields.len(), longest.max()) { stored } else { "hashtable" }
        }
        Object::Set(members) if stored == "intset" && members.len() <= limits.integers => stored,
        Object::Set(members) if stored != "hashtable" => {
            let longest = members.iter().map(Vec::len).max();
            if limits.set.holds(members.len(), longest) { "listpack" } else { "hashtable" }
        }
        Object::SortedSet(members) if stored == "listpack" => {
            let longest = members.iter().map(|(member, _)| member.len()).max();
            if limits.sorted_set.holds(members.len(), longest) { stored } else { "skiplist" }
        }
        Object::List(items) if stored == "listpack" => {
            let size: usize = items.iter().map(|item| item.len() + 2).sum();
            let is_small = match i64::from(limits.list) {
                entries @ 0.. => items.len() as i64 <= entries.max(1),
                // Negative limits are size classes, from -1 for 4 KiB to -5 for 64 KiB.
                class => size <= 2048 << class.unsigned_abs().min(5),
            };
            if is_small { stored } else { "quicklist" }
        }
        _ => stored,
    }
}
