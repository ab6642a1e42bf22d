//! The connections of a server: their sockets and their state, and what clients are sent without a
//! request. It runs no commands and no event loop, and cannot name the server.
//!
//! Each module uses only those below it.
//!
//! | module | contents |
//! |---|---|
//! | [`notify`] | channels, keyspace events, invalidations, `MONITOR` |
//! | [`session`] | the state of a connection between commands |
//! | [`net`] | sockets, replies that wait, messages to workers |
//! | [`stats`] | statistics of the commands that clients send |
//! | [`clients`] | what other threads can read about a connection; messages for it |

#![allow(missing_docs, reason = "only the server uses this crate")]

pub mod clients;
pub mod net;
pub mod notify;
pub mod session;
pub mod stats;
