//! Client connections: sockets, per-connection state, and push messages.
//!
//! Each connection is served by one worker thread, but other threads also need to interact with it,
//! for example to answer `CLIENT LIST` or to deliver a published message. The state of a connection
//! is therefore split in two. The worker owns its `Session`, while a shared `Client` exposes the
//! parts that other threads may inspect. To act on a connection, another thread sends a message to
//! the worker's inbox.
//!
//! This crate runs neither commands nor an event loop, and does not depend on the server. A session
//! changes only through its own methods, which also keep the shared `Client` up to date.
//!
//! Each module depends only on those listed below it.
//!
//! | module | contents |
//! |---|---|
//! | [`notify`] | Pub/Sub, keyspace events, cache invalidations, `MONITOR` |
//! | [`session`] | the state of a connection between commands |
//! | [`net`] | sockets, buffered replies, messages to workers |
//! | [`stats`] | command statistics |
//! | [`clients`] | connection state shared with other threads; push messages |

#![allow(missing_docs, reason = "only the server uses this crate")]

pub mod clients;
pub mod net;
pub mod notify;
pub mod session;
pub mod stats;
