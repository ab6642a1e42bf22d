//! Tests that run commands without a server to check what they read and write. Replies are covered
//! by the server's golden scripts.

mod batch_limits;
mod bulk;
mod chunks;
mod client;
mod copies;
mod documents;
mod elements;
mod ends;
mod expiring_fields;
mod large_lists;
mod models;
mod named;
mod stepped_log;
mod stream_pieces;
mod strings;
mod work;
