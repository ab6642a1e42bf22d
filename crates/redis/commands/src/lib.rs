//! The Redis commands that operate on data types, organized by the command groups of the Redis
//! documentation.
//!
//! Each command is a function that receives a [`Context`](aryavarth_keyspace::Context), its
//! arguments and a reply buffer, and either writes the reply or returns an error. `HDEL`, for
//! example, asks the context for a handle to the hash, removes the fields, and replies with their
//! count. The handle takes care of the storage format, replication and keyspace events.
//!
//! This crate depends on neither the server nor the write path, so a command cannot access a
//! socket, a session or a write queue.
//!
//! To add a command, add an entry to the `COMMANDS` list of the relevant file, and write its
//! handler below that list. A new file also needs an entry in [`FAMILIES`].

#![allow(missing_docs, reason = "only the server uses this crate")]

mod bitmap;
mod bloom;
pub mod counts;
pub mod database;
pub mod definition;
mod element_scan;
mod generic;
mod geo;
mod hash;
pub mod help;
mod hyperloglog;
mod json;
pub mod keywords;
mod list;
mod random_elements;
mod set;
mod sorted_set;
mod stream;
mod string;
mod suggestions;
#[cfg(test)]
mod tests;

use aryavarth_keyspace::handles::context::Handler;

use self::definition::{CommandGroup, family};
use self::generic::{dump, expiry, keyspace, object, random_key, rename, scan, sort};
use self::list::{items, lpos, moves};
use self::string::{bounded, compare, counters, lcs, substrings, whole};

/// All families of data type commands, in the order in which `COMMAND` and `ACL CAT` list them.
pub const FAMILIES: &[CommandGroup<Handler>] = &[
    family("string", "string", whole::COMMANDS),
    family("string", "string", substrings::COMMANDS),
    family("string", "string", counters::COMMANDS),
    family("string", "string", bounded::COMMANDS),
    family("string", "string", lcs::COMMANDS),
    family("string", "string", compare::COMMANDS),
    family("bitmap", "bitmap", bitmap::COMMANDS),
    family("list", "list", items::COMMANDS),
    family("list", "list", lpos::COMMANDS),
    family("list", "list", moves::COMMANDS),
    family("stream", "stream", stream::entries::COMMANDS),
    family("stream", "stream", stream::deletion::COMMANDS),
    family("stream", "stream", stream::read::COMMANDS),
    family("stream", "stream", stream::groups::COMMANDS),
    family("stream", "stream", stream::pending::COMMANDS),
    family("stream", "stream", stream::claims::COMMANDS),
    family("stream", "stream", stream::release::COMMANDS),
    family("stream", "stream", stream::producers::COMMANDS),
    family("stream", "stream", stream::info::COMMANDS),
    family("hash", "hash", hash::read::COMMANDS),
    family("hash", "hash", hash::write::COMMANDS),
    family("hash", "hash", hash::expiry::COMMANDS),
    family("hash", "hash", hash::lifetime::COMMANDS),
    family("hash", "hash", hash::import::COMMANDS),
    family("set", "set", set::members::COMMANDS),
    family("set", "set", set::random::COMMANDS),
    family("set", "set", set::algebra::COMMANDS),
    family("sorted-set", "sortedset", sorted_set::members::COMMANDS),
    family("sorted-set", "sortedset", sorted_set::ranges::COMMANDS),
    family("sorted-set", "sortedset", sorted_set::bounds::COMMANDS),
    family("sorted-set", "sortedset", sorted_set::algebra::COMMANDS),
    family("sorted-set", "sortedset", sorted_set::pops::COMMANDS),
    family("sorted-set", "sortedset", sorted_set::moves::COMMANDS),
    family("sorted-set", "sortedset", sorted_set::browse::COMMANDS),
    family("geo", "geo", geo::points::COMMANDS),
    family("geo", "geo", geo::radius::COMMANDS),
    family("geo", "geo", geo::search::COMMANDS),
    family("hyperloglog", "hyperloglog", hyperloglog::COMMANDS),
    family("bf", "bloom", bloom::COMMANDS),
    family("json", "json", json::COMMANDS),
    family("search", "search", suggestions::COMMANDS),
    family("generic", "keyspace", keyspace::COMMANDS),
    family("generic", "keyspace", expiry::COMMANDS),
    family("generic", "keyspace", rename::COMMANDS),
    family("generic", "keyspace", scan::COMMANDS),
    family("generic", "keyspace", random_key::COMMANDS),
    family("generic", "keyspace", object::COMMANDS),
    family("generic", "keyspace", dump::COMMANDS),
    family("generic", "set sortedset list dangerous", sort::COMMANDS),
];
