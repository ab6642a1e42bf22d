//! Connects to the first of several nodes that answers.
//!
//! ```text
//!  node 1 ─▶ accepts the connection, and is silent (frozen, or cut off) ───────▶ reported
//!  node 2         └─ after HEAD_START ─▶ answers: used
//! ```

use std::collections::BTreeMap;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use super::endpoint::Endpoint;
use super::link::Link;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// Time before the next node is tried in parallel.
const HEAD_START: Duration = Duration::from_secs(1);

pub(super) struct Winner {
    pub link: Link,
    /// The nodes that were tried before and have not answered.
    pub silent: Vec<String>,
}

/// Connects to the first of `endpoints` that answers, starting one attempt after the other. Fails
/// with [`Exit::Unreachable`] if none answers, and with [`Exit::Refused`] if one refuses the login.
pub(super) fn first_to_answer(endpoints: Vec<Endpoint>) -> Result<Winner> {
    let (sender, answers) = channel();
    let mut endpoints = endpoints.into_iter().enumerate();
    let mut silent = BTreeMap::new();
    let mut failure = Failure::new(Exit::Unreachable, "no server to connect to");
    loop {
        if let Some((number, endpoint)) = endpoints.next() {
            silent.insert(number, endpoint.address.to_string());
            let sender = sender.clone();
            // If another node answers first, this thread runs until the process exits.
            std::thread::spawn(move || {
                // The receiver is gone if another node answered first.
                let _ = sender.send((number, Link::open(&endpoint)));
            });
        } else if silent.is_empty() {
            return Err(failure);
        }
        // Each attempt has a timeout.
        let timeout = if endpoints.len() > 0 { HEAD_START } else { Duration::MAX };
        match answers.recv_timeout(timeout) {
            Ok((number, answer)) => {
                silent.remove(&number);
                match answer {
                    Ok(link) => return Ok(Winner { link, silent: silent.into_values().collect() }),
                    Err(refused) if !refused.is(Exit::Unreachable) => return Err(refused),
                    Err(unreachable) => failure = unreachable,
                }
            }
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {}
        }
    }
}
