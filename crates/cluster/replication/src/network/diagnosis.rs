//! Determines why a call to a peer has failed, from the types and headers of its error.

use std::io;

use aryavarth_topology::status::UnreachableCause;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status, TimeoutExpired};

use crate::network::peers::error_chain;
use crate::security::identity::PeerRejection;
use crate::security::tls::TlsFailure;

/// The header that marks responses from a process that does not belong to any cluster yet.
const NO_CLUSTER_HEADER: &str = "aryavarth-no-cluster";

/// Returns the status with which a process that has not joined a cluster responds to peers. This is
/// not a [`PeerRejection`], because the process may become a node at any time and callers should
/// retry.
pub(crate) fn not_in_cluster_status() -> Status {
    let mut status = Status::unavailable("the process at this address belongs to no cluster yet");
    status.metadata_mut().insert(NO_CLUSTER_HEADER, MetadataValue::from_static("1"));
    status
}

/// Classifies the error of a call.
pub(crate) fn classify_status(status: &Status) -> UnreachableCause {
    match PeerRejection::from_status(status) {
        // The peer rejects the caller's data directory, which does not indicate a problem with the
        // peer itself.
        Some(PeerRejection::AnotherIncarnation) => return UnreachableCause::Unknown,
        Some(refusal) => return classify_rejection(refusal),
        None => {}
    }
    if status.metadata().contains_key(NO_CLUSTER_HEADER) {
        return UnreachableCause::NoCluster;
    }
    if status.code() == Code::Unimplemented {
        return UnreachableCause::NotANode;
    }
    let classify = |error: &(dyn std::error::Error + 'static)| match error.downcast_ref() {
        Some(error) => cause_of_io_error(error),
        None => error.is::<TimeoutExpired>().then_some(UnreachableCause::NoAnswer),
    };
    error_chain(status).find_map(classify).unwrap_or(UnreachableCause::Unknown)
}

pub(crate) fn classify_rejection(rejection: PeerRejection) -> UnreachableCause {
    match rejection {
        PeerRejection::NoIdentity => UnreachableCause::NotANode,
        PeerRejection::AnotherProtocol => UnreachableCause::IncompatibleRelease,
        PeerRejection::AnotherCluster => UnreachableCause::AnotherCluster,
        PeerRejection::WrongSecret => UnreachableCause::WrongSecret,
        PeerRejection::AnotherIncarnation => UnreachableCause::AnotherDirectory,
        PeerRejection::AnotherAddress => UnreachableCause::AddressNotConfirmed,
        PeerRejection::WrongNode => UnreachableCause::AnotherNode,
    }
}

fn cause_of_io_error(error: &io::Error) -> Option<UnreachableCause> {
    if let Some(refusal) = PeerRejection::from_io_error(error) {
        return Some(classify_rejection(refusal));
    }
    if let Some(failure) = error.get_ref().and_then(|inner| inner.downcast_ref::<TlsFailure>()) {
        return Some(failure.cause());
    }
    match error.kind() {
        io::ErrorKind::ConnectionRefused => Some(UnreachableCause::ConnectionRefused),
        io::ErrorKind::TimedOut
        | io::ErrorKind::HostUnreachable
        | io::ErrorKind::NetworkUnreachable => Some(UnreachableCause::NoAnswer),
        _ => None,
    }
}
