//! The cluster's secret, and the file that holds it.
//!
//! A node normally has one secret. While the operator rotates it, the file lists the new secret
//! and the old one, separated by a line of three dashes:
//!
//! ```text
//!  the new secret
//!  ---
//!  the old secret
//! ```
//!
//! A line break alone does not separate secrets, because generators wrap long output, and a binary
//! secret may contain any byte. Each fragment would otherwise become a weak secret of its own.
//!
//! # Invariant
//! Two nodes can connect if they have any secret in common, whatever its position in their files:
//! the called node accepts all of its secrets, and the caller tries its own in order.

use std::fmt;
use std::sync::Arc;

use hmac::{Hmac, Mac};
use parking_lot::RwLock;
use sha2::Sha256;

/// The line between two secrets in a file.
const SEPARATOR: &[u8] = b"---";
/// Maximum number of secrets in a file. Each one that a peer rejects costs a TLS handshake.
const MAX_SECRETS: usize = 4;

/// The secrets by which a node recognizes the other nodes of its cluster. All clones of this value
/// share the same secrets, so [`replace`](Secret::replace) affects every later connection. The
/// secrets are never printed.
#[derive(Clone)]
pub struct Secret(Arc<RwLock<Arc<[Key]>>>);

/// A single cluster secret, used as an HMAC key.
pub(crate) struct Key(Vec<u8>);

/// The reason why a secret file could not be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSecret {
    #[error("no secret is in it; make one with: openssl rand -base64 32")]
    Empty,
    #[error("a line `---` must have a secret before it and another one after it")]
    StraySeparator,
    #[error("it has more than {MAX_SECRETS} secrets; remove those that no node uses any more")]
    TooMany,
}

impl Key {
    /// Returns a new HMAC keyed with this secret.
    pub(crate) fn mac(&self) -> Hmac<Sha256> {
        Hmac::new_from_slice(&self.0).expect("HMAC takes keys of any length")
    }
}

impl Secret {
    /// Creates a single secret from these bytes.
    pub fn new(bytes: impl Into<Vec<u8>>) -> Secret {
        Secret::from_keys(vec![Key(bytes.into())])
    }

    /// Parses the contents of a secret file. Whitespace around each secret is ignored.
    ///
    /// # Errors
    /// Fails if a secret is empty or the file contains too many secrets.
    pub fn parse(content: &[u8]) -> Result<Secret, InvalidSecret> {
        let lines: Vec<&[u8]> = content.split_inclusive(|byte| *byte == b'\n').collect();
        let sections = lines.split(|line| line.trim_ascii() == SEPARATOR);
        let keys: Vec<Key> = sections.map(|it| Key(it.concat().trim_ascii().to_vec())).collect();
        let has_empty = keys.iter().any(|key| key.0.is_empty());
        match keys.len() {
            1 if has_empty => Err(InvalidSecret::Empty),
            _ if has_empty => Err(InvalidSecret::StraySeparator),
            count if count > MAX_SECRETS => Err(InvalidSecret::TooMany),
            _ => Ok(Secret::from_keys(keys)),
        }
    }

    fn from_keys(keys: Vec<Key>) -> Secret {
        Secret(Arc::new(RwLock::new(keys.into())))
    }

    /// Makes new connections use the secrets of `other`. Open connections are not affected.
    pub fn replace(&self, other: &Secret) {
        let keys = other.keys();
        *self.0.write() = keys;
    }

    /// Returns whether the cluster has no secret, so that any process passes the handshake.
    pub fn is_empty(&self) -> bool {
        self.min_key_len() == 0
    }

    /// Returns the length of the shortest secret in bytes.
    pub fn min_key_len(&self) -> usize {
        self.keys().iter().map(|key| key.0.len()).min().unwrap_or(0)
    }

    /// Returns a short hash of each secret, in file order, so that nodes can check whether their
    /// secrets match. Reveal the hashes only to other nodes, because a weak secret could be guessed
    /// from its hash.
    pub fn fingerprints(&self) -> Vec<u32> {
        let fingerprint = |key: &Key| {
            let hash = key.mac().chain_update(b"fingerprint").finalize().into_bytes();
            u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])
        };
        self.keys().iter().map(fingerprint).collect()
    }

    /// Returns the secrets in the order of the file. There is at least one.
    pub(crate) fn keys(&self) -> Arc<[Key]> {
        Arc::clone(&self.0.read())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}
