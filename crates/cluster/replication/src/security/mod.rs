//! Encryption and authentication of connections between nodes.
//!
//! ```text
//!  TCP ─▶ TLS ─▶ proof of the cluster's secret ─▶ HTTP/2, with the caller's identity in each request
//! ```
//!
//! | file | content |
//! |---|---|
//! | `tls.rs` | TLS with certificates, or with a random key |
//! | `secret.rs` | the cluster's secret, or several during a rotation |
//! | `handshake.rs` | proof that both nodes know the cluster's secret |
//! | `connection.rs` | opens encrypted connections |
//! | `acceptor.rs` | accepts connections and limits the unauthenticated ones |
//! | `identity.rs` | the cluster, node and incarnation of a peer, and reasons for rejecting it |

pub(crate) mod acceptor;
pub(crate) mod connection;
pub(crate) mod handshake;
pub(crate) mod identity;
pub(crate) mod secret;
pub(crate) mod tls;
