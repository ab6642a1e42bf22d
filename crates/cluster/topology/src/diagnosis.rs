//! The reasons why one node cannot connect to another.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What a node found when it tried to connect to the peer address of another node.
///
/// A cause carries no text, so nothing that the process at that address sends can appear in the
/// status. The variants are ordered from the most informative to the least, and if nodes find
/// different causes, the status shows the first one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnreachableCause {
    /// The process belongs to no cluster, because its data directory is empty.
    NoCluster,
    /// The process belongs to a different cluster.
    AnotherCluster,
    /// The process is a different node of this cluster.
    AnotherNode,
    /// The process has the expected node id, but not that node's data directory.
    AnotherDirectory,
    /// The called node knows the observer at another address, and has no confirmation of a move.
    AddressNotConfirmed,
    /// The two nodes have no cluster secret in common.
    WrongSecret,
    /// The two releases use different versions of the peer protocol.
    IncompatibleRelease,
    /// Only one of the two nodes uses peer certificates.
    TlsMismatch,
    /// The certificate of the called node has expired, or is not valid yet.
    CertificateExpired,
    /// The certificate of the called node has an unknown authority, or names another address.
    CertificateRejected,
    /// The called node considers the observer's certificate expired, or not valid yet.
    ObserverCertificateExpired,
    /// The called node does not trust the observer's certificate.
    ObserverCertificateRejected,
    /// The process does not speak the peer protocol.
    NotANode,
    /// The node accepts connections, but its heartbeats do not arrive.
    NoHeartbeats,
    /// The machine refuses the connection, because no process listens at the address.
    ConnectionRefused,
    /// The attempt timed out, or there is no route to the machine.
    NoAnswer,
    /// The connection failed in another way, or a newer release has reported the cause.
    #[serde(other)]
    Unknown,
}

impl UnreachableCause {
    /// Returns whether the node is running, and a correction of settings or certificates brings it
    /// back. Such a node should be neither removed nor recovered from.
    pub fn is_misconfiguration(self) -> bool {
        matches!(
            self,
            UnreachableCause::WrongSecret
                | UnreachableCause::IncompatibleRelease
                | UnreachableCause::TlsMismatch
                | UnreachableCause::CertificateExpired
                | UnreachableCause::CertificateRejected
                | UnreachableCause::ObserverCertificateExpired
                | UnreachableCause::ObserverCertificateRejected
        )
    }
}

/// Writes the name that the cause has in JSON and in the labels of metrics.
impl fmt::Display for UnreachableCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Why `observer` cannot exchange messages with `node`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    pub node: u64,
    pub cause: UnreachableCause,
    /// The node that made the connection attempt.
    pub observer: u64,
}
