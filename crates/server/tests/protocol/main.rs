//! What clients get for their requests: those of the `redis` crate, of users with few permissions, malformed ones.
#![allow(clippy::unwrap_used, reason = "a test may stop at the first surprise")]
#![allow(clippy::disallowed_methods, reason = "the tests look at files and clocks from outside")]

mod clients;
mod decoders;
#[path = "../support/embedded.rs"]
mod embedded;
mod keys;
mod malformed_values;
