//! Tests the server's replies at the protocol level: to the `redis` crate, to users with limited
//! permissions, and to malformed requests.

mod clients;
mod decoders;
mod keys;
mod malformed_values;
