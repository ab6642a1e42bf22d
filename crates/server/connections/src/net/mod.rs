//! Networking types shared by the workers and the rest of the server: sockets, TLS, output buffers
//! and worker inboxes. Connections, messages and replies flow as follows:
//!
//! ```text
//!  listener ─ accept ─▶ the worker with the fewest connections ─▶ socket
//!  background job, publisher or other node ─ message ─▶ worker's inbox ─▶ worker
//!  command ─ reply ─▶ output buffer (held until the write batch completes) ─▶ socket
//! ```

mod cold_reads;
pub mod handle;
pub mod listener;
mod output;
mod peer_requests;
#[cfg(test)]
mod queue_tests;
mod shared_parts;
pub mod socket;
mod tls_socket;
mod transfer;
pub mod tunnel;
mod waits;
#[cfg(feature = "simulated-cluster")]
mod wire;
pub(crate) mod workers;

pub use cold_reads::ColdReadDetector;
pub use handle::{JobCompletion, WorkerHandle, WorkerMessage};
pub use output::OutputBuffer;
pub use peer_requests::{PeerReplies, PeerRequests};
pub use socket::has_peer_closed;
pub use transfer::{ChunkPollResult, ChunkReceiver};
pub use workers::Workers;
#[cfg(feature = "simulated-cluster")]
pub use {socket::Socket, wire::SimulatedClientSocket, wire::SimulatedSocket};
