//! Communication between nodes over gRPC. The messages are defined in `proto/peer.proto`.
//!
//! | file | content |
//! |---|---|
//! | `peers.rs` | maintains three connections to each peer |
//! | `link.rs` | multiplexes the requests of all shards over one stream |
//! | `pipe.rs` | bidirectional message streams for the layer above |
//! | `listener.rs` | the server that handles requests from peers |
//! | `join_request.rs` | a new node's request to join a cluster |
//! | `probe.rs` | checks that a new node accepts connections |
//! | `diagnosis.rs` | classifies the error of a failed call |
//! | `traffic.rs` | counts replication traffic in bytes |
//! | `wire.rs` | converts between protobuf messages and Raft types |
//! | `codec.rs` | appends a checksum to each message |

pub(crate) mod codec;
pub(crate) mod diagnosis;
pub(crate) mod join_request;
pub(crate) mod link;
pub(crate) mod listener;
pub(crate) mod peers;
pub(crate) mod pipe;
pub(crate) mod probe;
pub(crate) mod traffic;
pub(crate) mod wire;
