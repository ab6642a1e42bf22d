//! The reasons why one node cannot connect to another.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The reason why a node could not connect to another node's peer address.
///
/// A cause contains no free-form text, so the remote process cannot inject anything into the
/// cluster status. The variants are ordered from most to least informative, and if nodes report
/// different causes, the status shows the first.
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
    /// The remote node expects the connecting node at a different address, and the address change
    /// has not been confirmed.
    AddressNotConfirmed,
    /// The two nodes have no cluster secret in common.
    WrongSecret,
    /// The two releases use different versions of the peer protocol.
    IncompatibleRelease,
    /// Only one of the two nodes uses peer certificates.
    TlsMismatch,
    /// The certificate of the called node has expired, or is not valid yet.
    CertificateExpired,
    /// The remote node's certificate was issued by an unknown CA or for a different address.
    CertificateRejected,
    /// The remote node considers the connecting node's certificate expired or not yet valid.
    ObserverCertificateExpired,
    /// The remote node does not trust the connecting node's certificate.
    ObserverCertificateRejected,
    /// The process does not speak the peer protocol.
    NotANode,
    /// The node accepts connections, but its heartbeats do not arrive.
    NoHeartbeats,
    /// The machine refuses the connection, because no process listens at the address.
    ConnectionRefused,
    /// The attempt timed out, or there is no route to the machine.
    NoAnswer,
    /// The connection failed for another reason, or a newer release reported a cause that this one
    /// does not know.
    #[serde(other)]
    Unknown,
}

impl UnreachableCause {
    /// Returns whether the node is running and only needs its settings or certificates fixed. In
    /// that case, the operator should neither remove the node nor force a recovery.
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

/// Formats the cause as it appears in JSON and in metric labels.
impl fmt::Display for UnreachableCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Why `observer` cannot exchange messages with `node`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionDiagnosis {
    pub node: u64,
    pub cause: UnreachableCause,
    /// The node that made the connection attempt.
    pub observer: u64,
}
