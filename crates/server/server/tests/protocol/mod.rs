//! What clients get for their requests: those of the `redis` crate, of users with few permissions, malformed ones.

mod clients;
mod decoders;
mod keys;
mod malformed_values;
