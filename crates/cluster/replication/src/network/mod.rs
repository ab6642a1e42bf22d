//! Requests between nodes, over gRPC. The messages are defined in `proto/peer.proto`.
//!
//! | file | content |
//! |---|---|
//! | `peers.rs` | three connections to each peer |
//! | `link.rs` | one stream that carries the requests of all shards |
//! | `pipe.rs` | messages of the layer above, in both directions |
//! | `listener.rs` | the server: answers the requests of peers |
//! | `join_request.rs` | the request of a new node to join a cluster |
//! | `probe.rs` | checks that a new node accepts connections |
//! | `diagnosis.rs` | classifies the error of a failed call |
//! | `traffic.rs` | counts the bytes of replication |
//! | `wire.rs` | conversion between protobuf messages and the types of Raft |
//! | `codec.rs` | a checksum behind each message |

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
