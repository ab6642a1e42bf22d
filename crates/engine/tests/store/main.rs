//! Integration tests that use the store through its public API, as an application would.
#![allow(missing_docs, reason = "the names say what is tested")]
#![allow(clippy::unwrap_used, reason = "a test may stop at the first surprise")]
#![allow(clippy::disallowed_methods, reason = "the tests look at files and clocks from outside")]

mod async_writes;
mod basics;
mod beside_writer;
mod changes;
mod compression;
mod concurrency;
mod conditions;
mod decoders;
mod deleted_files;
mod durable_commit;
mod expired_stays_expired;
mod fixtures;
mod keyspaces;
mod kill;
mod links;
mod long_neighbours;
mod memory_budget;
mod model;
mod ordered;
mod panics;
mod read_only;
mod sections;
mod short_visits;
mod snapshots;
mod tags;
mod transactions;
mod types;
mod whole_batches;
