//! Messages with which a process asks the cluster to accept it at a peer address.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// A process's assertion that it is a particular node and listens at a particular peer address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressClaim {
    pub cluster: u64,
    pub node: u64,
    pub incarnation: u64,
    pub peer: SocketAddr,
    /// Whether the process's data directory records a different address for the node.
    pub has_moved: bool,
}

/// The decision of a member on an [`AddressClaim`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClaimVerdict {
    /// The member accepts that the process is the node it claims to be. The response carries the
    /// member's own identity and address, which may have changed as well.
    Accepted(AddressClaim),
    /// The member has no evidence that the process is the node that it claims to be, or the member
    /// still receives that node's heartbeats from another address.
    Unconfirmed {
        /// The peer address that the responding member has on record for the node, or `None` if the
        /// node was removed.
        registered: Option<String>,
        /// The client address of the responding member. An operator can connect to this address to
        /// confirm the address claim.
        member: String,
    },
    /// The process claims the identity of the member that is responding, so it is a duplicate.
    Duplicate {
        /// The peer address of the member.
        running_at: String,
    },
    /// The node was removed from the cluster. The text says what to do with its directory.
    Removed(String),
}
