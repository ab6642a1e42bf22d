//! Connects to whichever of several nodes responds first. Attempts are staggered and run
//! concurrently, so an unresponsive node causes only a short delay.
//!
//! ```text
//!  node 1   tried first            ─▶ never replies (frozen or partitioned) ─▶ warning
//!  node 2   tried after HEAD_START ─▶ replies ─▶ this connection is used
//! ```

use std::collections::BTreeMap;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use super::endpoint::Endpoint;
use super::link::ServerConnection;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// How long to wait for a node before also trying the next one.
const HEAD_START: Duration = Duration::from_secs(1);

pub(super) struct ConnectRaceResult {
    pub link: ServerConnection,
    /// Addresses of the other nodes that were tried but have not responded yet.
    pub silent: Vec<String>,
}

/// Connects to the first of `endpoints` to respond, using staggered attempts. Fails with
/// [`Exit::Unreachable`] if none responds, and with [`Exit::Refused`] if one rejects the
/// credentials.
pub(super) fn connect_to_any(endpoints: Vec<Endpoint>) -> Result<ConnectRaceResult> {
    let (sender, answers) = channel();
    let mut endpoints = endpoints.into_iter().enumerate();
    let mut silent = BTreeMap::new();
    let mut failure = Failure::new(Exit::Unreachable, "no server to connect to");
    loop {
        if let Some((number, endpoint)) = endpoints.next() {
            silent.insert(number, endpoint.address.to_string());
            let sender = sender.clone();
            // The thread is detached, so a losing attempt may keep running until the process exits.
            std::thread::spawn(move || {
                // The receiver is gone if another node answered first.
                let _ = sender.send((number, ServerConnection::open(&endpoint)));
            });
        } else if silent.is_empty() {
            return Err(failure);
        }
        // Once every attempt has started, it is safe to wait indefinitely, because each has its own
        // timeout.
        let timeout = if endpoints.len() > 0 { HEAD_START } else { Duration::MAX };
        match answers.recv_timeout(timeout) {
            Ok((number, answer)) => {
                silent.remove(&number);
                match answer {
                    Ok(link) => {
                        return Ok(ConnectRaceResult {
                            link,
                            silent: silent.into_values().collect(),
                        });
                    }
                    Err(refused) if !refused.has_exit_code(Exit::Unreachable) => {
                        return Err(refused);
                    }
                    Err(unreachable) => failure = unreachable,
                }
            }
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {}
        }
    }
}
