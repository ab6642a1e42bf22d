//! Commands without a server: what they read and write. The golden scripts of the server check their replies.

mod batch_limits;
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
