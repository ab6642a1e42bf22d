//! Proof that both ends of a connection know the cluster's secret.
//!
//! ```text
//!  caller                                             called node
//!    │ ═════════════════ TLS 1.3 ═════════════════════ │  both derive the same channel key
//!    │ ── HMAC-SHA-256(secret, "caller" channel key) ▶ │  checked before anything else is read
//!    │ ◀ HMAC-SHA-256(secret, "called" channel key) ── │  32 zero bytes if the caller's is wrong
//!    │ ═════════════════ HTTP/2 ══════════════════════ │
//! ```
//!
//! The channel key is exported from the TLS session (RFC 5705, RFC 9266), so it differs on every
//! connection. A recorded proof is not valid on any other connection. An attacker between two nodes
//! cannot relay a proof either: its connections to the two nodes are separate sessions with
//! different keys.
//!
//! A node that has [several secrets](crate::security::secret) accepts a proof of any of them, and
//! answers with a proof of the same one.

use std::io;

use hmac::{Hmac, Mac};
use rustls::ConnectionCommon;
use sha2::Sha256;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::{client, server};

use crate::security::identity::PeerRejection;
use crate::security::secret::{Key, Secret};

/// Length in bytes of the HMAC with which a node proves that it knows the cluster secret.
const PROOF_LENGTH: usize = 32;
/// The response sent to a caller whose proof is wrong.
const REFUSED: [u8; PROOF_LENGTH] = [0; PROOF_LENGTH];
/// The label under which the channel key is exported (RFC 5705).
const LABEL: &[u8] = b"EXPORTER-aryavarth-peer";

impl Key {
    fn proof(&self, end: End, channel: &[u8; 32]) -> Hmac<Sha256> {
        let mut mac = self.mac();
        mac.update(match end {
            End::Caller => b"caller",
            End::Called => b"called",
        });
        mac.update(channel);
        mac
    }
}

/// Which side of a connection is proving that it knows the cluster secret. A proof made by one side
/// is not valid for the other.
#[derive(Clone, Copy)]
enum End {
    Caller,
    Called,
}

/// Sends this node's proof of the secret to the called node, and verifies the proof that it sends
/// back.
///
/// # Errors
/// Returns an [`io::Error`] wrapping [`PeerRejection::WrongSecret`] if the secrets differ, or the
/// underlying error if the connection breaks.
pub(crate) async fn authenticate_as_client(
    stream: &mut client::TlsStream<TcpStream>,
    secret: &Key,
) -> io::Result<()> {
    let channel = channel_key(stream.get_ref().1)?;
    let proof = secret.proof(End::Caller, &channel).finalize().into_bytes();
    let sent = async {
        stream.write_all(&proof).await?;
        stream.flush().await
    };
    let sent = sent.await;
    let mut answer = [0; PROOF_LENGTH];
    // Read even if sending failed, because a node sends the reason before it closes the connection.
    stream.read_exact(&mut answer).await?;
    sent?;
    verify(&secret.proof(End::Called, &channel), &answer)
}

/// Verifies the caller's proof of the secret and responds with this node's own proof.
pub(crate) async fn authenticate_as_server(
    stream: &mut server::TlsStream<TcpStream>,
    secret: &Secret,
) -> io::Result<()> {
    let channel = channel_key(stream.get_ref().1)?;
    let mut claimed = [0; PROOF_LENGTH];
    stream.read_exact(&mut claimed).await?;
    let keys = secret.keys();
    let proven =
        keys.iter().find(|key| verify(&key.proof(End::Caller, &channel), &claimed).is_ok());
    let answer = match proven {
        Some(key) => key.proof(End::Called, &channel).finalize().into_bytes().into(),
        None => REFUSED,
    };
    stream.write_all(&answer).await?;
    stream.flush().await?;
    proven.map(drop).ok_or_else(wrong_secret_error)
}

pub(crate) fn wrong_secret_error() -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, PeerRejection::WrongSecret)
}

fn verify(expected: &Hmac<Sha256>, claimed: &[u8; PROOF_LENGTH]) -> io::Result<()> {
    // `verify_slice` compares in constant time.
    let verified = expected.clone().verify_slice(claimed);
    verified.map_err(|_| wrong_secret_error())
}

fn channel_key<Data>(session: &ConnectionCommon<Data>) -> io::Result<[u8; 32]> {
    session.export_keying_material([0; 32], LABEL, None).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_holds_for_one_end_of_one_connection_and_one_secret() {
        let keys = Secret::new("open sesame").keys();
        let secret = &keys[0];
        let proof: [u8; 32] = secret.proof(End::Caller, &[1; 32]).finalize().into_bytes().into();
        assert!(verify(&secret.proof(End::Caller, &[1; 32]), &proof).is_ok());
        for other in [
            secret.proof(End::Called, &[1; 32]),
            secret.proof(End::Caller, &[2; 32]),
            Secret::new("open barley").keys()[0].proof(End::Caller, &[1; 32]),
        ] {
            let error = verify(&other, &proof).unwrap_err();
            assert_eq!(PeerRejection::from_io_error(&error), Some(PeerRejection::WrongSecret));
        }
    }
}
